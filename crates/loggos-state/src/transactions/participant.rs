//! Which records of a group's logs are undecided, and which were aborted.
//!
//! Records stay where they were appended, so both are sets of positions. A range of aborted records
//! is *retired* once no reader can get those records any more: after a trim, an upload to the tier
//! or a sweep. The last two store a gap in their place.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use imbl::OrdMap;
use loggos_base::{GroupId, LogId, Position, Slot};
use loggos_protocol::ProducerRejection;
use loggos_protocol::cut::Written;
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::transaction::{Enlistment, ID_BYTES_MAX, Outcomes, Transactor};

use super::ranges::Ranges;
use super::{Derived, Journal, TableEncoding, TransactionLimits, take_table};

/// The most ranges of each kind in one [`Outcomes`].
const REPORTED_RANGES_MAX: usize = 8192;

/// A transaction that is open in this group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Enlisted {
    pub home: GroupId,
    pub transaction: Enlistment,
    /// The positions of its records. No set is empty.
    written: BTreeMap<LogId, Ranges>,
}

impl Enlisted {
    /// Each log with the position of the transaction's first record in it.
    pub fn firsts(&self) -> impl Iterator<Item = (LogId, Position)> {
        self.written.iter().filter_map(|(log, ranges)| Some((*log, ranges.first()?)))
    }

