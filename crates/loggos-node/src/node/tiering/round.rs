//! One round of tiering: collects the due records of many logs from slots that come in order. Does
//! no I/O; driven by [`super::scan`].
//!
//! Guarantee: each log's blocks begin at its first local position and have no gap, and its eviction
//! describes the rest correctly. The round sees every slot with records of an open log from that
//! log's run on, so a record that it has not found has its newest copy at or after the cursor.

use loggos_base::records::CompressedBlock;
use loggos_base::{IdMap, LogId, Position, Slot, SlotLayout};
use loggos_io::tier::{Arrival, RecordBlock};
use loggos_protocol::sparse::{BLOCK_POSITIONS_MAX, SparseBlock, gap};
use loggos_state::{BatchView, Eviction, StateMachine, StoredRecords, visit_all_records};

use super::TieringOptions;
use super::growth::Growth;
use super::survey::DueLog;

/// The records of one log in a round.
struct Collected {
    due: DueLog,
    /// The range of records collected so far. Its `end` is the next record to collect.
    eviction: Eviction,
    /// Whether the round still collects records of this log.
    is_open: bool,
    blocks: Vec<RecordBlock>,
    // The first position, timestamps and bytes of the block that is being filled.
    first: Position,
    arrivals: Vec<Arrival>,
    data: Vec<u8>,
    growth: Growth,
    ends_compressed: bool,
}

impl Collected {
    fn new(due: DueLog, growth: Growth) -> Collected {
        let DueLog { log, run, first_ms, .. } = due;
        Collected {
            due,
            eviction: Eviction {
                log,
                end: run.first,
                bytes: 0,
                rest_from: run.slot,
                rest_ms: first_ms,
            },
            is_open: true,
            blocks: Vec::new(),
            first: run.first,
            arrivals: Vec::new(),
            data: Vec::new(),
            growth,
            ends_compressed: false,
        }
    }

    /// Whether collection continues past the round's slot and time limits. It does if the log is
    /// over its size limit, or segment compaction has moved its records to newer slots.
    fn ends_by_itself(&self) -> bool {
        self.due.excess_bytes > 0 || !self.due.run.is_original
    }

    /// Adds the records from `eviction.end` on. Returns the memory that they take.
    fn push(&mut self, stored: &StoredRecords<'_>) -> usize {
        let (end, mut bytes) = (stored.first.plus(stored.records.into()).min(self.due.run.end), 0);
        while self.eviction.end < end {
            let first = self.eviction.end;
            let part = self.due.aborted.as_ref().map_or((end, false), |aborted| {
                aborted.prefix_of(first..end.min(first.plus(BLOCK_POSITIONS_MAX.into())))
            });
            bytes += self.push_part(stored, part);
        }
        bytes
    }

    /// Adds the records from `eviction.end` up to `end`, or a gap in their place.
    fn push_part(&mut self, stored: &StoredRecords<'_>, (end, is_gap): (Position, bool)) -> usize {
        let (start, timestamp_ms) = (self.data.len(), stored.timestamp_ms);
        let records = (end.0 - self.eviction.end.0) as u32;
        let positions = self.eviction.end..end;
        self.eviction.bytes += if is_gap {
            // Only the gap counts toward the round's size, so `data` must not grow by the records.
            self.data.extend(gap(records));
            stored.copy_to(positions, &mut Vec::new())
        } else {
            if records == stored.records {
                self.growth.reserve(&mut self.data, stored.block.len());
            }
            stored.copy_to(positions, &mut self.data)
        } as u64;
        let bytes = self.data.len() - start;
        self.eviction.end = end;
        let is_compressed = CompressedBlock::begins(&self.data[start..]);
        let was_compressed = std::mem::replace(&mut self.ends_compressed, is_compressed);
        match self.arrivals.last_mut() {
            Some(last)
                if last.timestamp_ms == timestamp_ms && !is_compressed && !was_compressed =>
            {
                last.records += records;
                last.bytes += bytes as u32;
                bytes
            }
            _ => {
                self.growth.reserve(&mut self.arrivals, 1);
                self.arrivals.push(Arrival { records, bytes: bytes as u32, timestamp_ms });
                bytes + size_of::<Arrival>()
            }
        }
    }

    fn end_block(&mut self) {
        if !self.arrivals.is_empty() {
            self.blocks.push(RecordBlock {
                log: self.due.log,
                first: std::mem::replace(&mut self.first, self.eviction.end),
                arrivals: std::mem::take(&mut self.arrivals),
                data: std::mem::take(&mut self.data).into(),
            });
        }
    }
}

