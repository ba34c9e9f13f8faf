//! `loggos transactions`: lists the open transactions, or aborts one.

use std::time::Duration;

use loggos_client::GroupId;
use loggos_client::transaction::OpenTransaction;
use loggos_protocol::transaction::KAFKA_PREFIX;

use crate::cli::args::TransactionsArgs;
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

const LOGS_NAMED_MAX: usize = 5;

pub(crate) fn run(args: &TransactionsArgs) -> Result<(), CliError> {
    let (client, mut output) = (connect(&args.target)?, Output::stdout());
    let status = client.cluster_status().map_err(CliError::failed)?;
    let open = client.block_on(async |client| client.open_transactions(&status).await);
    if let Some(id) = &args.abort {
        // A Kafka user knows the id without its prefix.
        let id = if open.iter().any(|of| of.id == *id) || id.starts_with(KAFKA_PREFIX) {
            id.clone()
        } else {
            format!("{KAFKA_PREFIX}{id}")
        };
        let listed = open.iter().find(|of| of.id == id).map(|of| GroupId(of.home));
        let aborted = client.block_on(async |client| {
            let home = listed.unwrap_or(GroupId::of_log_name(&id, client.group_count().await?));
            client.abort_transaction(home, &id).await
        });
        if !aborted.map_err(|error| CliError::operation(&error))? {
            return Err(CliError::failed(format!("{id:?} has no undecided transaction")));
        }
        output.set_effect("the transaction was aborted".to_owned());
        output.line(&format!("aborted the transaction of {id:?}"))?;
        return output.flush();
    }
    for open in &open {
        if args.json { output.json(open)? } else { output.line(&describe(open))? }
    }
    output.flush()?;
    match status.all_groups().iter().find(|group| group.leader.is_none()) {
        Some(group) => Err(CliError::failed(format!(
            "the list is incomplete, because group {} has no leader",
            group.group.unwrap_or(0)
        ))),
        None => Ok(()),
    }
}

/// Describes a transaction in one line. Its id is quoted, because clients choose it.
pub(crate) fn describe(open: &OpenTransaction) -> String {
    let age = Duration::from_millis(open.age_ms).as_secs_f64();
    let mut text = format!("{:?} of group {}, open for {age:.1} s", open.id, open.home);
    let logs =
        open.logs.iter().take(LOGS_NAMED_MAX).map(|(log, first)| format!("{log} at {first}"));
    if !open.logs.is_empty() {
        text += &format!(", holds up {}", Vec::from_iter(logs).join(", "));
    }
    if let more @ 1.. = open.logs.len().saturating_sub(LOGS_NAMED_MAX) {
        text += &format!(" and {more} more");
    }
    text
}
