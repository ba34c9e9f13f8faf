//! The state of one read in flight: what it looks for, and the progress of its search through the
//! segments. This module does no I/O; `reads.rs` drives it.

use loggos_base::{LogId, Position, Slot, Span};

use super::piece_read::PieceRead;
use crate::format::record_index::Pieces;
use crate::index::segment::Segment;
use crate::index::table::LocatedEntry;
use crate::shared::Shared;
use crate::summary::page_cache::Page;
use crate::summary::search::{MissingPage, find_pieces};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadTarget {
    Slot(Slot),
    /// The entry with this record, in the given slot or a later one.
    Position(LogId, Position, Slot),
    /// As many of these records as one row of a record index lists. Without such a row, the whole
    /// slot that holds the first record is read. Copies below the given slot are ignored.
    Records(Span, Slot),
}

pub(super) struct PendingRead {
    pub target: ReadTarget,
    /// The newest segment that has not been ruled out.
    pub upto: u64,
    /// How many lookups this read has made in the segment `upto`.
    pub lookups: u32,
    pub entry: Option<LocatedEntry>,
    /// The pieces being read, if a record index makes it unnecessary to read the whole entry.
    pub pieces: Option<PieceRead>,
    /// The summary pages loaded for this read. Holding them here prevents their eviction.
    pub pages: Vec<Page>,
}

impl PendingRead {
    pub(super) fn new(target: ReadTarget) -> PendingRead {
        let pages = Vec::new();
        PendingRead { target, upto: u64::MAX, lookups: 0, entry: None, pieces: None, pages }
    }

    pub(super) fn is_reading(&self, segment: u64) -> bool {
        self.entry.as_ref().is_some_and(|entry| entry.segment == segment)
            || self.pieces.as_ref().is_some_and(|pieces| pieces.segment == segment)
    }

    /// The pieces that can serve this read, if the segment's record index lists them.
    pub(super) fn pieces_in(
        &self,
        segment: u64,
        shared: &Shared,
    ) -> Result<Option<Pieces>, MissingPage> {
        let index = &shared.index;
        let has_footer = index.segment(segment).is_some_and(Segment::is_found_by_footer);
        match self.target {
            // A record index does not say which slot a piece is from.
            ReadTarget::Records(wanted, Slot::NONE) if has_footer => {
                find_pieces(&index.summaries, segment, wanted)
                    .map_err(|key| MissingPage { key, upto: segment })
            }
            _ => Ok(None),
        }
    }
}
