//! Divides the memory limit of the index among its caches. Pure; part of the log's shared state.

use loggos_base::limits::{BLOCK_SIZE, MIB};

use crate::options::{INDEX_CACHE_BYTES_DEFAULT, ReadLimits};

/// Ranges that a summary file also lists save only a few small reads, so few are kept.
const RANGE_BYTES_MAX: usize = MIB;

/// How many bytes the caches of the index take together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheLimit(usize);

impl CacheLimit {
    /// Tiny limits allow one block for each footer.
    pub(crate) fn new(bytes: usize, reads: &ReadLimits) -> CacheLimit {
        let tiny_bytes = || bytes.min(reads.footers_cached_max * BLOCK_SIZE);
        CacheLimit(if reads.are_tiny() { tiny_bytes() } else { bytes })
    }

    pub(crate) fn default_for(reads: &ReadLimits) -> CacheLimit {
        CacheLimit::new(INDEX_CACHE_BYTES_DEFAULT, reads)
    }

    /// For the position ranges of segments that a summary file covers.
    pub(crate) fn range_bytes(self) -> usize {
        (self.0 / 64).min(RANGE_BYTES_MAX)
    }

    /// For pages of summary files.
    pub(crate) fn page_bytes(self) -> usize {
        self.0 / 8
    }

    /// Index footers get all the rest.
    pub(crate) fn footer_bytes(self) -> usize {
        self.0 - self.range_bytes() - self.page_bytes()
    }
}
