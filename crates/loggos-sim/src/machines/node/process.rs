//! The process of a node while it runs: one production server for each group, over the node's
//! simulated `io`.
//!
//! [`super::SimNode`] starts it, gives it turns and ends it. [`GroupServer`] remembers what was
//! last observed of its server, so that every change is counted and checked once.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_base::{BlockPool, GroupId, Slot};
use loggos_io::{Clock, ConnId, Event, Wait};
use loggos_log::LogStats;
use loggos_node::node::{Holdings, Node, NodeFailure};
use loggos_node::scheduler::{Scheduler, ThreadLayout};
use loggos_node::server::{Gauges, Server, StopStage, Turn};
use loggos_node::wire::status::{ResourceStatus, SessionsStatus};
use loggos_paxos::Role;

use crate::machines::clock::NodeClock;
use crate::machines::network::Chunk;
use crate::machines::sim_io::SimIo;
use crate::machines::tier_worker::TierWorker;
use crate::mutants;
use crate::parts::coverage::{Branch, Coverage};
use crate::parts::time::Time;
use crate::plan::Plan;

/// A process that was asked to stop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopRequest {
    /// How long the node stays down afterwards.
    pub down_for: Duration,
    /// A second request came, which cuts transfer and checkpoint short.
    pub is_repeated: bool,
}

pub(crate) struct Process {
    pub(super) groups: Vec<GroupServer>,
    pub(super) io: SimIo,
    layout: ThreadLayout,
    /// One for each thread.
    schedulers: Vec<Scheduler<Chunk>>,
    /// The connections that do not belong to the first group, closed ones included.
    owners: BTreeMap<ConnId, GroupId>,
    stop: Option<StopRequest>,
}

impl Process {
    pub(super) fn new(groups: Vec<GroupServer>, mut io: SimIo, threads: usize) -> Process {
        let layout = ThreadLayout::new(groups.len() as u16, threads);
        io.threads = layout.threads();
        let start = |thread| {
            let mut scheduler = Scheduler::new(layout.clone(), thread);
            layout.groups_of(thread).for_each(|group| scheduler.start(group));
            scheduler
        };
        let schedulers = (0..layout.threads()).map(start).collect();
        Process { groups, io, layout, schedulers, owners: BTreeMap::new(), stop: None }
    }

    pub(crate) fn owner(&self, conn: ConnId) -> GroupId {
        self.owners.get(&conn).copied().unwrap_or_default()
    }

    pub(crate) fn groups(&self) -> &[GroupServer] {
        &self.groups
    }

    pub(crate) fn group(&self, group: usize) -> &GroupServer {
        &self.groups[group]
    }

    pub(crate) fn group_mut(&mut self, group: usize) -> &mut GroupServer {
        &mut self.groups[group]
    }

    pub(crate) fn io(&self) -> &SimIo {
        &self.io
    }

    pub(crate) fn io_mut(&mut self) -> &mut SimIo {
        &mut self.io
    }

    pub(crate) fn stop_request(&self) -> Option<StopRequest> {
        self.stop
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_some()
    }

    /// Asks every group to stop, as a signal does. `in_touch` tells for each group whether another
    /// node could take over its leadership.
    pub(crate) fn request_stop(&mut self, now: Time, down_for: Duration, in_touch: &[bool]) {
        self.stop = Some(StopRequest { down_for, is_repeated: false });
        for (group, in_touch) in self.groups.iter_mut().zip(in_touch) {
            let leads = group.node().role() == Role::Leader;
            group.led_at_stop = leads.then_some(LedAtStop { at: now, in_touch: *in_touch });
            group.sent_timeout_now = false;
        }
        self.wake_groups();
    }

    /// Sends a second stop request. Returns false if the process is not stopping.
    pub(crate) fn repeat_stop(&mut self) -> bool {
        let Some(stop) = &mut self.stop else { return false };
        stop.is_repeated = true;
        self.wake_groups();
        true
    }

    fn wake_groups(&mut self) {
        self.io.woken.extend((0..self.layout.threads()).map(GroupId));
    }

    /// Whether every group has left its loop after a stop request.
    pub(crate) fn has_stopped(&self) -> bool {
        self.groups.iter().all(GroupServer::has_left)
    }