    /// The transaction's records, as if it ended at `ended_ms`.
    pub fn records(&self, ended_ms: u64) -> impl Iterator<Item = Written> {
        let (home, Enlistment { number, began_ms, .. }) = (self.home.0, &self.transaction);
        self.written.iter().flat_map(move |(log, ranges)| {
            ranges.from(Position(0)).iter().map(move |range| Written {
                home,
                number: *number,
                began_ms: *began_ms,
                ended_ms,
                log: log.0,
                first: range.start.0,
                end: range.end.0,
            })
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Aborted {
    /// Reads in progress share the set, and keep the version that they began with.
    ranges: Arc<Ranges>,
    /// Below this position, an upload or a sweep has replaced aborted records with gaps.
    erased: Position,
}

#[derive(Clone, Debug, Default)]
struct Indexes {
    limits: TransactionLimits,
    /// The first record and the producer of each open transaction, by log.
    firsts: BTreeSet<(LogId, Position, u64)>,
    /// The number of ranges, open or aborted, of each log that has any.
    counts: BTreeMap<LogId, usize>,
    total: usize,
    /// The logs in which the current slot has ended a transaction.
    settled: Vec<LogId>,
    journal: Journal,
}

impl Indexes {
    fn recount(&mut self, log: LogId, removed: usize, added: usize) {
        let count = self.counts.entry(log).or_default();
        (*count, self.total) = (*count + added - removed, self.total + added - removed);
        if *count == 0 {
            self.counts.remove(&log);
        }
    }

    /// How many ranges a log may have. Once the table is half full, only logs with few may grow.
    ///
    /// Even in a full table each log has a share, or one client with many logs could lock out the
    /// others. That share is so small that any aborted range makes its log due for a sweep.
    fn share(&self) -> usize {
        let all = self.limits.ranges_max;
        if self.total < all / 2 {
            return all / 4;
        }
        if self.total >= all {
            return (all >> 18).max(1);
        }
        (all / 2 / self.counts.len().max(1)).clamp((all >> 14).max(1), (all / 4).max(1))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    /// The open transactions, by producer id.
    open: OrdMap<u64, Enlisted>,
    aborted: OrdMap<LogId, Aborted>,
    indexes: Derived<Indexes>,
}

impl Participant {
    pub(crate) fn set_limits(&mut self, limits: TransactionLimits) {
        self.indexes.0.limits = limits;
    }

    /// The number of ranges of open and aborted records, and the limit on it.
    pub fn usage(&self) -> (usize, usize) {
        (self.indexes.0.total, self.indexes.0.limits.ranges_max)
    }

    pub fn open(&self) -> impl Iterator<Item = &Enlisted> {
        self.open.values()
    }

    pub fn journal(&self) -> &Journal {
        &self.indexes.0.journal
    }

    pub(crate) fn set_journal(&mut self, journal: Journal) {
        self.indexes.0.journal = journal;
    }

    /// Whether this producer's open transaction has appended anything.
    pub fn has_undecided_records(&self, producer: u64) -> bool {
        self.open.get(&producer).is_some_and(|open| !open.written.is_empty())
    }

    /// Whether this producer's open transaction has appended to `log`.
    pub(crate) fn has_appended(&self, producer: u64, log: LogId) -> bool {
        self.open.get(&producer).is_some_and(|open| open.written.contains_key(&log))
    }

    /// The first record and the producer id of each open transaction in a log, in log order.
    pub fn open_in(&self, log: LogId) -> impl Iterator<Item = (Position, u64)> {
        let all = (log, Position(0), 0)..=(log, Position(u64::MAX), u64::MAX);
        self.indexes.0.firsts.range(all).map(|(_, first, producer)| (*first, *producer))
    }

    /// The position of the log's first undecided record. It may have been trimmed.
    #[inline]
    pub fn first_open(&self, log: LogId) -> Option<Position> {
        if self.indexes.0.firsts.is_empty() {
            return None;
        }
        self.open_in(log).next().map(|(first, _)| first)
    }

    /// The positions of a log's undecided records from `from` on, sorted. Each transaction
    /// contributes up to `count_max` ranges.
    pub fn undecided(&self, log: LogId, from: Position, count_max: usize) -> Vec<Range<Position>> {
        let written = self.open_in(log).map(|(_, producer)| &self.open[&producer].written[&log]);
        let mut all = Vec::from_iter(written.flat_map(|of| of.from(from).iter().take(count_max)));
        all.sort_by_key(|range| range.start);
        all.into_iter().cloned().collect()
    }

    /// The log's aborted records that may still be stored, if there are any.
    #[inline]
    pub fn aborted(&self, log: LogId) -> Option<&Arc<Ranges>> {
        if self.indexes.0.total == 0 {
            return None;
        }
        self.aborted.get(&log).map(|of| &of.ranges).filter(|ranges| ranges.count() > 0)
    }

    /// The log's records that have not committed so far: the aborted and the undecided ones.
    pub fn uncommitted(&self, log: LogId) -> Ranges {
        let mut all = self.aborted(log).map(|ranges| Ranges::clone(ranges)).unwrap_or_default();
        for (_, producer) in self.open_in(log) {
            all.merge(self.open[&producer].written[&log].clone());
        }
        all
    }

    /// Old copies of the records below this position may include aborted ones that are no longer
    /// listed.
    #[inline]
    pub fn erased(&self, log: LogId) -> Position {
        if self.aborted.is_empty() {
            return Position(0);
        }
        self.aborted.get(&log).map_or(Position(0), |of| of.erased)
    }

    /// Describes as much of `positions` as fits one reply.
    pub fn outcomes(&self, log: LogId, positions: Range<Position>) -> Outcomes {
        let start = positions.start.max(self.erased(log));
        let open = self.undecided(log, start, REPORTED_RANGES_MAX + 1);
        let aborted = self.aborted(log).map_or(&[][..], |ranges| ranges.from(start));
        let omitted = [&open[..], aborted].map(|of| of.get(REPORTED_RANGES_MAX));
        let end = omitted.into_iter().flatten().fold(positions.end, |end, of| end.min(of.start));
        let listed = |ranges: &[Range<Position>]| {
            let known = ranges.iter().take_while(|range| range.start < end);
            known.map(|range| range.start.0..range.end.0).collect()
        };
        Outcomes { known: start.0..end.0, open: listed(&open), aborted: listed(aborted) }
    }

    /// Whether a sweep up to `end` is needed to keep the log's ranges within their share.
    pub fn is_crowded(&self, log: LogId, end: Position) -> bool {
        let enough = (self.indexes.0.share() / 16).max(1);
        self.aborted(log).is_some_and(|ranges| ranges.count_below(end) >= enough)
    }

    /// Whether the log has its whole share of ranges, so that appends which add one are refused.
    pub fn is_exhausted(&self, log: LogId) -> bool {
        let indexes = &self.indexes.0;
        indexes.counts.get(&log).is_some_and(|count| *count >= indexes.share())
    }

    /// The logs that have had aborted records.
    pub fn logs_with_aborts(&self) -> impl Iterator<Item = LogId> {
        self.aborted.keys().copied()
    }

    /// The logs whose stable position the last slot may have moved, without appending to them.
    #[inline]
    pub fn settled_logs(&self) -> &[LogId] {
        &self.indexes.0.settled
    }

    #[inline]
    pub(crate) fn begin_slot(&mut self) {
        self.indexes.0.settled.clear();
    }

    /// Opens a transaction. Its producer has an earlier one only after `recover` has lost the
    /// outcome, so that one is aborted.
    pub(crate) fn begin(&mut self, home: GroupId, transaction: Enlistment) {
        let producer = transaction.transactor.producer;
        self.finish(producer, false);
        self.open.insert(producer, Enlisted { home, transaction, written: BTreeMap::new() });
    }

    /// Adds a transaction that is about to commit to the journal.
    pub(crate) fn note_commit(
        &mut self,
        home: GroupId,
        (producer, number): (u64, u64),
        (slot, timestamp_ms): (Slot, u64),
    ) {
        let open = self.open.get(&producer);
        let open = open.filter(|open| (open.home, open.transaction.number) == (home, number));
        for written in open.into_iter().flat_map(|open| open.records(timestamp_ms)) {
            self.indexes.0.journal.push(slot, written);
        }
    }

    /// Adds a commit that this group has decided to the journal.
    pub(crate) fn note_decision(&mut self, slot: Slot, decision: Written) {
        self.indexes.0.journal.push(slot, decision);
    }

    pub(crate) fn end(&mut self, home: GroupId, (producer, number): (u64, u64), commits: bool) {
        let open = self.open.get(&producer);
        if open.is_some_and(|open| (open.home, open.transaction.number) == (home, number)) {
            self.finish(producer, commits);
        }
    }

    fn finish(&mut self, producer: u64, commits: bool) {
        let (indexes, ended) = (&mut self.indexes.0, self.open.remove(&producer));
        for (log, written) in ended.into_iter().flat_map(|ended| ended.written) {
            indexes.firsts.remove(&(log, written.first().expect("it is not empty"), producer));
            indexes.settled.push(log);
            indexes.recount(log, written.count(), 0);
            if !commits {
                let aborted = Arc::make_mut(&mut self.aborted.entry(log).or_default().ranges);
                let before = aborted.count();
                aborted.merge(written);
                indexes.recount(log, before, aborted.count());
            }
        }
    }

    /// Checks that `user` has an open transaction, which may write at `tail`.
    ///
    /// The few internal logs are never swept, so their share must last until they trim themselves.
    pub(crate) fn admit(
        &self,
        user: Transactor,
        log: LogId,
        tail: Position,
        is_internal: bool,
    ) -> Result<(), ProducerRejection> {
        let open = self.open.get(&user.producer).filter(|of| of.transaction.transactor == user);
        let written = open.ok_or(ProducerRejection::NotInTransaction)?.written.get(&log);
        let indexes = &self.indexes.0;
        let share_min = if is_internal { indexes.limits.ranges_max >> 9 } else { 0 };
        let share = indexes.share().max(share_min);
        let has_room = indexes.counts.get(&log).is_none_or(|count| *count < share);
        if has_room || written.is_some_and(|ranges| ranges.end() == Some(tail)) {
            return Ok(());
        }
        Err(ProducerRejection::TooManyRanges)
    }

    /// Records the positions of an admitted append.
    pub(crate) fn note_append(&mut self, producer: u64, log: LogId, positions: Range<Position>) {
        let open = self.open.get_mut(&producer).expect("the append was admitted");
        let written = open.written.entry(log).or_default();
        let before = written.count();
        if before == 0 {
            self.indexes.0.firsts.insert((log, positions.start, producer));
        }
        written.push(positions);
        self.indexes.0.recount(log, before, written.count());
    }

    /// Forgets the aborted records below `end`, which were trimmed. Returns whether there were any.
    pub(crate) fn retire(&mut self, log: LogId, end: Position) -> bool {
        if self.aborted(log).and_then(|ranges| ranges.first()).is_none_or(|first| first >= end) {
            return false;
        }
        let ranges = Arc::make_mut(&mut self.aborted[&log].ranges);
        let before = ranges.count();
        ranges.drop_below(end);
        self.indexes.0.recount(log, before, ranges.count());
        true
    }

    /// Like [`Participant::retire`], for records whose current copies have gaps in their place.
    pub(crate) fn erase(&mut self, log: LogId, end: Position) {
        if self.retire(log, end) {
            let erased = &mut self.aborted[&log].erased;
            *erased = end.max(*erased);
        }
    }

    pub(crate) fn on_log_deleted(&mut self, log: LogId) {
        for (first, producer) in Vec::from_iter(self.open_in(log)) {
            self.indexes.0.firsts.remove(&(log, first, producer));
            self.open[&producer].written.remove(&log);
        }
        self.aborted.remove(&log);
        self.indexes.0.total -= self.indexes.0.counts.remove(&log).unwrap_or(0);
    }

    // ---- checkpoints ------------------------------------------------------------------------

    pub(crate) fn encoded_bytes_estimate(&self) -> usize {
        let rows = self.indexes.0.firsts.len() + self.aborted.len() + 1;
        self.open.len() * (ID_BYTES_MAX + 64) + rows * 24 + self.indexes.0.total * 8
    }

    pub(super) fn begin_encoding(
        &self,
    ) -> (TableEncoding<u64, Enlisted>, TableEncoding<LogId, Aborted>) {
        (TableEncoding::new(&self.open), TableEncoding::new(&self.aborted))
    }

    /// Decodes the tables, whose ranges must lie below the `tail` of their logs.
    pub(crate) fn decode(
        from: &mut Reader<'_>,
        tail: impl Fn(LogId) -> Option<Position>,
    ) -> Option<Participant> {
        let open: OrdMap<u64, Enlisted> = take_table(from)?;
        let (aborted, mut indexes) = (take_table::<LogId, Aborted>(from)?, Indexes::default());
        for (producer, enlisted) in &open {
            for (log, ranges) in &enlisted.written {
                ranges.end().filter(|end| Some(*end) <= tail(*log))?;
                indexes.firsts.insert((*log, ranges.first()?, *producer));
                indexes.recount(*log, 0, ranges.count());
            }
        }
        for (log, Aborted { ranges, erased }) in &aborted {
            tail(*log).filter(|tail| ranges.end().unwrap_or_default().max(*erased) <= *tail)?;
            indexes.recount(*log, 0, ranges.count());
        }
        Some(Participant { open, aborted, indexes: Derived(indexes) })
    }
}

impl Encoded for Enlisted {
    fn put(&self, out: &mut Vec<u8>) {
        self.home.put(out);
        self.transaction.put(out);
        (self.written.len() as u64).put(out);
        for (log, ranges) in &self.written {
            log.put(out);
            ranges.put(out);
        }
    }

    fn take(from: &mut Reader<'_>) -> Option<Enlisted> {
        let (home, transaction) = (Encoded::take(from)?, Encoded::take(from)?);
        let written = take_table::<LogId, Ranges>(from)?.into_iter().collect();
        Some(Enlisted { home, transaction, written })
    }
}

impl Encoded for Aborted {
    fn put(&self, out: &mut Vec<u8>) {
        self.erased.0.put(out);
        self.ranges.put(out);
    }

    fn take(from: &mut Reader<'_>) -> Option<Aborted> {
        Some(Aborted { erased: Position(u64::take(from)?), ranges: Arc::new(Ranges::take(from)?) })
    }
}
