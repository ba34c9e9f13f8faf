//! Divides the memory limit of the index among its caches. Pure; part of the log's shared state.

use loggos_base::limits::{BLOCK_SIZE, MIB};

use crate::options::{INDEX_CACHE_BYTES_DEFAULT, ReadLimits};

/// Caps the cached position ranges that a summary file also lists. They save only a few small
/// reads.
const RANGE_BYTES_MAX: usize = MIB;

/// How many bytes the caches of the index take together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheLimit(usize);

impl CacheLimit {
    /// Creates the limit. With the simulator's tiny read limits, it is capped at one block per
    /// cached footer.
    pub(crate) fn new(bytes: usize, reads: &ReadLimits) -> CacheLimit {
        let tiny_bytes = || bytes.min(reads.footers_cached_max * BLOCK_SIZE);
        CacheLimit(if reads.are_tiny() { tiny_bytes() } else { bytes })
    }

    pub(crate) fn default_for(reads: &ReadLimits) -> CacheLimit {
        CacheLimit::new(INDEX_CACHE_BYTES_DEFAULT, reads)
    }

    /// The budget for the position ranges of segments that a summary file covers.
    pub(crate) fn range_bytes(self) -> usize {
        (self.0 / 64).min(RANGE_BYTES_MAX)
    }

    /// The budget for pages of summary files.
    pub(crate) fn page_bytes(self) -> usize {
        self.0 / 8
    }

    /// Index footers get all the rest.
    pub(crate) fn footer_bytes(self) -> usize {
        self.0 - self.range_bytes() - self.page_bytes()
    }
}
