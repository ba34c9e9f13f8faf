//! Client requests to a replica: appends, reads and leadership transfers. The server has already
//! done the validation that needs no replica. The file ends with accessors for the server and the
//! simulator.
//!
//! Each accepted request gets exactly one [`Reply`]. A rejected request is guaranteed to have no
//! effect.

use std::time::Duration;

use loggos_base::{Ballot, Batch, Instant, LogId, NodeId, Position, Slot, Span};
use loggos_io::Io;
use loggos_log::{Log, LogError};
use loggos_paxos::{Core, Input, Role};
use loggos_state::{BatchView, Command, CommandKind, StateMachine};

use super::Node;
use super::append_gate::{AppendGate, ClientLoad};
use super::kept_slots::KeptSlots;
use super::probe::NodeProbe;
use super::report::NodeReport;
use crate::node::apply::audit::Audit;
use crate::node::apply::cache::SlotCache;
use crate::node::commit::stage_latency::StageLatencies;
use crate::node::peers::links::Peers;
use crate::node::{Gaps, NodeIdentity, NodeOptions, Rejection, Reply, RequestHandle};

/// A node's ballot and slot watermarks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// The highest promised ballot.
    pub promised: Ballot,
    /// Every slot up to here is chosen, as far as the node knows.
    pub chosen: Slot,
    /// Every slot up to here is applied.
    pub applied: Slot,
    /// The highest slot that has become durable here since the start.
    pub durable: Slot,
    /// The next position of the log `default`.
    pub tail: Position,
}

/// Whether the command is accepted even on a full disk. Such a command frees segments, directly or
/// through later trims, or stops the client that is filling the disk.
fn frees_space(kind: CommandKind) -> bool {
    use CommandKind::{DeleteLog, ResetTime, RevokeToken, SetRetention, Trim};
    matches!(kind, Trim | DeleteLog | SetRetention | ResetTime | RevokeToken)
}

