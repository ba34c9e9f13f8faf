//! Explains a retention to the person who sets it: what it means, and what it deletes.

use std::time::UNIX_EPOCH;

use loggos_client::blocking::Client;
use loggos_client::{LogStatus, ReadLevel, Retention};
use loggos_loadgen::report::bytes;

use super::confirm;
use crate::cli::error::CliError;

/// A number with its unit, such as `1 day` or `7 seconds`.
pub(crate) fn counted(count: u64, unit: &str) -> String {
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

pub(super) fn age(seconds: u64) -> String {
    let mut units = [(86_400, "day"), (3600, "hour"), (60, "minute")].into_iter();
    let (size, unit) =
        units.find(|(size, _)| seconds.is_multiple_of(*size)).unwrap_or((1, "second"));
    counted(seconds / size, unit)
}

/// The limits with their units spelled out, or `none`.
pub(super) fn describe(retention: Retention) -> String {
    let limits = [
        retention.age_s.map(age),
        retention.bytes.map(|size| bytes(size as f64)),
        retention.records.map(|count| counted(count, "record")),
    ];
    let limits = Vec::from_iter(limits.into_iter().flatten());
    if limits.is_empty() { "none".to_owned() } else { limits.join(" or ") }
}

/// Says what the new retention of the client's `log` deletes. At a terminal, asks before a limit
/// of a log with records is lowered, unless the change `is_confirmed`.
///
/// # Errors
/// Exit 3 unless the answer is yes.
pub(super) fn announce(
    client: &Client,
    log: &LogStatus,
    new: Retention,
    is_confirmed: bool,
) -> Result<(), CliError> {
    let (name, held, old) = (&log.name, log.tail - log.first, log.retention);
    let deleted = match records_beyond(client, log, new) {
        Some(count) if count > 0 && new.bytes.is_some() => format!("about {count}"),
        Some(count) => count.to_string(),
        None => "an unknown number".to_owned(),
    };
    let effect = format!(
        "a retention of {} deletes {deleted} of the {} in the log {name:?} now",
        describe(new),
        counted(held, "record"),
    );
    let limits = [(old.age_s, new.age_s), (old.bytes, new.bytes), (old.records, new.records)];
    let is_lower =
        limits.iter().any(|(old, new)| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX));
    if is_lower && held > 0 && !is_confirmed && confirm::is_interactive() {
        return confirm::ask(&format!("{effect}, and others as they pass the limit. Set it?"));
    }
    note!("loggos: {effect}");
    Ok(())
}

/// How many records exceed the retention. `None` if their ages cannot be read, which must not keep
/// anyone from freeing space.
fn records_beyond(client: &Client, log: &LogStatus, retention: Retention) -> Option<u64> {
    let held = log.tail - log.first;
    let by_count = retention.records.map_or(0, |kept| held.saturating_sub(kept));
    let excess_bytes = retention.bytes.map_or(0, |kept| log.bytes.saturating_sub(kept));
    let by_size = u128::from(held) * u128::from(excess_bytes) / u128::from(log.bytes.max(1));
    let by_age = match retention.age_s.filter(|_| held > 0) {
        Some(age_s) => {
            let now_ms = UNIX_EPOCH.elapsed().ok()?.as_millis() as u64;
            let oldest_ms = now_ms.saturating_sub(age_s.saturating_mul(1000));
            client.find_time(oldest_ms, ReadLevel::ReadIndex).ok()?.0.saturating_sub(log.first)
        }
        None => 0,
    };
    Some(by_count.max(by_size as u64).max(by_age).min(held))
}
