//! Whether a replica takes more commands now, and why not: its role, the commit window, the
//! members' disks and memory, and the tier's throttle.
//!
//! The server asks before it reads a client's input, and the node before it batches a command. The
//! methods that every append calls are inlined, so that the view need not be built in memory.

use loggos_base::{Batch, Instant, NodeId};
use loggos_log::Log;
use loggos_paxos::{Core, Role};

use crate::node::commit::transfers::Transfers;
use crate::node::proposer::Proposer;
use crate::node::room::QuorumRoom;
use crate::node::upkeep::schedule::UpkeepSchedule;
use crate::node::{NodeOptions, Rejection};

/// A view of the parts that limit a replica's appends.
pub(crate) struct AppendGate<'a> {
    pub(super) options: &'a NodeOptions,
    pub(super) core: &'a Core<Batch>,
    pub(super) log: &'a Log,
    pub(super) proposer: &'a Proposer,
    pub(super) room: &'a QuorumRoom,
    pub(super) transfers: &'a Transfers,
    pub(super) role: Role,
}

impl AppendGate<'_> {
    #[inline]
    pub(crate) fn takes_appends(&self) -> bool {
        self.role == Role::Leader || self.transfers.awaits_successor()
    }

    /// The error that a follower returns for a leader-only request.
    pub(crate) fn not_leader(&self) -> Rejection {
        not_leader(self.options, self.core)
    }

    pub(crate) fn check_leader(&self) -> Result<(), Rejection> {
        if self.role == Role::Leader { Ok(()) } else { Err(self.not_leader()) }
    }

    /// Whether a stopping node has transferred its leadership, if any member can take it, and has
    /// redirected the waiting clients to the new leader.
    pub(crate) fn has_resigned(&self) -> bool {
        !self.core.can_transfer() && !self.transfers.awaits_successor()
    }

    /// Whether the server should read more requests from its clients. True if an ordinary append
    /// would be accepted now, or would be rejected for a reason that waiting does not fix.
    #[inline(always)]
    pub(crate) fn has_append_room(&self) -> bool {
        let appends = &self.proposer.appends;
        let open_bytes = || (!appends.is_empty()).then(|| appends.open_bytes());
        !self.takes_appends()
            || ((appends.has_room() || self.core.can_propose())
                && !self.room.must_wait(self.core, self.log, open_bytes))
    }

    /// The bytes of the clients' commands that are admitted and not yet chosen.
    #[inline]
    pub(crate) fn admitted_bytes(&self) -> usize {
        self.proposer.window.inflight_bytes() + self.proposer.appends.open_bytes()
    }

    /// The limit for [`AppendGate::admitted_bytes`]. Admitting more would only add latency.
    #[inline]
    pub(crate) fn admitted_bytes_max(&self) -> usize {
        if self.is_paused_by_tier() { 0 } else { self.proposer.window.limit() }
    }

    /// Whether the leader's own commands may be proposed now. On a full disk, only one batch of
    /// them may be in flight.
    pub(crate) fn may_use_reserve(&self) -> bool {
        self.log.admits_appends() || self.proposer.appends.is_idle()
    }

    /// The log time that the leader will write into its next batch, at least.
    pub(crate) fn log_time_ms(&self) -> u64 {
        self.proposer.log_time_ms()
    }

    /// Whether appends are rate-limited because uploads to the object store cannot keep up.
    #[inline]
    pub(crate) fn is_limited_by_tier(&self) -> bool {
        self.proposer.tiering.throttle.has_limit()
    }

    #[inline]
    pub(crate) fn is_paused_by_tier(&self) -> bool {
        self.proposer.tiering.throttle.is_pausing()
    }

    /// Checks that this replica takes commands, and that the disks have space for one more.
    #[inline(always)]
    pub(super) fn check_admission(&self, frees_space: bool) -> Result<(), Rejection> {
        if !self.takes_appends() {
            return Err(not_leader(self.options, self.core));
        }
        let may_use_reserve = frees_space && self.log.has_reserve();
        if !self.log.admits_appends() && !may_use_reserve {
            return Err(no_room(self.room, self.core));
        }
        Ok(())
    }

    /// Checks that the disks have space for an oversized append. The usual admission check only
    /// guarantees space for an entry of ordinary size.
    pub(crate) fn check_huge_room(&self, bytes: usize) -> Result<(), Rejection> {
        self.check_admission(false)?;
        let appends = &self.proposer.appends;
        if self.room.fits_huge(self.log, appends.open_bytes() + bytes) {
            Ok(())
        } else if appends.is_idle() {
            self.room.note_refused(bytes);
            Err(Rejection::DiskFull)
        } else {
            Err(Rejection::Overloaded)
        }
    }

    /// A member whose segments are known to be too small for oversized appends, if there is one.
    pub(crate) fn member_with_small_segments(&self) -> Option<NodeId> {
        let own = self.options.log.huge_value_bytes_max().is_none().then_some(self.core.id());
        let is_small = |id: &NodeId| self.room.with_small_segments.contains(id);
        own.or_else(|| self.core.config().members.iter().copied().find(is_small))
            .map(|id| self.options.identity.node_of(id))
    }

    /// Whether too few members to form an accept quorum have memory for more keys.
    #[inline]
    pub(crate) fn quorum_lacks_key_memory(&self) -> bool {
        self.room.lacks_key_memory()
    }
}

#[cold]
pub(super) fn not_leader(options: &NodeOptions, core: &Core<Batch>) -> Rejection {
    Rejection::NotLeader { hint: options.identity.hint(core.leader()) }
}

/// The rejection of a command for which there is no disk space. Clients retry if only this
/// leader is full, because it is about to transfer its leadership.
#[cold]
fn no_room(room: &QuorumRoom, core: &Core<Batch>) -> Rejection {
    if room.others_have_room(core) { Rejection::Overloaded } else { Rejection::DiskFull }
}

/// Takes the server's reports about its clients, and adjusts the limits that [`AppendGate`] checks.
pub(crate) struct ClientLoad<'a> {
    pub(super) proposer: &'a mut Proposer,
    pub(super) room: &'a mut QuorumRoom,
    pub(super) upkeep: &'a mut UpkeepSchedule,
    pub(super) role: Role,
}

impl ClientLoad<'_> {
    /// Trades a little throughput for latency, because small appends are waiting behind bulk data.
    #[inline]
    pub(crate) fn keep_queue_short(self, now: Instant) {
        self.proposer.window.keep_short(now);
    }

    #[inline]
    pub(crate) fn set_client_count(self, count: usize) {
        self.room.set_has_no_clients(count == 0 && self.role != Role::Leader);
    }

    /// Reports whether this node's key spaces have used their share of its memory.
    #[inline]
    pub(crate) fn set_lacks_key_memory(self, lacks: bool) {
        self.room.set_lacks_own_key_memory(lacks);
    }

    /// Counts admitted bytes against the rate limit that applies while uploads to the tier lag.
    #[cold]
    pub(crate) fn charge_throttle(self, now: Instant, bytes: usize) {
        self.proposer.tiering.throttle.charge(now, bytes);
        if self.proposer.tiering.throttle.is_pausing() {
            self.upkeep.request();
        }
    }

    pub(crate) fn set_paused_connections(self, count: usize) {
        self.proposer.tiering.throttle.waiting = count;
    }
}
