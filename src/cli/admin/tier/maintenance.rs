//! `loggos tier take-over`, `loggos tier rebuild`, `loggos tier purge` and `loggos tier clean`.

use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_tier::{object_name, parse_object_name};

use super::status::{describe_unknown, time};
use super::{current_settings, no_tier};
use crate::cli::client::confirm;
use crate::cli::error::CliError;
use crate::cli::output::Output;

pub(super) fn take_over(client: &Client, replica: Option<&str>) -> Result<(), CliError> {
    let mut is_first = true;
    let mut on_watching = |remaining: Duration| {
        if std::mem::take(&mut is_first) {
            let seconds = remaining.as_secs() + 1;
            note!(
                "Watching the tier for {seconds} s, to be sure that no other cluster writes to it. \
                 A copy that is stopped or read-only is not noticed. If the tier may have newer \
                 records than this cluster, interrupt this and first save them with `loggos \
                 restore --from-tier`."
            );
        }
    };
    let groups = client.groups().map_err(CliError::failed)?;
    let skipped = client.block_on(async |client| client.tier().groups_without_tier(groups).await);
    let mut has_switched = false;
    if let Some(url) = replica {
        let switched = client
            .block_on(async |client| client.tier().switch_to_replica(url, &mut on_watching).await);
        has_switched = switched.map_err(|error| CliError::operation(&error))?;
        if has_switched {
            note!("The cluster reads its tier from {url} now.");
        }
    }
    let taken = client.block_on(async |client| client.tier().take_over_with(on_watching).await);
    let report = taken.map_err(|error| {
        if has_switched {
            CliError::unknown(format!("{error}; repeat the command to finish the take-over"))
        } else {
            CliError::operation(&error)
        }
    })?;
    note!("The tier belongs to this cluster now. Check it with `loggos tier verify`.");
    if let Some(unknown) = describe_unknown(report.unknown_objects) {
        warning!("{unknown}; they may hold the last copy of records that this cluster lacks");
    }
    let skipped = skipped.iter().map(|group| {
        format!(
            "group {group} has no tier: save any records that it has lost with `loggos restore \
             --from-tier --allow-gaps`, move the folders *-{0:04} out of the store, and \
             repeat `loggos cluster set --tier`",
            group.0
        )
    });
    let problems = Vec::from_iter(report.loss.into_iter().chain(skipped));
    if problems.is_empty() { Ok(()) } else { Err(CliError::unknown(problems.join("; "))) }
}

pub(super) fn rebuild(client: &Client) -> Result<(), CliError> {
    let rebuilt = client.block_on(async |client| client.tier().rebuild().await);
    if let Some(loss) = rebuilt.map_err(|error| CliError::operation(&error))?.loss {
        return Err(CliError::failed(loss));
    }
    note!("The index is intact now, and lists every tiered record.");
    Ok(())
}

pub(super) fn purge(client: &Client, is_confirmed: bool) -> Result<(), CliError> {
    let risk = "a purge cannot notice another copy of this cluster that needs the trimmed records";
    if !is_confirmed && !confirm::is_interactive() {
        return Err(CliError::usage(format!("{risk}: add --yes if there is none")));
    }
    if !is_confirmed {
        confirm::ask(&format!("{risk}. Is this the only copy?"))?;
    }
    let purged = client.block_on(async |client| client.tier().purge().await);
    purged.map_err(|error| CliError::operation(&error))?;
    note!(
        "Groups that found the store full have deleted their garbage. Any others delete theirs \
         after the grace period."
    );
    Ok(())
}

pub(super) fn clean(client: &Client, deletes: bool) -> Result<(), CliError> {
    let settings = current_settings(client)?.ok_or_else(no_tier)?;
    let (mut output, mut found) = (Output::stdout(), Vec::new());
    for group in client.groups().map_err(CliError::failed)? {
        let names = client.block_on(async |of| of.of_group(group).tier().unknown_objects().await);
        let names = names.map_err(CliError::failed)?;
        for object in names.iter().filter_map(|name| parse_object_name(name)) {
            output
                .write(format!("{}/{}\n", settings.url, object_name(group, object)).as_bytes())?;
        }
        found.extend((!names.is_empty()).then_some((group, names)));
    }
    output.flush()?;
    if found.is_empty() {
        note!("The tier has no unknown objects.");
    } else if !deletes {
        note!("These objects may hold the last copy of records. `--delete` removes them.");
    } else {
        for (group, names) in found {
            client
                .block_on(async |of| of.of_group(group).tier().delete_unknown_objects(&names).await)
                .map_err(|error| CliError::operation(&error))?;
        }
        let grace = time(settings.grace_ms);
        note!("These objects will be deleted after {grace}, unless a leader changes before then.");
    }
    Ok(())
}
