//! The core's interface for full disks. `disk_room` has the rules.

use loggos_base::NodeId;

use super::Core;
use crate::{DiskRoom, Value};

impl<V: Value> Core<V> {
    /// Limits what this replica writes until the next call. `None` removes the limit.
    pub fn set_disk_room(&mut self, room: Option<DiskRoom<V>>) {
        self.replica.acceptor.set_room(room);
    }

    /// Reports which peers have full disks, and whether every accept quorum includes a full member.
    pub fn set_full_peers(&mut self, is_full: impl Fn(NodeId) -> bool, are_needed: bool) {
        self.replica.view.set_full_peers(is_full, are_needed);
    }

    /// Whether this replica has stopped catching up for lack of disk space.
    pub fn lacks_room_to_learn(&self) -> bool {
        self.replica.acceptor.lacks_room_to_learn()
    }

    /// Whether the members that satisfy the predicate are an accept quorum.
    pub fn is_accept_quorum(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        let view = &self.replica.view;
        view.is_accept_quorum(view.votes_where(|member| is_included(view.id_of(member))))
    }

    /// Whether this replica leads, and the peer's last heartbeat reply reported a full disk.
    pub fn has_reported_full_disk(&self, id: NodeId) -> bool {
        let view = &self.replica.view;
        let fitness = view.peer_index(id).and_then(|peer| view.peer(peer).fitness());
        self.role.leading().is_some() && fitness.is_some_and(|fitness| fitness.disk_full)
    }

    /// The proposals that this leader still holds, and that the peer has not acknowledged.
    pub fn unacknowledged_by(&self, id: NodeId) -> impl Iterator<Item = &V> {
        let stream = self.role.leading().zip(self.replica.view.peer_index(id));
        stream.into_iter().flat_map(|(leading, peer)| leading.replication.unacknowledged(peer))
    }
}
