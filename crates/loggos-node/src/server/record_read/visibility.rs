//! Decides which records a read may return, given the outcomes of their transactions.
//!
//! A read fixes its view when it begins. It may wait for the disk after that, while new undecided
//! records are appended, or while ranges of aborted ones are retired. Neither must become visible.

use std::sync::Arc;

use loggos_base::Position;
use loggos_protocol::kafka::READ_FOR_COPY;
use loggos_protocol::sparse::{BLOCK_POSITIONS_MAX, gap};
use loggos_state::{Logs, Ranges, StoredRecords};

use super::RecordRead;

/// The records that a read may return.
#[derive(Debug)]
pub(in crate::server) struct View {
    /// The read stops at this position.
    pub end: Position,
    /// These positions are returned as gaps.
    pub aborted: Option<Arc<Ranges>>,
}

impl View {
    pub(super) const ALL: View = View { end: Position(u64::MAX), aborted: None };
}

impl RecordRead {
    /// Where the read would stop if it began now. `None` if the log does not exist.
    #[inline]
    pub(in crate::server) fn visible_end(&self, logs: &Logs) -> Option<Position> {
        if self.codecs.has_uncommitted() || self.records_max == READ_FOR_COPY {
            logs.tail(self.log)
        } else {
            logs.stable(self.log)
        }
    }

    /// Fixes the read's view. `end` is its [`RecordRead::visible_end`].
    #[inline]
    pub(in crate::server) fn begin(&mut self, logs: &Logs, end: Position) {
        let hides_aborted = !self.codecs.has_uncommitted() || self.records_max == READ_FOR_COPY;
        let aborted = logs.transactions().aborted(self.log).filter(|_| hides_aborted);
        self.view = View { end, aborted: aborted.cloned() };
    }

    /// Like [`RecordRead::collect_stored`], for a block that may be only partly visible.
    #[inline(never)]
    pub(super) fn collect_visible(&mut self, stored: StoredRecords<'_>) -> bool {
        let stored_end = stored.first.plus(stored.records.into());
        let (end, mut part) = (stored_end.min(self.view.end), Vec::new());
        while (stored.first..end).contains(&self.next()) {
            let first = self.next();
            let positions = first..end.min(first.plus(BLOCK_POSITIONS_MAX.into()));
            let aborted = self.view.aborted.as_ref();
            let (until, is_aborted) = aborted.map_or((end, false), |of| of.prefix_of(positions));
            if !is_aborted && until == stored_end {
                return self.collect_all(stored);
            }
            let records = (until.0 - first.0) as u32;
            if is_aborted {
                part = gap(records);
            } else {
                part.clear();
                stored.copy_to(first..until, &mut part);
            }
            if !self.collect_all(StoredRecords { first, records, block: &part, ..stored }) {
                return false;
            }
        }
        self.next() < self.view.end
    }
}
