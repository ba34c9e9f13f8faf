//! Compaction by key in `loggos log`: turns it on and off, and describes it.

use loggos_client::blocking::Client;
use loggos_client::compaction::{CompactedLog, CompactionSettings};
use loggos_client::{LogId, LogStatus, ReadLevel};
use loggos_kafka::require_own_compaction;

use super::confirm;
use super::retention::age;
use super::targets::find_log;
use crate::cli::args::CompactionArgs;
use crate::cli::error::CliError;

pub(super) fn find(client: &Client, log: &LogStatus) -> Result<Option<CompactedLog>, CliError> {
    let client = client.of_log(LogId(log.log));
    client
        .block_on(async |log| log.compaction(ReadLevel::ReadIndex).await)
        .map_err(CliError::failed)
}

/// Fails for a Kafka partition, whose compaction is a setting of its topic.
pub(super) fn refuse_partition(client: &Client, name: &str) -> Result<(), CliError> {
    let checked = client.block_on(async |client| require_own_compaction(client, name).await);
    checked.map_err(CliError::failed)
}

pub(super) fn set(
    client: &Client,
    log: &LogStatus,
    settings: Option<CompactionSettings>,
) -> Result<(), CliError> {
    let set =
        client.of_log(LogId(log.log)).block_on(async |log| log.set_compaction(settings).await);
    set.map_err(|error| CliError::operation(&error))
}

/// Applies the flags of `log create`. A log that existed before is left unchanged, and the result
/// says whether it has these settings.
pub(super) fn set_if_new(
    client: &Client,
    name: &str,
    flags: &CompactionArgs,
    is_new: bool,
) -> Result<bool, CliError> {
    if !is_new {
        let present = find(client, &find_log(client, name)?)?.map(|found| found.settings);
        return Ok(flags.apply(present)? == present);
    }
    let wanted = flags.apply(None)?;
    let result = find_log(client, name).and_then(|log| set(client, &log, wanted));
    result.map(|()| true).map_err(|error| {
        CliError::unknown(format!(
            "the log was created, but may not be compacted: {error}; to finish, run `loggos log \
             set {name}` with the same compaction flags"
        ))
    })
}

/// Applies the flags of `log set`. Compacting a log that has records needs confirmation.
pub(super) fn change(
    client: &Client,
    log: &LogStatus,
    flags: &CompactionArgs,
    is_confirmed: bool,
) -> Result<(), CliError> {
    let present = find(client, log)?.map(|found| found.settings);
    let wanted = flags.apply(present)?;
    if present.is_none() && log.first < log.tail {
        let effect =
            format!("compaction deletes all but the latest record of each key in {:?}", log.name);
        confirm::require(&effect, "--yes", is_confirmed)?;
    }
    set(client, log, wanted)
}

/// The lines that `log show` adds for a compacted log. `time` formats a time of day.
pub(super) fn describe(log: &CompactedLog, time: fn(u64) -> String) -> String {
    let span = |ms: u64| {
        if ms > 0 && ms.is_multiple_of(1000) { age(ms / 1000) } else { format!("{ms} ms") }
    };
    let CompactionSettings {
        tombstone_retention_ms,
        lag_ms_min,
        lag_ms_max,
        uncleaned_percent,
        ..
    } = log.settings;
    format!(
        "compaction     at {uncleaned_percent}% uncleaned{}, for records older than {}\n\
         tombstones     kept for {}\nuncleaned      {:.0}%\nlast cleaning  {}\n\
         purged         {}\n",
        lag_ms_max.map(|ms| format!(" or after {}", span(ms))).unwrap_or_default(),
        span(lag_ms_min),
        span(tombstone_retention_ms),
        log.uncleaned_share() * 100.0,
        log.last_cleaning_ms.map_or("-".to_owned(), time),
        log.purged,
    )
}