    /// Lets each thread run its groups once, beginning with the thread `first`.
    pub(super) fn turn(
        &mut self,
        now: Time,
        clock: &NodeClock,
        first: usize,
        events: &mut Vec<Event<Chunk>>,
    ) -> Result<(), NodeFailure> {
        self.io.begin_turn(now, clock.read(now));
        let count = self.schedulers.len();
        for thread in (0..count).map(|step| (first + step) % count) {
            let Process { groups, io, schedulers, owners, .. } = self;
            let (scheduler, local_now) = (&mut schedulers[thread], io.now());
            io.group = GroupId(thread as u16);
            scheduler.collect(io).map_err(NodeFailure::Ring)?;
            while let Some(group) = scheduler.next_ready(local_now) {
                let _span = tracing::info_span!("group", id = group.0).entered();
                if group != GroupId(0) {
                    owners.extend(scheduler.connections(group).map(|conn| (conn, group)));
                }
                let served = &mut groups[usize::from(group.0)];
                let (applied, server) = (served.node().watermarks().applied, &mut served.server);
                let turn = server.turn(&mut scheduler.io_of(group, io), Wait::No, events)?;
                scheduler.schedule(
                    group,
                    local_now,
                    server.wait(local_now),
                    server.awaits_threads(),
                );
                served.observe_stop(turn, applied);
                if turn == Turn::Stop {
                    scheduler.stop(group);
                }
            }
        }
        self.share_founding();
        self.io.end_turn(now);
        Ok(())
    }

    /// Passes the founding from group 0 to the other groups, as its thread does in production.
    fn share_founding(&mut self) {
        if !self.groups.iter().any(|served| served.node().identity().is_blank()) {
            return;
        }
        let Some(founding) = self.groups[0].node().identity().founding.clone() else { return };
        for (group, served) in (0..).map(GroupId).zip(&mut self.groups) {
            if served.node().identity().is_blank() && !served.has_left() {
                self.io.group = GroupId(self.layout.thread_of(group));
                let scheduler = &mut self.schedulers[usize::from(self.io.group.0)];
                let io = &mut scheduler.io_of(group, &mut self.io);
                served.server.node_mut().adopt_founding(io, founding.clone());
                scheduler.start(group);
            }
        }
    }

    /// When the next turn is due if no network event arrives first.
    pub(super) fn next_turn_at(&self, now: Time, clock: &NodeClock) -> Time {
        let disk = self.io.disk.next_completion_at().map(|at| Time(at.0));
        let waits = self.schedulers.iter().map(|thread| thread.wait(clock.read(now)));
        let due = waits.map(|wait| match wait {
            Wait::No => now,
            Wait::AtMost(span) => now + clock.true_time(span),
        });
        // A connection has moved to a group that had its turn already.
        let migrated = (!self.io.inbox.is_empty()).then_some(now);
        due.chain(disk).chain(migrated).min().expect("a process that runs waits for something")
    }
}

/// A group's progress through a clean stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopProgress {
    /// The group has not seen a stop request.
    Serving,
    /// The group is transferring leadership, if it leads.
    Transferring,
    /// The group keeps serving until it has written a checkpoint at or after this slot.
    Checkpointing(Slot),
    /// The group has stopped without a checkpoint.
    LeftPlain,
    /// The group has stopped after writing its checkpoint.
    LeftCheckpointed(Slot),
    /// The group has stopped before finishing its checkpoint.
    LeftCutShort,
}

/// The leadership of a group at the moment of a stop request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LedAtStop {
    pub at: Time,
    /// Whether a follower that could take over was in contact with the leader.
    pub in_touch: bool,
}

/// When a group's server led.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaderTenure {
    /// The start of the process.
    pub started: Time,
    /// Whether the node started without belonging to a founded cluster.
    pub was_blank: bool,
    pub leads_since: Option<Time>,
    pub lost_at: Option<Time>,
}

impl LeaderTenure {
    fn observe(&mut self, now: Time, leads: bool) {
        if self.leads_since.is_some() && !leads {
            self.lost_at = Some(now);
        }
        self.leads_since = leads.then_some(now);
    }
}

/// What a turn has changed in a group's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogProgress {
    /// The last entry that the disk has acknowledged.
    pub durable_entry: u64,
    /// Segments that the scrub has verified since the last observation.
    pub scrubbed: u64,
    /// Every segment is verified.
    pub is_verified: bool,
    /// Damaged entries were found, to be repaired.
    pub has_damage: bool,
}

/// Slots between two comparisons of a replica's state with the model's: encoding the state costs as
/// much as a checkpoint.
const COMPARE_INTERVAL_SLOTS: u64 = 32;

