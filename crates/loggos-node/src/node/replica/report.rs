//! The status and counters that a replica reports to operators. They never affect behaviour.

use loggos_base::{Batch, FEATURE_LEVEL_MAX, Instant, LogId};
use loggos_log::{Log, LogStats};
use loggos_paxos::{Core, Role};
use loggos_protocol::{ClockStatus, LimitStatus};

use super::kept_slots::KeptSlots;
use crate::node::apply::applier::Applier;
use crate::node::catch_up::log_reader::LogReader;
use crate::node::catch_up::snapshots::Snapshots;
use crate::node::commit::stage_latency::StageLatencies;
use crate::node::peers::links::Peers;
use crate::node::proposer::Proposer;
use crate::node::{NodeCounters, NodeOptions};
use crate::wire::NodeStatus;
use crate::wire::status::{
    BallotStatus, BatchingStatus, CompactionStatus, DamageStatus, LeaseStatus, LostRecords,
    MemberStatus, RoleStatus, SessionsStatus, SnapshotStatus, SpaceHeldStatus, StateDiffers,
    StateStatus,
};

/// A view of the parts that the status and the counters are collected from.
pub struct NodeReport<'a> {
    pub(super) options: &'a NodeOptions,
    pub(super) core: &'a Core<Batch>,
    pub(super) log: &'a Log,
    pub(super) applier: &'a Applier,
    pub(super) peers: &'a Peers,
    pub(super) log_reader: &'a LogReader,
    pub(super) snapshots: &'a Snapshots,
    pub(super) proposer: &'a Proposer,
    pub(super) latencies: &'a StageLatencies,
    pub(super) counters: &'a NodeCounters,
    pub(super) kept_slots: KeptSlots<'a>,
}

