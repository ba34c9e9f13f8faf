//! Chooses what both kinds of compaction copy while appends are refused for lack of space.
//!
//! Segments are freed from the oldest on, and a full disk has only its headroom for copies. So the
//! rounds then work through one segment at a time, and take every run of records that it holds
//! (`runs.rs` in `loggos-state`). The copies fit into the space that the previous segment has
//! freed, however large the logs are and however their records are mixed.
//!
//! This order never merges runs, and a busy log gains one for each trip around the disk. A small
//! share of the copies is therefore spent on short laps over some runs of fragmented logs.

use std::time::Duration;

use loggos_base::{Instant, LogId};
use loggos_log::Log;
use loggos_state::{CopyOrder, StateMachine};

use super::copies::Copies;
use super::round::Round;
use crate::node::options::NodeOptions;

/// Merges may write one byte for every so many that other rounds have written.
const BYTES_PER_MERGED_BYTE: u64 = 32;
/// The maximum number of logs that are examined for a merge before a round.
const MERGE_CANDIDATES_MAX: usize = 256;
/// Freeing a segment takes a moment, so a lack of room is reported only after this many election
/// timeouts. After the second number, running sweeps are cancelled.
const TIMEOUTS_TO_REPORT: u32 = 2;
const TIMEOUTS_TO_CANCEL: u32 = 10;

#[derive(Debug)]
pub(super) struct FullDisk {
    oldest_first_percent: u8,
    election_timeout: Duration,
    /// A round may get ahead of its segment until it has this many bytes.
    round_bytes_min: usize,
    pub refuses_appends: bool,
    pub order: CopyOrder,
    /// The bytes that merges may write. They free nothing soon, so they get at most half of the
    /// extra headroom.
    merge_bytes: u64,
    /// Whether the current round is a merge.
    is_merging: bool,
    /// The log whose merge continues in the next round.
    merged_log: Option<LogId>,
    pub merges: u64,
    /// When compaction by key ran out of room, and how long ago that was.
    stall: Option<(Instant, Duration)>,
}

impl FullDisk {
    pub(super) fn new(options: &NodeOptions) -> FullDisk {
        FullDisk {
            oldest_first_percent: options.limits.oldest_first_percent,
            election_timeout: options.paxos.election_timeout,
            round_bytes_min: options.log.segment_bytes as usize / 64,
            refuses_appends: false,
            order: CopyOrder::Positions,
            merge_bytes: 0,
            is_merging: false,
            merged_log: None,
            merges: 0,
            stall: None,
        }
    }

    /// Called between two rounds.
    pub(super) fn observe(&mut self, now: Instant, machine: &StateMachine, log: &Log) {
        (self.refuses_appends, self.is_merging) = (log.refuses_appends(), false);
        let is_forced = machine.applied().0 % 100 < self.oldest_first_percent.into();
        let is_oldest_first = (self.refuses_appends || is_forced) && machine.relocates_any_run();
        self.order = if is_oldest_first { CopyOrder::Slots } else { CopyOrder::Positions };
        let since = self.stall.map_or(now, |(since, _)| since);
        self.stall = (!log.has_cleaning_room()).then(|| (since, now - since));
    }

    /// Whether the disk has filled up during a round in position order. The rest of that round
    /// might use up the headroom and free nothing.
    pub(super) fn must_reorder(&self, machine: &StateMachine, log: &Log) -> bool {
        self.order == CopyOrder::Positions && log.refuses_appends() && machine.relocates_any_run()
    }

    /// Called when this replica stops leading.
    pub(super) fn stop(&mut self) {
        (self.stall, self.merged_log) = (None, None);
    }

    pub(super) fn has_cleaning_room(&self) -> bool {
        self.stall.is_none()
    }

    fn is_stalled_for(&self, timeouts: u32) -> bool {
        self.stall.is_some_and(|(_, span)| span >= self.election_timeout * timeouts)
    }

    pub(super) fn reports_stall(&self) -> bool {
        self.is_stalled_for(TIMEOUTS_TO_REPORT)
    }

    /// Whether the sweeps must make way for segment compaction, which may use the last of the room.
    pub(super) fn cancels_sweeps(&self) -> bool {
        self.is_stalled_for(TIMEOUTS_TO_CANCEL)
    }

    pub(super) fn note_written(&mut self, bytes: u64, log: &Log) {
        if self.is_merging {
            self.merge_bytes = self.merge_bytes.saturating_sub(bytes);
        } else if self.order == CopyOrder::Slots {
            let earned = self.merge_bytes + bytes / BYTES_PER_MERGED_BYTE;
            self.merge_bytes = earned.min(log.extra_headroom_bytes() / 2);
        }
    }

    /// A round that continues a merge, or begins one in one of the `candidates` if enough bytes
    /// have been saved up. A log that has too many runs for a sweep is merged whatever that costs.
    pub(super) fn merge(
        &mut self,
        machine: &StateMachine,
        log: &Log,
        candidates: impl Iterator<Item = LogId>,
    ) -> Option<Round> {
        let logs = machine.logs();
        let unfinished = self.merged_log.take().filter(|_| self.merge_bytes > 0);
        let may_begin = self.merge_bytes > log.extra_headroom_bytes() / 4;
        // The sizes of the runs are not known, so each merge tries another place.
        let choice = Some(machine.applied().0 as usize);
        let new = candidates.filter(|id| may_begin || !logs.can_sweep(*id)).map(|id| (id, choice));
        let mut all = unfinished.map(|id| (id, None)).into_iter().chain(new);
        let (id, run) = all.find_map(|(id, choice)| Some((id, logs.fragment(id, choice)?)))?;
        (self.is_merging, self.merged_log, self.merges) = (true, Some(id), self.merges + 1);
        Round::of([(id, Copies::new(run, logs.cleanings().generation(id)))].into())
    }

    /// Limits a round to the segment in which it begins, or replaces it with a merge.
    pub(super) fn confine(&mut self, round: Round, machine: &StateMachine, log: &Log) -> Round {
        let first = round.cursor();
        let last = log.segment_end_from(first).min(machine.applied()).max(first);
        let oldest = machine.logs().beginning_in(first..=last, CopyOrder::Slots);
        self.merge(machine, log, oldest.take(MERGE_CANDIDATES_MAX).map(|(id, _)| id))
            .unwrap_or_else(|| round.ending_at(last, self.round_bytes_min))
    }
}
