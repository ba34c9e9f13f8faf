//! Chooses what both kinds of compaction copy while appends are refused for lack of space.
//!
//! Segments are freed from the oldest on, and a full disk has only its headroom for copies. So the
//! rounds then work through one segment at a time, and take every run of records that it holds
//! (`runs.rs` in `loggos-state`). The copies fit into the space that the previous segment has
//! freed, however large the logs are and however their records are mixed.
//!
//! This order never merges runs, and a busy log gains one for each trip around the disk. A small
//! share of the copies is therefore spent on merging the first runs of fragmented logs.

use std::time::Duration;

use loggos_base::{Instant, LogId};
use loggos_log::Log;
use loggos_state::{CopyOrder, Logs, StateMachine};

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
    pub is_merging: bool,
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
        self.stall = None;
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

    /// A round that merges two runs of one of the `candidates`. A log that has too many runs for a
    /// sweep is merged whatever that costs.
    pub(super) fn merge(
        &mut self,
        logs: &Logs,
        candidates: impl Iterator<Item = LogId>,
    ) -> Option<Round> {
        let mut affordable = candidates.filter(|log| self.merge_bytes > 0 || !logs.can_sweep(*log));
        let (log, run) = affordable.find_map(|log| Some((log, logs.fragment(log)?)))?;
        (self.is_merging, self.merges) = (true, self.merges + 1);
        Round::of([(log, Copies::new(run, logs.cleanings().generation(log)))].into())
    }

    /// Limits a round to the segment in which it begins. If that segment holds the first run of a
    /// fragmented log, a merge comes first: that run is about to be split, and is whole only now.
    pub(super) fn confine(&mut self, round: Round, machine: &StateMachine, log: &Log) -> Round {
        let (logs, first) = (machine.logs(), round.cursor());
        let last = log.segment_end_from(first).min(machine.applied()).max(first);
        let oldest = logs.beginning_in(first..=last, CopyOrder::Slots).take(MERGE_CANDIDATES_MAX);
        let restarting = oldest.filter(|(log, run)| logs.first_local(*log) == Some(run.first));
        self.merge(logs, restarting.map(|(log, _)| log))
            .unwrap_or_else(|| round.ending_at(last, self.round_bytes_min))
    }
}
