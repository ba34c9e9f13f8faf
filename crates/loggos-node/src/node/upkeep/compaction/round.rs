//! One round of segment compaction: scans old slots in order, collects retained records, and turns
//! them into commands. Does no I/O; driven by [`super::Compaction`].
//!
//! Each slot is read at most once, for all logs, and only if its layout shows a wanted record.
//!
//! Guarantee: a command describes the rest of its log correctly. The scan begins at or below the
//! slot of each run, skips no slot, and slots rise with the positions of a run. So a record that it
//! has not found has its newest copy at or after the cursor.

use std::collections::BTreeMap;

use loggos_base::{LogId, Position, Slot, SlotLayout, Span};
use loggos_log::{LayoutLookup, Log};
use loggos_protocol::push_lost_record;
use loggos_protocol::sparse::{BATCH_POSITIONS_MAX, BLOCK_POSITIONS_MAX, gap};
use loggos_state::{
    BatchBuilder, Command, CommandKind, CopyOrder, KeptRun, Logs, StateMachine, StoredRecords,
    command_size_max, visit_records,
};

use super::copies::Copies;
use crate::node::catch_up::gaps::Gaps;

/// The maximum number of lost records that are replaced with markers in one turn.
const REPLACED_PER_TURN_MAX: u64 = 4096;
/// Limits the work per turn: the number of slots and per-log ranges that are examined.
const LOOKS_PER_TURN_MAX: usize = 512;
/// A round that ends in the middle of more runs than this first finds their next records. Without
/// that, each of them would cost a command in every round, however far away its records are.
const UNFINISHED_RUNS_MAX: usize = 16;
/// The size limit of a round for each of its logs. Larger rounds only help to keep the records of
/// many logs together, and the allocator holds on to large freed buffers for a while.
const BYTES_PER_LOG_MAX: usize = 1 << 20;

/// What a scan needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanStep {
    /// Call again in the next turn, so that clients are served in between.
    Continue,
    /// Read this slot, and pass its value to [`Round::collect`].
    Read(Slot),
    /// The next needed slot is missing from the local log.
    Missing,
    Done,
}

/// A log whose relocation continues in the next round.
#[derive(Clone, Copy, Debug)]
pub(super) struct MovingLog {
    /// The position up to which the log is relocated.
    end: Position,
    /// The timestamp of the last record found.
    timestamp_ms: u64,
}

/// The highest slots that a round should free.
#[derive(Clone, Copy, Debug)]
pub(super) struct Horizons {
    pub(super) usual: Slot,
    /// The lower limit that replaces `usual` once the scan meets a log for which [`is_trimmed`].
    pub(super) trimmed: Slot,
    /// Records of trimmed logs in later slots are not copied. Never above the other two horizons.
    pub(super) copy_trimmed: Slot,
}

/// Whether `run` was never relocated and belongs to a log that has been trimmed or tiered. Further
/// trims or tiering will probably free its slots, so a copy would be dropped right after being
/// written.
fn is_trimmed(logs: &Logs, log: LogId, run: KeptRun) -> bool {
    run.is_original && logs.first_local(log) > Some(Position(0))
}

fn copies_of(logs: &Logs, log: LogId, run: KeptRun, last_ms: Option<u64>) -> Copies {
    let copies = Copies::new(run, logs.cleanings().generation(log));
    Copies { is_trimmed: is_trimmed(logs, log, run), last_ms, ..copies }
}

fn begins_trimmed_log(logs: &Logs, slot: Slot) -> bool {
    logs.beginning_in(slot..=slot, CopyOrder::Positions)
        .any(|(log, run)| is_trimmed(logs, log, run))
}

/// The slot at which the next scan starts: the first needed slot, or `scanned` if the earlier scan
/// deliberately left a trimmed log there.
pub(super) fn first_unscanned(machine: &StateMachine, scanned: Slot) -> Slot {
    let first = machine.first_needed_slot();
    if begins_trimmed_log(machine.logs(), first) { first.max(scanned) } else { first }
}

