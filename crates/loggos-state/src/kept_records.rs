//! The retained records of every log: their first position, and the slots that hold them.
//!
//! A part of the state, owned by [`super::logs`]. Appends add records at the end of a log, trims
//! take them from its front. Below [`KeptRecords::first_slot`] no slot has a record that is kept,
//! so the log on disk may drop those slots.
//!
//! A log may have records in millions of slots, and the state remembers only a few of them: a
//! sparse index of at most [`POINTS_MAX`] slots, spread over the kept records. The slot found for a
//! position is therefore the right one or an earlier one. As a result, a trim may leave up to about
//! a quarter of the slots that it could free, and the next trim frees those.
//!
//! The index shows where records were originally appended. For records that have moved since, see
//! [`super::runs`] and [`boundary`].

mod boundary;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use loggos_base::{IdMap, LogId, Position, Slot};

use super::relocation::Relocation;
use super::runs::{self, KeptRun, Runs};
use super::snapshot::{DecodeError, Decoder, Encoder, Parts};
use super::tier_change::Eviction;

pub(crate) use boundary::Boundary;
pub use boundary::TierSplit;

/// The maximum number of entries in a log's sparse index.
const POINTS_MAX: usize = 8;
/// The encoded size of an [`IndexPoint`].
const POINT_SIZE: usize = 32;
/// The maximum encoded size of a [`KeptLog`].
pub(super) const ENCODED_SIZE_MAX: usize =
    9 + POINTS_MAX * POINT_SIZE + runs::ENCODED_SIZE + boundary::ENCODED_SIZE;
/// A flag in a log's encoded point count: some of the log's records were relocated.
const RELOCATED_BIT: u8 = 0x80;
/// A flag in a log's encoded point count: the log has a [`Boundary`].
const TIERED_BIT: u8 = 0x40;
/// A flag in a log's encoded point count: the log has [`Runs::extra`] runs.
const EXTRA_RUNS_BIT: u8 = 0x20;

/// An entry of the sparse index: a slot with records of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexPoint {
    pub(super) slot: Slot,
    /// The position of the log's first record in `slot`.
    pub(super) first: Position,
    /// The timestamp of the records in `slot`.
    pub(super) timestamp_ms: u64,
    /// The cumulative size of the log's records before this point. Only differences between points
    /// are meaningful.
    pub(super) bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct LogEnd {
    pub(super) tail: Position,
    /// The bytes appended since the log's last [`IndexPoint`].
    pub(super) bytes: u32,
}

/// What a log adds to the totals of [`KeptRecords`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Footprint {
    first_slot: Option<Slot>,
    extra_runs: usize,
}

/// Where one log's retained records begin, and which slots hold them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeptLog {
    /// The position of the first record that is kept; the tail if none is.
    first: Position,
    /// The sparse index, sorted by slot. The first point is at or before `first`. Empty when no
    /// record is retained.
    points: Vec<IndexPoint>,
    /// Where the records are now, if any were copied to newer slots or moved to the object store.
    relocated: Option<Box<Runs>>,
    /// The first record still on local disk. `None` unless earlier ones are in the object store.
    local: Option<Box<Boundary>>,
}

impl KeptLog {
    fn first_local(&self) -> Position {
        self.local.as_ref().map_or(self.first, |local| local.position)
    }

    /// The boundaries at the log's first record, first local record and end. `None` if it retains
    /// no records.
    fn boundaries(&self, LogEnd { tail, bytes }: LogEnd) -> Option<[Boundary; 3]> {
        let last = self.points.last()?;
        let bytes = last.bytes + u64::from(bytes);
        let end = Boundary { position: tail, bytes, timestamp_ms: last.timestamp_ms };
        let first = Boundary::estimate(self.first, &self.points, end);
        let local = self.local.as_ref().map_or(first, |local| local.within(&self.points, end));
        Some([first, local, end])
    }

    fn footprint(&self) -> Footprint {
        let first_slot = self.runs().and_then(|runs| runs.first_slot());
        Footprint {
            first_slot: first_slot.map(|slot| slot.max(self.points[0].slot)),
            extra_runs: self.relocated.as_ref().map_or(0, |runs| runs.extra().count()),
        }
    }

