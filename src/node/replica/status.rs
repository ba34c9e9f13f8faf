//! What a node reports of itself: to `loggos status`, to the server, and to the simulator's
//! checkers. Nothing here changes the node's state, but for measurements.

use std::time::Duration;

use super::Node;
use crate::base::{Ballot, Extent, Founding, GroupId, Instant, NodeId, Position, Slot};
use crate::log::LogStats;
use crate::node::{AppliedSlot, CommitStage, NodeCounters, RecoveredState};
use crate::paxos::{CoreCounters, Granted, Role, TransferStage, Truncation};
use crate::state_machine::SlotStateHash;
use crate::wire::NodeStatus;
use crate::wire::status::{
    BallotStatus, BatchingStatus, CompactionStatus, DamageStatus, LeaseStatus, LostRecords,
    MemberStatus, RoleStatus, SessionsStatus, SnapshotStatus, SpaceHeldStatus, StateDiffers,
    StateStatus,
};

/// The status lists no further lost slot after so many ranges of records.
const LOST_LISTED_MAX: usize = 256;

/// How far a node has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Watermarks {
    /// The highest promised ballot.
    pub(crate) promised: Ballot,
    /// Every slot up to here is chosen, as far as the node knows.
    pub(crate) chosen: Slot,
    /// Every slot up to here is applied.
    pub(crate) applied: Slot,
    /// The highest slot that has become durable here since the start.
    pub(crate) durable: Slot,
    /// The next position of the log `default`.
    pub(crate) tail: Position,
}

impl Node {
    /// How far the node has come. Allocates nothing.
    pub(crate) fn watermarks(&self) -> Watermarks {
        let machine = self.applier.machine();
        Watermarks {
            promised: self.core.promised(),
            chosen: self.core.chosen(),
            applied: machine.applied(),
            durable: self.log.durable_slot(),
            tail: machine.tail(),
        }
    }

    // ---- the cluster ------------------------------------------------------------------------

    /// The group that this replica belongs to.
    pub(crate) fn group(&self) -> GroupId {
        self.options.group
    }

    /// The number of groups of the cluster.
    pub(crate) fn group_count(&self) -> u16 {
        self.options.identity.group_count
    }

