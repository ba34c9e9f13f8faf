//! `loggos log` and `loggos trim`: the logs of a cluster.

use std::ops::Range;
use std::time::Duration;

use loggos_base::{FenceToken, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{
    ClientError, LogConfig, LogStatus, ReadLevel, ReadOptions, Record, Retention, TrimError,
};
use loggos_loadgen::report::bytes;
use loggos_protocol::internal_logs::{is_internal, require_ordinary};
use serde_json::{Value, json};
use time::UtcDateTime;

use super::append::describe;
use super::targets::{connect, connect_pinned, find_log, select_log};
use super::{compaction, confirm, retention};
use crate::cli::admin::tier::set_local_retention;
use crate::cli::args::{FenceArgs, LogArgs, LogCommand, RetentionArgs, TrimArgs};
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Trims a log, and prints its new first position.
pub(crate) fn trim(args: &TrimArgs) -> Result<(), CliError> {
    require_ordinary(args.log.name(), "trimmed").map_err(CliError::failed)?;
    let mut output = Output::stdout();
    let client = select_log(connect(&args.target)?, &args.log)?;
    let fence = args.fence.map(FenceToken);
    let first = match args.before.map(Position) {
        None => client.trim_all(fence).map_err(|error| CliError::operation(&error))?,
        Some(before) => trim_before(&client, before, args)?,
    };
    output.set_effect(format!("the log keeps its records from position {first} on"));
    if args.json {
        let name = args.log.name();
        output.json(&json!({ "log": client.log().0, "name": name, "first": first.0 }))?;
    } else {
        output.line(&first.to_string())?;
    }
    output.flush()
}

/// A position beyond the tail is usually a slip, such as a timestamp.
fn trim_before(client: &Client, before: Position, args: &TrimArgs) -> Result<Position, CliError> {
    let (name, fence) = (args.log.name(), args.fence.map(FenceToken));
    match client.trim_strict(before, fence) {
        Ok(first) => Ok(first),
        Err(TrimError::Client(error)) => Err(CliError::operation(&error)),
        Err(error @ TrimError::BeyondTail { tail, .. }) => {
            let effect = format!("{error}, so this drops all records of the log {name:?}");
            confirm::refuse_slip(&effect, "use --all if you mean that")?;
            // Records that were appended while the question was open are kept.
            client.trim(tail, fence).map_err(|error| CliError::operation(&error))
        }
    }
}

/// Creates, lists, shows, changes, deletes or fences logs.
pub(crate) fn run(args: &LogArgs) -> Result<(), CliError> {
    let mut output = Output::stdout();
    match &args.command {
        LogCommand::List { target, json } => {
            let client = connect_pinned(target)?;
            let logs = client.list_logs(ReadLevel::ReadIndex).map_err(CliError::failed)?;
            print(&mut output, &logs, *json)?;
        }
        LogCommand::Create {
            name,
            target,
            record_bytes_max,
            spread,
            retention,
            compaction,
            ..
        } => {
            compaction.apply(None)?;
            let mut config = LogConfig::named(name);
            config.record_bytes_max = record_bytes_max.unwrap_or(config.record_bytes_max);
            config.retention = retention.apply(config.retention);
            config.validate().map_err(CliError::usage)?;
            let client = connect(target)?;
            let mut is_new = false;
            if !compaction.is_empty() {
                compaction::refuse_partition(&client, name)?;
                let found = client.find_log(name, ReadLevel::ReadIndex);
                is_new = found.map_err(CliError::failed)?.is_none();
            }
            let created = if *spread {
                client.create_spread_log(&config)
            } else {
                client.create_log(&config)
            };
            let log = created.map_err(|error| CliError::operation(&error))?;
            let mut checked = check_settings(&client, name, *record_bytes_max, retention);
            if (is_new || checked.is_ok())
                && !compaction.is_empty()
                && !compaction::set_if_new(&client, name, compaction, is_new)?
            {
                checked = Err(CliError::failed(format!(
                    "the log {name:?} already exists; `loggos log set` changes its compaction"
                )));
            }
            checked?;
            if config.retention != Retention::default() {
                let limits = retention::describe(config.retention);
                note!("loggos: the log {name:?} has a retention of {limits}");
            }
            output.set_effect(format!("the log {:?} was created", config.name));
            output.line(&log.to_string())?;
        }
        LogCommand::Set {
            name,
            target,
            retention,
            local,
            inherit_local_retention,
            compaction,
            no_compact,
            yes,
            json,
        } => {
            let sets_local = *inherit_local_retention || !local.is_empty();
            if retention.is_empty() && !sets_local && compaction.is_empty() && !no_compact {
                return Err(CliError::usage("no setting was given; see `loggos log set --help`"));
            }
            let client = connect(target)?;
            let found = find_log(&client, name)?;
            if *no_compact || !compaction.is_empty() {
                compaction::refuse_partition(&client, name)?;
            }
            let (is_given, retention) = (!retention.is_empty(), retention.apply(found.retention));
            if is_given && retention != Retention::default() {
                require_ordinary(name, "given a retention").map_err(CliError::failed)?;
                retention::check(&client, &found, retention, *yes)?;
            }
            if *no_compact {
                compaction::set(&client, &found, None)?;
            } else if !compaction.is_empty() {
                compaction::change(&client, &found, compaction, *yes)?;
            }
            if sets_local {
                set_local_retention(&client, LogId(found.log), local)?;
            }
            let set = client.of_log(LogId(found.log)).force_retention(retention);
            set.map_err(|error| {
                if sets_local {
                    CliError::unknown(format!("{error}; the local retention was changed"))
                } else {
                    CliError::operation(&error)
                }
            })?;
            if is_given {
                let limits = retention::describe(retention);
                note!("loggos: the log {name:?} has a retention of {limits}");
            }
            output.set_effect(format!("the retention of the log {name:?} was changed"));
            print(&mut output, &[LogStatus { retention, ..found }], *json)?;
        }
        LogCommand::Show { name, target, json } => {
            let client = connect_pinned(target)?;
            let found = find_log(&client, name)?;
            let ages = Ages::of(&client, &found)?;
            let compacted = compaction::find(&client, &found)?;
            if *json {
                let mut log = ages.add_to(to_json(&found)?);
                if let Some(compacted) = compacted {
                    log["compaction"] = json!(compacted);
                }
                output.json(&log)?;
            } else {
                print(&mut output, std::slice::from_ref(&found), false)?;
                output.write(details(&found, &ages).as_bytes())?;
                if let Some(compacted) = compacted {
                    output.write(compaction::describe(&compacted, utc).as_bytes())?;
                }
            }
        }
        LogCommand::Fence(args) => fence(&mut output, args)?,
        LogCommand::Abandon(args) => super::abandon::run(&mut output, args)?,
        LogCommand::Delete { name, yes, target } => {
            let client = connect(target)?;
            let found = find_log(&client, name)?;
            let held = found.tail - found.first;
            // The cluster refuses to delete the log `default`, or an internal log that is intact.
            let may_succeed = found.log != 0 && !is_internal(name);
            if held > 0 && may_succeed {
                let records = retention::counted(held, "record");
                confirm::require(
                    &format!("this deletes the log {name:?} with its {records}"),
                    "--yes",
                    *yes,
                )?;
            }
            let deleted = client.delete_log(LogId(found.log));
            deleted.map_err(|error| CliError::operation(&error))?;
        }
    }
    output.flush()
}

/// Fails unless the log has the settings that were given. Creating it again does not apply them.
fn check_settings(
    client: &Client,
    name: &str,
    record_bytes_max: Option<u32>,
    retention: &RetentionArgs,
) -> Result<(), CliError> {
    if record_bytes_max.is_none() && retention.is_empty() {
        return Ok(());
    }
    let found = find_log(client, name).map_err(|error| {
        CliError::unknown(format!("the log exists, but its settings cannot be checked: {error}"))
    })?;
    let (has, wanted) = (found.retention, retention.apply(found.retention));
    let size = |bytes: u32| Some(u64::from(bytes));
    let wanted_size = record_bytes_max.unwrap_or(found.record_bytes_max);
    let settings = [
        ("--record-bytes-max", size(found.record_bytes_max), size(wanted_size), ""),
        ("--retention-age", has.age_s, wanted.age_s, "s"),
        ("--retention-bytes", has.bytes, wanted.bytes, ""),
        ("--retention-records", has.records, wanted.records, ""),
    ];
    let differing = settings.into_iter().filter(|(_, has, wanted, _)| has != wanted);
    let differing = Vec::from_iter(differing.map(|(flag, has, _, unit)| {
        has.map_or(format!("{flag} none"), |has| format!("{flag} {has}{unit}"))
    }));
    if differing.is_empty() {
        return Ok(());
    }
    let advice = if has == wanted { "" } else { "; `loggos log set` changes its retention" };
    Err(CliError::failed(format!(
        "the log {name:?} already exists with {}, and was not changed{advice}",
        differing.join(" ")
    )))
}

/// Converts a log's status to JSON, with null for a fence that was never raised.
fn to_json(log: &LogStatus) -> Result<Value, CliError> {
    let mut value = serde_json::to_value(log).map_err(CliError::failed)?;
    if log.fence == 0 {
        value["fence"] = Value::Null;
    }
    Ok(value)
}

/// When the oldest and the newest record of a log arrived, in milliseconds since 1970.
struct Ages {
    oldest_ms: Option<u64>,
    newest_ms: Option<u64>,
}

impl Ages {
    fn of(client: &Client, log: &LogStatus) -> Result<Ages, CliError> {
        let client = client.of_log(LogId(log.log));
        let Some(oldest) = first_record_in(&client, log.first..log.tail)? else {
            return Ok(Ages { oldest_ms: None, newest_ms: None });
        };
        // The last positions may be aborted, undecided or compacted away, so bisect if need be.
        let (mut newest, mut end, mut from) = (oldest.clone(), log.tail, log.tail - 1);
        while newest.position.0 + 1 < end {
            match first_record_in(&client, from..end)? {
                Some(later) => newest = later,
                None => end = from,
            }
            from = (newest.position.0 + 1).midpoint(end);
        }
        Ok(Ages { oldest_ms: Some(oldest.timestamp_ms), newest_ms: Some(newest.timestamp_ms) })
    }

    fn add_to(&self, mut log: Value) -> Value {
        log["oldest_ms"] = self.oldest_ms.into();
        log["newest_ms"] = self.newest_ms.into();
        log
    }
}

/// The first record at these positions that can be read now.
fn first_record_in(client: &Client, positions: Range<u64>) -> Result<Option<Record>, CliError> {
    // With a wait, a read behind an open transaction is empty instead of failing.
    let wait = Duration::from_millis(1);
    let options = ReadOptions { records_max: 1, wait, ..ReadOptions::default() };
    let mut from = Position(positions.start);
    while from.0 < positions.end {
        from = match client.read(from, options) {
            Ok(batch) if batch.is_empty() => break,
            Ok(batch) => match batch.iter().next() {
                Some(record) => return Ok((record.position.0 < positions.end).then_some(record)),
                None => batch.next(),
            },
            // The log was trimmed after its status was read.
            Err(ClientError::Trimmed { first }) => first,
            Err(error) => return Err(CliError::failed(error)),
        };
    }
    Ok(None)
}

/// What `log show` prints below the row of the log.
fn details(log: &LogStatus, ages: &Ages) -> String {
    let time = |ms: Option<u64>| ms.map_or("-".to_owned(), utc);
    let (size, oldest, newest) =
        (bytes(log.bytes as f64), time(ages.oldest_ms), time(ages.newest_ms));
    let retention = retention::describe(log.retention);
    format!(
        "\nsize           {size}\noldest record  {oldest}\nnewest record  {newest}\n\
         retention      {retention}\n"
    )
}

/// Formats milliseconds since 1970 as in RFC 3339, or as a plain number if the year is out of
/// range.
pub(crate) fn utc(ms: u64) -> String {
    let Ok(at) = UtcDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000) else {
        return ms.to_string();
    };
    let (hour, minute, second, ms) = at.as_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{ms:03}Z", at.date())
}

