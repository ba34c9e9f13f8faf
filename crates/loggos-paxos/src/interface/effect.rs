//! The inputs and effects of the core.

use loggos_base::{Ballot, Epoch, NodeId, Slot};

use crate::durability::relearning::Unreplayed;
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
    /// Propose a value in `Core::next_slot`. Allowed only while `Core::can_propose` is true.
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
    /// The local log's entry of the slot that [`crate::Core::unreplayed_slot`] has named.
    Reread { slot: Slot, ballot: Ballot, value: V },
    /// The truncation record has been durably removed after [`Effect::RemoveTruncationRecord`].
    TruncationRecordRemoved,
    /// A snapshot up to slot `through` is durable and applied. Its slots get no [`Effect::Chosen`].
    /// `through` must be above the chosen watermark, and the replica must not be leading.
    SnapshotInstalled {
        /// The last slot that the snapshot covers.
        through: Slot,
        /// The membership in force after `through`. `None` in epoch 0.
        membership: Option<Membership>,
    },
    /// A peer has reported the sorted member list of a later epoch. The replica talks to these
    /// members from now on, in order to catch up. The quorum for each slot is still determined by
    /// the slots before it.
    NewerMembers { epoch: Epoch, members: Vec<NodeId> },
    /// The write of an [`Effect::Persist`] is durable, and its replies have been sent.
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

/// A message and its recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing<V> {
    /// The recipient, which is never the sender itself.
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
    /// A log entry, with a value that was accepted, or fetched from a peer as chosen.
    Entry {
        slot: Slot,
        /// The ballot at which the value was accepted, here or by the peer that it was fetched
        /// from.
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
    /// Make `write` durable. Afterwards send the replies in `then`, and pass [`Input::Persisted`]
    /// to the core. Entries must become durable in the order of their effects.
    Persist {
        /// The id to pass back in [`Input::Persisted`].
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
    /// Send a `Message::Learn` for each of these chosen slots, in order. The caller may stop early,
    /// but must send at least one.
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
    /// The entries that startup truncated are repaired. Durably remove the on-disk record of the
    /// truncation, then deliver [`Input::TruncationRecordRemoved`].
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
    /// Accepts a leader's proposals.
    Follower {
        /// The leader that this replica has heard from within the election timeout, if any.
        leader: Option<NodeId>,
    },
    /// Campaigns to become the leader.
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
    /// Set if this or an earlier startup truncated the log, and the loss is not yet repaired.
    pub truncation: Option<Truncation>,
    /// Set if the log knows chosen slots above `chosen`, and the first of them is damaged.
    pub unreplayed: Option<Unreplayed>,
}

impl<V> Default for Recovered<V> {
    fn default() -> Self {
        Recovered {
            promised: Ballot::NONE,
            chosen: Slot::NONE,
            accepted: Vec::new(),
            truncation: None,
            unreplayed: None,
        }
    }
}
