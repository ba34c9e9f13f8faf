//! The node: one replica of one group, driven in *turns* (iterations of the event loop).
//!
//! `server/` hands it every event that is not a client's, and every append and read of a client;
//! results come back through [`Node::take_replies`]. One turn:
//!
//! 1. [`Node::begin_turn`] takes a checkpoint, if it is time for one;
//! 2. events come in and step the core;
//! 3. [`Node::end_turn`] seals the open batch if the log can start a write, and submits everything
//!    that the turn produced together.
//!
//! The components are self-contained types in their own files, and this module connects them.
//! Client requests are handled in [`clients`], and founding and membership in [`cluster`]. Queries
//! that span several components use read-only views: [`append_gate`], [`change_planner`],
//! [`KeptSlots`], [`NodeReport`] and [`NodeProbe`].

mod append_gate;
mod budgets;
mod change_planner;
mod clients;
mod cluster;
mod kept_slots;
mod probe;
mod report;
mod tier;
mod turn;

use std::collections::VecDeque;
use std::sync::Arc;

use tracing::{info, warn};

use super::apply::applier::Applier;
use super::catch_up::gaps::Gaps;
use super::catch_up::log_reader::{LogReader, StreamKind};
use super::catch_up::reread::Reread;
use super::catch_up::snapshots::{OwnState, Snapshots};
use super::commit::pending_writes::{OnDurable, PendingWrites};
use super::commit::read_index::ReadIndexQueue;
use super::commit::stage_latency::{CommitStage, StageLatencies};
use super::commit::transfers::Transfers;
use super::commit::window::CommitWindow;
use super::membership::founding::{ClusterFounding, FOUNDING_SLOT, may_accept};
use super::membership::member_file::MemberFile;
use super::peers::links::Peers;
use super::peers::peer_events::PeerEvent;
use super::proposer::{BatchContext, Proposer};
use super::room::QuorumRoom;
use super::startup::{Opened, configure, core_state, find_gaps, identify, open_log};
use super::tiering::TierLink;
use super::upkeep::checkpoints::CheckpointSchedule;
use super::upkeep::schedule::UpkeepSchedule;
use super::{CommandFailure, NodeCounters, NodeFailure, NodeOptions, Reply, seam};
use loggos_base::rng::Rng;
use loggos_base::{Ballot, Batch, Instant, NodeId, Slot};
use loggos_io::{Clock, CloseReason, ConnId, DiskEvent, Io, SendPart, Storage};
use loggos_log::{COMMAND_BYTES_MIN, Entry, Log, LogError, LogEvent, layout_bytes_max};
use loggos_paxos::{
    ConfigError, Core, Effect, Effects, Input, Message, Outgoing, PersistId, Role, SnapshotMessage,
    Write, membership_of,
};
use loggos_protocol::placement::ClusterMap;
use loggos_state::{COMMAND_HEADER_SIZE, SlotStateHash, stated_counts};

use change_planner::ChangeTimers;
pub use clients::Watermarks;
pub use kept_slots::KeptSlots;
pub use probe::NodeProbe;
pub use report::NodeReport;

// `layout_bytes_max` assumes that every command takes at least `COMMAND_BYTES_MIN` bytes.
const _: () = assert!(COMMAND_HEADER_SIZE >= COMMAND_BYTES_MIN);

/// One replica of one group.
pub struct Node {
    options: NodeOptions,
    core: Core<Batch>,
    log: Log,
    applier: Applier,
    peers: Peers,
    founding: ClusterFounding,
    member_file: MemberFile,
    /// The node's cached map. `None` while placement is off.
    map: Option<Arc<ClusterMap>>,
    proposer: Proposer,
    room: QuorumRoom,
    /// Set when a peer sends an entry too large for the local segments. The node must then stop.
    has_outgrown_segments: bool,
    read_index: ReadIndexQueue,
    log_reader: LogReader,
    /// Present until the slots that startup could not replay have been learnt again.
    reread: Option<Reread>,
    snapshots: Snapshots,
    tier: Option<TierLink>,
    transfers: Transfers,
    writes: PendingWrites,
    latencies: StageLatencies,
    counters: NodeCounters,
    /// The role last reported by the core.
    role: Role,
    checkpoints: CheckpointSchedule,
    upkeep: UpkeepSchedule,
    change_timers: ChangeTimers,
    /// Set once the entries that recovery truncated have been fetched again. The on-disk record of
    /// that truncation must then be removed.
    must_remove_truncation_record: bool,
    inputs: VecDeque<Input<Batch>>,
    /// Replies waiting for [`Node::take_replies`] to collect them.
    replies: Vec<Reply>,
    // Scratch buffers, kept for reuse.
    effects: Effects<Batch>,
    log_events: Vec<LogEvent>,
    peer_events: Vec<PeerEvent>,
}