pub(crate) struct GroupServer {
    server: Server,
    tier_worker: TierWorker,
    tenure: LeaderTenure,
    /// The last time at which the server applied backpressure to a client.
    backpressured_at: Option<Time>,
    stop: StopProgress,
    led_at_stop: Option<LedAtStop>,
    /// It has sent a TimeoutNow since the stop request.
    sent_timeout_now: bool,
    // This field and the following ones hold the last observed values.
    role: Role,
    log_stats: LogStats,
    compared: Slot,
    sessions: SessionsStatus,
    /// The node's reported holdings, and whether it claims to hold all its records.
    report: (Holdings, bool),
    /// On a witness: the first slot that it kept when it was last observed.
    keep_from: Option<Slot>,
    tier_version: u64,
}

impl GroupServer {
    pub(super) fn new(server: Server, tier_worker: TierWorker, now: Time) -> GroupServer {
        let node = server.node();
        let was_blank = node.identity().is_blank();
        GroupServer {
            tenure: LeaderTenure { started: now, was_blank, leads_since: None, lost_at: None },
            backpressured_at: None,
            stop: StopProgress::Serving,
            led_at_stop: None,
            sent_timeout_now: false,
            role: node.role(),
            log_stats: LogStats { segments: node.log().stats().segments, ..LogStats::default() },
            compared: Slot::NONE,
            sessions: SessionsStatus::default(),
            report: (node.kept_slots().holdings(), node.kept_slots().holds_all_records()),
            keep_from: None,
            tier_version: tier_version(node),
            tier_worker,
            server,
        }
    }

    pub(crate) fn server(&self) -> &Server {
        &self.server
    }

    pub(crate) fn node(&self) -> &Node {
        self.server.node()
    }

    pub(crate) fn node_mut(&mut self) -> &mut Node {
        self.server.node_mut()
    }

    pub(crate) fn tier_worker(&self) -> &TierWorker {
        &self.tier_worker
    }

    pub(crate) fn tier_worker_mut(&mut self) -> &mut TierWorker {
        &mut self.tier_worker
    }

    pub(crate) fn tenure(&self) -> LeaderTenure {
        self.tenure
    }

    /// Whether no client has been under backpressure since `since`.
    pub(crate) fn has_read_clients_since(&self, since: Time) -> bool {
        self.backpressured_at.is_none_or(|at| at < since)
    }

    pub(crate) fn stop_progress(&self) -> StopProgress {
        self.stop
    }

    pub(crate) fn led_at_stop(&self) -> Option<LedAtStop> {
        self.led_at_stop
    }

    pub(crate) fn sent_timeout_now(&self) -> bool {
        self.sent_timeout_now
    }

    pub(crate) fn note_timeout_now(&mut self) {
        self.sent_timeout_now = true;
    }

    /// Whether the group has finished stopping.
    pub(crate) fn has_left(&self) -> bool {
        use StopProgress::{Checkpointing, Serving, Transferring};
        !matches!(self.stop, Serving | Transferring | Checkpointing(_))
    }

    /// Whether it has applied enough slots since the last comparison of its state with the model's.
    pub(crate) fn is_comparison_due(&mut self, applied: Slot) -> bool {
        let is_due = applied.0 >= self.compared.0 + COMPARE_INTERVAL_SLOTS;
        if is_due {
            self.compared = applied;
        }
        is_due
    }

    /// Whether the node's reported holdings have changed since the last call.
    pub(crate) fn observe_report(&mut self) -> bool {
        let report =
            (self.node().kept_slots().holdings(), self.node().kept_slots().holds_all_records());
        std::mem::replace(&mut self.report, report) != report
    }

    /// Whether it is a witness whose first kept slot has changed since the last call.
    pub(crate) fn observe_keep_from(&mut self) -> bool {
        let node = self.node();
        let keep_from = node.identity().is_witness().then(|| node.kept_slots().keep_from());
        std::mem::replace(&mut self.keep_from, keep_from) != keep_from && keep_from.is_some()
    }

    /// Whether it has applied a commit of the tier since the last call.
    pub(crate) fn observe_tier_version(&mut self) -> bool {
        let version = tier_version(self.node());
        std::mem::replace(&mut self.tier_version, version) != version
    }

    /// The roles before and after a change since the last call.
    pub(crate) fn observe_role(&mut self, now: Time) -> Option<(Role, Role)> {
        let role = self.node().role();
        if role == self.role {
            return None;
        }
        self.tenure.observe(now, role == Role::Leader);
        Some((std::mem::replace(&mut self.role, role), role))
    }

