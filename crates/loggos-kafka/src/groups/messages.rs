//! The requests that a coordinator serves and its replies, independent of Kafka's versions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::error::Code;

/// What an entry of a table is assumed to take in memory, apart from its strings.
pub(super) const ENTRY_BYTES: usize = 96;

/// The phase of a group's rebalance protocol. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The group has no members.
    #[default]
    Empty = 0,
    /// The coordinator waits for the members to join again.
    PreparingRebalance = 1,
    /// A generation has begun, and the coordinator waits for its leader's assignment.
    CompletingRebalance = 2,
    /// The generation has its assignment.
    Stable = 3,
}

impl State {
    /// Kafka's name for the state.
    pub fn name(self) -> &'static str {
        match self {
            State::Empty => "Empty",
            State::PreparingRebalance => "PreparingRebalance",
            State::CompletingRebalance => "CompletingRebalance",
            State::Stable => "Stable",
        }
    }
}

/// The state of a group, apart from its members and offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The phase of the rebalance protocol.
    pub state: State,
    /// The number of completed joins.
    pub generation: i32,
    /// The kind of group, such as `consumer` or `connect`. Empty if it never had a member.
    pub protocol_type: String,
    /// The assignor that the generation uses.
    pub protocol: String,
    /// The id of the member that computes the assignment.
    pub leader: String,
}

/// How a member identifies itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The id that the coordinator issued. Empty before that.
    pub member: String,
    /// The `group.instance.id` of a static member, which survives its restarts.
    pub instance: Option<String>,
}

/// Everything that a member states when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// Its member id, and its instance id if it is static.
    pub identity: Identity,
    /// The `client.id` of the member's configuration.
    pub client_id: String,
    /// The address that it connected from.
    pub host: String,
    /// How long it may stay silent.
    pub session_timeout: Duration,
    /// How long it may take to join again.
    pub rebalance_timeout: Duration,
    /// Its assignors in order of preference, each with an opaque subscription.
    pub protocols: Vec<(String, Bytes)>,
}

impl Profile {
    /// The member's subscription for this assignor, if it supports the assignor.
    pub fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, bytes)| bytes)
    }

    pub(super) fn bytes(&self) -> usize {
        let Identity { member, instance } = &self.identity;
        let names = 2 * member.len() + instance.as_ref().map_or(0, String::len);
        let protocols =
            self.protocols.iter().map(|(name, bytes)| ENTRY_BYTES + name.len() + bytes.len());
        4 * ENTRY_BYTES + names + self.client_id.len() + protocols.sum::<usize>()
    }
}

/// A request to take part in the next generation.
#[derive(Clone, Debug)]
pub struct Join {
    /// What the member states about itself.
    pub profile: Profile,
    /// The kind of group that it expects.
    pub protocol_type: String,
    /// Whether the client understands [`Joined::MemberIdRequired`].
    pub accepts_id_first: bool,
}

/// The reply to a [`Join`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The client must join again with this id. A client that never receives a reply therefore
    /// leaves no member behind.
    MemberIdRequired(String),
    /// The client is a member of the generation.
    Generation {
        /// The generation, its assignor and its leader.
        header: Header,
        /// The client's member id.
        member: String,
        /// All members and their subscriptions, if the client is the leader.
        members: Vec<(Identity, Bytes)>,
    },
}

/// The sender of a request, and the generation that it believes to be current.
#[derive(Clone, Debug, Default)]
pub struct Claim {
    /// Negative for a client that commits offsets without being a member.
    pub generation: i32,
    /// Empty for a client that is no member.
    pub identity: Identity,
}

/// A request for a member's assignment.
#[derive(Clone, Debug, Default)]
pub struct Synchronize {
    /// The sender and its generation.
    pub claim: Claim,
    /// The kind of group that the sender expects, if it says so.
    pub protocol_type: Option<String>,
    /// The assignor that the sender expects, if it says so.
    pub protocol: Option<String>,
    /// The assignments by member id. Only the leader's count.
    pub assignments: BTreeMap<String, Bytes>,
}

/// A group's committed position in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offset {
    /// The position of the next record to consume.
    pub offset: i64,
    /// The leader epoch that the client stated, or -1.
    pub leader_epoch: i32,
    /// The client's own note.
    pub metadata: String,
}

/// A group's offsets in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOffsets {
    /// Distinguishes the topic from earlier and later ones of the same name.
    pub topic_id: u128,
    /// The offsets by partition.
    pub partitions: BTreeMap<i32, Offset>,
}

/// Offsets by topic name.
pub type OffsetsByTopic = BTreeMap<String, TopicOffsets>;

/// Partition numbers by topic name.
pub type Partitions = BTreeMap<String, BTreeSet<i32>>;

/// A group and its members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// Its phase, generation, assignor and leader.
    pub header: Header,
    /// Each member with its latest assignment.
    pub members: Vec<(Profile, Bytes)>,
}

/// A request that concerns one group.
#[derive(Debug)]
pub(super) enum Request {
    Join(Join),
    Synchronize(Synchronize),
    Heartbeat(Claim),
    Leave(Vec<Identity>),
    Commit(Claim, OffsetsByTopic),
    /// `None` asks for all offsets.
    Fetch(Option<Partitions>),
    DeleteOffsets(Partitions),
    Describe,
    Delete,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Done,
    Joined(Joined),
    Assigned(Header, Bytes),
    Removed(Vec<Code>),
    Offsets(OffsetsByTopic),
    /// The topics whose offsets were not deleted, because the group subscribes to them.
    Subscribed(BTreeSet<String>),
    Described(Description),
    Listed(Vec<(String, Header)>),
}

/// Pairs a reply with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handle(pub u64);
