//! Compaction by key, in the requests and responses about a log.

use loggos_client::compaction::CompactionSettings;
use loggos_client::{Client, ClientError, ReadLevel};
use serde::{Deserialize, Serialize};

use super::named;
use crate::common::error::ApiError;

/// Keeps only the latest record of each key. An omitted setting stays unchanged, or has its
/// default.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = CompactionSettings))]
pub(crate) struct CompactionChange {
    /// How long a tombstone stays after its key's earlier records are gone. The default is a day.
    tombstone_retention_ms: Option<u64>,
    /// Younger records are left alone. The default is 5000.
    lag_ms_min: Option<u64>,
    /// The log is cleaned when an uncleaned record is this old. The default is null, for no limit.
    #[serde(default, deserialize_with = "named")]
    #[cfg_attr(test, schema(value_type = Option<u64>))]
    lag_ms_max: Option<Option<u64>>,
    /// The log is cleaned when this share of its bytes is uncleaned. The default is 50.
    #[cfg_attr(test, schema(maximum = 100))]
    uncleaned_percent: Option<u8>,
}

impl CompactionChange {
    /// Whether a log is already compacted with all of these settings.
    pub(super) fn is_met_by(self, present: Option<&Compaction>) -> bool {
        present.is_some_and(|of| self.apply(present).is_ok_and(|new| new == of.settings))
    }

    pub(super) fn apply(
        self,
        present: Option<&Compaction>,
    ) -> Result<CompactionSettings, ApiError> {
        let mut new = present.map(|of| of.settings).unwrap_or_default();
        new.tombstone_retention_ms =
            self.tombstone_retention_ms.unwrap_or(new.tombstone_retention_ms);
        new.lag_ms_min = self.lag_ms_min.unwrap_or(new.lag_ms_min);
        new.lag_ms_max = self.lag_ms_max.unwrap_or(new.lag_ms_max);
        new.uncleaned_percent = self.uncleaned_percent.unwrap_or(new.uncleaned_percent);
        new.validate().map(|()| new).map_err(ApiError::bad_request)
    }
}

/// The settings and the progress of a log's compaction by key.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Compaction {
    #[cfg_attr(test, schema(value_type = CompactionChange))]
    settings: CompactionSettings,
    /// Each key has at most one record below this position, unless some are in the tier.
    cleaned: u64,
    /// Tombstones below this position may have been removed.
    purged: u64,
    /// The share of the log's bytes that is not cleaned yet, from 0 to 1.
    uncleaned_share: f64,
    /// When the last completed cleaning began, in milliseconds since 1970.
    #[cfg_attr(test, schema(required))]
    last_cleaning_ms: Option<u64>,
}

impl Compaction {
    pub(super) async fn of(
        log: &Client,
        level: ReadLevel,
    ) -> Result<Option<Compaction>, ClientError> {
        Ok(log.compaction(level).await?.map(|found| Compaction {
            settings: found.settings,
            cleaned: found.cleaned,
            purged: found.purged,
            uncleaned_share: found.uncleaned_share(),
            last_cleaning_ms: found.last_cleaning_ms,
        }))
    }
}
