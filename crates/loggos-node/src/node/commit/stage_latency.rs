//! The latency of each stage of a commit on this node, as histograms since the node started.
//!
//! Recorded by the node and the server, with a few clock readings per slot and turn, and none per
//! record; shown by `loggos status`. They never affect behaviour.

use std::collections::VecDeque;
use std::time::Duration;

use hdrhistogram::Histogram;
use loggos_base::{Instant, Slot};

use crate::wire::status::StageStatus;

/// Latencies are clamped to this many nanoseconds.
const STAGE_NS_MAX: u64 = 60 * 1_000_000_000;
/// The histograms are accurate to 1%.
const SIGNIFICANT_DIGITS: u8 = 2;
/// The histogram buckets that the status reports for Prometheus.
const BUCKETS_US: [u32; 13] =
    [50, 100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitStage {
    /// Leader: from the first command of a batch until the batch is proposed.
    Batch,
    /// From handing an entry to the log until it is durable here.
    Write,
    /// Leader: from the proposal until the first peer's acceptance arrives: a network round trip
    /// and the peer's write.
    Peer,
    /// Leader: from the proposal until a quorum has accepted the slot and all earlier ones.
    Quorum,
    /// From choosing the slot until the replies are queued to be sent, applying included.
    Reply,
    /// One iteration of the event loop that had work to do, from waking up to sleeping.
    Turn,
}

impl CommitStage {
    const ALL: [CommitStage; 6] = [
        CommitStage::Batch,
        CommitStage::Write,
        CommitStage::Peer,
        CommitStage::Quorum,
        CommitStage::Reply,
        CommitStage::Turn,
    ];

    fn name(self) -> &'static str {
        match self {
            CommitStage::Batch => "batch",
            CommitStage::Write => "write",
            CommitStage::Peer => "peer",
            CommitStage::Quorum => "quorum",
            CommitStage::Reply => "answer",
            CommitStage::Turn => "turn",
        }
    }
}

/// A slot that this node has proposed, and that is not yet known to be chosen.
#[derive(Debug)]
struct Proposed {
    slot: Slot,
    sealed_at: Instant,
    /// Whether any peer has accepted the slot.
    is_accepted: bool,
}

/// A latency histogram for each stage, and the start times of the commits in progress.
#[derive(Debug)]
pub(crate) struct StageLatencies {
    histograms: [Histogram<u64>; CommitStage::ALL.len()],
    /// The proposed slots, consecutive and in order. The core's window bounds their number.
    proposed: VecDeque<Proposed>,
    /// When the oldest slot whose replies are not yet queued was chosen.
    chosen_at: Option<Instant>,
}

impl StageLatencies {
    pub(crate) fn new() -> StageLatencies {
        let empty = Histogram::new_with_bounds(1, STAGE_NS_MAX, SIGNIFICANT_DIGITS)
            .expect("the bounds are constants within the library's limits");
        let histograms = CommitStage::ALL.map(|_| empty.clone());
        StageLatencies { histograms, proposed: VecDeque::new(), chosen_at: None }
    }

    pub(crate) fn record(&mut self, stage: CommitStage, took: Duration) {
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.histograms[stage as usize].saturating_record(nanos);
    }

    /// Called when the open batch, begun at `since`, is sealed and proposed for `slot`.
    pub(crate) fn on_sealed(&mut self, slot: Slot, since: Instant, now: Instant) {
        self.record(CommitStage::Batch, now.since(since));
        self.proposed.push_back(Proposed { slot, sealed_at: now, is_accepted: false });
    }

    /// Called when a peer has accepted `slot`.
    pub(crate) fn on_accepted(&mut self, slot: Slot, now: Instant) {
        let Some(first) = self.proposed.front() else { return };
        let index = slot.0.checked_sub(first.slot.0).map(|index| index as usize);
        let Some(proposed) = index.and_then(|index| self.proposed.get_mut(index)) else { return };
        if !std::mem::replace(&mut proposed.is_accepted, true) {
            let took = now.since(proposed.sealed_at);
            self.record(CommitStage::Peer, took);
        }
    }

    /// Ends the quorum stage of a chosen slot. Returns its duration if this node proposed the slot.
    pub(crate) fn on_chosen(&mut self, slot: Slot, now: Instant) -> Option<Duration> {
        self.chosen_at.get_or_insert(now);
        // Slots are chosen in order, so a slot that is not at the front was another leader's.
        let proposed = self.proposed.front().filter(|proposed| proposed.slot == slot)?;
        let took = now.since(proposed.sealed_at);
        self.proposed.pop_front();
        self.record(CommitStage::Quorum, took);
        Some(took)
    }

    /// Called when the replies to everything chosen so far are queued to be sent.
    pub(crate) fn on_replied(&mut self, now: Instant) {
        if let Some(chosen_at) = self.chosen_at.take() {
            self.record(CommitStage::Reply, now.since(chosen_at));
        }
    }

    /// Stops measuring the proposed slots, because this node no longer leads.
    pub(crate) fn on_leadership_lost(&mut self) {
        self.proposed.clear();
    }

    /// The percentiles of each histogram, for `loggos status`.
    pub(crate) fn status(&self) -> Vec<StageStatus> {
        let us = |nanos: u64| nanos as f64 / 1e3;
        let status = |stage: CommitStage| {
            let histogram = &self.histograms[stage as usize];
            let at = |quantile| us(histogram.value_at_quantile(quantile));
            let bucket = |us| (us, histogram.count_between(0, u64::from(us) * 1000));
            StageStatus {
                stage: stage.name().to_owned(),
                count: histogram.len(),
                us_p50: at(0.5),
                us_p90: at(0.9),
                us_p99: at(0.99),
                us_p999: at(0.999),
                us_max: us(histogram.max()),
                us_mean: histogram.mean() / 1e3,
                buckets: BUCKETS_US.map(bucket).to_vec(),
            }
        };
        CommitStage::ALL.into_iter().map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(us: u64) -> Instant {
        Instant(us * 1000)
    }

    #[test]
    fn measures_a_slot_from_sealing_to_its_replies() {
        let mut stages = StageLatencies::new();
        stages.on_sealed(Slot(5), at(10), at(30));
        stages.on_sealed(Slot(6), at(30), at(40));
        stages.on_accepted(Slot(5), at(130));
        stages.on_accepted(Slot(5), at(500));
        stages.on_accepted(Slot(4), at(140));
        stages.on_accepted(Slot(7), at(140));
        stages.on_chosen(Slot(4), at(145));
        stages.on_chosen(Slot(5), at(150));
        stages.on_replied(at(155));
        stages.on_replied(at(900));
        stages.on_leadership_lost();
        stages.on_chosen(Slot(6), at(1000));
        let found: Vec<_> = stages.status().into_iter().map(|s| (s.count, s.us_max)).collect();
        let near = |found: (u64, f64), count, us: f64| {
            assert!(found.0 == count && (found.1 - us).abs() <= us / 50.0, "{found:?} {us}");
        };
        near(found[CommitStage::Batch as usize], 2, 20.0);
        near(found[CommitStage::Peer as usize], 1, 100.0);
        near(found[CommitStage::Quorum as usize], 1, 120.0);
        near(found[CommitStage::Reply as usize], 1, 10.0);
        assert_eq!(found[CommitStage::Write as usize].0, 0);
    }
}