impl Node {
    /// Opens the group's log, restores the newest checkpoint, and replays what was chosen after it.
    /// Blocks: nothing is served meanwhile.
    ///
    /// # Errors
    /// When the log is damaged, a chosen slot needs a newer version, or the options cannot work.
    pub fn open<I: Storage + Clock>(
        io: &mut I,
        mut options: NodeOptions,
    ) -> Result<Node, NodeFailure> {
        options.validate()?;
        let mut opened = open_log(io, &options)?;
        identify(&mut options, &opened)?;
        let member_file = MemberFile::new(&options);
        configure(&mut options, &opened.applier);
        let gaps = find_gaps(io, &options, &mut opened);
        let Opened { log, applier, recovered, unreplayed, checkpoint, founding } = opened;
        let founding = founding.filter(|_| options.identity.founding.is_none());
        let (mut config, mut state, mut now) =
            (options.paxos.clone(), core_state(recovered, unreplayed, &options.paxos), io.now());
        seam::start(&mut config, &mut state, &mut now);
        let mut core = Core::new(config, state, now, options.seed)?;
        let logs = applier.machine().logs();
        core.set_lacks_records(gaps.as_ref().is_some_and(|gaps| gaps.kept(logs).next().is_some()));
        let life = Rng::new(options.seed ^ 0x6c69_6665).next_u64() | 1;
        let election_timeout = options.paxos.election_timeout;
        let peers = Peers::new(&options, log.extent(life));
        let newest_ms = applier.machine().timestamp_ms();
        let mut node = Node {
            role: core.role(),
            writes: PendingWrites::new(core.epoch()),
            reread: core.unreplayed_slot().map(Reread::after),
            member_file,
            map: None,
            core,
            log,
            applier,
            peers,
            founding: ClusterFounding::new(options.fresh_cluster, founding),
            proposer: Proposer::new(&options, io.now(), io.time_of_day_ms(), newest_ms),
            room: QuorumRoom::default(),
            has_outgrown_segments: false,
            read_index: ReadIndexQueue::default(),
            log_reader: LogReader::new(options.limits),
            snapshots: Snapshots::new(
                options.limits.snapshot_chunk_bytes,
                election_timeout * 2,
                gaps,
            ),
            tier: None,
            transfers: Transfers::default(),
            latencies: StageLatencies::new(),
            counters: NodeCounters::default(),
            checkpoints: CheckpointSchedule::new(&options, checkpoint),
            upkeep: UpkeepSchedule::default(),
            change_timers: ChangeTimers::default(),
            must_remove_truncation_record: false,
            inputs: VecDeque::new(),
            replies: Vec::new(),
            effects: Effects::new(),
            log_events: Vec::new(),
            peer_events: Vec::new(),
            options,
        };
        node.on_members_changed();
        node.on_configured();
        Ok(node)
    }

    // ---- events -----------------------------------------------------------------------------

    pub(crate) fn on_received<I: Io>(&mut self, io: &mut I, conn: ConnId, bytes: &[u8]) {
        if !self.peers.is_inbound(conn) {
            self.upkeep.request();
        }
        self.with_peer_events(io.now(), |peers, events| peers.on_received(io, conn, bytes, events));
    }

    /// Handles a completed send. Gives `parts` back if `conn` is not a peer connection.
    #[inline]
    pub(crate) fn on_sent(
        &mut self,
        conn: ConnId,
        parts: Vec<SendPart>,
    ) -> Result<(), Vec<SendPart>> {
        let peer = self.peers.on_sent(conn, parts)?;
        self.core.set_congested(peer, self.peers.is_congested(peer));
        Ok(())
    }