    /// Counts what sessions, clients and the log did since the last call.
    pub(crate) fn observe_progress(
        &mut self,
        now: Time,
        gauges: &Gauges,
        coverage: &mut Coverage,
    ) -> LogProgress {
        let sessions = self.node().report().sessions_status();
        let before = std::mem::replace(&mut self.sessions, sessions);
        if gauges.backpressured_clients > 0 {
            self.backpressured_at = Some(now);
        }
        let stats = self.node().log().stats();
        let last = std::mem::replace(&mut self.log_stats, stats);
        let scrubbed = stats.verified_segments - last.verified_segments;
        for (branch, count) in [
            (Branch::SessionFound, sessions.found - before.found),
            (Branch::SessionRefused, sessions.refused - before.refused),
            (Branch::SessionExpired, sessions.expired - before.expired),
            (Branch::SessionEvicted, sessions.evicted - before.evicted),
            (Branch::SessionRepeated, sessions.repeated - before.repeated),
            (Branch::SessionForgotten, sessions.forgotten - before.forgotten),
            (Branch::BackPressure, u64::from(gauges.backpressured_clients > 0)),
            (Branch::ReadFromDisk, u64::from(gauges.disk_reads > 0)),
            (Branch::SegmentRolled, stats.segments.saturating_sub(last.segments)),
            (Branch::CheckpointWritten, stats.checkpoints - last.checkpoints),
            (Branch::SegmentScrubbed, scrubbed),
            (Branch::DamagedEntryFound, stats.damaged_entries - last.damaged_entries),
            (Branch::DamagedFooterFound, stats.damaged_footers - last.damaged_footers),
            (Branch::DamagedCopyFound, stats.damaged_copies - last.damaged_copies),
            (Branch::DamagedSlotRepaired, stats.repaired_slots - last.repaired_slots),
        ] {
            coverage.add(branch, count);
        }
        let is_verified = stats.unverified_segments == 0;
        let has_damage = stats.damaged_entries > 0;
        LogProgress { durable_entry: stats.durable_entry, scrubbed, is_verified, has_damage }
    }

    /// Updates the stop progress after a turn. `applied` is the watermark from before that turn.
    fn observe_stop(&mut self, turn: Turn, applied: Slot) {
        let is_unfinished = self.node().log().has_unfinished_checkpoint();
        self.stop = match (turn, self.stop) {
            (Turn::Continue, StopProgress::Serving | StopProgress::Transferring) => {
                match self.server.stop_stage() {
                    StopStage::Transferring(_) => StopProgress::Transferring,
                    StopStage::Checkpointing(_) => StopProgress::Checkpointing(applied),
                    StopStage::Serving | StopStage::Leaving => self.stop,
                }
            }
            (Turn::Continue, stop) => stop,
            (Turn::Stop, StopProgress::Checkpointing(_)) if is_unfinished => {
                StopProgress::LeftCutShort
            }
            (Turn::Stop, StopProgress::Checkpointing(slot)) => StopProgress::LeftCheckpointed(slot),
            (Turn::Stop, _) => StopProgress::LeftPlain,
        };
    }

