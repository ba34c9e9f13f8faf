//! The requests that the server makes to a node on behalf of clients, and their replies.
//!
//! Guarantee: every [`RequestHandle`] that the node accepts comes back in exactly one [`Reply`].

use bytes::Bytes;
use loggos_base::{ClusterId, NodeId};
use loggos_io::ConnId;
use loggos_io::tier::{RecordBlock, TierResult};
use loggos_log::{ReadEntry, ReadError};
use loggos_state::CommandOutcome;

use super::membership::changes::ChangeRefusal;

/// Identifies a client's request, so that its reply can be matched to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHandle {
    pub conn: ConnId,
    /// The number of the request, unique within the connection.
    pub request: u64,
}

impl RequestHandle {
    /// The handle for the node's own commands, whose results are dropped.
    pub(crate) const NOBODY: RequestHandle = RequestHandle { conn: ConnId(u64::MAX), request: 0 };
}

/// The result of a request that the node has accepted.
#[derive(Debug)]
pub enum Reply {
    /// A command was applied, or this replica cannot tell its outcome.
    Command { handle: RequestHandle, result: Result<CommandOutcome, CommandFailure> },
    /// An append to several logs was applied, with one outcome for each of its parts.
    Parts { handle: RequestHandle, outcomes: Box<[CommandOutcome]> },
    /// A change to a key space was applied. `reply` is its encoded result.
    Keys { handle: RequestHandle, reply: Bytes },
    /// A disk read has returned just the requested records instead of a whole slot.
    Records { handle: RequestHandle, block: Box<RecordBlock> },
    /// The leadership check for a linearizable read has succeeded or failed.
    ReadIndex {
        handle: RequestHandle,
        /// Whether this replica may serve the read now. False if no leader has confirmed it.
        confirmed: bool,
    },
    /// A leadership transfer has ended.
    Transfer {
        handle: RequestHandle,
        to: NodeId,
        /// Whether the target has become the leader.
        taken_over: bool,
    },
    /// The result of `loggos init`.
    Founded { handle: RequestHandle, result: Result<ClusterId, InitFailure> },
    /// The read of tiered records with this number has completed.
    TierRead { number: u64, result: Box<TierResult> },
    /// The store has answered a client's request about the tier.
    TierRequest { handle: RequestHandle, result: Box<TierResult> },
    /// A read of the log's files has completed.
    Read {
        handle: RequestHandle,
        /// The slot that was read.
        result: Result<ReadEntry, ReadError>,
    },
}

/// Why the cluster was not founded by the deadline of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitFailure {
    /// Whether the founding has been proposed and may still be finished.
    pub is_under_way: bool,
    /// The reason in human-readable form.
    pub text: String,
}

/// Why an accepted command has no outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandFailure {
    /// The command was never proposed, so it certainly has no effect.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    },
    /// The command was proposed before this replica stopped leading, so it may still be chosen.
    OutcomeUnknown,
}

/// Why a request is not accepted. A rejected request certainly has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The request needs the leader, and this replica does not lead.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    },
    /// The disk has no room for another segment.
    DiskFull,
    /// A window or queue is full.
    Overloaded,
    /// The position is not stored on this replica.
    NotStored(String),
    /// The members cannot be changed in this way.
    Change(ChangeRefusal),
}
