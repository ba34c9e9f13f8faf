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
    /// The logs whose copies begin at their first position, each with its tiered runs so far.
    wholly_copied: BTreeMap<u32, Vec<Run>>,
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
        let whole = stored.copies.iter().filter(begins_log);
        StoredRuns {
            tier,
            group,
            objects: stored.objects.iter(),
            copies: Some(&stored.copies),
            loaded: VecDeque::new(),
            logs: logs.collect(),
            wholly_copied: whole.map(|of| (LogId::of_group(group, of.log).0, Vec::new())).collect(),
            // Start at 1, because 0 means that a batch has no timestamp.
            newest_ms: 1,
        }
    }

    fn next_stored_run(&mut self) -> Result<Option<Run>, BackupError> {
        while self.loaded.is_empty() {
            if let Some(object) = self.objects.next() {
                let runs = self.set_aside(&self.tier.read_blocks(self.group, *object)?);
                self.load(runs);
            } else if let Some(copies) = self.copies.take() {
                let mut runs = self.set_aside(copies);
                runs.extend(
                    std::mem::take(&mut self.wholly_copied).into_values().flat_map(overlaid),
                );
                self.load(runs);
            } else {
                break;
            }
        }
        Ok(self.loaded.pop_front())
    }

    /// Returns the blocks' runs, except for those of wholly copied logs, which are kept for later.
    fn set_aside(&mut self, blocks: &[RecordBlock]) -> Vec<Run> {
        let mut others = Vec::new();
        for run in blocks.iter().flat_map(|block| runs_of(self.group, block)) {
            self.wholly_copied.get_mut(&run.log).unwrap_or(&mut others).push(run);
        }
        others
    }

    /// Queues the runs, sorted by time without reordering any log. Runs with the same
    /// timestamp can then share a batch in the new cluster.
    fn load(&mut self, unsorted: Vec<Run>) {
        let (mut runs, mut newest_ms) = (Vec::new(), BTreeMap::<u32, u64>::new());
        for run in unsorted {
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

/// Sorts the tiered and the copied runs of one log, such that a record precedes any gap at its
/// position. The copy has gaps for undecided records, which a later upload has if they committed.
fn overlaid(runs: Vec<Run>) -> Vec<Run> {
    let (gaps, mut runs): (Vec<_>, Vec<_>) = runs.into_iter().partition(Run::is_aborted);
    let firsts = BTreeSet::from_iter(runs.iter().map(|run| run.first));
    for gap in gaps {
        let splits = firsts.range(gap.first + 1..gap.end()).copied();
        let bounds = Vec::from_iter([gap.first].into_iter().chain(splits).chain([gap.end()]));
        runs.extend(bounds.array_windows().map(|[first, end]| gap.aborted(*first..*end)));
    }
    runs.sort_by_key(|run| (run.first, run.is_aborted()));
    runs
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
