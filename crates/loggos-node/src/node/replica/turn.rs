//! The beginning and the end of a node's turn, and when the next turn is due.

use loggos_base::Instant;
use loggos_io::Io;
use loggos_paxos::{Input, Role};

use super::Node;
use crate::node::NodeFailure;
use crate::node::room::ReplicaFacts;

impl Node {
    /// Recomputes how much the leader may admit from the members' free disk space and memory.
    #[inline]
    pub(crate) fn update_room(&mut self, now: Instant) {
        if self.room.needs_update(&self.log) {
            self.upkeep.request();
            let facts = ReplicaFacts {
                first_needed: self.machine().first_needed_slot(),
                options: &self.options.log,
                inflight_bytes: self.proposer.window.inflight_bytes(),
            };
            self.room.update(now, facts, &mut self.core, &mut self.log, &mut self.peers);
        }
    }

    /// Ends the turn: seals the open batch if the log can start a write (or is far behind the
    /// quorum), lets the core send its pending messages, and starts every write and send.
    ///
    /// # Errors
    /// As [`Node::check`]; nothing has been sent then.
    pub fn end_turn<I: Io>(&mut self, io: &mut I) -> Result<(), NodeFailure> {
        let now = io.now();
        if !self.is_upkeep_due(now) {
            self.tick_if_due(now);
            if self.proposer.is_batch_due(now, &self.core, &self.log) && self.may_propose() {
                self.propose(now);
            }
            if self.core.needs_end_of_turn() {
                self.step(now, Input::EndOfTurn);
            }
        }
        // Check again, because the steps above may have requested upkeep.
        if self.is_upkeep_due(now) {
            return self.end_turn_with_upkeep(io);
        }
        self.check()?;
        self.peers.flush(io);
        self.log.submit_entries(now, io);
        Ok(())
    }

    /// Makes this turn run the background work that turns with only appends skip.
    #[inline]
    pub(crate) fn request_upkeep(&mut self) {
        self.upkeep.request();
    }

    #[inline]
    fn is_upkeep_due(&self, now: Instant) -> bool {
        self.upkeep.is_due(now, self.log.appended_bytes()) || self.has_tier_jobs()
    }

    /// Whether the tier's worker thread has jobs from this node. Their results must be polled.
    #[inline]
    pub(crate) fn has_tier_jobs(&self) -> bool {
        self.tier.as_ref().is_some_and(|link| !link.is_idle())
    }