    pub(crate) fn on_closed(&mut self, now: Instant, conn: ConnId, reason: &CloseReason) {
        self.with_peer_events(now, |peers, events| peers.on_closed(now, conn, reason, events));
    }

    /// Runs `act` on the peer connections, then handles the resulting events.
    fn with_peer_events(
        &mut self,
        now: Instant,
        act: impl FnOnce(&mut Peers, &mut Vec<PeerEvent>),
    ) {
        let mut events = std::mem::take(&mut self.peer_events);
        act(&mut self.peers, &mut events);
        for event in events.drain(..) {
            self.on_peer_event(now, event);
        }
        self.peer_events = events;
    }

    fn on_peer_event(&mut self, now: Instant, event: PeerEvent) {
        if !event.is_routine() {
            self.upkeep.request();
        }
        let input = match event {
            PeerEvent::Receiving(peer) => return self.core.note_receiving(now, peer),
            PeerEvent::Sending(peer) => return self.core.note_sending(now, peer),
            PeerEvent::Connected(peer) => {
                if let Some(hash) = self.applier.latest_state_hash() {
                    self.peers.push(peer, &state_hash(hash));
                }
                Input::PeerConnected(peer)
            }
            PeerEvent::Disconnected(peer) => Input::PeerDisconnected(peer),
            PeerEvent::Removed => return self.applier.halt_removed(),
            PeerEvent::Duplicate(peer) => {
                if self.peers.on_refused_as_duplicate(peer, now, &self.options) {
                    self.applier.halt_duplicate();
                }
                return;
            }
            PeerEvent::Reported => return self.room.note_report(),
            PeerEvent::Lost(peer) => Input::PeerLost(peer),
            PeerEvent::HugeMessage(from, origin, message) => {
                self.has_outgrown_segments |= !self.log.takes_huge_entries();
                if !self.has_outgrown_segments {
                    self.on_peer_event(now, PeerEvent::Message(from, origin, message));
                }
                return;
            }
            PeerEvent::Message(from, origin, message) => {
                if !may_accept(&self.options.identity, from, &origin, &message) {
                    return;
                }
                match message {
                    Message::StateHash { slot, hash } => {
                        return self.applier.on_peer_state(from, SlotStateHash { slot, hash });
                    }
                    Message::Snapshot(message) => return self.on_snapshot(now, from, message),
                    Message::SlotsTrimmed { .. } => self.snapshots.on_refused(now, from),
                    Message::Accepted { slot, .. } => self.latencies.on_accepted(slot, now),
                    _ => {}
                }
                Input::Message { from, message }
            }
        };
        self.step(now, input);
    }

    /// Called when a disk operation has completed.
    ///
    /// # Errors
    /// When a write or flush has failed: the process must end without replying to anything more.
    pub fn on_disk_event<I: Io>(
        &mut self,
        io: &mut I,
        event: DiskEvent,
    ) -> Result<(), NodeFailure> {
        let now = io.now();
        let mut events = std::mem::take(&mut self.log_events);
        let result = self.log.on_disk_event(now, io, event, &mut events);
        match events[..] {
            [LogEvent::Durable(_)] => self.upkeep.note_routine(),
            _ => self.upkeep.request(),
        }
        let mut damaged = None;
        for event in events.drain(..) {
            match event {
                LogEvent::Durable(upto) => {
                    self.snapshots.on_written(upto);
                    if self.writes.on_watermark_durable(upto) {
                        self.upkeep.request();
                    }
                    while let Some(then) = self.writes.next_durable_entry(upto) {
                        let took = now.since(then.since);
                        self.latencies.record(CommitStage::Write, took);
                        self.log.note_commit_latency(now, took);
                        self.on_durable(now, then);
                    }
                }
                LogEvent::SnapshotDurable(slot) => self.install_snapshot(io, slot),
                LogEvent::PromiseDurable(upto) => {
                    while let Some(then) = self.writes.next_durable_promise(upto) {
                        self.on_durable(now, then);
                    }
                }
                LogEvent::Read { handle, result } => {
                    self.log_reader.on_read(handle, result, &mut self.replies);
                }
                LogEvent::Damaged(damage) => damaged = Some(damage),
            }
        }
        self.log_events = events;
        match damaged {
            // Stop the node with the same error as for damage found at startup.
            Some(damage) => Err(NodeFailure::Open(LogError::Corrupt(damage))),
            None => Ok(result?),
        }
    }

