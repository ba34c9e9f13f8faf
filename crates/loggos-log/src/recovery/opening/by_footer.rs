//! Loads segments from their index footers at startup, without reading every entry.
//!
//! Guarantee: that happens only where the footer continues the chain and the next segment's header
//! or the segment's own last entry confirms it, so every entry was durable when the footer was
//! written.

use loggos_base::Checksum;
use loggos_base::limits::BLOCK_SIZE;

use super::Recovery;
use super::segments::{FoundIndex, FoundSegment};
use crate::error::LogError;
use crate::format::footer::{self, Trailer};
use crate::format::headers::{BlockLocation, EntryHeader, GENERATION_FIRST, SegmentHeader};
use crate::format::summary_file::SummaryId;
use crate::index::entry::IndexEntry;
use crate::index::segment::{PositionSummary, SegmentOutline, SlotGap};
use crate::recovery::scan::{
    Chain, ChainEnd, EndKind, FoundFooter, SegmentReader, generation_of, header_at, read_footer,
};

impl Recovery<'_> {
    /// Loads a segment from its footer without reading its entries. Its header must continue the
    /// chain, and the next segment's header must confirm the footer: an intact footer may be left
    /// over from a different history of this log, and list other entries.
    pub(super) fn load_from_footer(
        &mut self,
        reader: &mut SegmentReader,
        location: &BlockLocation,
    ) -> Result<Option<ChainEnd>, LogError> {
        if self.options.verify_at_start {
            Ok(None)
        } else {
            self.take_linked(reader, location, false)
        }
    }

    /// Like [`Recovery::load_from_footer`], but ignores `verify_at_start`. With `by_last_entry`,
    /// the segment's last entry may also confirm the footer, in case the next segment is damaged or
    /// unused.
    fn take_linked(
        &mut self,
        reader: &mut SegmentReader,
        location: &BlockLocation,
        by_last_entry: bool,
    ) -> Result<Option<ChainEnd>, LogError> {
        let number = location.segment;
        if number >= self.last_segment() {
            return Ok(None);
        }
        let FoundFooter::Valid(trailer, entries) = read_footer(reader, self.storage, location)
        else {
            return Ok(None);
        };
        let Ok(tail) = footer::tail_of(&trailer, &entries, reader.length) else {
            return Ok(None);
        };
        let next = Chain {
            sequence: self.chain.sequence + u64::from(trailer.count),
            previous: trailer.last,
            chosen: self.chain.chosen.max(trailer.chosen_max),
        };
        let linked = trailer.first_sequence == self.chain.sequence
            && (self.header_of(number + 1)?.is_some_and(|header| next.continues_in(&header))
                || (by_last_entry && self.last_checksum(reader, &entries) == Some(trailer.last)));
        if !linked {
            return Ok(None);
        }
        self.add_by_footer(&trailer, &entries, true, self.chain);
        self.chain = next;
        let why = "the segment ends with its index footer".to_owned();
        Ok(Some(ChainEnd { offset: tail, slot: None, why, kind: EndKind::Empty }))
    }

    /// The checksum of the last entry's header, if that is intact. Through the chain, it covers all
    /// earlier entries.
    fn last_checksum(
        &mut self,
        reader: &mut SegmentReader,
        entries: &[IndexEntry],
    ) -> Option<Checksum> {
        let block = reader.at(self.storage, entries.last()?.offset.into(), BLOCK_SIZE).ok()?;
        EntryHeader::decode(block).ok().map(|(_, checksum)| checksum)
    }

    /// Loads a segment from its confirmed footer after a scan from `start` has hit damage. The
    /// scrub will find the damage again, and repair it from peers.
    pub(super) fn take_despite_damage(
        &mut self,
        reader: &mut SegmentReader,
        location: &BlockLocation,
        start: Chain,
    ) -> Result<Option<ChainEnd>, LogError> {
        let scanned = std::mem::replace(&mut self.chain, start);
        let taken = self.take_linked(reader, location, true)?;
        if taken.is_none() {
            self.chain = scanned;
        }
        Ok(taken)
    }

    /// Loads the next segment from its footer although its header is damaged. The following segment
    /// must confirm the footer. The node must also have peers, since the entries may be damaged
    /// too.
    pub(super) fn take_without_header(
        &mut self,
        reader: &mut SegmentReader,
    ) -> Result<Option<ChainEnd>, LogError> {
        let number = self.found.last().map_or(self.start.segment, |found| found.number + 1);
        let location = self.options.location(number, GENERATION_FIRST);
        if self.options.has_peers { self.take_linked(reader, &location, false) } else { Ok(None) }
    }

    /// The header of a segment, if the segment exists and its header is valid.
    pub(super) fn header_of(&mut self, number: u64) -> Result<Option<SegmentHeader>, LogError> {
        if number > self.last_segment() {
            return Ok(None);
        }
        let mut reader = self.reader(number)?;
        reader.read_ahead = BLOCK_SIZE;
        let block = match reader.at(self.storage, 0, BLOCK_SIZE) {
            Err(_) if self.options.has_peers => return Ok(None),
            block => block?,
        };
        let location = self.options.location(number, generation_of(block));
        Ok(header_at(block, &location, self.options.segment_bytes))
    }

    /// Adds a segment from its footer. `start` is the chain position before the segment.
    pub(super) fn add_by_footer(
        &mut self,
        trailer: &Trailer,
        entries: &[IndexEntry],
        unread: bool,
        start: Chain,
    ) {
        let tail = footer::tail_of(trailer, entries, self.options.segment_bytes);
        let tail = tail.expect("checked against the segment before");
        let outline = SegmentOutline::of(trailer, entries, tail);
        let gap = SlotGap::of(&outline.applied, outline.count);
        let mut positions = PositionSummary::of(entries, gap);
        if self.summaries.files.contains(&SummaryId::of(outline.number, 1)) {
            positions.keep_within(&mut self.range_bytes_left);
        }
        self.applied = self.applied.max(trailer.applied);
        self.add_indexed(FoundIndex { outline, positions, unread }, start);
    }

    /// Adds a segment without indexing its entries in memory. `start` is the chain position before
    /// the segment.
    pub(super) fn add_indexed(&mut self, index: FoundIndex, start: Chain) {
        let SegmentOutline { number, generation, ballot_max, tail, last, .. } = index.outline;
        self.ballot_max = self.ballot_max.max(ballot_max);
        self.found.push(FoundSegment {
            number,
            generation,
            first_sequence: start.sequence,
            previous: start.previous,
            entries: Vec::new(),
            footer: Some(index),
            tail,
            last,
        });
    }
}
