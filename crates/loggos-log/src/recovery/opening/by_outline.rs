//! Loads the oldest segments from their outlines in summary files, without opening them.
//!
//! Guarantee: an outline is written only after the segment's footer is durable, so such a segment
//! needs no flush. The outlines are used only if they lead from the start of the log to the header
//! of the next segment, whose checksum binds every earlier entry. A checkpoint covers their slots,
//! so the replay does not need them. The scrub verifies them afterwards.

use loggos_base::Slot;
use loggos_base::limits::MIB;

use super::Recovery;
use super::segments::FoundIndex;
use crate::error::LogError;
use crate::index::segment::PositionSummary;

/// Skipping less than this saves no noticeable time, whereas reading the footers lets startup
/// rebuild damaged ones at once. Unit tests use 1, so that their tiny segments are skipped too.
const SKIPPED_BYTES_MIN: u64 = if cfg!(test) { 1 } else { 256 * MIB as u64 };

impl Recovery<'_> {
    /// Loads the leading segments that have outlines and no slot above `covered`. Returns their
    /// highest slot.
    pub(super) fn load_from_outlines(&mut self, covered: Slot) -> Result<Slot, LogError> {
        if self.options.verify_at_start || self.summaries.is_flagged || covered == Slot::NONE {
            return Ok(Slot::NONE);
        }
        let (mut next, mut chain, mut slot_max) = (self.start.segment, self.chain, Slot::NONE);
        while let Some(outline) = self.summaries.outlines.get(&next)
            && outline.first_sequence == chain.sequence
            && outline.slot_max <= covered
        {
            chain = chain.behind(outline);
            slot_max = slot_max.max(outline.slot_max);
            next += 1;
        }
        if (next - self.start.segment) * self.options.segment_bytes < SKIPPED_BYTES_MIN
            || !self.header_of(next)?.is_some_and(|header| chain.continues_in(&header))
        {
            return Ok(Slot::NONE);
        }
        for number in self.start.segment..next {
            let outline = self.summaries.outlines.remove(&number).expect("the loop has seen it");
            let (start, positions) = (self.chain, PositionSummary::default());
            self.chain = start.behind(&outline);
            self.add_indexed(FoundIndex { outline, positions, unread: true }, start);
        }
        Ok(slot_max)
    }
}
