//! The state that the connections of one worker share: counts, the history, and the choice of logs.

use std::collections::BTreeMap;
use std::sync::Arc;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, LogId, Position};

use super::blocks::Blocks;
use crate::histogram::Latencies;
use crate::history::Recorder;
use crate::stats::Tally;
use crate::workload::Workload;

/// Reads choose their position among this many records before the tail.
const READ_SPAN_RECORDS: u64 = 64 * 1024;

/// What the connections of one worker share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub worker: u32,
    pub appends: Tally,
    pub reads: Tally,
    /// The delay from scheduled to actual send time, in the measured phase of an open loop.
    pub lag: Latencies,
    /// The history, when it is recorded.
    pub recorder: Option<Recorder>,
    /// The first error that a node answered with, for the user.
    pub first_error: Option<String>,
    pub(super) blocks: Blocks,
    pub(super) value_next: u64,
    process_next: u32,
    process_stride: u32,
    pub(super) logs: Arc<[LogId]>,
    /// The tail that is known of each log.
    tails: Vec<u64>,
    /// For each group, in order: its id, the indices of its logs, and a round-robin cursor.
    groups: Vec<(GroupId, Vec<u32>, usize)>,
    rng: Rng,
}

impl Shared {
    /// Creates the state of one worker. Worker numbers are below `worker_count`.
    ///
    /// # Panics
    /// When `worker` is not below `worker_count`, or `logs` is empty.
    pub(crate) fn new(
        workload: &Workload,
        worker: u32,
        worker_count: u32,
        logs: Arc<[LogId]>,
        recorder: Option<Recorder>,
    ) -> Shared {
        assert!(!logs.is_empty(), "operations go to some log");
        Shared {
            worker,
            appends: Tally::default(),
            reads: Tally::default(),
            lag: Latencies::new(),
            recorder,
            first_error: None,
            blocks: Blocks::new(workload, worker),
            value_next: 0,
            process_next: worker,
            process_stride: worker_count,
            tails: vec![0; logs.len()],
            groups: by_group(&logs, worker as usize, worker_count as usize),
            logs,
            rng: Rng::new(u64::from(worker)),
        }
    }

    /// Returns a history process id that is unique across workers.
    pub(super) fn new_process(&mut self) -> u32 {
        let process = self.process_next;
        self.process_next = process.wrapping_add(self.process_stride);
        process
    }

    /// The index of the next operation's log, on a connection to `group`.
    pub(super) fn next_log(&mut self, group: GroupId) -> u32 {
        let (_, logs, next) =
            self.groups.iter_mut().find(|(of, ..)| *of == group).expect("a connection has logs");
        let log = logs[*next];
        *next = if *next + 1 == logs.len() { 0 } else { *next + 1 };
        log
    }

    /// Picks a random read position near the log's known tail.
    pub(super) fn read_from(&mut self, log: u32) -> Position {
        let tail = self.tails[log as usize];
        let span = tail.clamp(1, READ_SPAN_RECORDS);
        Position(tail.max(1) - span + self.rng.below(span))
    }

    pub(super) fn saw_tail(&mut self, log: u32, tail: u64) {
        let known = &mut self.tails[log as usize];
        *known = tail.max(*known);
    }
}

/// The group of connection `index`. The logs' groups are assigned round-robin.
pub(crate) fn group_of(logs: &[LogId], index: usize) -> GroupId {
    let mut groups: Vec<GroupId> = logs.iter().map(|log| log.group()).collect();
    groups.sort_unstable();
    groups.dedup();
    groups[index % groups.len()]
}

/// Partitions the logs by group, and staggers the workers' starting points within each group.
fn by_group(logs: &[LogId], worker: usize, worker_count: usize) -> Vec<(GroupId, Vec<u32>, usize)> {
    // Otherwise the starting index could be past the last log.
    assert!(worker < worker_count, "worker {worker} of {worker_count}");
    let mut groups = BTreeMap::<GroupId, Vec<u32>>::new();
    for (index, log) in logs.iter().enumerate() {
        groups.entry(log.group()).or_default().push(index as u32);
    }
    let start = |logs: &Vec<u32>| logs.len() * worker / worker_count;
    let placed = groups.into_iter().map(|(group, logs)| {
        let next = start(&logs);
        (group, logs, next)
    });
    placed.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_begin_at_different_logs_and_always_at_one_that_is_there() {
        let log = |index: u16| LogId::of_group(GroupId(index % 2), LogId(1));
        let logs: Vec<LogId> = (0..7).map(log).collect();
        for worker_count in 1..20 {
            let begins = (0..worker_count).map(|worker| by_group(&logs, worker, worker_count));
            let mut starts = std::collections::BTreeSet::new();
            for groups in begins {
                let sizes: Vec<_> = groups.iter().map(|(_, logs, _)| logs.len()).collect();
                assert_eq!(sizes, [4, 3]);
                assert!(groups.iter().all(|(_, logs, next)| *next < logs.len()), "{groups:?}");
                starts.insert(groups[0].2);
            }
            assert_eq!(starts.len(), worker_count.min(4), "of {worker_count}");
        }
    }
}
