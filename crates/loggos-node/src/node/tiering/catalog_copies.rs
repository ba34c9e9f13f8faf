//! The leader's copies of the gateways' catalogs: Kafka's topics and offsets, and S2's basins.
//!
//! Those logs stay on the disks, yet a restore from the store needs them. So the heads carry a
//! copy, which is refreshed once per head interval, or sooner if it no longer suits the head. A
//! refresh reads only the new records, and those from the first that was undecided last time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use loggos_base::limits::MIB;
use loggos_base::{Instant, LogId, Position, Slot};
use loggos_io::Io;
use loggos_io::tier::{CopiedLog, RecordBlock, StoredLog};

use super::round::Round;
use super::scan::{Scan, ScanStep};
use super::survey::DueLog;
use super::{TieringContext, TieringOptions};

/// The size limit of all copies together. Beyond it, the largest logs are left out.
const COPIED_BYTES_MAX: u64 = 64 * MIB as u64;

struct Catalog {
    copy: CopiedLog,
    /// The next record to copy.
    next: Position,
    /// A lower bound on the slot of the next record.
    next_slot: Slot,
    /// The log's stable position when the refresh began. No block spans it.
    stable: Position,
    /// A lower bound on the slot of the record at `stable`.
    stable_slot: Slot,
}

impl Catalog {
    /// Returns the blocks that can no longer change, the position after them, and a lower bound on
    /// that position's slot. `applied` was the last applied slot when the refresh began.
    fn into_decided(mut self, applied: Slot) -> (Vec<RecordBlock>, Position, Slot) {
        if self.next > self.stable {
            self.copy.blocks.retain(|block| block.end() <= self.stable);
            return (self.copy.blocks, self.stable, self.stable_slot);
        }
        let next_slot = if self.is_complete() { applied.next() } else { self.next_slot };
        (self.copy.blocks, self.next, next_slot)
    }

    fn is_complete(&self) -> bool {
        self.next >= self.copy.positions.end
    }

    /// Whether this copy will do for a head that describes the log as `described`.
    fn suits(&self, described: &StoredLog) -> bool {
        let CopiedLog { positions, blocks, .. } = &self.copy;
        // A gateway trims its catalog after appending a snapshot, which an older copy lacks.
        let is_trimmed = described.first > positions.start;
        if described.first < described.tiered_end {
            // A restore may prefer the copy to the tiered records, so it must not be older.
            return !is_trimmed && described.tiered_end <= self.stable;
        }
        // The tier no longer has the trimmed records, so the copy must have them all.
        !is_trimmed || blocks.first().map_or(positions.end, |block| block.first) <= positions.start
    }

    /// The range of local records to copy next. `None` if the next record is no longer on disk.
    fn due(&self, at: &TieringContext<'_>) -> Option<DueLog> {
        let log = self.copy.log;
        let mut run =
            at.machine.logs().runs(log).find(|run| (run.first..run.end).contains(&self.next))?;
        let (end, slot) = if self.next < self.stable {
            (self.stable, self.next_slot)
        } else {
            (self.copy.positions.end, self.stable_slot)
        };
        (run.first, run.end) = (self.next, run.end.min(end));
        run.slot = run.slot.max(slot);
        let (lowest_slot, through_slot) = (run.slot, Slot::MAX);
        Some(DueLog {
            log,
            run,
            first_ms: 0,
            lowest_slot,
            through_slot,
            before_ms: 0,
            excess_bytes: 0,
            // Unlike an upload, a copy may go beyond the stable position.
            aborted: Some(Arc::new(at.machine.logs().transactions().uncommitted(log))),
        })
    }
}

#[derive(Default)]
pub(super) struct CatalogCopies {
    catalogs: BTreeMap<LogId, Catalog>,
    /// When the last refresh began, and the last applied slot then.
    began: Option<(Instant, Slot)>,
    scan: Option<Scan>,
    /// The error to show in the status if a catalog could not be copied.
    pub problem: Option<String>,
}