    /// The slots that hold the log's records. `None` if the log retains no records.
    fn runs(&self) -> Option<Cow<'_, Runs>> {
        let unmoved = Cow::Owned(Runs::new(self.first, self.points.first()?.slot));
        Some(self.relocated.as_deref().map_or(unmoved, Cow::Borrowed))
    }

    /// The first slot in which an append needs a new index point.
    fn next_point(&self) -> Slot {
        let (Some(first), Some(last)) = (self.points.first(), self.points.last()) else {
            return Slot::NONE;
        };
        if self.relocated.as_ref().is_some_and(|relocated| relocated.awaits_append()) {
            return Slot::NONE;
        }
        let spread = (last.slot.0 - first.slot.0) / POINTS_MAX as u64;
        Slot(last.slot.0 + spread.max(1))
    }

    /// Shrinks the index by removing the inner point whose neighbours are closest together.
    fn thin_out(&mut self) {
        let gap = |at: &usize| self.points[at + 1].slot.0 - self.points[at - 1].slot.0;
        let least = (1..self.points.len() - 1).min_by_key(gap);
        self.points.remove(least.expect("there are more than two points"));
    }
}

/// The [`KeptLog`] of every log, and the oldest slot that each one needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeptRecords {
    logs: IdMap<LogId, KeptLog>,
    /// The oldest needed slot of each log with local records, in ascending order.
    first_slots: BTreeSet<(Slot, LogId)>,
    /// The number of [`Runs::extra`] runs in all logs.
    extra_runs: usize,
}

impl KeptRecords {
    /// Registers a log that was created or decoded.
    pub(super) fn insert(&mut self, log: LogId) {
        self.logs.entry(log).or_default();
    }

    /// The position of `log`'s first retained record, or its tail if it has none. `None` if there
    /// is no such log.
    pub(super) fn first(&self, log: LogId) -> Option<Position> {
        self.logs.get(&log).map(|kept| kept.first)
    }

    /// The lowest slot that may have a kept record; `None` if no record is kept.
    pub(super) fn first_slot(&self) -> Option<Slot> {
        self.first_slots.first().map(|(slot, _)| *slot)
    }

    /// Adds an index point for records appended to `log` in `slot`, starting at position `first`.
    /// `bytes` is the size of the records appended since the last call. Returns the slot from which
    /// the next append must call this again.
    pub(super) fn add(
        &mut self,
        log: LogId,
        (slot, timestamp_ms): (Slot, u64),
        first: Position,
        bytes: u32,
    ) -> Slot {
        let kept = self.logs.get_mut(&log).expect("the log exists");
        if kept.first_local() == first {
            self.first_slots.insert((slot, log));
            kept.local.iter_mut().for_each(|local| local.timestamp_ms = timestamp_ms);
        }
        if let Some(relocated) = &mut kept.relocated {
            relocated.note_append(slot);
        }
        let bytes = kept.points.last().map_or(0, |last| last.bytes + u64::from(bytes));
        kept.points.push(IndexPoint { slot, first, timestamp_ms, bytes });
        if kept.points.len() > POINTS_MAX {
            kept.thin_out();
        }
        kept.next_point()
    }

    /// Drops the records of `log` below `before`, which must not exceed `tail`. Returns the first
    /// retained position, and the first slot in which an append must call [`KeptRecords::add`].
    pub(super) fn trim(
        &mut self,
        log: LogId,
        before: Position,
        tail: Position,
    ) -> (Position, Slot) {
        let kept = self.logs.get_mut(&log).expect("the log exists");
        let old = kept.footprint();
        kept.first = kept.first.max(before);
        kept.relocated.take_if(|_| kept.first == tail);
        kept.local.take_if(|local| kept.first == tail || kept.first > local.position);
        if let Some(relocated) = &mut kept.relocated {
            relocated.skip_to(kept.first);
        }
        let dropped = match kept.first {
            first if first == tail => kept.points.len(),
            first => kept.points.partition_point(|point| point.first <= first).saturating_sub(1),
        };
        kept.points.drain(..dropped);
        let result = (kept.first, kept.next_point());
        let new = kept.footprint();
        self.replace_footprint(log, old, new);
        result
    }

