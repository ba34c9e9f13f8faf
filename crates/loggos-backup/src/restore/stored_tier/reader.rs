//! Reads the runs of one group from a tier, one object at a time.
//!
//! Guarantee: every log gets each position from its first up to the end of its tiered records,
//! once and in order, whatever its timestamps are.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use loggos_base::limits::APPEND_RECORDS_MAX;
use loggos_base::{GroupId, LogId};
use loggos_io::tier::{ObjectId, RecordBlock, StoredLog};
use loggos_protocol::push_lost_record;
use loggos_tier::StoredGroup;

use super::{Gap, StoredTier};
use crate::error::BackupError;
use crate::runs::{Run, RunSource, decompress, runs_of, split_off_excess};

/// A log with records still to be read.
struct OpenLog<'a> {
    stored: &'a StoredLog,
    next: u64,
    /// The end of the last gap that was noted.
    gap_end: u64,
}

pub(super) struct StoredRuns<'a> {
    tier: &'a StoredTier,
    group: GroupId,
    objects: std::slice::Iter<'a, ObjectId>,
    copies: Option<&'a [RecordBlock]>,
    loaded: VecDeque<Run>,
    logs: BTreeMap<u32, OpenLog<'a>>,
    /// The logs that are read from `copies` alone.
    wholly_copied: BTreeSet<LogId>,
    newest_ms: u64,
}

impl<'a> StoredRuns<'a> {
    pub(super) fn new(
        tier: &'a StoredTier,
        group: GroupId,
        stored: &'a StoredGroup,
    ) -> StoredRuns<'a> {
        let logs = stored.logs.iter().filter(|log| log.first < log.tiered_end).map(|stored| {
            (
                LogId::of_group(group, stored.log).0,
                OpenLog { stored, next: stored.first.0, gap_end: 0 },
            )
        });
        let begins_log = |block: &&RecordBlock| {
            let found = stored.logs.binary_search_by_key(&block.log, |log| log.log);
            found.is_ok_and(|index| block.first <= stored.logs[index].first)
        };
        StoredRuns {
            tier,
            group,
            objects: stored.objects.iter(),
            copies: Some(&stored.copies),
            loaded: VecDeque::new(),
            logs: logs.collect(),
            wholly_copied: stored.copies.iter().filter(begins_log).map(|block| block.log).collect(),
            // Start at 1, because 0 means that a batch has no timestamp.
            newest_ms: 1,
        }
    }

    fn next_stored_run(&mut self) -> Result<Option<Run>, BackupError> {
        while self.loaded.is_empty() {
            if let Some(object) = self.objects.next() {
                let mut blocks = self.tier.read_blocks(self.group, *object)?;
                blocks.retain(|block| !self.wholly_copied.contains(&block.log));
                self.load(&blocks);
            } else if let Some(copies) = self.copies.take() {
                self.load(copies);
            } else {
                break;
            }
        }
        Ok(self.loaded.pop_front())
    }

    /// Queues the blocks' runs, sorted by time without reordering any log. Runs with the same
    /// timestamp can then share a batch in the new cluster.
    fn load(&mut self, blocks: &[RecordBlock]) {
        let (mut runs, mut newest_ms) = (Vec::new(), BTreeMap::<u32, u64>::new());
        for run in blocks.iter().flat_map(|block| runs_of(self.group, block)) {
            let rank = newest_ms.entry(run.log).or_default();
            *rank = run.timestamp_ms.max(*rank);
            runs.push((*rank, run));
        }
        runs.sort_by_key(|(rank, _)| *rank);
        self.loaded.extend(runs.into_iter().map(|(_, run)| run));
    }

    fn next_wanted_run(&mut self) -> Result<Option<Run>, BackupError> {
        while let Some(mut run) = self.next_stored_run()? {
            let Some(log) = self.logs.get(&run.log).filter(|log| log.next < run.end()) else {
                continue;
            };
            let (next, end) = (log.next, log.stored.tiered_end.0);
            if next < run.first {
                let lost = self.placeholders(run.log, run.first.min(end), run.timestamp_ms);
                self.loaded.push_front(run);
                return lost.map(Some);
            }
            // Records that cannot be decompressed become a gap.
            if decompress(&mut run).is_some() {
                run.skip_to(next);
                run.truncate(end);
                if let Some(rest) = split_off_excess(&mut run) {
                    self.loaded.push_front(rest);
                }
                return Ok(Some(run));
            }
        }
        let Some((number, log)) = self.logs.first_key_value() else { return Ok(None) };
        self.placeholders(*number, log.stored.tiered_end.0, self.newest_ms).map(Some)
    }

    /// Returns the next placeholders for a gap that ends at `end`. They look like abandoned
    /// records.
    fn placeholders(&mut self, log: u32, end: u64, timestamp_ms: u64) -> Result<Run, BackupError> {
        let open = self.logs.get_mut(&log).expect("the caller has found it");
        let first = open.next;
        if std::mem::replace(&mut open.gap_end, end) != end {
            self.tier.note_gap(Gap { log: open.stored.config.name.clone(), first, end })?;
        }
        let mut record = Vec::new();
        push_lost_record(&mut record);
        let records = (end - first).min(APPEND_RECORDS_MAX as u64) as u32;
        Ok(Run { timestamp_ms, log, first, records, block: record.repeat(records as usize).into() })
    }
}

impl RunSource for StoredRuns<'_> {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        let Some(run) = self.next_wanted_run()? else { return Ok(None) };
        self.newest_ms = self.newest_ms.max(run.timestamp_ms);
        let log = self.logs.get_mut(&run.log).expect("the run is wanted");
        log.next = run.end();
        if log.next == log.stored.tiered_end.0 {
            self.logs.remove(&run.log);
        }
        Ok(Some(run))
    }
}
