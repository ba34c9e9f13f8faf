//! A worker's size limits. None is part of the format, so they may differ between nodes.

use std::time::Duration;

use loggos_base::limits::{KIB, MIB};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierLimits {
    /// An upload is cut into objects of about this size, which are written concurrently.
    pub object_bytes: usize,
    pub page_entries: usize,
    /// This many indexes of one level are merged into one of the next. At least 2.
    pub merge_width: usize,
    /// The most entries that a merge of indexes copies. A larger merge refers to its inputs' pages.
    pub merged_entries_max: usize,
    /// The largest list of logs that is stored inside a head. A larger list gets its own object.
    pub inline_logs_bytes_max: usize,
    /// The memory limit for decoded blocks and pages, including those being fetched, and for the
    /// summaries of indexes.
    pub cache_bytes: usize,
    /// How far a scan reads ahead.
    pub read_ahead_bytes: usize,
    /// How long a client's request waits for the store. Clients close a connection that is silent
    /// for 4 s. The download goes on, so a retry benefits from it.
    pub request_timeout: Duration,
    /// The maximum number of retries of an upload's request, and the pause before the first one.
    pub retries_max: u32,
    pub retry_pause: Duration,
}

impl TierLimits {
    /// The part of the cache that holds the summaries of indexes.
    pub(crate) fn summary_bytes(&self) -> usize {
        self.cache_bytes / 8
    }
}

impl Default for TierLimits {
    fn default() -> TierLimits {
        TierLimits {
            object_bytes: 8 * MIB,
            page_entries: 256,
            merge_width: 8,
            merged_entries_max: 128 * KIB,
            inline_logs_bytes_max: MIB,
            cache_bytes: 128 * MIB,
            read_ahead_bytes: 24 * MIB,
            request_timeout: Duration::from_secs(3),
            retries_max: 8,
            retry_pause: Duration::from_millis(100),
        }
    }
}