    /// Sends the replies that were waiting for a write to become durable, and notifies the core.
    fn on_durable(&mut self, now: Instant, then: OnDurable) {
        then.replies.into_iter().for_each(|reply| self.peers.push(reply.to, &reply.message));
        self.step(now, Input::Persisted(then.persist));
    }

    // ---- the core ---------------------------------------------------------------------------

    #[inline]
    fn step(&mut self, now: Instant, input: Input<Batch>) {
        if self.inputs.is_empty() {
            self.step_once(now, input);
        } else {
            self.inputs.push_back(input);
        }
        if !self.inputs.is_empty() {
            self.step_queued(now);
        }
    }

    #[cold]
    fn step_queued(&mut self, now: Instant) {
        while let Some(input) = self.inputs.pop_front() {
            self.step_once(now, input);
        }
    }

    fn step_once(&mut self, now: Instant, input: Input<Batch>) {
        if self.applier.is_halted() {
            // A halted node has stopped applying slots, so the core must not confirm any more
            // reads.
            return;
        }
        seam::step(&mut self.core, now, input, &mut self.effects);
        if !self.effects.is_empty() {
            self.carry_out_all(now);
        }
    }

    #[inline(never)]
    fn carry_out_all(&mut self, now: Instant) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            if !self.applier.is_halted() {
                self.carry_out(now, effect);
            }
        }
        self.effects = effects;
    }

    /// Checks that the node may continue. Call this before sending any output of a turn.
    ///
    /// # Errors
    /// When a chosen slot needs a newer version, or the state differs from a majority's: the
    /// process must end without replying to anything more.
    #[inline]
    pub fn check(&self) -> Result<(), NodeFailure> {
        if self.has_outgrown_segments {
            let why = "the cluster has an append above 2 MB, which needs segments of at least \
                       64 MiB; replace this node with one that is formatted with larger segments";
            return Err(ConfigError::Range(why).into());
        }
        if self.applier.is_halted() { self.applier.check() } else { Ok(()) }
    }

    fn carry_out(&mut self, now: Instant, effect: Effect<Batch>) {
        match effect {
            Effect::Persist { id, write, then } => self.persist(now, id, write, then),
            Effect::Send(out) => {
                self.peers.push(out.to, &out.message);
                if let Message::Accept { .. } = out.message {
                    self.core.set_congested(out.to, self.peers.is_congested(out.to));
                }
            }
            Effect::Chosen { slot, ballot, value } => {
                if let Some(took) = self.latencies.on_chosen(slot, now) {
                    self.log.note_commit_latency(now, took);
                }
                self.proposer.window.on_chosen(now, slot);
                self.upkeep.note_routine();
                self.apply(slot, ballot, value);
            }
            Effect::SendChosen { to, first, last } => {
                let to = (to, StreamKind::Learn);
                self.log_reader.send_slots(to, (first, last), &self.log, &mut self.peers);
            }
            Effect::ReadReady { first, last } => {
                self.read_index.settle(first, last, true, &mut self.replies);
            }
            Effect::ReadFailed { first, last } => {
                self.read_index.settle(first, last, false, &mut self.replies);
            }
            Effect::TransferEnded { to, taken_over } => {
                info!(%to, taken_over, ballot = %self.core.promised(), "leadership transfer");
                self.transfers.on_ended(self.core.id(), to, taken_over, &mut self.replies);
            }
            Effect::RemoveTruncationRecord => self.must_remove_truncation_record = true,
            Effect::RoleChanged(role) => self.change_role(now, role),
        }
    }

    /// Passes the log's own entries to the core, for the slots that startup could not replay.
    #[cold]
    fn reread_slots<I: Io>(&mut self, io: &mut I, now: Instant) {
        while let Some((reread, slot)) = self.reread.as_mut().zip(self.core.unreplayed_slot()) {
            let Some(entry) = reread.poll(io, slot, (&mut self.log, &mut self.log_reader)) else {
                return;
            };
            let input = Input::Reread { slot, ballot: entry.ballot, value: entry.batch.clone() };
            self.step(now, input);
            if self.core.unreplayed_slot() == Some(slot) {
                return;
            }
        }
        self.reread = None;
        info!(chosen = %self.core.chosen(), "the damaged slots have been learnt again");
    }

    // ---- snapshots --------------------------------------------------------------------------

    fn on_snapshot(&mut self, now: Instant, from: NodeId, message: SnapshotMessage<Batch>) {
        let applied = self.applier.machine().applied();
        match message {
            SnapshotMessage::Founding(founding) if self.options.is_founding_group() => {
                self.founding.learn(&self.options.identity, &founding);
            }
            SnapshotMessage::FetchLayouts { first, last } if first > Slot::NONE => {
                let last = last.min(applied);
                self.log_reader.start_stream((from, StreamKind::Layouts), first, last);
            }
            SnapshotMessage::FetchCovered { first, last } if first > Slot::NONE => {
                let (to, slots) = ((from, StreamKind::Covered), (first, last.min(applied)));
                self.log_reader.send_slots(to, slots, &self.log, &mut self.peers);
            }
            other => {
                self.snapshots.on_message(now, from, other, self.applier.machine(), &mut self.log)
            }
        }
    }

    /// Drives the snapshot transfer and the backfill of missing slots.
    fn advance_snapshots<I: Io>(&mut self, now: Instant, io: &I) {
        let source = if self.core.lacks_room_to_learn() {
            let state_bytes = self.machine().encoded_bytes_estimate();
            let fits = |free_bytes| self.log.has_space_for_snapshot(free_bytes, state_bytes);
            let has_space = || io.free_bytes().is_ok_and(fits);
            self.room.snapshot_source(self.identity(), &self.core, &self.log, has_space)
        } else {
            self.core.snapshot_source()
        };
        let is_founded = !self.identity().is_blank();
        let accepted = if self.snapshots.has_state() { self.core.accepted() } else { Vec::new() };
        let fetch_from = self.kept_slots().fetch_from();
        let free_bytes = self.snapshots.has_state().then(|| io.free_bytes().ok()).flatten();
        let table_bytes_max = free_bytes.map(|free| self.log.checkpoint_growth_max(free));
        let survivors = self.snapshots.has_state().then(|| self.other_survivors()).flatten();
        let own = OwnState {
            applier: &self.applier,
            accepted: &accepted,
            survivors: survivors.as_deref(),
            is_founded,
            fetch_from,
            table_bytes_max,
        };
        self.snapshots.advance(now, source, own, &mut self.log, &mut self.peers);
    }

    /// Reviews the older copies of missing records, which decide this replica's priority.
    fn review_gaps<I: Io>(&mut self, io: &mut I, now: Instant) {
        let kept = self.kept_slots();
        let elsewhere = (kept.spared_from_restoring(), kept.has_whole_peer());
        let logs = self.applier.machine().logs();
        if let Some(gaps) = self.snapshots.backfill_mut().gaps_mut() {
            gaps.reread_damaged(now, &mut self.log);
            if gaps.rescan(now, io, &mut self.log, logs) {
                self.proposer.compaction.withdraw_abandonment(gaps.last_slot());
                self.snapshots.backfill_mut().ask_again();
            }
        }
        self.snapshots.backfill_mut().review(now, elsewhere, logs, &self.log);
        let leads = self.leads();
        self.snapshots.backfill_mut().note_role(now, leads);
        self.tune_core();
    }

    /// The other survivors of a `loggos recover`, as long as abandoned nodes are still members.
    fn other_survivors(&self) -> Option<Vec<NodeId>> {
        let abandonment = &self.options.paxos.abandonment;
        let others = abandonment.survivors.iter().copied().filter(|id| *id != self.core.id());
        abandonment.concerns(&self.identity().member_ids()).then(|| others.collect())
    }

    /// Installs a durable snapshot, unless this node leads or already has newer state.
    fn install_snapshot<I: Io>(&mut self, io: &mut I, slot: Slot) {
        let (now, applied) = (io.now(), self.applier.machine().applied());
        let leads = self.role == Role::Leader;
        let Some(state) = self.snapshots.on_durable(slot, applied, leads) else { return };
        info!(%slot, %applied, "a snapshot is installed");
        self.log.skip_through(slot, &state.confirmed);
        self.applier.install(state.machine, state.layouts);
        // Finding the gaps blocks, so only the survivors of a recovery do it.
        let may_be_lost =
            self.other_survivors().is_some() || self.snapshots.backfill().gaps().is_some();
        let machine = self.applier.machine();
        let gaps = may_be_lost.then(|| Gaps::find_if_any(io, &mut self.log, machine));
        self.snapshots.set_gaps(gaps.flatten());
        self.checkpoints.note_snapshot(slot);
        // The snapshot may skip this node's own proposals, whose outcomes are then unknown.
        self.proposer.appends.fail_proposed(&mut self.replies);
        self.writes.note_snapshot(self.machine().epoch());
        self.on_configured();
        let membership = self.applier.machine().configuration().map(membership_of);
        self.step(now, Input::SnapshotInstalled { through: slot, membership });
    }

    fn persist(
        &mut self,
        now: Instant,
        persist: PersistId,
        write: Write<Batch>,
        replies: Vec<Outgoing<Batch>>,
    ) {
        let epoch = self.machine().epoch();
        match write {
            Write::Promise(ballot) => {
                self.upkeep.request();
                let write = self.log.promise(ballot);
                self.writes.push_promise(write, OnDurable { persist, replies, since: now, epoch });
            }
            Write::Entry { slot, ballot, chosen, value } => {
                if self.options.is_founding_group()
                    && self.founding.on_entry(&mut self.options.identity, slot, &value)
                {
                    self.inputs.push_back(Input::PermitCampaign { soon: false });
                }
                let (commands, logs) = stated_counts(value.value());
                let layout_bytes_max = layout_bytes_max(commands, logs);
                let entry = Entry { slot, ballot, chosen, batch: &value, layout_bytes_max };
                let write = self.log.append(entry);
                self.writes.push_entry(write, OnDurable { persist, replies, since: now, epoch });
            }
        }
    }

    fn apply(&mut self, slot: Slot, ballot: Ballot, value: Batch) {
        self.proposer.tiering.note_applied(value.value_size());
        let founds = slot == FOUNDING_SLOT && self.options.is_founding_group();
        let (founding, epoch) = (founds.then(|| value.clone()), self.machine().epoch());
        let Some((layout, hash)) = self.applier.apply(slot, ballot, value) else { return };
        if let Some(founding) = founding {
            self.founding.on_chosen(&founding);
        }
        if let Some(hash) = hash {
            let own = self.core.id();
            for (id, _) in self.options.identity.members.iter().filter(|(id, _)| *id != own) {
                self.peers.push(*id, &state_hash(hash));
            }
        }
        self.snapshots.on_applied(&layout);
        self.log.set_layout(slot, layout);
        let outcomes = (self.applier.outcomes(), self.applier.machine().keys().replies());
        self.proposer.appends.on_applied(slot, outcomes, &mut self.replies);
        if self.machine().epoch() > epoch {
            self.on_configured();
        }
    }

    fn change_role(&mut self, now: Instant, role: Role) {
        info!(?role, ballot = %self.core.promised(), chosen = %self.core.chosen(), "role");
        self.upkeep.request();
        let hint = match role {
            Role::Follower { leader } => self.identity().hint(leader),
            Role::Candidate | Role::Leader => None,
        };
        if role == Role::Candidate {
            warn_of_lost_votes(&self.core);
        }
        let failure = CommandFailure::NotLeader { hint };
        let led = std::mem::replace(&mut self.role, role) == Role::Leader;
        let leads = role == Role::Leader;
        if led && !leads {
            self.latencies.on_leadership_lost();
            self.proposer.window = CommitWindow::default();
            self.proposer.compaction.stop();
            self.proposer.tiering.stop(&mut self.log_reader);
        }
        if leads && !led {
            let step_max = self.options.paxos.election_timeout;
            self.proposer.begin_leading(now, self.applier.machine().time_ms(), step_max);
        }
        if led && role == Role::Candidate {
            // A membership change requires a new election. All proposals are already applied, so
            // keep the open batch until the result is known.
            return self.transfers.on_epoch_ended();
        }
        let awaits_successor = self.transfers.awaits_successor();
        if led && awaits_successor && role == (Role::Follower { leader: None }) {
            self.proposer.appends.fail_proposed(&mut self.replies);
        } else if !leads && (led || awaits_successor) {
            self.transfers.successor_known();
            self.proposer.appends.fail_all(failure, &mut self.replies);
        }
        if leads {
            // This replica leads again, and will propose the open batch itself.
            self.transfers.successor_known();
        }
    }

    /// Removes the on-disk note that recovery truncated the log, once the lost entries have been
    /// fetched again. This blocks briefly, but happens only once after a crash.
    ///
    /// # Errors
    /// When the record may still be there: the process must end.
    pub(crate) fn remove_truncation_record<I: Io>(
        &mut self,
        io: &mut I,
    ) -> Result<(), NodeFailure> {
        if std::mem::take(&mut self.must_remove_truncation_record) {
            self.upkeep.request();
            let had_vote = self.core.has_vote();
            self.log.clear_truncation(io)?;
            self.step(io.now(), Input::TruncationRecordRemoved);
            if !had_vote {
                info!(chosen = %self.core.chosen(), "this replica has its vote back");
            }
        }
        Ok(())
    }

    // ---- proposing --------------------------------------------------------------------------

    fn may_propose(&self) -> bool {
        // A halted node no longer steps its core, and stops at the end of the turn.
        !self.applier.is_halted() && self.role == Role::Leader && self.core.can_propose()
    }

    /// Seals the open batch and proposes it.
    fn propose(&mut self, now: Instant) {
        let slot = self.core.next_slot();
        let (proposer, context) = self.proposer_with_context();
        let (batch, opened_at) = proposer.seal(now, slot, &context);
        self.latencies.on_sealed(slot, opened_at, now);
        self.proposer.window.on_proposed(now, slot, batch.value_size());
        self.step(now, Input::Propose(batch));
    }

    fn proposer_with_context(&mut self) -> (&mut Proposer, BatchContext<'_>) {
        let context = BatchContext {
            identity: &self.options.identity,
            log: &self.log,
            machine: self.applier.machine(),
            clocks: self.peers.clocks(),
        };
        (&mut self.proposer, context)
    }

    /// Runs one step of segment compaction, after the turn's client batch.
    fn compact<I: Io>(&mut self, io: &mut I) {
        let (slot, stored) = (self.core.next_slot(), (&mut self.log, &mut self.log_reader));
        let (machine, backfill) = (self.applier.machine(), self.snapshots.backfill_mut());
        if let Some(value) = self.proposer.compaction.advance(io, slot, machine, stored, backfill) {
            self.step(io.now(), Input::Propose(value));
        }
    }

    /// Proposes a value that no client waits for. Returns whether this replica could propose.
    pub fn propose_value(&mut self, now: Instant, value: Batch) -> bool {
        let may_propose = self.may_propose();
        if may_propose {
            self.step(now, Input::Propose(value));
        }
        may_propose
    }
}

fn state_hash(SlotStateHash { slot, hash }: SlotStateHash) -> Message<Batch> {
    Message::StateHash { slot, hash }
}

/// Says which members have no vote, when no leader is known.
fn warn_of_lost_votes(core: &Core<Batch>) {
    let status = core.status();
    let lost = status.peers.iter().filter(|peer| !peer.votes).map(|peer| peer.id.to_string());
    let lost: Vec<String> = lost.collect();
    if !lost.is_empty() {
        let members = lost.join(", ");
        warn!(
            %members,
            "members have no vote after damage to their logs: a quorum of the others must \
             elect a leader, which then brings them back"
        );
    }
}