impl NodeReport<'_> {
    /// The status of the replica. The server adds what only the process knows (its resources).
    pub fn status(&self, now: Instant) -> NodeStatus {
        let core = self.core.status();
        let (identity, machine) = (&self.options.identity, self.applier.machine());
        let known = identity.newest_configuration();
        let founders = identity.founding.iter().flat_map(|founding| &founding.members);
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: identity.cluster_name.clone(),
            cluster_id: identity.cluster_id().map(|id| id.to_string()),
            incarnation: identity.incarnation.to_string(),
            node: identity.own_node().0,
            group: self.options.group.0,
            role: match core.role {
                _ if self.options.identity.is_blank() => RoleStatus::Blank,
                Role::Leader => RoleStatus::Leader,
                Role::Candidate => RoleStatus::Candidate,
                Role::Follower { .. } => RoleStatus::Follower,
            },
            leader: identity.hint(core.leader).map(|node| node.0),
            ballot: BallotStatus {
                round: core.promised.round,
                node: identity.node_of(core.promised.node).0,
            },
            priority: self.core.config().priority,
            vote_lost: !self.core.has_vote(),
            chosen: core.chosen.0,
            applied: machine.applied().0,
            durable: self.log.durable_slot().0,
            disk_full: !self.log.has_room(),
            first_needed: machine.first_needed_slot().0,
            trimmed: self.log.trimmed().0,
            log_bytes: self.log.stats().segment_files() * self.options.log.segment_bytes,
            spare_bytes: self.log.stats().spare_segments * self.options.log.segment_bytes,
            space_held: self.space_held_status(),
            compaction: self.compaction_status(),
            snapshot: self.snapshot_status(),
            damage: self.damage_status(),
            tail: machine.tail().0,
            members: self.members_status(now),
            epoch: known.epoch.0,
            accept_quorum: known.accept_quorum(),
            prepare_quorum: known.prepare_quorum(),
            feature_level: known.feature_level,
            lease_ms: known.lease_ms,
            feature_level_max: FEATURE_LEVEL_MAX,
            timestamp_ms: machine.timestamp_ms(),
            clock: self.clock_status(now),
            limits: machine
                .limits()
                .into_iter()
                .chain(self.disk_wait(now))
                .chain(
                    self.proposer.compaction.cleaning_shortage(self.log, core.role == Role::Leader),
                )
                .chain(self.older_copies())
                .collect(),
            key_spaces: machine.keys().largest(),
            etcd_url: self.options.etcd_url.clone(),
            next_node: known.next_node().map(|node| node.0),
            founders: founders.map(|(node, at)| (node.0, at.to_string())).collect(),
            segment_bytes: self.options.log.segment_bytes,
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

    /// How often each limit of the node was reached.
    pub fn counters(&self) -> NodeCounters {
        let (peer_queue_full, peer_reads_full) = self.log_reader.full_counts();
        NodeCounters {
            peer_queue_full,
            peer_reads_full,
            retention_trims: self.proposer.retention_trims(),
            snapshots: self.snapshots.counters(),
            compaction: self.proposer.compaction.counters(),
            ..*self.counters
        }
    }

    /// The size of the longest send queue to a peer, in bytes.
    pub(crate) fn peer_bytes_max(&self) -> usize {
        let peers = self.options.identity.members.iter();
        peers.map(|(id, _)| self.peers.queued_bytes(*id)).max().unwrap_or(0)
    }

    /// Statistics of the segment compactions that this replica has run as the leader.
    pub fn compaction_status(&self) -> CompactionStatus {
        let (running, counted) =
            (self.proposer.compaction.is_running(), self.proposer.compaction.counters());
        CompactionStatus { running, passes: counted.passes, written_bytes: counted.bytes }
    }

    /// The size of the session table, and its event counters. Does not allocate.
    pub fn sessions_status(&self) -> SessionsStatus {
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

    fn clock_status(&self, now: Instant) -> ClockStatus {
        let machine = self.applier.machine();
        let status = self.proposer.time_of_day.status(now, machine.timestamp_ms());
        // Every restart of an idle group looks like a clock jump. Report it only if some log has
        // retention by age.
        let has_age = |log| machine.logs().get(log).and_then(|log| log.config.retention.age_s);
        if status.jump_at_start && machine.logs().limited(LogId(0)).find_map(has_age).is_none() {
            return ClockStatus { log_ahead_ms: status.log_ahead_ms, ..ClockStatus::default() };
        }
        status
    }

    fn disk_wait(&self, now: Instant) -> Option<LimitStatus> {
        let (silence, timeout) =
            (self.log.disk_silence(now), self.core.config().disk_stall_timeout);
        (silence >= timeout).then(|| LimitStatus {
            name: LimitStatus::DISK_WAIT_MS.to_owned(),
            key_space: None,
            used: silence.as_millis() as u64,
            max: timeout.as_millis() as u64,
        })
    }

    fn space_held_status(&self) -> Option<SpaceHeldStatus> {
        let held = self.log.stats().held_segments;
        let (node, covered) = self.peers.coverage().last().filter(|_| held > 0)?;
        let bytes = held * self.options.log.segment_bytes;
        Some(SpaceHeldStatus {
            by: self.options.identity.node_of(node).0,
            from_slot: covered.next().0,
            bytes,
        })
    }

    fn damage_status(&self) -> DamageStatus {
        let stats @ LogStats { unrepaired_slots, repaired_slots, .. } = self.log.stats();
        let found = stats.damaged_entries + stats.damaged_footers + stats.damaged_copies;
        let mut lost = Vec::new();
        for (slot, layout) in
            self.log.unavailable().range(self.applier.machine().first_needed_slot()..)
        {
            if lost.len() >= DamageStatus::LOST_LISTED_MAX {
                break;
            }
            lost.extend(layout.spans.iter().filter_map(|span| {
                let log = self
                    .applier
                    .machine()
                    .logs()
                    .get(span.log)
                    .filter(|log| log.first < span.end())?;
                let (first, last) = (span.first.max(log.first).0, span.end().0 - 1);
                Some(LostRecords { slot: slot.0, log: log.config.name.clone(), first, last })
            }));
        }
        if let Some(gaps) = self.snapshots.backfill().lost() {
            let (slot, logs) = (gaps.last_slot().0, self.applier.machine().logs());
            lost.extend(gaps.lost(logs).take(DamageStatus::LOST_LISTED_MAX).filter_map(
                |(log, positions)| {
                    let log = logs.name(log)?.to_owned();
                    Some(LostRecords { slot, log, first: positions.start, last: positions.end - 1 })
                },
            ));
            lost.sort_by_key(|lost| lost.slot);
        }
        let unrepaired_slots = unrepaired_slots + self.log.unrecorded().repaired;
        DamageStatus { found, unrepaired_slots, repaired_slots, lost }
    }

    fn older_copies(&self) -> Option<LimitStatus> {
        let gaps = self.snapshots.backfill().gaps().filter(|gaps| gaps.keep_from().is_some())?;
        let max = gaps.missing_records(self.applier.machine().logs());
        let (name, used) = if gaps.is_exact() {
            (LimitStatus::OLDER_COPIES, gaps.restorable_records().min(max))
        } else {
            (LimitStatus::UNCERTAIN_RECORDS, max)
        };
        (used > 0).then(|| LimitStatus { name: name.to_owned(), key_space: None, used, max })
    }

    fn snapshot_status(&self) -> Option<SnapshotStatus> {
        let progress = self.snapshots.progress();
        // Damaged slots also count as missing, but are reported separately.
        let missing_slots =
            self.kept_slots.missing_slots().saturating_sub(self.log.stats().unrepaired_slots);
        let (_, received_bytes, state_bytes) = progress.unwrap_or_default();
        let is_needed = progress.is_some() || missing_slots + self.log.unrecorded().fetched > 0;
        is_needed.then_some(SnapshotStatus { state_bytes, received_bytes, missing_slots })
    }

    fn members_status(&self, now: Instant) -> Vec<MemberStatus> {
        let (core, identity) = (self.core.status(), &self.options.identity);
        let addresses = self.options.peer_addresses();
        let members = addresses.iter().map(|(id, address)| {
            let role = self.options.identity.role_of(*id).unwrap_or_default();
            if *id == identity.node {
                return MemberStatus {
                    id: identity.node_of(*id).0,
                    address: address.clone(),
                    role,
                    connected: true,
                    refused: None,
                    last_contact_ms: Some(0),
                    chosen: Some(core.chosen.0),
                };
            }
            let peer = core.peers.iter().find(|peer| peer.id == *id);
            let last_contact = peer.and_then(|peer| peer.last_contact);
            MemberStatus {
                id: identity.node_of(*id).0,
                address: address.clone(),
                role,
                connected: self.peers.is_connected(*id),
                refused: self.peers.refusal(*id).map(str::to_owned),
                last_contact_ms: last_contact.map(|last| now.since(last).as_millis() as u64),
                chosen: last_contact.and(peer).map(|peer| peer.chosen.0),
            }
        });
        let mut members = Vec::from_iter(members);
        members.sort_unstable_by_key(|member| member.id);
        members
    }

    fn state_status(&self) -> StateStatus {
        let hash = self.applier.latest_state_hash().unwrap_or_default();
        let differing = self.applier.differing_peers().iter();
        StateStatus {
            slot: hash.slot.0,
            hash: format!("{:016x}", hash.hash),
            differs: differing
                .map(|(node, slot)| StateDiffers {
                    node: self.options.identity.node_of(*node).0,
                    slot: slot.0,
                })
                .collect(),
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