/// Raises the fence of a log, and prints the tail at which it took effect.
fn fence(output: &mut Output, args: &FenceArgs) -> Result<(), CliError> {
    require_ordinary(args.log.name(), "fenced").map_err(CliError::failed)?;
    let client = select_log(connect(&args.target)?, &args.log)?;
    let token = FenceToken(args.token);
    let tail = client.fence(token).map_err(|error| describe(&error))?;
    output.set_effect(format!("the log was fenced with token {token}"));
    if args.json {
        let name = args.log.name();
        return output.json(&json!({
            "log": client.log().0, "name": name, "tail": tail.0, "fence": token.0,
        }));
    }
    output.line(&tail.to_string())
}

fn print(output: &mut Output, logs: &[LogStatus], as_json: bool) -> Result<(), CliError> {
    if as_json {
        for log in logs {
            output.json(&to_json(log)?)?;
        }
        return Ok(());
    }
    let (first, tail) = ("first position", "next position");
    output.line(&format!("{:>8}  {first:>16}  {tail:>16}  {:>12}  name", "log", "fence"))?;
    for LogStatus { log, name, first, tail, fence, .. } in logs {
        let fence = if *fence == 0 { "-".to_owned() } else { fence.to_string() };
        output.line(&format!("{log:>8}  {first:>16}  {tail:>16}  {fence:>12}  {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_that_was_never_raised_is_null() {
        let log = |fence| LogStatus { log: 3, fence, ..LogStatus::default() };
        assert_eq!(to_json(&log(0)).unwrap()["fence"], Value::Null);
        assert_eq!(to_json(&log(7)).unwrap()["fence"], 7);
    }

    #[test]
    fn times_are_in_utc() {
        assert_eq!(utc(u64::MAX), u64::MAX.to_string());
        assert_eq!(utc(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(utc(951_827_696_789), "2000-02-29T12:34:56.789Z");
        assert_eq!(utc(951_868_800_000), "2000-03-01T00:00:00.000Z");
        assert_eq!(utc(1_700_000_000_001), "2023-11-14T22:13:20.001Z");
        assert_eq!(utc(4_107_542_399_999), "2100-02-28T23:59:59.999Z");
        assert_eq!(utc(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
    }

    #[test]
    fn size_and_ages_are_shown() {
        let log = LogStatus { bytes: 12_345, ..LogStatus::default() };
        let ages = Ages { oldest_ms: Some(0), newest_ms: None };
        let text = details(&log, &ages);
        assert!(text.contains("size           12.3 kB\n"), "{text}");
        assert!(text.contains("oldest record  1970-01-01T00:00:00.000Z\n"), "{text}");
        assert!(text.ends_with("newest record  -\nretention      none\n"), "{text}");
        let json = ages.add_to(to_json(&log).unwrap());
        assert_eq!((&json["oldest_ms"], &json["newest_ms"]), (&0.into(), &Value::Null));
    }
}
