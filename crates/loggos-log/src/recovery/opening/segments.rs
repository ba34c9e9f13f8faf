//! Recovery's findings for each segment.

use loggos_base::{Ballot, Checksum, Slot};

use crate::index::segment::{PositionSummary, SegmentOutline};

pub(crate) struct FoundSegment {
    pub number: u64,
    pub generation: u32,
    pub first_sequence: u64,
    /// The checksum of the header before its first entry.
    pub previous: Checksum,
    /// Its entries; empty when there is a footer.
    pub entries: Vec<FoundEntry>,
    pub footer: Option<FoundIndex>,
    /// Where its entries end.
    pub tail: u64,
    /// The checksum of its last entry's header.
    pub last: Checksum,
}

pub(crate) struct FoundIndex {
    pub outline: SegmentOutline,
    pub positions: PositionSummary,
    /// The entries have not been read.
    pub unread: bool,
}

/// The header fields of an entry that the index needs.
pub(crate) struct FoundEntry {
    /// The entry's slot, or 0 for a sync entry.
    pub slot: Slot,
    pub ballot: Ballot,
    pub value_size: u32,
    pub layout_bytes_max: u32,
    pub chosen: Slot,
}