/// The scan of a round, and what it has collected.
#[derive(Debug)]
pub(super) struct Round {
    /// The next slot to look at.
    cursor: Slot,
    /// The round includes the logs that have records in slots up to this one.
    horizon: Slot,
    /// The lower horizon that applies once the cursor meets a trimmed log.
    horizon_trimmed: Slot,
    /// Records of trimmed logs are copied up to here.
    copy_trimmed: Slot,
    /// After this slot, no log joins, and records are collected only up to `bytes_min`.
    last: Slot,
    bytes_min: usize,
    order: CopyOrder,
    logs: BTreeMap<LogId, Copies>,
    /// The number of logs whose records are still being collected.
    open: usize,
    bytes: usize,
}

impl Round {
    /// Begins a round for the `moving` logs, and for the logs that need a slot up to the horizon.
    /// Returns `None` if there are none. `scanned` is [`Round::scanned`] of the pass's previous
    /// round.
    pub(super) fn begin(
        machine: &StateMachine,
        moving: &BTreeMap<LogId, MovingLog>,
        Horizons { usual, trimmed, copy_trimmed }: Horizons,
        scanned: Slot,
        order: CopyOrder,
    ) -> Option<Round> {
        let resume = |(log, MovingLog { end, timestamp_ms }): (&LogId, &MovingLog)| {
            let run = machine.logs().rest_of_lap(*log).filter(|run| run.first < *end)?;
            let run = KeptRun { end: run.end.min(*end), ..run };
            Some((*log, copies_of(machine.logs(), *log, run, Some(*timestamp_ms))))
        };
        let logs: BTreeMap<LogId, Copies> = moving.iter().filter_map(resume).collect();
        let first = machine.first_needed_slot();
        let horizon = if begins_trimmed_log(machine.logs(), first) { trimmed } else { usual };
        let oldest = if first <= copy_trimmed { first } else { first_unscanned(machine, scanned) };
        let oldest = Some(oldest).filter(|oldest| *oldest <= horizon);
        let cursor = logs.values().map(|copies| copies.run.slot).chain(oldest).min()?;
        let horizon_trimmed = trimmed;
        Some(Round { horizon, horizon_trimmed, copy_trimmed, order, ..Round::new(cursor, logs) })
    }

    /// Begins a round for the oldest run of every log. Returns `None` if no log has local records.
    pub(super) fn of_oldest(machine: &StateMachine) -> Option<Round> {
        let [usual, trimmed, copy_trimmed] = [machine.applied(); 3];
        let horizons = Horizons { usual, trimmed, copy_trimmed };
        Round::begin(machine, &BTreeMap::new(), horizons, Slot::NONE, CopyOrder::Slots)
    }

    /// Begins a round for the oldest segment that is kept only for its older copies, if any is.
    pub(super) fn of_older_copies(
        gaps: &Gaps,
        machine: &StateMachine,
        log: &Log,
        may_replace: bool,
    ) -> Option<Round> {
        let runs = gaps.runs_to_restore(machine, log, may_replace);
        let copies = |(id, run)| (id, Copies::new(run, machine.logs().cleanings().generation(id)));
        Round::of(runs.into_iter().map(copies).collect())
    }

    /// Begins a round for exactly these logs. Returns `None` if there are none.
    pub(super) fn of(logs: BTreeMap<LogId, Copies>) -> Option<Round> {
        Some(Round::new(logs.values().map(|copies| copies.run.slot).min()?, logs))
    }

    fn new(cursor: Slot, logs: BTreeMap<LogId, Copies>) -> Round {
        Round {
            cursor,
            horizon: Slot::NONE,
            horizon_trimmed: Slot::NONE,
            copy_trimmed: Slot::NONE,
            last: Slot::MAX,
            bytes_min: 0,
            order: CopyOrder::Positions,
            open: logs.len(),
            logs,
            bytes: 0,
        }
    }