    /// Records that `slot` holds copies of `log`'s records. Returns the slot from which appends
    /// must call [`KeptRecords::add`] again, or `None` if the copies are ignored.
    pub(super) fn relocate(
        &mut self,
        slot: Slot,
        (log, tail): (LogId, Position),
        relocation: &Relocation<'_>,
        sweep_slot: Slot,
    ) -> Option<Slot> {
        let kept = self.logs.get_mut(&log)?;
        let (mut runs, old) = (kept.runs()?.into_owned(), kept.footprint());
        if old.first_slot.is_none() || !runs.apply(slot, relocation, tail, sweep_slot) {
            return None;
        }
        kept.relocated = Some(Box::new(runs));
        let (new, due) = (kept.footprint(), kept.next_point());
        self.replace_footprint(log, old, new);
        Some(due)
    }

    pub(super) fn may_begin_lap(&self, log: LogId) -> bool {
        self.logs.get(&log).and_then(KeptLog::runs).is_some_and(|runs| runs.may_begin_lap())
    }

    /// Accounts for `bytes` that were removed near `position`. It raises the earlier cumulative
    /// sizes, so that all later ones stay valid. `end_bytes` is [`LogEnd::bytes`].
    pub(super) fn shrink(
        &mut self,
        log: LogId,
        position: Position,
        bytes: u64,
        end_bytes: &mut u32,
    ) {
        let kept = self.logs.get_mut(&log).expect("the log exists");
        let count = kept.points.partition_point(|point| point.first <= position);
        let (earlier, later) = kept.points.split_at_mut(count);
        let Some(last) = earlier.last() else { return };
        let bytes =
            bytes.min(later.first().map_or((*end_bytes).into(), |next| next.bytes - last.bytes));
        if later.is_empty() {
            *end_bytes -= bytes as u32;
        }
        earlier.iter_mut().for_each(|point| point.bytes += bytes);
        kept.local.iter_mut().for_each(|local| local.bytes = local.bytes.saturating_add(bytes));
    }

    pub(super) fn boundaries(&self, log: LogId, end: LogEnd) -> Option<[Boundary; 3]> {
        self.logs.get(&log)?.boundaries(end)
    }

    /// Notes that records have moved to the object store. Returns the slot from which appends must
    /// call [`KeptRecords::add`] again, or `None` if the log was already trimmed past them.
    pub(super) fn evict(&mut self, eviction: &Eviction, log_end: LogEnd) -> Option<Slot> {
        let Eviction { log, end: position, bytes, rest_from, rest_ms: timestamp_ms } = *eviction;
        let kept = self.logs.get_mut(&log)?;
        let [_, local, end] = kept.boundaries(log_end)?;
        if !(local.position..=end.position).contains(&position) {
            return None;
        }
        let (mut runs, old) = (kept.runs()?.into_owned(), kept.footprint());
        runs.evict((position, end.position), rest_from);
        kept.relocated = Some(Box::new(runs));
        let local = Boundary { position, bytes: local.bytes.saturating_add(bytes), timestamp_ms };
        kept.local = Some(Box::new(local.within(&kept.points, end)));
        let (new, due) = (kept.footprint(), kept.next_point());
        self.replace_footprint(log, old, new);
        Some(due)
    }

    pub(super) fn first_local(&self, log: LogId) -> Option<Position> {
        self.logs.get(&log).map(KeptLog::first_local)
    }

    pub(super) fn tier_split(&self, log: LogId, end: LogEnd) -> Option<TierSplit> {
        let Some([first, local, end]) = self.logs.get(&log)?.boundaries(end) else {
            return Some(TierSplit {
                first: end.tail,
                first_local: end.tail,
                ..TierSplit::default()
            });
        };
        let is_tiered = first.position < local.position;
        Some(TierSplit {
            first: first.position,
            first_local: local.position,
            first_local_ms: local.timestamp_ms,
            tiered_bytes: if is_tiered { local.bytes.saturating_sub(first.bytes) } else { 0 },
            local_bytes: end.bytes - local.bytes,
        })
    }

    /// The logs whose lowest needed slot is one of `slots`.
    pub(super) fn beginning_in(&self, slots: RangeInclusive<Slot>) -> impl Iterator<Item = LogId> {
        let range = (*slots.start(), LogId(0))..(slots.end().next(), LogId(0));
        self.first_slots.range(range).map(|(_, log)| *log)
    }

