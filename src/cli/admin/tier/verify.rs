//! `loggos tier verify`: has the nodes read every tiered record from the store. The records do not
//! reach this host, which needs no access to the store.

use std::collections::{BTreeSet, VecDeque};

use loggos_base::{LogId, Position};
use loggos_client::{Client, ClientError, ErrorCode, LogStatus, ReadLevel};
use serde::Serialize;

use super::status::size;
use super::{current_settings, no_tier};
use crate::cli::args::TierArgs;
use crate::cli::client::targets::{connect, find_log};
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Further problems are only counted.
const PROBLEMS_LISTED_MAX: usize = 1000;

#[derive(Default, Serialize)]
struct Report {
    /// The number of logs with tiered records.
    logs: u64,
    /// The number of intact records, and their stored size.
    records: u64,
    bytes: u64,
    problem_count: usize,
    problems: Vec<String>,
}

pub(super) fn run(args: &TierArgs) -> Result<(), CliError> {
    let (client, mut output) = (connect(&args.target)?, Output::stdout());
    current_settings(&client)?.ok_or_else(no_tier)?;
    let logs = match &args.log {
        Some(name) => vec![find_log(&client, name)?],
        None => client.block_on(all_logs).map_err(CliError::failed)?,
    };
    let report = client.block_on(async |client| verify(client, &logs).await);
    let report = report.map_err(CliError::failed)?;
    if args.json {
        output.json(&report)?;
    } else {
        report.problems.iter().try_for_each(|problem| output.line(problem))?;
        let Report { logs, records, bytes, .. } = report;
        output.line(&format!("logs: {logs}, intact records: {records}, read: {}", size(bytes)))?;
    }
    output.flush()?;
    match report.problem_count {
        0 => Ok(()),
        count => {
            Err(CliError::failed(format!("ranges that cannot be read from the tier: {count}")))
        }
    }
}

/// Includes the audit logs, which listings leave out.
async fn all_logs(client: &Client) -> Result<Vec<LogStatus>, ClientError> {
    let mut logs = client.list_logs(ReadLevel::ReadIndex).await?;
    logs.extend(client.audit_logs().await?);
    Ok(logs)
}

/// The logs take turns in the order of their ids. That is the order of their blocks in an object,
/// so a node can fetch those of many small logs in one request.
async fn verify(client: &Client, logs: &[LogStatus]) -> Result<Report, ClientError> {
    let (mut report, mut groups, mut problems) = (Report::default(), BTreeSet::new(), Vec::new());
    let mut turns = VecDeque::from_iter(logs.iter().map(|log| (log, 0)));
    turns.make_contiguous().sort_by_key(|(status, _)| status.log);
    while let Some((status, from)) = turns.pop_front() {
        let log = LogId(status.log);
        let clears_cache = !groups.contains(&log.group());
        let step = match client.tier().verify(log, Position(from), clears_cache).await {
            // The log was deleted during the check.
            Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => continue,
            step => step?,
        };
        if from == 0 && (step.records > 0 || !step.problems.is_empty()) {
            report.logs += 1;
            groups.insert(log.group());
        }
        report.records += step.records;
        report.bytes += step.bytes;
        report.problem_count += step.problems.len();
        problems.extend(step.problems.into_iter().map(|text| (&status.name, text)));
        problems.truncate(PROBLEMS_LISTED_MAX);
        turns.extend(step.next.map(|next| (status, next)));
    }
    problems.sort_by_key(|(name, _)| *name);
    report.problems = problems.iter().map(|(name, text)| format!("{name}: {text}")).collect();
    Ok(report)
}
