//! Explains a retention to the person who sets it: what it means, and what it deletes.

use loggos_client::blocking::Client;
use loggos_client::{LogStatus, Retention};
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

/// Lets a new retention delete records that the log holds now only if that `is_confirmed`, or if a
/// person agrees.
///
/// # Errors
/// Exit 3 otherwise.
pub(super) fn check(
    client: &Client,
    log: &LogStatus,
    new: Retention,
    is_confirmed: bool,
) -> Result<(), CliError> {
    if is_confirmed {
        return Ok(());
    }
    match client.block_on(async |client| client.retention_loss(log, new).await) {
        Some(loss) => confirm::require(&format!("{}: {loss}", describe(new)), "--yes", false),
        None => Ok(()),
    }
}