    #[inline]
    fn tick_if_due(&mut self, now: Instant) {
        if self.core.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, Input::Tick);
        }
    }

    #[inline(never)]
    fn end_turn_with_upkeep<I: Io>(&mut self, io: &mut I) -> Result<(), NodeFailure> {
        let now = io.now();
        self.upkeep.request();
        self.proposer.step_log_time(now);
        self.proposer.time_of_day.watch(now, self.peers.clocks(), &self.options.identity);
        // The disk also counts as full if it has no room to record the cluster's founding. Such a
        // node refuses every client, so another member must lead.
        let is_full = !self.log.has_room() || self.founding.lacks_room();
        let is_silent = self.log.disk_silence(now) >= self.core.config().disk_stall_timeout;
        let gives_way = is_full && !self.snapshots.backfill().must_lead(now, &self.log);
        self.core.set_disk_full(now, gives_way);
        self.core.set_disk_hung(is_silent && (is_full || !self.log.takes_any_entry()));
        self.room.set_is_hung(is_silent);
        self.update_room(now);
        self.tick_if_due(now);
        if self.transfers.awaits_successor() && self.core.is_pre_voting() {
            // The election after a membership change has failed, so fail the waiting commands.
            self.change_role(now, Role::Candidate);
        }
        self.make_automatic_changes(now);
        let epoch = self.machine().epoch();
        self.writes.record_epoch(epoch, || self.log.record_applied());
        let durable_epoch = self.writes.durable_epoch();
        self.member_file.update(io, &self.options, durable_epoch).map_err(NodeFailure::Members)?;
        let extent = self.log.extent(self.peers.durability().initial().life);
        self.peers.advance(extent, self.kept_slots().holdings());
        if self.snapshots.backfill().is_review_due(now) {
            self.review_gaps(io, now);
        }
        let keep_from = self.snapshots.keep_from(self.kept_slots().keep_from());
        self.log.set_needs(keep_from, self.kept_slots().covered_elsewhere());
        let table_bytes = self.applier.layouts().bytes();
        self.log.set_state_bytes(self.machine().encoded_bytes_estimate() + table_bytes);
        self.log.set_has_compacted_logs(self.machine().logs().cleanings().count() > 0);
        self.advance_snapshots(now, io);
        self.peers.tick(io);
        if self.may_propose() {
            let (proposer, context) = self.proposer_with_context();
            proposer.add_due_commands(now, &context);
            if self.proposer.is_batch_due(now, &self.core, &self.log) {
                self.propose(now);
            }
        }
        self.log_reader.poll(io, &mut self.log, &mut self.replies);
        if self.reread.is_some() {
            self.reread_slots(io, now);
        }
        if self.tier().has_work() {
            let now = io.now();
            if let Some(to) = self.tier().advance(io, now) {
                self.step(now, Input::TransferTo(to));
            }
        }
        if self.may_propose() {
            self.compact(io);
        }
        self.step(now, Input::EndOfTurn);
        self.check()?;
        self.log_reader.pump(io, &mut self.log, self.applier.slots(), &mut self.peers);
        // Send before writing, because the peers' writes also have to wait for the network.
        self.peers.flush(io);
        self.log.submit(now, io);
        // The log may just have found its disk full, which must limit the next turn's writes.
        self.update_room(now);
        if self.snapshots.has_requests() {
            let founding = self.options.identity.founding.as_ref();
            self.snapshots.answer(now, &mut self.applier, founding, &self.log, &mut self.peers);
            self.peers.flush(io);
        }
        if !self.has_upkeep_in_progress() {
            let (deadline, appended) = (self.upkeep_deadline(), self.log.appended_bytes());
            self.upkeep.rest(now, deadline, appended, self.options.log.segment_bytes);
        }
        Ok(())
    }

    /// Whether background work is in progress that any write, send or commit may advance.
    fn has_upkeep_in_progress(&self) -> bool {
        self.identity().is_blank()
            || self.transfers.awaits_successor()
            || self.room.needs_update(&self.log)
            || self.reread.is_some()
            || !self.log_reader.is_idle()
            || !self.proposer.compaction.is_idle()
            || (self.leads() && !self.may_propose())
            || self.log.has_unfinished_checkpoint()
            || self.is_checkpoint_due()
    }

    /// When the node needs its next turn, even if no event arrives.
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        let has_batch = !self.proposer.appends.is_empty() && self.may_propose();
        Instant::earliest([
            has_batch.then(|| self.proposer.open_deadline(&self.core)),
            self.core.next_deadline(),
            if self.upkeep.is_quiet() { self.upkeep.deadline() } else { self.upkeep_deadline() },
        ])
    }

    fn upkeep_deadline(&self) -> Option<Instant> {
        let is_tiering = self.runs_tiering() && self.core.is_current_leader();
        let proposal = || self.proposer.next_deadline(&self.log, self.machine());
        let deadlines = [
            self.may_propose().then(proposal).flatten(),
            self.leads().then(|| self.proposer.log_time_deadline()),
            is_tiering.then(|| self.proposer.tiering.next_deadline()).flatten(),
            self.log.next_deadline(),
            self.peers.next_deadline(),
            self.founding.next_deadline(),
            self.snapshots.next_deadline(),
        ];
        Instant::earliest(deadlines)
    }

    // ---- checkpoints ------------------------------------------------------------------------

    /// Call this at the start of a turn, before its events. Encodes a slice of a checkpoint if one
    /// is due, and returns whether it did. For `time_of_day_ms`, see [`loggos_io::Clock`].
    #[inline]
    pub fn begin_turn(&mut self, time_of_day_ms: u64) -> bool {
        self.proposer.time_of_day.set_own(time_of_day_ms);
        let is_due = self.is_checkpoint_due();
        if is_due {
            self.checkpoints.advance(&mut self.log, &mut self.applier);
        }
        is_due
    }

    /// Whether the next turn works on a checkpoint, and so must not wait for an event.
    #[inline]
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        let is_fetching = || self.snapshots.backfill().is_busy();
        !self.upkeep.is_quiet()
            && self.may_checkpoint()
            && self.checkpoints.is_due(&self.log, &self.applier, is_fetching())
    }

    /// Starts a last checkpoint before shutdown, if worthwhile. Returns whether one was started.
    pub(crate) fn prepare_stop(&mut self) -> bool {
        self.upkeep.request();
        self.may_checkpoint() && self.checkpoints.prepare_stop(&mut self.log, &mut self.applier)
    }

    /// A checkpoint must not hide damage from the next startup while slots are still missing.
    fn may_checkpoint(&self) -> bool {
        !self.founding.is_unwritten() && self.reread.is_none()
    }
}