    /// Ends the scan after the slot `last`, even in the middle of a run. A round with fewer than
    /// `bytes_min` looks further ahead, or each sparse run would cost an entry for every segment.
    pub(super) fn ending_at(self, last: Slot, bytes_min: usize) -> Round {
        Round { last, bytes_min, ..self }
    }

    /// The records that [`Round::fill`] will turn into commands.
    pub(super) fn collected(&mut self) -> &mut BTreeMap<LogId, Copies> {
        &mut self.logs
    }

    /// Every log that begins below this slot has joined this round, or an earlier one.
    pub(super) fn scanned(&self) -> Slot {
        self.cursor.min(self.horizon.min(self.last).next())
    }

    pub(super) fn cursor(&self) -> Slot {
        self.cursor
    }

    /// Skips to the next slot with a wanted record. Ends the scan once `bytes_max` are collected.
    pub(super) fn scan(&mut self, machine: &StateMachine, log: &Log, bytes_max: usize) -> ScanStep {
        let mut looks = 0;
        while looks < LOOKS_PER_TURN_MAX {
            let slot = self.cursor;
            let bytes_max = bytes_max.min(self.logs.len().max(1) * BYTES_PER_LOG_MAX);
            if self.bytes >= bytes_max {
                if self.last == Slot::MAX {
                    return ScanStep::Done;
                }
                self.last = self.last.min(Slot(slot.0 - 1));
            }
            let may_join = slot <= self.horizon.min(self.last);
            if (self.has_enough() && self.open <= UNFINISHED_RUNS_MAX)
                || (self.open == 0 && !may_join)
            {
                return ScanStep::Done;
            }
            if may_join {
                self.join(machine.logs());
            }
            looks += 1;
            if self.open > 0 {
                match log.layout_of(slot) {
                    LayoutLookup::Known(_, layout) if self.wanted(&layout).next().is_none() => {
                        looks += layout.spans.len();
                    }
                    LayoutLookup::Known(..) | LayoutLookup::OnDisk => return ScanStep::Read(slot),
                    LayoutLookup::Unknown if slot > self.last => return ScanStep::Done,
                    LayoutLookup::Unknown => return ScanStep::Missing,
                }
            }
            self.pass_slot();
        }
        ScanStep::Continue
    }

    /// Whether the scan only looks for the slots of further records, and collects no more.
    fn has_enough(&self) -> bool {
        self.cursor > self.last && self.bytes >= self.bytes_min
    }

    /// Adds the logs that begin at the cursor, which must not be past the horizon.
    fn join(&mut self, logs: &Logs) {
        if begins_trimmed_log(logs, self.cursor) {
            // Lower the horizon, but not below the cursor: `pass_slot` acts when the cursor crosses
            // it.
            self.horizon = self.horizon_trimmed.max(self.cursor);
            if self.cursor > self.horizon_trimmed {
                return;
            }
        }
        for (log, run) in logs.beginning_in(self.cursor..=self.cursor, self.order) {
            self.open += usize::from(!self.logs.contains_key(&log));
            self.logs.entry(log).or_insert_with(|| copies_of(logs, log, run, None));
        }
    }

    fn wanted<'a>(&'a self, layout: &'a SlotLayout) -> impl Iterator<Item = &'a Span> {
        let is_wanted =
            |span: &&Span| self.logs.get(&span.log).is_some_and(|of| of.wants(self.cursor, span));
        layout.spans.iter().filter(is_wanted)
    }

    /// The size of the collected records.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Collects the wanted records from the slot at the cursor.
    pub(super) fn collect(&mut self, layout: &SlotLayout, value: &[u8]) {
        let mut wanted: Vec<_> = self.wanted(layout).map(|span| (span.log, span.first)).collect();
        visit_records(value, layout, &mut wanted, |stored| {
            self.add(stored);
            true
        });
        self.pass_slot();
    }

