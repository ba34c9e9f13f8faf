//! The partitions that one member may be consuming, its epoch, and their stored form.
//!
//! They are stored as a classic assignment, with the epochs in its user data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::groups::consumer_messages::{Owned, Partition, SubscribedTopic};
use crate::wire::{Decoded, Reader, Writer};

/// The stored size of a topic without its name, and of each of its partitions.
const TOPIC_BYTES: usize = 32;
const PARTITION_BYTES: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Grant {
    /// The epoch in which the member got the partition.
    epoch: i32,
    /// Whether the member has been told to release the partition.
    is_revoked: bool,
    /// Whether the member's last report listed the partition.
    is_reported: bool,
}

#[derive(Debug, Default)]
pub(super) struct Holdings {
    pub epoch: i32,
    /// The other epoch that a heartbeat may have. It is behind `epoch` while a reply may be lost.
    pub confirmed_epoch: i32,
    grants: BTreeMap<Partition, Grant>,
}

impl Holdings {
    /// The stored size if the member gets every partition of these topics.
    pub(super) fn bytes_max(topics: &[SubscribedTopic]) -> usize {
        let partitions: usize = topics.iter().map(|topic| topic.partitions as usize).sum();
        let names: usize = topics.iter().map(|topic| TOPIC_BYTES + topic.name.len()).sum();
        names + partitions * PARTITION_BYTES
    }

    /// The assigned and the revoked partitions.
    pub(super) fn all(&self) -> impl Iterator<Item = &Partition> {
        self.grants.keys()
    }

    pub(super) fn assigned(&self) -> impl Iterator<Item = &Partition> {
        self.grants.iter().filter(|(_, grant)| !grant.is_revoked).map(|(partition, _)| partition)
    }

    /// The assigned partitions that the member's last report has omitted.
    pub(super) fn unreported(&self) -> impl Iterator<Item = &Partition> {
        self.assigned().filter(|partition| !self.grants[partition].is_reported)
    }

    pub(super) fn has_revoked(&self) -> bool {
        self.grants.values().any(|grant| grant.is_revoked)
    }

    /// Whether the member has reported exactly its assigned partitions.
    pub(super) fn is_acknowledged(&self) -> bool {
        self.grants.values().all(|grant| grant.is_reported && !grant.is_revoked)
    }

    /// Whether the member has held the partition ever since `epoch`.
    pub(super) fn has_held_since(&self, epoch: i32, partition: &Partition) -> bool {
        self.grants.get(partition).is_some_and(|grant| grant.epoch <= epoch)
    }

    pub(super) fn note_report(&mut self, owned: &Owned) {
        for (partition, grant) in &mut self.grants {
            grant.is_reported = owned.contains(&(partition.topic_id, partition.index));
        }
    }

    /// Takes the group's next epoch.
    pub(super) fn advance(&mut self, last_epoch: &mut i32) {
        *last_epoch = last_epoch.saturating_add(1);
        self.epoch = *last_epoch;
    }

    pub(super) fn grant(&mut self, partitions: Vec<Partition>) {
        let grant = Grant { epoch: self.epoch, is_revoked: false, is_reported: false };
        self.grants.extend(partitions.into_iter().map(|partition| (partition, grant)));
    }

    /// Revokes the partitions that are not in `target`. Returns whether there were any.
    pub(super) fn revoke_except(&mut self, target: &BTreeSet<Partition>) -> bool {
        let mut has_revoked = false;
        for (partition, grant) in self.grants.iter_mut().filter(|(_, grant)| !grant.is_revoked) {
            grant.is_revoked = !target.contains(partition);
            has_revoked |= grant.is_revoked;
        }
        has_revoked
    }

    /// Removes and returns the revoked partitions that the member has not reported, as far as
    /// `may_release` agrees.
    pub(super) fn release(&mut self, may_release: impl Fn(&Partition) -> bool) -> Vec<Partition> {
        let mut released = Vec::new();
        self.grants.retain(|partition, grant| {
            let is_released = grant.is_revoked && !grant.is_reported && may_release(partition);
            released.extend(is_released.then(|| partition.clone()));
            !is_released
        });
        released
    }

    /// Rejects all earlier epochs from now on, in heartbeats and in commits.
    pub(super) fn renew(&mut self) {
        self.confirmed_epoch = self.epoch;
        self.grants.values_mut().for_each(|grant| grant.epoch = self.epoch);
    }

    pub(super) fn encode(&self) -> Bytes {
        let partitions = Vec::from_iter(self.all().cloned());
        let topics = Partition::by_topic(&partitions);
        let mut own = Writer::new(0, true);
        own.i32(self.epoch);
        own.i32(self.confirmed_epoch);
        for topic in &topics {
            own.uuid(topic[0].topic_id);
            for grant in topic.iter().map(|partition| self.grants[partition]) {
                own.i32(if grant.is_revoked { -grant.epoch } else { grant.epoch });
            }
        }

        let mut out = Writer::new(0, false);
        out.i16(0i16);
        out.array(topics, |out, topic| {
            out.string(&topic[0].topic);
            out.array(topic, |out, partition| out.i32(partition.index));
        });
        out.bytes(&own.into_bytes());
        out.into_bytes()
    }

    pub(super) fn decode(assignment: Bytes) -> Decoded<Holdings> {
        let mut classic = Reader::new(assignment, 0, false);
        let _version = classic.i16()?;
        let topics = classic.array(|input| Ok((input.string()?, input.array(Reader::i32)?)))?;

        let mut input = Reader::new(classic.bytes()?, 0, true);
        let (epoch, confirmed_epoch, mut grants) = (input.i32()?, input.i32()?, BTreeMap::new());
        for (name, indexes) in topics {
            let (topic_id, topic) = (input.uuid()?, Arc::<str>::from(name));
            for index in indexes {
                let stored = input.i32()?;
                // Reports are not stored, so the member may be consuming any of its partitions.
                let grant = Grant {
                    epoch: stored.saturating_abs(),
                    is_revoked: stored < 0,
                    is_reported: true,
                };
                grants.insert(Partition { topic_id, index, topic: topic.clone() }, grant);
            }
        }
        Ok(Holdings { epoch, confirmed_epoch, grants })
    }
}
