//! The layout of an applied slot: the positions of its records in each log.
//!
//! The state machine computes it when the slot is applied, the same on every replica. The log keeps
//! it beside the slot's entry, so that a record is found again without reading other slots. Reads
//! use it to distinguish commands that took effect from rejected ones.

use super::{LogId, Position};

/// The records of a slot in one log: contiguous, in the order of the slot's commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    pub log: LogId,
    /// The position of the first record.
    pub first: Position,
    /// How many records there are, at least 1.
    pub records: u32,
}

impl Span {
    pub fn holds(&self, log: LogId, position: Position) -> bool {
        self.log == log
            && self.first <= position
            && position.0 - self.first.0 < u64::from(self.records)
    }

    /// The position after the last record.
    pub fn end(&self) -> Position {
        self.first.plus(u64::from(self.records))
    }
}

/// Where the records of a slot are, and which of its commands were rejected.
///
/// Invariant: the spans are of different logs, sorted by log, and none is empty; `refused` does not
/// end with a zero byte. So equal layouts compare equal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotLayout {
    /// The records of each log.
    pub spans: Vec<Span>,
    /// A bitmap of the rejected commands, empty for nearly every slot. Bit `i % 8` of byte `i / 8`
    /// is set if the `i`th command added none of its records, for example because a condition
    /// failed or it was a duplicate. Bits past the last byte count as zero.
    pub refused: Vec<u8>,
    /// Overrides the batch's timestamp when that would make time go backwards, in milliseconds
    /// since 1970. It is 0 for nearly every slot, and [`SlotLayout::RELOCATED`] for relocated
    /// records.
    pub timestamp_ms: u64,
}

impl SlotLayout {
    /// The value of `timestamp_ms` that marks a slot of relocated records, which carry their own
    /// timestamps.
    pub const RELOCATED: u64 = u64::MAX;

    /// Whether the slot holds copies of old records, which segment compaction has made. Their
    /// positions do not follow from those of the slots before, and older slots may still hold them
    /// too.
    pub fn is_relocated(&self) -> bool {
        self.timestamp_ms == SlotLayout::RELOCATED
    }

    /// The layout of a slot with `records` records from position `first`, all in the log `default`.
    pub fn simple(first: Position, records: u32) -> SlotLayout {
        let span = Span { log: LogId(0), first, records };
        let spans = (records > 0).then_some(span).into_iter().collect();
        SlotLayout { spans, ..SlotLayout::default() }
    }

    /// Marks the command with this index as rejected.
    pub fn refuse(&mut self, command: usize) {
        let byte = command / 8;
        if self.refused.len() <= byte {
            self.refused.resize(byte + 1, 0);
        }
        self.refused[byte] |= 1 << (command % 8);
    }

    /// Whether the command with this index was rejected.
    pub fn is_refused(&self, command: usize) -> bool {
        self.refused.get(command / 8).is_some_and(|byte| byte & 1 << (command % 8) != 0)
    }

    /// The records of one log.
    pub fn span(&self, log: LogId) -> Option<&Span> {
        let at = self.spans.binary_search_by_key(&log, |span| span.log).ok()?;
        Some(&self.spans[at])
    }

    /// The total number of records across all logs.
    pub fn records(&self) -> u32 {
        self.spans.iter().map(|span| span.records).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_round_trip() {
        let mut layout = SlotLayout::simple(Position(5), 3);
        for command in [0, 9, 17] {
            layout.refuse(command);
        }
        let refused: Vec<usize> = (0..100).filter(|i| layout.is_refused(*i)).collect();
        assert_eq!(refused, [0, 9, 17]);
        let mut other = SlotLayout::simple(Position(5), 3);
        for command in [17, 0, 9, 9] {
            other.refuse(command);
        }
        assert_eq!(layout, other);
        assert_eq!(SlotLayout::simple(Position(9), 0), SlotLayout::default());
    }

    #[test]
    fn span_holds_its_positions() {
        let span = Span { log: LogId(3), first: Position(10), records: 2 };
        let held: Vec<u64> = (0..20).filter(|at| span.holds(LogId(3), Position(*at))).collect();
        assert_eq!(held, [10, 11]);
        assert!(!span.holds(LogId(0), Position(10)));
        assert_eq!(span.end(), Position(12));
    }
}
