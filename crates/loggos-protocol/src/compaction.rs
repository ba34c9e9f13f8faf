//! Compaction by key: a log's settings, and the requests that manage them.
//!
//! A [`CompactionRequest`] travels in a [`Request::Access`](crate::Request::Access), as the byte
//! [`CompactionRequest::KIND`] followed by JSON. A [`CompactedLogs`] travels as the JSON of a
//! [`Response::StatusReply`](crate::Response::StatusReply).

use serde::{Deserialize, Serialize};

use crate::kv::{Encoded, Reader};

/// The feature level required for compaction by key.
pub const FEATURE_LEVEL: u16 = 8;

/// When a compacted log is *cleaned*: when it loses the records that later ones with the same key
/// have replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CompactionSettings {
    /// How long a tombstone stays after the cleaning that has removed its key's earlier records.
    /// A scan of the log must take less time than this. The default is one day.
    pub tombstone_retention_ms: u64,
    /// Records younger than this are left alone, so that subscribers see them all. The default is
    /// five seconds.
    pub lag_ms_min: u64,
    /// The log is cleaned when an uncleaned record is this old, however few there are.
    pub lag_ms_max: Option<u64>,
    /// The log is cleaned when this share of its bytes is uncleaned. The default is 50. With 100,
    /// only the maximum lag counts.
    pub uncleaned_percent: u8,
}

impl Default for CompactionSettings {
    fn default() -> CompactionSettings {
        CompactionSettings {
            tombstone_retention_ms: 24 * 3600 * 1000,
            lag_ms_min: 5000,
            lag_ms_max: None,
            uncleaned_percent: 50,
        }
    }
}

impl CompactionSettings {
    /// Checks that the settings are consistent.
    ///
    /// # Errors
    /// A description of the rule that they violate.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.uncleaned_percent > 100 {
            return Err("the uncleaned share must be between 0 and 100 percent");
        }
        if self.lag_ms_max.is_some_and(|max| max < self.lag_ms_min) {
            return Err("the maximum compaction lag is below the minimum, whose default is 5 s");
        }
        Ok(())
    }
}

impl Encoded for CompactionSettings {
    fn put(&self, out: &mut Vec<u8>) {
        self.tombstone_retention_ms.put(out);
        self.lag_ms_min.put(out);
        self.lag_ms_max.put(out);
        u64::from(self.uncleaned_percent).put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<CompactionSettings> {
        Some(CompactionSettings {
            tombstone_retention_ms: Encoded::take(from)?,
            lag_ms_min: Encoded::take(from)?,
            lag_ms_max: Encoded::take(from)?,
            uncleaned_percent: u64::take(from)?.try_into().ok()?,
        })
    }
}

/// A request to one group. Logs are identified by their client-facing ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CompactionRequest {
    /// Replaces a log's settings.
    Set {
        /// The log to change.
        log: u32,
        /// `None` turns compaction off.
        settings: Option<CompactionSettings>,
    },
    /// Returns up to [`CompactedLogs::MAX`] compacted logs, in the order of their ids.
    List {
        /// The lowest id to return.
        first: u32,
        /// The highest id to return.
        last: u32,
        /// Whether the reply must reflect every acknowledged change.
        is_linearizable: bool,
        /// Whether to add the logs that have gaps but are no longer compacted, with default
        /// settings.
        #[serde(default)]
        includes_stopped: bool,
    },
}

impl CompactionRequest {
    /// The first byte of its encoding. No [`AccessRequest`](crate::AccessRequest) begins with it.
    pub const KIND: u8 = 8;
}

/// The reply to [`CompactionRequest::List`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CompactedLogs {
    /// The logs. This must stay the first field, so that the JSON starts with a fixed prefix.
    pub compacted: Vec<CompactedLog>,
}

impl CompactedLogs {
    /// The bytes with which its JSON begins.
    pub const PREFIX: &[u8] = b"{\"compacted\":";
    /// The most logs in one reply.
    pub const MAX: usize = 512;
}

/// The settings and the progress of one log's compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CompactedLog {
    /// The log's client-facing id.
    pub log: u32,
    /// The name under which the log was created.
    pub name: String,
    /// When the log is cleaned.
    pub settings: CompactionSettings,
    /// Each key has at most one local record below this position.
    pub cleaned: u64,
    /// Tombstones below this position may have been removed.
    pub purged: u64,
    /// The approximate size of the local records below `cleaned`.
    pub cleaned_bytes: u64,
    /// The approximate size of the records from `cleaned` on.
    pub uncleaned_bytes: u64,
    /// When the last completed cleaning began, in milliseconds since 1970.
    pub last_cleaning_ms: Option<u64>,
    /// Whether compaction is off, and the log is listed only because it still has gaps.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
}

impl CompactedLog {
    /// The share of the local bytes that is not cleaned yet, from 0 to 1.
    pub fn uncleaned_share(&self) -> f64 {
        let bytes = self.cleaned_bytes.saturating_add(self.uncleaned_bytes);
        self.uncleaned_bytes as f64 / bytes.max(1) as f64
    }
}