    /// Whether `node` is a member.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.core.config().members.contains(&node)
    }

    /// The founding of the cluster, once that is known and durable.
    pub(crate) fn founding(&self) -> Option<&Founding> {
        self.options.identity.founding.as_ref()
    }

    /// A founding that the node has accepted or proposes, and does not know chosen.
    pub(crate) fn pending_founding(&self) -> Option<&Founding> {
        self.options.identity.pending.as_ref()
    }

    /// Whether the node is blank: it serves nothing but its status and [`Node::init`].
    pub(crate) fn is_blank(&self) -> bool {
        self.options.identity.founding.is_none()
    }

    /// The refusal of whatever only a founded cluster can do.
    pub(crate) fn not_founded(&self) -> String {
        self.options.identity.not_founded()
    }

    /// How far this node's disk had come when it started.
    pub(crate) fn initial_extent(&self) -> Extent {
        self.peers.durability().initial()
    }

    /// How far the disk of another member had come, as far as this node knows; the default if it
    /// knows nothing.
    pub(crate) fn known_extent(&self, member: NodeId) -> Extent {
        self.peers.durability().known(member)
    }

    /// The first member whose connection the core believes to be in another state than it is. There
    /// must be none.
    pub(crate) fn mismatched_connection(&self) -> Option<NodeId> {
        let mut members = self.options.identity.members.iter().map(|(id, _)| *id);
        members.find(|id| self.core.is_connected(*id) != self.peers.is_connected(*id))
    }

    // ---- leadership -------------------------------------------------------------------------

    /// The role last reported by the core.
    pub(crate) fn role(&self) -> Role {
        self.role
    }

    /// The leader that this replica knows, itself included.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.core.leader()
    }

    /// The end of the lease by which this replica serves reads as the leader, if it has one.
    pub(crate) fn lease_until(&self) -> Option<Instant> {
        self.core.lease_until()
    }

    /// The lease that this replica has granted to a leader and that still binds it.
    pub(crate) fn granted(&self) -> Option<Granted> {
        self.core.granted()
    }

    /// Whether the replica has no vote: what its log has lost is not repaired yet.
    pub(crate) fn has_lost_vote(&self) -> bool {
        self.core.truncation() == Some(Truncation::Damaged)
    }

    /// Whether it is a candidate that fetches what it must know before it leads.
    pub(crate) fn is_recovering(&self) -> bool {
        self.core.is_recovering()
    }

    /// The leadership transfer under way, if there is one: to whom, and how far it is.
    pub(crate) fn transfer_under_way(&self) -> Option<(NodeId, TransferStage)> {
        self.core.transfer_target().zip(self.core.transfer_stage())
    }

    // ---- resources --------------------------------------------------------------------------

    /// Whether the log has no room for a value.
    pub(crate) fn is_disk_full(&self) -> bool {
        !self.log.has_room()
    }

    /// The most bytes that wait to be sent to any one peer.
    pub(crate) fn peer_bytes_max(&self) -> usize {
        let peers = self.options.identity.members.iter();
        peers.map(|(id, _)| self.peers.queued_bytes(*id)).max().unwrap_or(0)
    }

    /// The largest record block of one append, in bytes.
    pub(crate) fn append_bytes_max(&self) -> usize {
        self.options.append_bytes_max
    }

    /// Bytes of block memory in use.
    pub(crate) fn block_bytes_live(&self) -> usize {
        self.options.pool.live_bytes()
    }

    // ---- measurements -----------------------------------------------------------------------

    /// Records the latency of a stage that the node does not see the end of.
    pub(crate) fn record_latency(&mut self, stage: CommitStage, took: Duration) {
        self.latencies.record(stage, took);
    }

    /// The replies to everything chosen so far are queued to be sent.
    pub(crate) fn on_replied(&mut self, now: Instant) {
        self.latencies.on_replied(now);
    }

    /// How often each limit of the node was reached.
    pub(crate) fn counters(&self) -> NodeCounters {
        let (peer_queue_full, peer_reads_full) = self.log_reader.full_counts();
        let (snapshots, compaction) = (self.snapshots.counters(), self.compaction.counters());
        NodeCounters { peer_queue_full, peer_reads_full, snapshots, compaction, ..self.counters }
    }

    /// What the core has counted.
    pub(crate) fn core_counters(&self) -> &CoreCounters {
        self.core.counters()
    }

    /// What the log has counted.
    pub(crate) fn log_stats(&self) -> LogStats {
        self.log.stats()
    }

    // ---- audit ------------------------------------------------------------------------------

    /// What the start has found on the disk. Empty unless audited.
    pub(crate) fn recovered(&self) -> &RecoveredState {
        self.applier.audit().recovered()
    }

    /// The whole state after the last applied slot, encoded.
    pub(crate) fn state(&self) -> Vec<u8> {
        self.applier.machine().encode()
    }

    /// Moves what was applied since the last call, replayed slots included, to the end of
    /// `applied`. Nothing unless audited.
    pub(crate) fn take_applied(&mut self, applied: &mut Vec<AppliedSlot>) {
        self.applier.audit_mut().take_applied(applied);
    }

    /// The snapshots that were installed since the last call, each with its slot and its state.
    /// Nothing unless audited.
    pub(crate) fn take_installed(&mut self) -> Vec<(Slot, Vec<u8>)> {
        self.applier.audit_mut().take_installed()
    }

    /// No slot below this one has a record that is kept.
    pub(crate) fn first_needed_slot(&self) -> Slot {
        self.applier.machine().first_needed_slot()
    }

    /// How many slots the log lacks that a snapshot covers and that may have kept records.
    pub(crate) fn missing_slots(&self) -> u64 {
        self.log.missing_count_from(self.first_needed_slot())
    }

    /// The slot of the snapshot that is being received, how many bytes of its state have come, and
    /// how many it has.
    pub(crate) fn snapshot_progress(&self) -> Option<(Slot, u64, u64)> {
        self.snapshots.progress()
    }

    // ---- loggos status ----------------------------------------------------------------------

    /// The status of the replica. The server adds what only the process knows (its resources).
    pub(crate) fn status(&self, now: Instant) -> NodeStatus {
        let core = self.core.status();
        let (identity, machine) = (&self.options.identity, self.applier.machine());
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: identity.cluster_name.clone(),
            cluster_id: identity.cluster_id().map(|id| id.to_string()),
            incarnation: identity.incarnation.to_string(),
            node: identity.node.0,
            group: self.options.group.0,
            role: match core.role {
                _ if self.is_blank() => RoleStatus::Blank,
                Role::Leader => RoleStatus::Leader,
                Role::Candidate => RoleStatus::Candidate,
                Role::Follower { .. } => RoleStatus::Follower,
            },
            leader: core.leader.map(|NodeId(id)| id),
            ballot: BallotStatus { round: core.promised.round, node: core.promised.node.0 },
            priority: self.core.config().priority,
            vote_lost: self.has_lost_vote(),
            chosen: core.chosen.0,
            applied: machine.applied().0,
            durable: self.log.durable_slot().0,
            disk_full: self.is_disk_full(),
            first_needed: machine.first_needed_slot().0,
            trimmed: self.log.trimmed().0,
            log_bytes: self.log.stats().segments * self.options.log.segment_bytes,
            space_held: self.space_held_status(),
            compaction: self.compaction_status(),
            snapshot: self.snapshot_status(),
            damage: self.damage_status(),
            tail: machine.tail().0,
            members: self.members_status(now),
            state: self.state_status(),
            sessions: self.sessions_status(),
            batching: self.batching_status(),
            stages: self.latencies.status(),
            lease: self
                .core
                .lease_until()
                .map(|until| LeaseStatus { remaining_ms: until.since(now).as_millis() as u64 }),
            ..NodeStatus::default()
        }
    }

    fn space_held_status(&self) -> Option<SpaceHeldStatus> {
        let held = self.log.stats().held_segments;
        let (node, covered) = self.peers.coverage().last().filter(|_| held > 0)?;
        let bytes = held * self.options.log.segment_bytes;
        Some(SpaceHeldStatus { by: node.0, from_slot: covered.next().0, bytes })
    }

    /// What this replica has compacted as the leader.
    pub(crate) fn compaction_status(&self) -> CompactionStatus {
        let (running, counted) = (self.compaction.is_running(), self.compaction.counters());
        CompactionStatus { running, passes: counted.passes, written_bytes: counted.bytes }
    }

    fn damage_status(&self) -> DamageStatus {
        let LogStats { damaged_entries, unrepaired_slots, repaired_slots, .. } = self.log.stats();
        let mut lost = Vec::new();
        for (slot, layout) in self.log.unavailable().range(self.first_needed_slot()..) {
            if lost.len() >= LOST_LISTED_MAX {
                break;
            }
            lost.extend(layout.spans.iter().filter_map(|span| {
                let log = self.logs().get(span.log).filter(|log| log.first < span.end())?;
                let (first, last) = (span.first.max(log.first).0, span.end().0 - 1);
                Some(LostRecords { slot: slot.0, log: log.config.name.clone(), first, last })
            }));
        }
        DamageStatus { found: damaged_entries, unrepaired_slots, repaired_slots, lost }
    }

    fn snapshot_status(&self) -> Option<SnapshotStatus> {
        let progress = self.snapshot_progress();
        // Damaged slots are missing too.
        let missing_slots =
            self.missing_slots().saturating_sub(self.damage_status().unrepaired_slots);
        let (_, received_bytes, state_bytes) = progress.unwrap_or_default();
        let is_needed = progress.is_some() || missing_slots > 0;
        is_needed.then_some(SnapshotStatus { state_bytes, received_bytes, missing_slots })
    }

    fn members_status(&self, now: Instant) -> Vec<MemberStatus> {
        let (core, identity) = (self.core.status(), &self.options.identity);
        let members = identity.members.iter().map(|(id, address)| {
            if *id == identity.node {
                return MemberStatus {
                    id: id.0,
                    address: address.clone(),
                    connected: true,
                    refused: None,
                    last_contact_ms: Some(0),
                    chosen: Some(core.chosen.0),
                };
            }
            let peer = core.peers.iter().find(|peer| peer.id == *id);
            let last_contact = peer.and_then(|peer| peer.last_contact);
            MemberStatus {
                id: id.0,
                address: address.clone(),
                connected: self.peers.is_connected(*id),
                refused: self.peers.refusal(*id).map(str::to_owned),
                last_contact_ms: last_contact.map(|last| now.since(last).as_millis() as u64),
                chosen: last_contact.and(peer).map(|peer| peer.chosen.0),
            }
        });
        members.collect()
    }

    /// The number of linearizable reads that wait for their read index.
    pub(crate) fn reads_waiting(&self) -> usize {
        self.read_index.len()
    }

    /// The latest hash of the state that the replicas compare.
    pub(crate) fn state_hash(&self) -> Option<SlotStateHash> {
        self.applier.latest_state_hash()
    }

    fn state_status(&self) -> StateStatus {
        let hash = self.state_hash().unwrap_or_default();
        let differing = self.applier.differing_peers().iter();
        StateStatus {
            slot: hash.slot.0,
            hash: format!("{:016x}", hash.hash),
            differs: differing
                .map(|(node, slot)| StateDiffers { node: node.0, slot: slot.0 })
                .collect(),
        }
    }

    /// The session table: its size, and what became of sessions. Allocates nothing.
    pub(crate) fn sessions_status(&self) -> SessionsStatus {
        let machine = self.applier.machine();
        let (open, results) = machine.sessions();
        let counters = machine.session_counters();
        SessionsStatus {
            open: open as u64,
            results,
            opened: counters.opened,
            found: counters.found,
            refused: counters.refused,
            expired: counters.expired,
            evicted: counters.evicted,
            repeated: counters.repeated,
            forgotten: counters.forgotten,
            window_full: counters.window_full,
        }
    }

    fn batching_status(&self) -> BatchingStatus {
        let (stats, (slots, records)) = (self.log.stats(), self.applier.applied_counts());
        BatchingStatus {
            slots,
            records,
            durable_writes: stats.durable_writes,
            log_bytes: stats.bytes_written,
        }
    }
}
