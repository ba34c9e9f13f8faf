//! A set of a log's positions.

use std::ops::Range;

use loggos_base::Position;
use loggos_protocol::kv::{Encoded, Reader};

/// Ranges of positions that are sorted, and neither empty nor adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranges(Vec<Range<Position>>);

impl Ranges {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub(super) fn first(&self) -> Option<Position> {
        self.0.first().map(|range| range.start)
    }

    pub(super) fn end(&self) -> Option<Position> {
        self.0.last().map(|range| range.end)
    }

    /// The ranges that hold `position` or lie after it.
    pub fn from(&self, position: Position) -> &[Range<Position>] {
        &self.0[self.0.partition_point(|range| range.end <= position)..]
    }

    /// The number of ranges that lie entirely below `end`.
    pub(super) fn count_below(&self, end: Position) -> usize {
        self.count() - self.from(end).len()
    }

    pub fn contains(&self, position: Position) -> bool {
        self.from(position).first().is_some_and(|range| range.start <= position)
    }

    /// The longest prefix of `positions` that lies wholly inside or wholly outside the set, as its
    /// end and whether it is inside.
    pub fn prefix_of(&self, positions: Range<Position>) -> (Position, bool) {
        match self.from(positions.start).first() {
            Some(range) if range.start <= positions.start => (range.end.min(positions.end), true),
            Some(range) => (range.start.min(positions.end), false),
            None => (positions.end, false),
        }
    }

    /// Adds a range that begins at or after the end of all others.
    pub(super) fn push(&mut self, range: Range<Position>) {
        match self.0.last_mut() {
            Some(last) if last.end == range.start => last.end = range.end,
            _ => self.0.push(range),
        }
    }

    /// Adds ranges that overlap none of these. The cost depends only on the ranges after their
    /// first one.
    pub(super) fn merge(&mut self, mut other: Ranges) {
        let Some(first) = other.first() else { return };
        other.0.extend(self.0.drain(self.count_below(first)..));
        other.0.sort_by_key(|range| range.start);
        other.0.into_iter().for_each(|range| self.push(range));
    }

    pub(super) fn drop_below(&mut self, end: Position) {
        self.0.drain(..self.count_below(end));
        if let Some(first) = self.0.first_mut() {
            first.start = first.start.max(end);
        }
        self.0.shrink_to(2 * self.0.len());
    }
}

/// The number of ranges, and for each its distance from the previous one and its length.
impl Encoded for Ranges {
    fn put(&self, out: &mut Vec<u8>) {
        (self.count() as u64).put(out);
        let mut end = 0;
        for range in &self.0 {
            (range.start.0 - end).put(out);
            (range.end.0 - range.start.0).put(out);
            end = range.end.0;
        }
    }

    fn take(from: &mut Reader<'_>) -> Option<Ranges> {
        let (mut ranges, mut end) = (Vec::new(), 0_u64);
        for index in 0..u64::take(from)? {
            let start = end.checked_add(u64::take(from).filter(|gap| *gap > 0 || index == 0)?)?;
            end = start.checked_add(u64::take(from).filter(|length| *length > 0)?)?;
            ranges.push(Position(start)..Position(end));
        }
        Some(Ranges(ranges))
    }
}
