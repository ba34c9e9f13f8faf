//! Remembers where a topic's offsets began to be reused, so that consumers can find out (KIP-320).
//!
//! A restore or a recovery can shorten a partition, and a topic that is created again starts over.
//! Each raises the topic's *base epoch*, which consumers get as the leader epoch of every record.
//! A consumer later presents that epoch, and learns up to which offset its records still stand.

use super::divergence::Divergence;
use super::topic::Topic;

/// Base epochs follow the clock, so a lower epoch is made up, or was copied from Apache Kafka with
/// a committed offset. It says nothing about the topic's records.
const CLOCK_EPOCH_MIN: i32 = 1 << 20;
const DIVERGENCES_MAX: usize = 16;
/// With this many offsets, the topic's entry still fits into a record.
const ENDS_MAX: usize = 20_000;

impl Topic {
    /// The leader epoch of every record.
    pub fn record_epoch(&self) -> i32 {
        self.base_epoch.unwrap_or(0)
    }

    /// Converts a Paxos group's leader epoch into the one that clients see for this topic.
    pub fn leader_epoch(&self, of_group: i32) -> i32 {
        of_group.saturating_add(self.record_epoch()).max(self.leader_epoch_min())
    }

    /// Any lower leader epoch dates from before a restore or a recovery. The new base epoch is
    /// above the old one, and no lower than the Paxos group's, so their sum was below twice that.
    pub fn leader_epoch_min(&self) -> i32 {
        let last = self.divergences.last().filter(|last| !last.is_creation());
        last.map_or(0, |last| last.epoch.saturating_mul(2))
    }

    /// Whether an outdated leader epoch may be that of an earlier topic with this name. `of_group`
    /// returns the current epoch of the partition's Paxos group.
    pub fn may_follow(&self, leader_epoch: i32, of_group: impl FnOnce() -> Option<i32>) -> bool {
        // Some clients send the epoch of their last record instead.
        leader_epoch != self.record_epoch()
            && (CLOCK_EPOCH_MIN..self.record_epoch().saturating_mul(2)).contains(&leader_epoch)
            && of_group().is_some_and(|current| leader_epoch < self.leader_epoch(current))
    }

    /// The offset from which a partition may differ from the one that was read in `epoch`, or
    /// `None` if it has only grown since.
    pub fn diverges_at(&self, index: i32, epoch: i32) -> Option<u64> {
        let began = self.divergences.first().filter(|first| first.is_creation());
        if epoch < CLOCK_EPOCH_MIN && began.is_some_and(|it| it.epoch >= CLOCK_EPOCH_MIN) {
            return None;
        }
        let (earlier, later) =
            self.divergences.split_at(self.divergences.partition_point(|it| it.epoch <= epoch));
        let end = later.iter().map(|it| it.end(index)).min()?;
        // An epoch that the topic has never had comes from another restore of it, which may have
        // diverged anywhere.
        let is_foreign =
            earlier.last().is_some_and(|it| (CLOCK_EPOCH_MIN..epoch).contains(&it.epoch));
        Some(if is_foreign { 0 } else { end })
    }

    /// The restore or recovery that has brought the topic into this cluster, once it is recorded.
    pub fn divergence_into(&self, cluster: u128) -> Option<&Divergence> {
        self.divergences.last().filter(|last| last.cluster == Some(cluster))
    }

    /// Records the `ends` with which the partitions have arrived in another cluster, and raises the
    /// base epoch to at least `epoch_min`.
    pub fn note_divergence(&mut self, cluster: u128, ends: Vec<u64>, epoch_min: i32) {
        let epoch = epoch_min.max(self.record_epoch().saturating_add(1));
        let (before, all) = (self.base_epoch.replace(epoch), &mut self.divergences);
        // An entry of 0.3.0 has only the epoch of its creation.
        all.extend(before.filter(|_| all.is_empty()).map(Divergence::creation));
        all.push(Divergence { cluster: Some(cluster), epoch, ends });
        // Merging the oldest two can make a consumer repeat records, but never skip any.
        let oldest = usize::from(all[0].is_creation());
        while all.len() > oldest + 1
            && (all.len() > DIVERGENCES_MAX
                || all.iter().map(|it| it.ends.len()).sum::<usize>() > ENDS_MAX)
        {
            let removed = all.remove(oldest);
            for (index, end) in (0..).zip(&mut all[oldest].ends) {
                *end = removed.end(index).min(*end);
            }
        }
    }
}