    /// Skips the lost slot at the cursor, if it has no needed records or they may be replaced.
    /// Returns whether it was skipped.
    pub(super) fn pass_lost(
        &mut self,
        layout: &SlotLayout,
        may_replace: bool,
        logs: &Logs,
    ) -> bool {
        let wanted: Vec<Span> = self.wanted(layout).copied().collect();
        if !wanted.is_empty() && !may_replace {
            return false;
        }
        wanted.into_iter().for_each(|span| self.add_lost(span, logs));
        self.pass_slot();
        true
    }

    fn open_logs(&self) -> impl Iterator<Item = (&LogId, &Copies)> {
        self.logs.iter().filter(|(_, copies)| copies.rest_from.is_none())
    }

    /// A wanted record that is missing, and a lower bound on the slot of its older copy. The lowest
    /// goes first, so that a slot with the records of many logs is usually read only once.
    pub(super) fn next_to_restore(
        &self,
        gaps: &Gaps,
        logs: &Logs,
    ) -> Option<(LogId, Position, Slot)> {
        let held = self.open_logs().filter_map(|(log, of)| {
            Some((of.restored_from, *log, of.next, gaps.older_copy(logs, *log, of.next)?))
        });
        let oldest = held.min_by_key(|(restored_from, .., floor)| *restored_from.max(floor));
        oldest.map(|(_, log, next, floor)| (log, next, floor))
    }

    /// Collects the older copies that `slot` has of wanted, missing records, and returns whether it
    /// had any. The cursor stays, because the records that follow a gap may be in the next slot.
    pub(super) fn restore(
        &mut self,
        (slot, layout, value): (Slot, &SlotLayout, &[u8]),
        gaps: &mut Gaps,
        logs: &Logs,
    ) -> bool {
        let gap_end = |round: &Round, gaps: &Gaps, log| {
            let next = round.logs.get(&log).filter(|of| of.rest_from.is_none())?.next;
            gaps.older_copy(logs, log, next).filter(|floor| *floor <= slot)?;
            Some((next, gaps.end_of(log, next)?))
        };
        let is_wanted = |span: &&Span| {
            gap_end(self, gaps, span.log).is_some_and(|(next, _)| span.holds(span.log, next))
        };
        let mut wanted =
            Vec::from_iter(layout.spans.iter().filter(is_wanted).map(|of| (of.log, of.first)));
        visit_records(value, layout, &mut wanted, |stored| {
            if let Some((_, end)) = gap_end(self, gaps, stored.log) {
                let log = stored.log;
                self.add_below(end, stored);
                let copies = self.logs.get_mut(&log).expect("it is wanted");
                copies.restored_from = slot;
                copies.source_slot = copies.source_slot.max(gaps.last_slot());
            }
            true
        });
        for (log, _) in &wanted {
            gaps.note_read(*log, self.logs[log].next, slot);
        }
        !wanted.is_empty()
    }

    /// Handles a slot that no member has, and whose contents are unknown, once there is nothing to
    /// restore. Skips the slot if no log's next record is lost. Otherwise it replaces some of those
    /// records with markers, or returns `false` if it may not.
    pub(super) fn pass_gap(&mut self, gaps: &Gaps, may_replace: bool, logs: &Logs) -> bool {
        let in_gap = self.open_logs().find_map(|(log, copies)| {
            let end = gaps.end_of(*log, copies.next)?.min(copies.run.end);
            let end = gaps.lost_within(logs, *log, copies.next..end).next()?.end;
            let horizon = logs.cleanings().get(*log).map_or(0, |cleaning| cleaning.horizon.0);
            let limit = horizon
                .saturating_sub(copies.next.0)
                .clamp(REPLACED_PER_TURN_MAX, BLOCK_POSITIONS_MAX.into());
            let records = (end.0 - copies.next.0).min(limit) as u32;
            Some(Span { log: *log, first: copies.next, records })
        });
        match in_gap {
            Some(span) if may_replace && gaps.is_exact() => self.add_lost(span, logs),
            Some(_) => return false,
            None => self.pass_slot(),
        }
        true
    }

