//! The leader and the replicas of a partition, as all responses report them.

use crate::brokers::{Cluster, GroupView};
use crate::caller::Caller;
use crate::error::Code;
use crate::topics::Topic;
use crate::wire::Writer;

pub(super) struct ReplicaSet {
    pub index: i32,
    pub leader: Option<i32>,
    epoch: i32,
    /// The brokers that hold the partition. Tools treat the first as the preferred leader.
    pub replicas: Vec<i32>,
    pub offline: Vec<i32>,
}

impl ReplicaSet {
    /// Looks up the leader and replicas of partition `index`. Returns `None` if it does not exist.
    pub(super) fn of(
        caller: &Caller,
        cluster: &Cluster,
        topic: &Topic,
        index: i32,
    ) -> Option<ReplicaSet> {
        let (group, unknown) = (topic.log(index)?.group(), GroupView::default());
        let view = cluster.groups.get(usize::from(group.0)).unwrap_or(&unknown);
        let order = topic.assignments.get(&index).map_or(view.leader.as_slice(), Vec::as_slice);
        let mut replicas = view.replicas.clone();
        replicas.sort_by_key(|id| order.iter().position(|of| of == id).unwrap_or(usize::MAX));
        // Some clients keep the first leader that they see for an epoch, even "no leader". So an
        // epoch is reported only together with the broker that holds it.
        let claim = caller.app.brokers.claim_of(group).filter(|of| Some(of.broker) == view.leader);
        // Without an epoch, a consumer from before a restore would not check its position.
        let awaits_epoch = claim.is_none() && view.has_epochs && topic.leader_epoch_min() > 0;
        Some(ReplicaSet {
            index,
            leader: view.leader.filter(|_| !awaits_epoch),
            epoch: claim.map_or(-1, |claim| topic.leader_epoch(claim.epoch)),
            offline: replicas.iter().copied().filter(|id| view.down.contains(id)).collect(),
            replicas,
        })
    }

    /// Writes the partition's error code, index, leader, leader epoch, replicas and in-sync
    /// replicas.
    pub(super) fn write(&self, out: &mut Writer, epoch_since: i16) {
        out.i16(if self.leader.is_some() { Code::None } else { Code::LeaderNotAvailable });
        out.i32(self.index);
        out.i32(self.leader.unwrap_or(-1));
        out.since(epoch_since, |out| out.i32(self.epoch));
        let replicas = self.replicas.iter().copied();
        out.array(replicas.clone(), Writer::i32);
        out.array(Vec::from_iter(replicas.filter(|id| !self.offline.contains(id))), Writer::i32);
    }
}