pub(super) struct Round {
    options: TieringOptions,
    logs: IdMap<LogId, Collected>,
    /// The first slot to read for each log, with the lowest slot last. Finished logs are popped off
    /// the end, so the last entry is the lowest start among the logs still being collected.
    starts: Vec<(Slot, LogId)>,
    /// The number of open logs for which `ends_by_itself` holds. The others are done once the
    /// cursor has passed both `through_slot` and `before_ms`.
    ending_by_themselves: usize,
    through_slot: Slot,
    before_ms: u64,
    /// The last applied slot when the round began.
    last_slot: Slot,
    newest_ms: u64,
    /// Whether objects may hold gaps, which older versions cannot read.
    takes_gaps: bool,
    /// All slots below the cursor have been collected or are not needed.
    cursor: Slot,
    /// A lower bound on the timestamps of records appended at or after the cursor.
    cursor_ms: u64,
    bytes: usize,
}

impl Round {
    pub(super) fn new(due: Vec<DueLog>, options: TieringOptions, machine: &StateMachine) -> Round {
        let mut starts = Vec::from_iter(due.iter().map(|due| (due.run.slot, due.log)));
        starts.sort_unstable_by(|one, other| other.cmp(one));
        let collect = |(due, growth): (DueLog, _)| (due.log, Collected::new(due, growth));
        let logs: IdMap<_, _> = due.into_iter().zip(Growth::staggered()).map(collect).collect();
        let others = || logs.values().filter(|of| !of.ends_by_itself()).map(|of| &of.due);
        Round {
            options,
            starts,
            ending_by_themselves: logs.len() - others().count(),
            through_slot: others().map(|due| due.through_slot).max().unwrap_or_default(),
            before_ms: others().map(|due| due.before_ms).max().unwrap_or_default(),
            logs,
            last_slot: machine.applied(),
            newest_ms: machine.timestamp_ms(),
            takes_gaps: machine.tiers_gaps(),
            cursor: Slot::NONE,
            cursor_ms: 0,
            bytes: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn has_log(&self, log: LogId) -> bool {
        self.logs.contains_key(&log)
    }

    pub(super) fn log_count(&self) -> usize {
        self.logs.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.options.round_bytes
    }

    /// The first slot from `slot` on that may have due records, if the round wants any more.
    pub(super) fn next_slot(&self, slot: Slot) -> Option<Slot> {
        let next = slot.max(self.starts.last()?.0);
        let may_be_due = self.ending_by_themselves > 0
            || next <= self.through_slot
            || self.cursor_ms < self.before_ms;
        (may_be_due && next <= self.last_slot && !self.is_full()).then_some(next)
    }

    /// Whether a slot with this layout must be read.
    pub(super) fn needs(&self, layout: &SlotLayout) -> bool {
        let is_wanted = |of: &Collected, end| of.is_open && of.eviction.end < end;
        layout
            .spans
            .iter()
            .any(|span| self.logs.get(&span.log).is_some_and(|of| is_wanted(of, span.end())))
    }

    /// Moves the cursor to `slot`. The skipped slots must hold no needed records.
    pub(super) fn skip_to(&mut self, slot: Slot) {
        self.cursor = slot;
    }

    /// Collects the due records of `slot`, which must be the next slot that the round needs.
    pub(super) fn collect(&mut self, slot: Slot, layout: &SlotLayout, value: &[u8]) {
        self.cursor = slot;
        visit_all_records(value, layout, |stored| self.add(&stored));
        if self.before_ms > 0
            && let Ok(batch) = BatchView::parse(value)
            && batch.timestamp_ms() <= self.newest_ms
        {
            self.cursor_ms = self.cursor_ms.max(batch.timestamp_ms());
        }
        self.cursor = slot.next();
        while self.starts.pop_if(|(_, log)| !self.logs[log].is_open).is_some() {}
    }

    fn add(&mut self, stored: &StoredRecords<'_>) {
        let Some(log) = self.logs.get_mut(&stored.log).filter(|log| log.is_open) else { return };
        let DueLog { run, through_slot, before_ms, excess_bytes, .. } = log.due;
        let positions = stored.first..stored.first.plus(stored.records.into());
        if self.cursor < run.slot || !positions.contains(&log.eviction.end) {
            return;
        }
        // A timestamp is in the future only after a clock reset. Treat such a record as old, so
        // that it does not block the records after it.
        let timestamp_ms =
            if stored.timestamp_ms > self.newest_ms { 0 } else { stored.timestamp_ms };
        let is_due = self.cursor <= through_slot
            || timestamp_ms < before_ms
            || log.eviction.bytes < excess_bytes;
        // The log may have been cleaned since the survey.
        let is_due = is_due && (self.takes_gaps || SparseBlock::parse(stored.block).is_none());
        (log.eviction.rest_from, log.eviction.rest_ms) = (self.cursor, timestamp_ms);
        if is_due {
            self.bytes += log.push(stored);
            if log.data.len() >= self.options.block_bytes {
                log.end_block();
            }
        }
        if log.eviction.end == run.end && !run.is_original {
            // These records were moved by compaction, so the log's next ones may be in any slot.
            log.eviction.rest_from = Slot::NONE;
        }
        if !is_due || log.eviction.end == run.end {
            log.is_open = false;
            self.ending_by_themselves -= usize::from(log.ends_by_itself());
        }
    }

    /// Returns the blocks, sorted by log and position, and the range of records that was collected
    /// from each log.
    pub(super) fn finish(self) -> (Vec<RecordBlock>, Vec<Eviction>) {
        let (mut blocks, mut evictions) = (Vec::new(), Vec::new());
        let mut logs = Vec::from_iter(self.logs.into_values());
        logs.sort_unstable_by_key(|log| log.due.log);
        for mut log in logs {
            log.end_block();
            let Collected { due, mut eviction, is_open, .. } = log;
            if is_open && self.cursor > due.run.slot {
                eviction.rest_from = self.cursor;
                if due.run.is_original {
                    eviction.rest_ms = eviction.rest_ms.max(self.cursor_ms);
                }
            }
            let is_new = eviction.end > due.run.first
                || eviction.rest_from > due.run.slot
                || eviction.rest_ms > due.first_ms;
            evictions.extend(is_new.then_some(eviction));
            blocks.extend(log.blocks);
        }
        (blocks, evictions)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use loggos_base::limits::KIB;
    use loggos_protocol::kv::Encoded;
    use loggos_protocol::push_record;
    use loggos_state::{KeptRun, Ranges};

    use super::*;

    fn due(log: u32) -> DueLog {
        let run =
            KeptRun { first: Position(0), end: Position(1000), slot: Slot(0), is_original: true };
        DueLog {
            log: LogId(log),
            run,
            first_ms: 0,
            lowest_slot: run.slot,
            through_slot: Slot(1),
            before_ms: 0,
            excess_bytes: 0,
            aborted: None,
        }
    }

    fn round_of(logs: u32) -> Round {
        Round::new((0..logs).map(due).collect(), TieringOptions::default(), &StateMachine::new())
    }

    fn block_of(record_bytes: usize) -> Vec<u8> {
        let mut block = Vec::new();
        push_record(&mut block, &vec![7; record_bytes]);
        block
    }

    /// The log's next append, which has one record and a timestamp of its own.
    fn append<'a>(log: &Collected, block: &'a [u8]) -> StoredRecords<'a> {
        let first = log.eviction.end;
        StoredRecords { log: log.due.log, first, records: 1, timestamp_ms: first.0, block }
    }

    fn memory_of(log: &Collected) -> usize {
        log.data.capacity() + log.arrivals.capacity() * size_of::<Arrival>()
    }

    #[test]
    fn aborted_record_becomes_a_gap_although_its_range_was_retired_after_the_survey() {
        // One range, which starts at position 0 and has one record.
        let mut encoded = Vec::new();
        [1_u64, 0, 1].iter().for_each(|number| number.put(&mut encoded));
        let aborted = Some(Arc::new(Ranges::decode(&encoded).unwrap()));
        let due = vec![DueLog { aborted, ..due(0) }];
        let mut round = Round::new(due, TieringOptions::default(), &StateMachine::new());
        let (log, block) = (round.logs.get_mut(&LogId(0)).unwrap(), block_of(10));
        (0..2).for_each(|_| _ = log.push(&append(log, &block)));
        assert_eq!(log.data, [gap(1), block].concat());
    }

    #[test]
    fn equally_busy_logs_do_not_grow_at_the_same_time() {
        for record_bytes in [10, 100, 1000] {
            let (mut round, block, mut collected) = (round_of(128), block_of(record_bytes), 0);
            for pass in 0..140 {
                let (mut added, mut grown) = (0, 0);
                for log in round.logs.values_mut() {
                    let before = memory_of(log);
                    added += log.push(&append(log, &block));
                    grown += memory_of(log) - before;
                }
                collected += added;
                // Buffers that double together would grow by all that has been collected.
                assert!(grown <= 4 * added + collected / 16, "pass {pass} takes {grown} bytes");
                assert!(
                    pass < 8 || round.logs.values().map(memory_of).sum::<usize>() < 2 * collected
                );
            }
        }
    }

    #[test]
    fn a_single_append_takes_no_spare_memory() {
        let (mut round, block) = (round_of(1), block_of(100 * KIB));
        let log = round.logs.get_mut(&LogId(0)).unwrap();
        log.push(&append(log, &block));
        assert_eq!(log.data.capacity(), block.len());
    }

    #[test]
    fn aborted_records_take_only_the_memory_of_their_gap() {
        let (mut round, block) = (round_of(1), block_of(100 * KIB));
        let log = round.logs.get_mut(&LogId(0)).unwrap();
        for end in 1..=2 {
            log.push_part(&append(log, &block), (Position(end), true));
        }
        assert!(memory_of(log) < KIB, "{} bytes", memory_of(log));
        assert_eq!(log.data, [gap(1), gap(1)].concat());
        assert_eq!(log.eviction.bytes, 2 * block.len() as u64, "retention counts the records");
    }
}