    /// Adds a lost-record marker for each position of the span. The cleaned part of a log may have
    /// billions of positions, so it gets a gap and a single marker.
    fn add_lost(&mut self, Span { log, mut first, mut records }: Span, logs: &Logs) {
        let mut record = Vec::new();
        push_lost_record(&mut record);
        let before_ms = self.logs[&log].last_ms.unwrap_or_default();
        let timestamp_ms = before_ms.max(logs.timestamp_ms_min(log, first));
        let horizon = logs.cleanings().get(log).map_or(0, |cleaning| cleaning.horizon.0);
        while records > 1 && first.0 + 1 < horizon {
            let skipped =
                u64::from(BLOCK_POSITIONS_MAX.min(records - 1)).min(horizon - first.0 - 1) as u32;
            self.add(StoredRecords {
                log,
                first,
                records: skipped,
                timestamp_ms,
                block: &gap(skipped),
            });
            (first, records) = (first.plus(skipped.into()), records - skipped);
        }
        let block = &record.repeat(records as usize);
        self.add(StoredRecords { log, first, records, timestamp_ms, block });
    }

    fn add(&mut self, stored: StoredRecords<'_>) {
        self.add_below(Position(u64::MAX), stored);
    }

    fn add_below(&mut self, end: Position, stored: StoredRecords<'_>) {
        let has_enough = self.has_enough();
        let copies = self.logs.get_mut(&stored.log).expect("only wanted logs are visited");
        if copies.rest_from.is_some() {
            return;
        }
        if has_enough || (copies.is_trimmed && self.cursor > self.copy_trimmed) {
            (copies.rest_from, self.open) = (Some(self.cursor), self.open - 1);
            return;
        }
        self.bytes += copies.add_below(end, stored);
        copies.source_slot = copies.source_slot.max(self.cursor);
        if copies.next == copies.run.end {
            // These records were moved before, so the log's next ones may be in any slot.
            copies.rest_from = Some(if copies.run.is_original { self.cursor } else { Slot::NONE });
            self.open -= 1;
        }
    }

    fn pass_slot(&mut self) {
        self.cursor = self.cursor.next();
        if self.cursor != self.horizon.next() {
            return;
        }
        // The state knows only roughly where a trimmed log begins. A log that turns out to begin
        // after the horizon need not move: recording its later start is enough.
        let need_not_move = |of: &&mut Copies| {
            of.last_ms.is_none() && of.rest_from.is_none() && of.run.slot <= self.horizon
        };
        for copies in self.logs.values_mut().filter(need_not_move) {
            copies.rest_from = Some(self.cursor);
            self.open -= 1;
        }
    }

    /// Keeps copies from extending a run whose slots include those of their sources.
    pub(super) fn separate_runs(&mut self, logs: &Logs) {
        for (log, copies) in self.logs.iter_mut().filter(|(_, of)| !of.run.is_original) {
            let previous = logs.runs(*log).find(|run| run.end == copies.run.first);
            copies.begins_run = previous.is_some_and(|run| run.slot <= copies.source_slot);
        }
    }

    /// Ends the scan. Returns the logs whose relocation continues in the next round.
    pub(super) fn end_scan(&mut self) -> BTreeMap<LogId, MovingLog> {
        let moving = self.open_logs().filter_map(|(log, of)| {
            Some((*log, MovingLog { end: of.run.end, timestamp_ms: of.last_ms? }))
        });
        let moving = moving.collect();
        self.logs.retain(|_, copies| {
            copies.rest_from.get_or_insert(self.cursor);
            copies.has_effect()
        });
        moving
    }