    /// Adds the product's own counters. Called once, when the process ends.
    pub(super) fn count_product_counters(&self, coverage: &mut Coverage) {
        let (node, server) = (self.node(), self.server.counters());
        let (core, own, log) =
            (node.core().counters(), node.report().counters(), node.log().stats());
        let has_come = node.probe().snapshot_progress().map(|(_, received, size)| received == size);
        let (snapshots, tier) = (own.snapshots, self.tier_worker.counters());
        for (branch, count) in [
            (Branch::GaveUpQuorumLost, core.stepped_down_quorum_lost),
            (Branch::GaveUpStalled, core.stepped_down_disk_stalled),
            (Branch::TransferredDiskFull, core.transferred_disk_full),
            (Branch::TransferredDiskSlow, core.transferred_disk_slow),
            (Branch::EvictedRetained, core.evicted_retained),
            (Branch::RejectedDiskBehind, core.rejected_disk_behind),
            (Branch::RejectedAhead, core.rejected_ahead),
            (Branch::BlockedFull, core.blocked_full),
            (Branch::BlockedBeyond, core.blocked_beyond),
            (Branch::BlockedProbing, core.blocked_probing),
            (Branch::RecoveryAskedAgain, core.recovery_asked_again),
            (Branch::RecoveryStuck, core.recovery_stuck),
            (Branch::RecoveryLearntPrefix, core.recovery_learnt_prefix),
            (Branch::FetchExpired, core.fetches_expired),
            (Branch::FetchNextPeer, core.fetches_next_peer),
            (Branch::ReadsRestarted, core.reads_restarted),
            (Branch::ReadsExpired, core.reads_expired),
            (Branch::ReadsRefused, core.reads_refused + own.round_reads_refused),
            (Branch::TransferBusy, core.transfers_busy),
            (Branch::TransferDisconnected, core.transfers_disconnected),
            (Branch::TransferDeclined, core.transfers_declined),
            (Branch::TransferFailed, core.transfers_failed),
            (Branch::TransferNotLeading, own.transfers_not_leading),
            (Branch::TransfersFull, own.transfers_refused),
            (Branch::ConfirmingFull, own.confirming_reads_refused),
            (Branch::PeerQueueFull, own.peer_queue_full),
            (Branch::PeerReadsFull, own.peer_reads_full),
            (Branch::SessionWindowFull, node.report().sessions_status().window_full),
            (Branch::StartedByFooter, log.started_by_footer),
            (Branch::SegmentRemoved, log.removed_segments),
            (Branch::SegmentRecycled, log.recycled_segments),
            (Branch::StartedByScan, log.started_by_scan),
            (Branch::CheckpointPassedOver, log.checkpoints_passed_over),
            (Branch::ShortageMet, log.resource_waits),
            (Branch::ShortageOver, log.resource_waits_over),
            (Branch::SecondWrite, log.second_writes),
            (Branch::FooterEvicted, log.footers_evicted),
            (Branch::FileEvicted, log.files_evicted),
            (Branch::LogReadsFull, log.reads_refused),
            (Branch::WaitingReadsFull, server.waiting_reads_refused),
            (Branch::FollowersFull, server.followers_refused),
            (Branch::DiskReadsFull, server.disk_reads_refused),
            (Branch::ClientHeldBack, server.clients_held_back),
            (Branch::SnapshotSent, snapshots.sent),
            (Branch::SnapshotInstalled, snapshots.installed),
            (Branch::CopyConfirmed, snapshots.confirmed),
            (Branch::SnapshotResumed, snapshots.resumed),
            (Branch::SnapshotGivenUp, snapshots.given_up),
            (Branch::SnapshotOutdated, snapshots.outdated),
            (Branch::SlotBackfilled, snapshots.backfilled),
            (Branch::ChunkReadAhead, log.chunks_read_ahead),
            (Branch::ReadByRecordIndex, log.indexed_reads),
            (Branch::RecordRelocated, own.compaction.records),
            (Branch::OldestRunsFirst, own.compaction.oldest_first_batches),
            (Branch::RunsMerged, own.compaction.merges),
            (Branch::CompactionEnded, own.compaction.passes),
            (Branch::CompactionInterrupted, own.compaction.interrupted),
            (Branch::CompactionInterrupted, u64::from(node.report().compaction_status().running)),
            (Branch::CompactionWaited, own.compaction.waits),
            (Branch::TierCacheHit, tier.cache_hits),
            (Branch::TierCacheMissed, tier.cache_misses),
            (Branch::TierJobFailed, tier.errors),
            (Branch::EndedReceiving, u64::from(has_come == Some(false))),
            (Branch::EndedInstalling, u64::from(has_come == Some(true))),
            (Branch::EndedBackfilling, u64::from(node.kept_slots().missing_slots() > 0)),
        ] {
            coverage.add(branch, count);
        }
    }
}

fn tier_version(node: &Node) -> u64 {
    node.machine().tier().map_or(0, |tier| tier.version())
}

/// Makes the server of a group that was opened.
pub(super) fn serve(
    mut node: Node,
    pool: BlockPool,
    plan: &Plan,
    now: Time,
    clock: &NodeClock,
) -> GroupServer {
    if plan.groups > 2 {
        node.defer_spare_segments();
    }
    let tier_worker = TierWorker::connect(&mut node, &plan.tier);
    let limits = mutants::options::server(plan.environment.limits.server);
    let mut server = Server::new(node, pool, clock.read(now), ResourceStatus::default);
    server.set_read_cache_bytes([0, 4, 16][(plan.seed % 3) as usize] * plan.log.entry_bytes_max);
    GroupServer::new(server.with_limits(limits), tier_worker, now)
}
