//! The inputs and effects of the core.

use loggos_base::{Ballot, Epoch, NodeId, Slot};

use crate::interface::message::Message;
use crate::members::membership::Membership;

/// Identifies an [`Effect::Persist`]. Ids are consecutive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistId(pub u64);

/// Identifies an [`Input::Read`]. Ids are consecutive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// An event or request for the core to handle.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "fields without a comment are what their name says")]
pub enum Input<V> {
    /// A message has arrived from a member.
    Message { from: NodeId, message: Message<V> },
    /// Propose a value. Only while `Core::can_propose`; it gets the slot `Core::next_slot`.
    Propose(V),
    /// A linearizable read has arrived, on any replica. Results in exactly one
    /// [`Effect::ReadReady`] or [`Effect::ReadFailed`].
    Read {
        /// Identifies the read in the resulting effect.
        id: ReadId,
        /// Whether the leader may rely on its lease instead of a round of heartbeats.
        lease: bool,
    },
    /// Transfer the leadership to this member. Naming this replica itself cancels any transfer in
    /// progress. Results in an [`Effect::TransferEnded`], which concurrent requests for the same
    /// member share.
    TransferTo(NodeId),
    /// The replica may campaign from now on ([`crate::Config::may_campaign`]).
    PermitCampaign {
        /// Campaign immediately if there is no leader, instead of after an election timeout.
        soon: bool,
    },
    /// The truncation record has been durably removed after [`Effect::RemoveTruncationRecord`].
    TruncationRecordRemoved,
    /// A snapshot is installed, durably: every slot up to `through` is chosen and applied, and no
    /// [`Effect::Chosen`] comes for it. Only above the chosen watermark, and not while leading.
    SnapshotInstalled {
        /// The last slot that the snapshot covers.
        through: Slot,
        /// The membership in force after that slot. `None` in epoch 0.
        membership: Option<Membership>,
    },
    /// A peer has reported the sorted member list of a later epoch. The replica talks to these
    /// members from now on, in order to catch up. The quorum for each slot is still determined by
    /// the slots before it.
    NewerMembers { epoch: Epoch, members: Vec<NodeId> },
    /// The write of this persist is durable, and its replies have been handed to the network.
    Persisted(PersistId),
    /// A new connection to the member is open. Messages sent earlier may have been lost.
    PeerConnected(NodeId),
    /// The connection to the member has closed. Messages to it are lost until the next
    /// [`Input::PeerConnected`].
    PeerDisconnected(NodeId),
    /// The incoming connection from the member broke, which suggests that the member died. Safety
    /// must not depend on this hint. The outgoing connection may be either up or down.
    PeerLost(NodeId),
    /// Time has passed: `Core::next_deadline` is due.
    Tick,
    /// The caller has delivered all inputs of this turn. The core now sends the messages that it
    /// batches per turn: heartbeats for reads, and the watermark for idle peers.
    EndOfTurn,
}

/// A message on its way out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing<V> {
    /// The member it goes to; never the sender itself.
    pub to: NodeId,
    /// The message to send.
    pub message: Message<V>,
}

/// A write that the caller must make durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "fields without a comment are what their name says")]
pub enum Write<V> {
    /// The promise of a ballot, in the promise file.
    Promise(Ballot),
    /// An accepted or learnt value, in the log.
    Entry {
        slot: Slot,
        /// The ballot at which the value was accepted. For a learnt value, the ballot at its
        /// source.
        ballot: Ballot,
        /// The current chosen watermark. Every slot up to it precedes this entry in the log.
        chosen: Slot,
        value: V,
    },
}

/// An action for the caller. Effects must be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields without a comment are what their name says")]
pub enum Effect<V> {
    /// Make `write` durable; only then send `then`, and hand in [`Input::Persisted`]. Entries
    /// become durable in the order of their effects (a contiguous prefix at any crash).
    Persist {
        /// Comes back with [`Input::Persisted`].
        id: PersistId,
        /// What to make durable.
        write: Write<V>,
        /// The replies to send once the write is durable, and no earlier.
        then: Vec<Outgoing<V>>,
    },
    /// Send the message immediately. It does not depend on any pending write.
    Send(Outgoing<V>),
    /// The slot is chosen, and so is every one before it. Emitted once per slot, in slot order,
    /// except for slots that a snapshot covers.
    Chosen {
        slot: Slot,
        /// The ballot of the value in this replica's log.
        ballot: Ballot,
        value: V,
    },
    /// Send `Message::Learn` for these chosen slots, in order, from the cache or the log; as many
    /// of them as fit the caller's bound for one answer, at least one.
    SendChosen {
        to: NodeId,
        first: Slot,
        /// The last slot, not above the chosen watermark.
        last: Slot,
    },
    /// The reads from `first` to `last` may be served once every [`Effect::Chosen`] so far is
    /// applied.
    ReadReady {
        /// The first read that is ready.
        first: ReadId,
        /// The last read that is ready.
        last: ReadId,
    },
    /// The reads from `first` to `last` have failed: no leader confirmed them in time, or too many
    /// reads were waiting.
    ReadFailed {
        /// The first read that failed.
        first: ReadId,
        /// The last read that failed.
        last: ReadId,
    },
    /// A requested or automatic leadership transfer has ended. Emitted before any resulting role
    /// change.
    TransferEnded {
        to: NodeId,
        /// Whether `to` now leads or is about to. False if this replica keeps leading, was not the
        /// leader, or lost the leadership in another way.
        taken_over: bool,
    },
    /// The truncation is repaired. Durably remove its record, then deliver
    /// [`Input::TruncationRecordRemoved`].
    RemoveTruncationRecord,
    /// The replica's role or its known leader has changed. If it has stopped leading, its proposals
    /// that are not yet chosen have an unknown outcome.
    RoleChanged(Role),
}

/// A list of effects, reused from step to step.
pub type Effects<V> = Vec<Effect<V>>;

/// A replica's current role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Accepts what a leader proposes, if it knows one.
    Follower {
        /// The leader it last heard from, within the election timeout.
        leader: Option<NodeId>,
    },
    /// Asks for pre-votes, promises or values.
    Candidate,
    /// Proposes values and replicates them to its peers.
    Leader,
}

/// Why startup truncated the end of the replica's log; see `truncation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Truncation {
    /// A write was interrupted. No acknowledged entry was lost.
    Torn,
    /// The log was damaged, and acknowledged entries may have been lost.
    Damaged,
}

/// The state that a replica recovers from its log and promise file at startup.
#[derive(Clone, Debug)]
pub struct Recovered<V> {
    /// The highest ballot in the promise file or on any entry.
    pub promised: Ballot,
    /// Every slot up to here is chosen and in the log.
    pub chosen: Slot,
    /// The accepted values above `chosen`, in slot order, each at the highest ballot for its slot.
    pub accepted: Vec<(Slot, Ballot, V)>,
    /// An unrepaired truncation from this or an earlier startup.
    pub truncation: Option<Truncation>,
}

impl<V> Default for Recovered<V> {
    fn default() -> Self {
        Recovered {
            promised: Ballot::NONE,
            chosen: Slot::NONE,
            accepted: Vec::new(),
            truncation: None,
        }
    }
}
