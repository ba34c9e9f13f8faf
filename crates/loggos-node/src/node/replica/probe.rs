//! The internals of a replica that the simulator reads, to check them or to time a fault. The
//! server does not use them.

use loggos_base::{Batch, Extent, NodeId, Slot};
use loggos_paxos::{Core, TransferStage};
use loggos_state::SlotStateHash;

use crate::node::apply::applier::Applier;
use crate::node::catch_up::snapshots::Snapshots;
use crate::node::commit::read_index::ReadIndexQueue;
use crate::node::peers::links::Peers;
use crate::node::{NodeIdentity, RecoveredState};

/// A view of a replica for the simulator.
pub struct NodeProbe<'a> {
    pub(super) identity: &'a NodeIdentity,
    pub(super) core: &'a Core<Batch>,
    pub(super) applier: &'a Applier,
    pub(super) peers: &'a Peers,
    pub(super) snapshots: &'a Snapshots,
    pub(super) read_index: &'a ReadIndexQueue,
}

impl<'a> NodeProbe<'a> {
    /// The state that startup recovered from the disk. Empty unless auditing is on.
    pub fn recovered(&self) -> &'a RecoveredState {
        self.applier.audit().recovered()
    }

    /// The latest hash of the state that the replicas compare.
    pub fn state_hash(&self) -> Option<SlotStateHash> {
        self.applier.latest_state_hash()
    }

    /// This node's durable progress when it started.
    pub fn initial_extent(&self) -> Extent {
        self.peers.durability().initial()
    }

    /// Another member's last known durable progress, or the default if it is unknown.
    pub fn known_extent(&self, member: NodeId) -> Extent {
        self.peers.durability().known(member)
    }

    /// The first member whose actual connection state differs from the core's view of it. Any such
    /// member indicates a bug.
    pub fn mismatched_connection(&self) -> Option<NodeId> {
        let mut members = self.identity.members.iter().map(|(id, _)| *id);
        members.find(|id| self.core.is_connected(*id) != self.peers.is_connected(*id))
    }

    /// The target and stage of the current leadership transfer, if any.
    pub fn transfer_under_way(&self) -> Option<(NodeId, TransferStage)> {
        self.core.transfer_target().zip(self.core.transfer_stage())
    }

    /// The slot, received bytes and total bytes of the incoming snapshot.
    pub fn snapshot_progress(&self) -> Option<(Slot, u64, u64)> {
        self.snapshots.progress()
    }

    /// The number of linearizable reads that wait for their read index.
    pub fn reads_waiting(&self) -> usize {
        self.read_index.len()
    }
}
