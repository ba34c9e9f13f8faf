//! The flags for compaction by key, which `log create` and `log set` share.

use std::time::Duration;

use clap::Args;
use loggos_client::compaction::CompactionSettings;

use super::units::{Limit, age};
use crate::cli::error::CliError;

/// Parses a time that may be zero, into milliseconds. A bare number means seconds.
fn time_ms(text: &str) -> Result<u64, &'static str> {
    let time = text.parse().map(Duration::from_secs).ok().or_else(|| loggos_flags::duration(text));
    time.and_then(|time| time.as_millis().try_into().ok())
        .ok_or("expected a time such as 0, 500ms, 90s, 12h or 7d")
}

/// Like [`time_ms`], but a short time needs its unit: `7` is more likely to mean days than seconds.
fn retention_ms(text: &str) -> Result<u64, String> {
    match text.trim().parse::<u64>() {
        Ok(bare @ 1..86_400) => Err(format!("add a unit, as in {bare}d or {bare}s")),
        _ => time_ms(text).map_err(str::to_owned),
    }
}

fn percent(text: &str) -> Result<u8, &'static str> {
    let number = text.trim_end_matches('%').parse().ok();
    number.filter(|percent| *percent <= 100).ok_or("expected a whole number from 0 to 100")
}

/// Whether and when a log is compacted by key.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct CompactionArgs {
    /// Keep only the latest record of each key, and all records without a key. The first use raises
    /// the cluster's feature level to 8
    #[arg(long)]
    compact: bool,
    /// Keep a tombstone for this long after its key's earlier records are gone [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = retention_ms)]
    tombstone_retention: Option<u64>,
    /// Do not compact records that are younger than this [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    compaction_lag_min: Option<u64>,
    /// Clean the log when an uncleaned record is this old, or none for no limit [default: none]
    #[arg(long, value_name = "TIME", value_parser = age)]
    compaction_lag_max: Option<Limit>,
    /// Clean the log when this share of its bytes is uncleaned [default: 50]
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    uncleaned_percent: Option<u8>,
}

impl CompactionArgs {
    pub(crate) fn is_empty(&self) -> bool {
        !self.compact
            && self.tombstone_retention.or(self.compaction_lag_min).is_none()
            && self.compaction_lag_max.is_none()
            && self.uncleaned_percent.is_none()
    }

    /// Returns `present` with the flags applied.
    ///
    /// # Errors
    /// Exit 2 if the result is invalid, or if the flags only tune a log that is not compacted.
    pub(crate) fn apply(
        &self,
        present: Option<CompactionSettings>,
    ) -> Result<Option<CompactionSettings>, CliError> {
        if self.is_empty() {
            return Ok(present);
        }
        let settings = present.or(self.compact.then(CompactionSettings::default));
        let mut new =
            settings.ok_or_else(|| CliError::usage("the log is not compacted: add --compact"))?;
        new.tombstone_retention_ms = self.tombstone_retention.unwrap_or(new.tombstone_retention_ms);
        new.lag_ms_min = self.compaction_lag_min.unwrap_or(new.lag_ms_min);
        new.uncleaned_percent = self.uncleaned_percent.unwrap_or(new.uncleaned_percent);
        if let Some(limit) = self.compaction_lag_max {
            new.lag_ms_max = limit.0.map(|seconds| seconds.saturating_mul(1000));
        }
        new.validate().map_err(CliError::usage)?;
        Ok(Some(new))
    }
}