impl CatalogCopies {
    /// Begins to bring the copies of these logs up to date, unless recent ones will do.
    pub(super) fn refresh(&mut self, now: Instant, logs: &[StoredLog], at: &TieringContext<'_>) {
        let is_recent = self.began.is_some_and(|(began_at, _)| now < began_at + at.head_interval());
        let has_copy =
            |log: &StoredLog| self.catalogs.get(&log.log).is_some_and(|of| of.suits(log));
        if is_recent
            && self.is_complete()
            && self.catalogs.len() == logs.len()
            && logs.iter().all(has_copy)
        {
            return;
        }
        let (state, mut room) = (at.machine.logs(), COPIED_BYTES_MAX);
        let find = |&StoredLog { log, .. }| {
            Some((log, state.tier_split(log)?, state.stable(log)?..state.tail(log)?))
        };
        let mut logs = Vec::from_iter(logs.iter().filter_map(find));
        logs.sort_by_key(|(_, split, _)| split.local_bytes);
        let mut old = std::mem::take(&mut self.catalogs);
        let old_slot = self.began.replace((now, at.machine.applied())).map(|(_, slot)| slot);
        self.problem = None;
        for (log, split, Range { start: stable, end: tail }) in logs {
            if split.local_bytes > room {
                self.problem = state.name(log).map(|name| {
                    format!("{name:?} is too large to be copied to it, and needs a local retention")
                });
                continue;
            }
            room -= split.local_bytes;
            let (mut blocks, next, next_slot) = match old.remove(&log).zip(old_slot) {
                Some((old, applied)) => old.into_decided(applied),
                None => Default::default(),
            };
            blocks.retain(|block| block.end() > split.first_local);
            let copy = CopiedLog { log, positions: split.first..tail, blocks };
            let (next, stable_slot) = (split.first_local.max(next), next_slot);
            self.catalogs.insert(log, Catalog { copy, next, next_slot, stable, stable_slot });
        }
        self.begin_scan(at);
    }

    fn begin_scan(&mut self, at: &TieringContext<'_>) {
        let incomplete = self.catalogs.values().filter(|catalog| !catalog.is_complete());
        let due = Vec::from_iter(incomplete.filter_map(|catalog| catalog.due(at)));
        let options = TieringOptions { round_bytes: usize::MAX, ..TieringOptions::default() };
        self.scan = (!due.is_empty()).then(|| Scan::new(Round::new(due, options, at.machine)));
    }

    pub(super) fn advance<I: Io>(&mut self, io: &mut I, at: &mut TieringContext<'_>) -> ScanStep {
        let Some(mut scan) = self.scan.take() else { return ScanStep::Done(None) };
        let step = scan.advance(io, at);
        if matches!(step, ScanStep::Continue(_)) {
            self.scan = Some(scan);
            return step;
        }
        let (blocks, ranges) = scan.round.finish();
        if blocks.is_empty() {
            return step;
        }
        for range in ranges {
            let catalog = self.catalogs.get_mut(&range.log).expect("the round has no other logs");
            if catalog.next < catalog.stable && range.end == catalog.stable {
                catalog.stable_slot = catalog.stable_slot.max(range.rest_from);
            }
        }
        for block in blocks {
            let catalog = self.catalogs.get_mut(&block.log).expect("the round has no other logs");
            catalog.next = block.end();
            catalog.copy.blocks.push(block);
        }
        // Scan again, because one scan collects only one stored range of each log.
        self.begin_scan(at);
        ScanStep::Continue(Some(io.now()))
    }

    fn is_complete(&self) -> bool {
        self.catalogs.values().all(Catalog::is_complete)
    }

    /// The copies, or `None` if a trim or a damaged slot interrupted the last refresh. An
    /// incomplete catalog must not replace the complete one in the store.
    pub(super) fn copies(&self) -> Option<Vec<CopiedLog>> {
        self.is_complete().then(|| self.catalogs.values().map(|of| of.copy.clone()).collect())
    }
}