    /// The run of a log whose number `pick` returns.
    pub(super) fn run(
        &self,
        (log, tail): (LogId, Position),
        pick: impl FnOnce(&Runs) -> Option<usize>,
    ) -> Option<KeptRun> {
        let kept = self.logs.get(&log)?;
        let runs = kept.runs()?;
        let run = runs.get(pick(&runs)?, tail)?;
        Some(KeptRun { slot: run.slot.max(kept.points[0].slot), ..run })
    }

    /// The size of all logs' [`Runs::extra`] runs in a snapshot, at most.
    pub(super) fn extra_bytes_max(&self) -> usize {
        self.extra_runs * runs::EXTRA_SIZE_MAX
    }

    /// The points of a log's index, by slot. Empty when no record is kept.
    pub(super) fn points(&self, log: LogId) -> &[IndexPoint] {
        self.logs.get(&log).map_or(&[], |kept| &kept.points)
    }

    /// Caps the timestamps in the log's index at `limit_ms`.
    pub(super) fn limit_timestamps(&mut self, log: LogId, limit_ms: u64) {
        let Some(kept) = self.logs.get_mut(&log) else { return };
        for point in &mut kept.points {
            point.timestamp_ms = point.timestamp_ms.min(limit_ms);
        }
        if let Some(local) = &mut kept.local {
            local.timestamp_ms = local.timestamp_ms.min(limit_ms);
        }
    }

    /// Forgets a deleted log.
    pub(super) fn remove(&mut self, log: LogId) {
        if let Some(kept) = self.logs.remove(&log) {
            self.replace_footprint(log, kept.footprint(), Footprint::default());
        }
    }

    fn replace_footprint(&mut self, log: LogId, old: Footprint, new: Footprint) {
        if old == new {
            return;
        }
        if let Some(slot) = old.first_slot {
            self.first_slots.remove(&(slot, log));
        }
        self.first_slots.extend(new.first_slot.map(|slot| (slot, log)));
        self.extra_runs = self.extra_runs + new.extra_runs - old.extra_runs;
    }

    pub(super) fn encode(&self, log: LogId, out: &mut Encoder) {
        let kept = &self.logs[&log];
        out.put_u64(kept.first.0);
        let relocated_bit = match &kept.relocated {
            Some(runs) if runs.extra().next().is_some() => RELOCATED_BIT | EXTRA_RUNS_BIT,
            Some(_) => RELOCATED_BIT,
            None => 0,
        };
        let tiered_bit = if kept.local.is_some() { TIERED_BIT } else { 0 };
        out.put_u8(kept.points.len() as u8 | relocated_bit | tiered_bit);
        for point in &kept.points {
            out.put_u64(point.slot.0);
            out.put_u64(point.first.0);
            out.put_u64(point.timestamp_ms);
            out.put_u64(point.bytes);
        }
        if let Some(local) = &kept.local {
            local.encode(out);
        }
        if let Some(relocated) = &kept.relocated {
            relocated.encode(out);
        }
    }