impl Node {
    /// The checks that decide whether this replica accepts more commands now.
    #[inline(always)]
    pub(crate) fn gate(&self) -> AppendGate<'_> {
        let Node { options, core, log, proposer, room, transfers, .. } = self;
        AppendGate { options, core, log, proposer, room, transfers, role: self.role }
    }

    #[inline(always)]
    pub(crate) fn load(&mut self) -> ClientLoad<'_> {
        let Node { proposer, room, upkeep, .. } = self;
        ClientLoad { proposer, room, upkeep, role: self.role }
    }

    /// Proposes the open batch once it has reached the commit window's batch size.
    pub(crate) fn propose_if_large(&mut self, now: Instant) {
        let is_large = self.proposer.appends.open_bytes() >= self.proposer.window.batch_bytes();
        if is_large && self.may_propose() {
            self.propose(now);
        }
    }

    /// Whether [`Node::take_replies`] or [`Node::take_changed_logs`] would return anything.
    #[inline]
    pub(crate) fn has_results(&self) -> bool {
        !self.replies.is_empty() || self.applier.has_changed_logs()
    }

    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Adds a command to the open batch: [`Reply::Command`] follows. The caller has checked the
    /// records and `AppendGate::has_append_room`.
    ///
    /// # Errors
    /// When this replica does not lead, or has no room.
    #[inline]
    pub fn submit(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        command: &Command<'_>,
    ) -> Result<(), Rejection> {
        self.submit_as(now, handle, command, frees_space(command.kind))
    }

    /// Like [`Node::submit`]. If `frees_space` is set, the command is accepted even on a full disk.
    /// That is for commands that free space, or are part of a request that does.
    #[inline]
    pub(crate) fn submit_as(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        command: &Command<'_>,
        frees_space: bool,
    ) -> Result<(), Rejection> {
        self.gate().check_admission(frees_space)?;
        if !self.proposer.appends.has_room_for(command) {
            return self.submit_to_next_batch(now, handle, command);
        }
        self.proposer.appends.push(now, handle, command);
        Ok(())
    }

    /// Like [`Node::submit`], for a validated append to several logs. The reply is
    /// [`Reply::Parts`].
    pub(crate) fn submit_spanning(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        run: &Command<'_>,
    ) -> Result<(), Rejection> {
        self.gate().check_admission(false)?;
        if self.proposer.appends.try_push(now, handle, run) {
            return Ok(());
        }
        self.submit_to_next_batch(now, handle, run)
    }

    /// Handles a command that does not fit the open batch. If `AppendGate::has_append_room` was
    /// true, it is accepted whatever its size, because a rejection would stall the client.
    #[cold]
    fn submit_to_next_batch(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        command: &Command<'_>,
    ) -> Result<(), Rejection> {
        if !self.proposer.appends.has_room() && !self.may_propose() {
            return Err(Rejection::Overloaded);
        }
        if self.proposer.appends.try_push(now, handle, command) {
            return Ok(());
        }
        // This loops at most twice: for the open batch, and for the command that overflowed it.
        while self.may_propose() && !self.proposer.appends.is_empty() {
            self.propose(now);
            if self.proposer.appends.try_push(now, handle, command) {
                return Ok(());
            }
        }
        self.proposer.appends.overflow(now, handle, command);
        Ok(())
    }

    /// Proposes batches from a backup unchanged. The caller must have validated them.
    /// [`Reply::Command`] follows once all are applied.
    ///
    /// # Errors
    /// When this replica does not lead, or has no room. Some values may have been proposed anyway.
    pub fn restore(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        values: &[&[u8]],
    ) -> Result<(), Rejection> {
        self.gate().check_leader()?;
        self.gate().check_admission(false)?;
        let pool = self.options.pool.clone();
        let is_proposed = self.proposer.appends.is_empty()
            && values.iter().all(|value| self.propose_value(now, Batch::copy_of(&pool, value)));
        // One large value can fill the proposal window, so that the no-op below has to join a
        // later, timestamped batch. That is harmless if the values are backdated (keep their own
        // timestamps).
        let is_backdated =
            |value: &&[u8]| BatchView::parse(value).is_ok_and(|batch| batch.is_backdated());
        if !is_proposed || !(self.may_propose() || values.last().is_some_and(is_backdated)) {
            return Err(Rejection::Overloaded);
        }
        // This no-op carries the reply. Its batch has no timestamp, because the current time would
        // prevent later restored records from keeping their older ones.
        let last = Command { kind: CommandKind::StartAt, ..Command::append(LogId(0), 0, &[0; 8]) };
        self.proposer.appends.push(now, handle, &last);
        if self.may_propose() {
            let last = self.proposer.appends.seal(self.core.next_slot(), 0, 0);
            self.step(now, Input::Propose(last));
        }
        Ok(())
    }

    /// Transfers the leadership to the member `to`: [`Reply::Transfer`] follows.
    ///
    /// # Errors
    /// When this replica does not lead, or too many transfers wait.
    pub fn transfer(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        to: NodeId,
    ) -> Result<(), Rejection> {
        if self.role != Role::Leader {
            self.counters.transfers_not_leading += 1;
            return Err(self.gate().not_leader());
        }
        if self.transfers.len() >= self.options.limits.transfers_max {
            self.counters.transfers_refused += 1;
            return Err(Rejection::Overloaded);
        }
        self.transfers.push(to, handle);
        self.step(now, Input::TransferTo(to));
        Ok(())
    }

    /// Abandons the records of a slot that neither this replica nor its peers can read. Returns
    /// whether the slot is indeed lost, or no longer needed.
    ///
    /// # Errors
    /// When this replica does not lead.
    pub fn abandon(&mut self, slot: Slot) -> Result<bool, Rejection> {
        self.gate().check_leader()?;
        let is_lost = self.log.unavailable().contains_key(&slot)
            || self.snapshots.backfill().lost().is_some_and(|gaps| gaps.last_slot() == slot);
        if is_lost {
            self.proposer.compaction.abandon(slot);
        }
        Ok(is_lost || slot < self.machine().first_needed_slot())
    }

    /// Begins no cleaning of a compacted log for this long, unless it is urgent.
    pub(crate) fn postpone_cleaning(&mut self, time: Duration) {
        let until_ms = self.proposer.log_time_ms() + time.as_millis() as u64;
        self.proposer.compaction.postponed_until_ms = until_ms;
    }

    /// Works out which kept records this replica lacks. Blocks, and reads every index footer.
    ///
    /// # Errors
    /// A footer cannot be read.
    pub fn find_gaps<I: Io>(&mut self, io: &mut I) -> Result<Gaps, LogError> {
        let mut gaps = Gaps::find(io, &mut self.log, self.applier.machine().logs())?;
        if self.identity().is_witness() {
            gaps.forget_older_copies();
        }
        Ok(gaps)
    }

    /// The records in this replica's slots, including copies that newer ones have superseded.
    ///
    /// # Errors
    /// As [`Node::find_gaps`].
    pub fn stored_spans<I: Io>(&mut self, io: &mut I) -> Result<Vec<(Slot, Span)>, LogError> {
        let (mut spans, removed) = (Vec::new(), self.log.removed_through());
        self.log.visit_layouts(io, &mut |slot, layout| {
            if slot > removed {
                spans.extend(layout.spans.iter().map(|span| (slot, *span)));
            }
        })?;
        Ok(spans)
    }

    /// Accepts the members' clocks as correct, at an operator's request. Returns whether the
    /// group's newest timestamp is ahead of the clocks, and so must be reset.
    ///
    /// # Errors
    /// When this replica does not lead, or has not heard a majority's clocks yet.
    pub(crate) fn confirm_clock(&mut self, now: Instant) -> Result<bool, Rejection> {
        self.gate().check_leader()?;
        let time_of_day = &mut self.proposer.time_of_day;
        if !time_of_day.confirm(now, self.peers.clocks(), &self.options.identity) {
            return Err(Rejection::Overloaded);
        }
        Ok(time_of_day.status(now, self.applier.machine().timestamp_ms()).log_ahead_ms > 0)
    }

    /// Prepares for shutdown: the node transfers the leadership, now and whenever it wins it
    /// again.
    pub(crate) fn resign(&mut self) {
        self.core.retire();
    }

    /// Whether a linearizable read that has arrived by `now` may be served at once. Otherwise
    /// [`Reply::ReadIndex`] follows. If `lease` is set, a valid leader lease replaces the round
    /// trip to a quorum.
    ///
    /// # Errors
    /// When too many reads wait.
    pub(crate) fn confirm_read(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        lease: bool,
    ) -> Result<bool, Rejection> {
        if lease && self.core.lease_index(now).is_some() {
            return Ok(true);
        }
        // Report overload rather than unavailability. Otherwise the client would switch to a
        // follower, which has to ask this leader anyway.
        if !self.core.has_room_for_read(lease) {
            self.counters.round_reads_refused += 1;
            return Err(Rejection::Overloaded);
        }
        if self.read_index.len() >= self.options.limits.confirming_reads_max {
            self.counters.confirming_reads_refused += 1;
            return Err(Rejection::Overloaded);
        }
        let id = self.read_index.push(handle);
        self.step(now, Input::Read { id, lease });
        Ok(false)
    }

    /// Reads the first of the `wanted` records from the disk: [`Reply::Records`] follows, or
    /// [`Reply::Read`] with a whole slot.
    ///
    /// # Errors
    /// When the record is not stored here.
    pub(crate) fn read_records<I: Io>(
        &mut self,
        io: &mut I,
        handle: RequestHandle,
        wanted: Span,
    ) -> Result<(), Rejection> {
        self.upkeep.request();
        let read = self.log_reader.begin_client_read(handle);
        let floor = self.machine().logs().floor(wanted.log, wanted.first);
        self.log.read_records_since(io, read, wanted, floor).map_err(|error| {
            self.log_reader.abort(read);
            Rejection::NotStored(error.to_string())
        })
    }

    /// The feature level that is in force.
    pub fn feature_level(&self) -> u16 {
        self.applier.machine().configuration().map_or(0, |in_force| in_force.feature_level)
    }

    /// Moves the results since the last call to the end of `replies`.
    pub fn take_replies(&mut self, replies: &mut Vec<Reply>) {
        replies.append(&mut self.replies);
    }

    /// Moves the logs that have grown or were deleted since the last call to the end of `logs`. A
    /// log may appear more than once.
    pub(crate) fn take_changed_logs(&mut self, logs: &mut Vec<LogId>) {
        self.applier.take_changed_logs(logs);
    }

    // ---- the parts, for the server and the simulator ----------------------------------------

    /// The parameters of this replica.
    pub fn options(&self) -> &NodeOptions {
        &self.options
    }

    /// This node, its cluster, and the newest known members.
    pub fn identity(&self) -> &NodeIdentity {
        &self.options.identity
    }

    /// The consensus core. Only the node steps it.
    pub fn core(&self) -> &Core<Batch> {
        &self.core
    }

    /// The durable log. Only the node writes to it.
    pub fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// For connection events that do not concern the core, such as a completed DNS lookup.
    pub(crate) fn peers_mut(&mut self) -> &mut Peers {
        &mut self.peers
    }

    /// Limits the memory that the log uses to cache its segment indexes.
    pub fn set_index_cache_bytes(&mut self, bytes: usize) {
        self.log.set_index_cache_bytes(bytes);
    }

    /// Preallocates no spare segments while the log is almost empty.
    pub fn defer_spare_segments(&mut self) {
        self.log.defer_spare_segments();
    }

    /// The state after the last applied slot.
    pub fn machine(&self) -> &StateMachine {
        self.applier.machine()
    }

    /// Which slots this replica keeps, and which of them it lacks.
    pub fn kept_slots(&self) -> KeptSlots<'_> {
        KeptSlots {
            identity: &self.options.identity,
            core: &self.core,
            log: &self.log,
            applier: &self.applier,
            coverage: self.peers.coverage(),
            durable_epoch: self.writes.durable_epoch(),
        }
    }

    /// The status and the counters of this replica.
    pub fn report(&self) -> NodeReport<'_> {
        NodeReport {
            options: &self.options,
            core: &self.core,
            log: &self.log,
            applier: &self.applier,
            peers: &self.peers,
            log_reader: &self.log_reader,
            snapshots: &self.snapshots,
            proposer: &self.proposer,
            latencies: &self.latencies,
            counters: &self.counters,
            kept_slots: self.kept_slots(),
        }
    }

    /// The internals that the simulator checks.
    pub fn probe(&self) -> NodeProbe<'_> {
        NodeProbe {
            identity: &self.options.identity,
            core: &self.core,
            applier: &self.applier,
            peers: &self.peers,
            snapshots: &self.snapshots,
            read_index: &self.read_index,
        }
    }

    /// The recently applied slots.
    pub(crate) fn cache(&self) -> &SlotCache {
        self.applier.cache()
    }

    pub(crate) fn cache_mut(&mut self) -> &mut SlotCache {
        self.applier.cache_mut()
    }

    /// The latencies of a commit's stages. The server records the stages that end outside the node.
    pub(crate) fn latencies_mut(&mut self) -> &mut StageLatencies {
        &mut self.latencies
    }

    /// The record of what was applied and installed. Empty unless [`NodeOptions::audit`] is set.
    pub fn audit_mut(&mut self) -> &mut Audit {
        self.applier.audit_mut()
    }

    /// The node's ballot and slot watermarks. Does not allocate.
    pub fn watermarks(&self) -> Watermarks {
        let machine = self.applier.machine();
        Watermarks {
            promised: self.core.promised(),
            chosen: self.core.chosen(),
            applied: machine.applied(),
            durable: self.log.durable_slot(),
            tail: machine.tail(),
        }
    }

    /// The role last reported by the core.
    pub fn role(&self) -> Role {
        self.role
    }
}