    /// Adds the next relocation commands to the empty `builder`, if any are left.
    pub(super) fn fill(
        &mut self,
        builder: &mut BatchBuilder,
        batch_bytes: usize,
        value_bytes_max: usize,
        takes_any_run: bool,
    ) {
        while let Some(mut next) = self.logs.first_entry() {
            let fits = |bytes: usize, pieces: u32, positions: u32| {
                let size = builder.size() + command_size_max(bytes);
                let is_alone = builder.is_empty() && pieces <= 1;
                is_alone
                    || (builder.fits(bytes)
                        && builder.records() + positions <= BATCH_POSITIONS_MAX
                        && size <= value_bytes_max.min(batch_bytes))
            };
            let Some((records, block)) = next.get_mut().take(takes_any_run, fits) else { return };
            let append = Command::append(*next.key(), records, &block);
            builder.push(&Command { kind: CommandKind::Relocate, ..append });
            if !next.get().arrivals.is_empty() {
                return;
            }
            next.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{BlockPool, LogConfig};

    use super::*;

    const OLD: LogId = LogId(1);
    const TRIMMED: LogId = LogId(0);

    /// A state with two logs. `OLD` starts in slot 2. `TRIMMED` has a record in each slot from 3
    /// on, and is trimmed to start in slot 4.
    fn machine() -> StateMachine {
        let mut machine = StateMachine::new();
        apply(&mut machine, CommandKind::CreateLog, LogId(0), &LogConfig::named("old").encode());
        for log in [OLD, TRIMMED, TRIMMED, TRIMMED] {
            apply(&mut machine, CommandKind::Append, log, &[0; 4]);
        }
        apply(&mut machine, CommandKind::Trim, TRIMMED, &1_u64.to_le_bytes());
        machine
    }

    fn apply(machine: &mut StateMachine, kind: CommandKind, log: LogId, block: &[u8]) {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        let records = u32::from(kind == CommandKind::Append);
        builder.push(&Command { records, ..Command::new(kind, log, block) });
        machine.apply(machine.applied().next(), builder.seal(0).value(), &mut Vec::new()).unwrap();
    }

    fn begin(machine: &StateMachine, horizons: [u64; 3], scanned: Slot) -> Option<Round> {
        let [usual, trimmed, copy_trimmed] = horizons.map(Slot);
        let horizons = Horizons { usual, trimmed, copy_trimmed };
        Round::begin(machine, &BTreeMap::new(), horizons, scanned, CopyOrder::Positions)
    }

    /// The logs that join a round whose usual horizon covers both logs. `None` if no round begins.
    fn joined(machine: &StateMachine, trimmed: u64) -> Option<Vec<LogId>> {
        let mut round = begin(machine, [5, trimmed, 0], Slot::NONE)?;
        while round.cursor <= round.horizon {
            round.join(machine.logs());
            round.pass_slot();
        }
        Some(round.logs.into_keys().collect())
    }

    #[test]
    fn trimmed_log_moves_only_within_its_own_horizon() {
        let machine = machine();
        assert_eq!(joined(&machine, 1), Some(vec![OLD]));
        assert_eq!(joined(&machine, 3), Some(vec![OLD]));
        assert_eq!(joined(&machine, 4), Some(vec![TRIMMED, OLD]));
    }

    #[test]
    fn trimmed_log_is_copied_only_as_far_as_it_is_in_the_way() {
        let mut machine = machine();
        apply(&mut machine, CommandKind::DeleteLog, OLD, &[]);
        for (copy_trimmed, copied) in [(3, 0), (4, 1), (5, 2)] {
            let mut round = begin(&machine, [5, 5, copy_trimmed], Slot::NONE).unwrap();
            round.join(machine.logs());
            for first in [1, 2].map(Position) {
                let (log, block) = (TRIMMED, &[0; 4]);
                if round.open > 0 {
                    round.add(StoredRecords { log, first, records: 1, timestamp_ms: 0, block });
                }
                round.pass_slot();
            }
            assert_eq!((round.open, round.logs[&TRIMMED].next), (0, Position(1 + copied)));
            let again = begin(&machine, [5, 5, copy_trimmed], round.scanned());
            assert_eq!(again.is_some(), copied > 0, "what is left alone does not prolong the pass");
        }
    }

    #[test]
    fn pass_ends_at_a_trimmed_log() {
        let mut machine = machine();
        apply(&mut machine, CommandKind::DeleteLog, OLD, &[]);
        assert_eq!(joined(&machine, 3), None);
        assert_eq!(joined(&machine, 4), Some(vec![TRIMMED]));
    }
}