    /// Decodes the output of [`KeptRecords::encode`], and validates it against `tail` and
    /// `applied`. Returns the slot from which appends must call [`KeptRecords::add`] again.
    pub(super) fn decode(
        &mut self,
        log: LogId,
        (tail, applied): (Position, Slot),
        from: &mut Decoder<'_>,
    ) -> Result<Slot, DecodeError> {
        let wrong = |what| Err(DecodeError::Wrong(what));
        let first = Position(from.u64()?);
        let stated = from.u8()?;
        let count = usize::from(stated & !(RELOCATED_BIT | TIERED_BIT | EXTRA_RUNS_BIT));
        if first > tail || count > POINTS_MAX || (count == 0) != (first == tail) {
            return wrong("a log's first position does not fit its tail or its index");
        }
        let mut kept = KeptLog { first, points: Vec::with_capacity(count), ..KeptLog::default() };
        for _ in 0..count {
            let point = IndexPoint {
                slot: Slot(from.u64()?),
                first: Position(from.u64()?),
                timestamp_ms: from.u64()?,
                bytes: from.counter("the bytes of a log's records")?,
            };
            let in_order = match kept.points.last() {
                Some(last) => {
                    last.slot < point.slot
                        && last.first < point.first
                        && last.timestamp_ms <= point.timestamp_ms
                        && last.bytes <= point.bytes
                }
                None => Slot::NONE < point.slot && point.first <= first,
            };
            if !in_order || point.slot > applied || point.first >= tail {
                return wrong("the index of a log's records is out of order");
            }
            kept.points.push(point);
        }
        if kept.points.get(1).is_some_and(|second| second.first <= first) {
            return wrong("the index of a log's records begins too early");
        }
        let (is_tiered, is_relocated) = (stated & TIERED_BIT != 0, stated & RELOCATED_BIT != 0);
        let has_extra_runs = stated & EXTRA_RUNS_BIT != 0;
        if (is_relocated && first == tail)
            || (has_extra_runs && !(is_relocated && from.parts() >= Parts::Cleaning))
            || (is_tiered && !(is_relocated && from.parts() >= Parts::Tier))
        {
            return wrong("a log's moved records do not fit the rest of the state");
        }
        if is_tiered {
            kept.local = Some(Box::new(Boundary::decode(from, (first, tail))?));
        }
        if is_relocated {
            let runs = Runs::decode(from, kept.first_local()..tail, applied, has_extra_runs)?;
            kept.relocated = Some(Box::new(runs));
        }
        let next = kept.next_point();
        self.replace_footprint(log, Footprint::default(), kept.footprint());
        self.logs.insert(log, kept);
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::rng::Rng;

    use super::*;

    const LOG: LogId = LogId(3);

    /// Appends two records in every slot, trims occasionally, and compares the index with an exact
    /// list of slots.
    #[test]
    fn first_slot_is_close_and_never_late() {
        for keep in [1, 3, 100, 5_000] {
            let (mut kept, mut rng) = (KeptRecords::default(), Rng::new(keep));
            kept.insert(LOG);
            let mut slots: Vec<(Slot, Position)> = Vec::new();
            let (mut due, mut tail, mut late_max) = (Slot::NONE, Position(0), 0);
            for slot in (1..20_000).map(Slot) {
                if slot >= due {
                    due = kept.add(LOG, (slot, 0), tail, 1);
                }
                slots.push((slot, tail));
                tail = tail.plus(2);
                if rng.below(keep) == 0 && tail.0 > 2 * keep {
                    let held = kept.first_slot().map_or(0, |first| slot.0 - first.0);
                    late_max = late_max.max(held / 3);
                    let before = Position(tail.0 - rng.below(2 * keep));
                    let (first, next) = kept.trim(LOG, before, tail);
                    assert!(first >= before);
                    due = next;
                    slots.retain(|(_, position)| position.plus(1) >= first);
                }
                let exact = slots.first().map(|(slot, _)| *slot);
                let found = kept.first_slot();
                assert_eq!(found.is_some(), exact.is_some(), "slot {slot}");
                if let (Some(found), Some(exact)) = (found, exact) {
                    assert!(found <= exact, "slot {slot}: {found} is after {exact}");
                    assert!(exact.0 - found.0 <= late_max, "slot {slot}: {found}, not {exact}");
                }
                assert!(kept.logs[&LOG].points.len() <= POINTS_MAX);
            }
        }
    }

    #[test]
    fn lowest_slot_of_all_logs_counts() {
        let mut kept = KeptRecords::default();
        (1..=2).for_each(|log| kept.insert(LogId(log)));
        assert_eq!(kept.first_slot(), None);
        kept.add(LogId(1), (Slot(5), 0), Position(0), 0);
        kept.add(LogId(2), (Slot(7), 0), Position(0), 0);
        assert_eq!(kept.first_slot(), Some(Slot(5)));
        assert_eq!(kept.trim(LogId(1), Position(4), Position(4)), (Position(4), Slot::NONE));
        assert_eq!(kept.first_slot(), Some(Slot(7)));
        assert_eq!(kept.trim(LogId(1), Position(1), Position(4)).0, Position(4), "never back");
        kept.remove(LogId(2));
        assert_eq!(kept.first_slot(), None);
        kept.add(LogId(1), (Slot(9), 0), Position(4), 0);
        assert_eq!((kept.first_slot(), kept.first(LogId(1))), (Some(Slot(9)), Some(Position(4))));
    }
}
