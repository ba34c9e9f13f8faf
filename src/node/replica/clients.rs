//! What clients ask of a replica: appends, reads, a leadership transfer. The server has checked
//! each request as far as that needs no replica.
//!
//! Each request that is accepted ends in one [`Reply`]; one that is rejected certainly has no
//! effect.

use super::Node;
use crate::base::{Instant, LogId, NodeId, Position, Slot};
use crate::io::Io;
use crate::log::PositionLookup;
use crate::node::{AppliedSlot, Rejection, Reply, RequestHandle};
use crate::paxos::{Input, Role};
use crate::state_machine::{Command, CommandKind, Logs};
use crate::wire::{Hello, HelloReply, HelloRole, Limits, PROTOCOL_VERSION};

/// Whether the command is taken on a full disk, too: it lets segments of the log go, at once or by
/// the trims that follow from it.
fn frees_space(kind: CommandKind) -> bool {
    matches!(kind, CommandKind::Trim | CommandKind::DeleteLog | CommandKind::SetRetention)
}

impl Node {
    /// Whether an append of any permitted size would be accepted now, or rejected for a reason that
    /// waiting does not change. Otherwise the client sockets are not read: back-pressure.
    pub(crate) fn has_append_room(&self) -> bool {
        !self.takes_appends() || self.appends.has_room() || self.core.can_propose()
    }

    fn takes_appends(&self) -> bool {
        self.role == Role::Leader || self.transfers.awaits_successor()
    }

    /// Adds a command to the open batch: [`Reply::Command`] follows. The caller has checked the
    /// records and [`Node::has_append_room`].
    ///
    /// # Errors
    /// When this replica does not lead, or has no room.
    pub(crate) fn submit(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        command: &Command<'_>,
    ) -> Result<(), Rejection> {
        if !self.takes_appends() {
            return Err(Rejection::NotLeader { hint: self.core.leader() });
        }
        let may_use_reserve = frees_space(command.kind) && self.log.has_reserve();
        if !self.log.has_room() && !may_use_reserve {
            return Err(Rejection::DiskFull);
        }
        if !self.appends.has_room() && self.may_propose() {
            self.propose(now);
        }
        if !self.appends.has_room() {
            return Err(Rejection::Overloaded);
        }
        self.appends.push(now, handle, command);
        Ok(())
    }

    /// Transfers the leadership to the member `to`: [`Reply::Transfer`] follows.
    ///
    /// # Errors
    /// When this replica does not lead, or too many transfers wait.
    pub(crate) fn transfer(
        &mut self,
        now: Instant,
        handle: RequestHandle,
        to: NodeId,
    ) -> Result<(), Rejection> {
        if self.role != Role::Leader {
            self.counters.transfers_not_leading += 1;
            return Err(Rejection::NotLeader { hint: self.core.leader() });
        }
        if self.transfers.len() >= self.options.limits.transfers_max {
            self.counters.transfers_refused += 1;
            return Err(Rejection::Overloaded);
        }
        self.transfers.push(to, handle);
        self.step(now, Input::TransferTo(to));
        Ok(())
    }

    /// Gives up the records of a slot that neither this replica nor its peers can read. Returns
    /// whether it is such a slot, or one that nobody needs any more.
    ///
    /// # Errors
    /// When this replica does not lead.
    pub(crate) fn abandon(&mut self, slot: Slot) -> Result<bool, Rejection> {
        if self.role != Role::Leader {
            return Err(Rejection::NotLeader { hint: self.core.leader() });
        }
        let is_lost = self.log.unavailable().contains_key(&slot);
        if is_lost {
            self.compaction.abandon(slot);
        }
        Ok(is_lost || slot < self.first_needed_slot())
    }

    /// The node is about to stop: it transfers its leadership, also one that it wins from now on.
    pub(crate) fn resign(&mut self) {
        self.core.retire();
    }

    /// Whether a node that is about to stop has transferred its leadership, as far as any member
    /// takes it, and has redirected the waiting clients to the new leader.
    pub(crate) fn has_resigned(&self) -> bool {
        !self.core.can_transfer() && !self.transfers.awaits_successor()
    }

    /// Whether a linearizable read that has arrived by `now` may be served at once. Otherwise
    /// [`Reply::ReadIndex`] follows. With `lease` the leader's lease suffices, without it a quorum
    /// is asked.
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
        // Not as unavailable: the client would leave the leader for a node that must ask it.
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

    /// Reads the slot that holds the record at `position` of a log from the disk: [`Reply::Read`]
    /// follows.
    ///
    /// # Errors
    /// When the record is not stored here.
    pub(crate) fn read_position<I: Io>(
        &mut self,
        io: &mut I,
        handle: RequestHandle,
        log: LogId,
        position: Position,
    ) -> Result<(), Rejection> {
        let read = self.log_reader.begin_client_read(handle);
        self.log.read_position(io, read, log, position).map_err(|error| {
            self.log_reader.abort(read);
            Rejection::NotStored(error.to_string())
        })
    }

    /// The cached slots with records of `log`, from the one that holds the record at `position` on,
    /// each with the position of its first record in that log.
    pub(crate) fn cached(
        &self,
        log: LogId,
        position: Position,
    ) -> impl Iterator<Item = (Position, &AppliedSlot)> {
        self.applier.cache().starting_at(log, position)
    }

    /// Whether the record at `position` of `log` is cached, or in the log's files by their index.
    pub(crate) fn has_record(&self, log: LogId, position: Position) -> bool {
        self.cached(log, position).next().is_some()
            || self.log.slot_at(log, position) != PositionLookup::Unknown
    }

    /// The logs, as of the last applied slot.
    pub(crate) fn logs(&self) -> &Logs {
        self.applier.machine().logs()
    }

    /// Moves the results since the last call to the end of `replies`.
    pub(crate) fn take_replies(&mut self, replies: &mut Vec<Reply>) {
        replies.append(&mut self.replies);
    }

    /// Moves the logs that have grown or were deleted since the last call to the end of `logs`. A
    /// log may appear more than once.
    pub(crate) fn take_changed_logs(&mut self, logs: &mut Vec<LogId>) {
        self.applier.take_changed_logs(logs);
    }

    /// The reply to a handshake.
    pub(crate) fn reply_to(&self, hello: &Hello) -> HelloReply {
        let append_bytes_max = self.options.append_bytes_max as u32;
        let limits = Limits { append_bytes_max, ..Limits::default() };
        let identity = &self.options.identity;
        let mut reply = identity.reply_to(hello, self.options.group, self.core.leader(), limits);
        if let HelloReply::Welcome(welcome) = &mut reply
            && let HelloRole::Peer { node, standing, .. } = &hello.role
        {
            let durability = self.peers.durability();
            if let Err((reason, text)) = durability.check(*node, standing) {
                let protocol_version = PROTOCOL_VERSION;
                return HelloReply::Refused { protocol_version, reason, text };
            }
            durability.fill(*node, &mut welcome.standing);
        }
        reply
    }
}
