//! The requests that a coordinator serves and its replies, independent of Kafka's versions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
pub use loggos_gateway_common::kafka::groups::{
    Header, Identity, Offset, OffsetsByTopic, Partitions, Profile, State, TopicOffsets,
};
use loggos_protocol::transaction::Transactor;

pub use super::claim::Claim;
use super::consumer_messages::{ConsumerGroup, Heartbeat, Instructions};
use crate::error::Code;

/// A JoinGroup request, which asks to join a consumer group's next generation.
#[derive(Clone, Debug)]
pub struct Join {
    /// The member's identity, timeouts and subscriptions.
    pub profile: Profile,
    /// The kind of group that the member expects, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// Whether the client understands [`Joined::MemberIdRequired`].
    pub accepts_id_first: bool,
}

/// The reply to a [`Join`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Joined {
    /// The client must join again with this id. The extra round trip ensures that a lost reply
    /// leaves no orphaned member.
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

/// A SyncGroup request, which asks for the member's assignment.
#[derive(Clone, Debug, Default)]
pub struct Synchronize {
    /// The sender and its generation.
    pub claim: Claim,
    /// The protocol type that the sender expects, such as `consumer`, if the request has one.
    pub protocol_type: Option<String>,
    /// The assignor that the sender expects, if the request has one.
    pub protocol: Option<String>,
    /// The assignments by member id. They are ignored unless the sender is the leader.
    pub assignments: BTreeMap<String, Bytes>,
}

/// A consumer group and its members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The group's phase, generation, assignor and leader.
    pub header: Header,
    /// Each member with its latest assignment.
    pub members: Vec<(Profile, Bytes)>,
}

/// A request that concerns one consumer group.
#[derive(Debug)]
pub(super) enum Request {
    Join(Join),
    Synchronize(Synchronize),
    Heartbeat(Claim),
    ConsumerHeartbeat(Box<Heartbeat>),
    Leave(Vec<Identity>),
    Commit(Claim, OffsetsByTopic),
    /// Stores the offsets of those partitions that have none, whoever the members are.
    FillIn(OffsetsByTopic),
    CommitInTransaction(Claim, OffsetsByTopic, Transactor),
    /// Reads the committed offsets of these partitions, or of all partitions if `None`.
    Fetch(Option<Partitions>),
    /// Like `Fetch`, but also returns the partitions that have pending offsets.
    FetchStable(Option<Partitions>),
    DeleteOffsets(Partitions),
    Describe,
    DescribeConsumers,
    Delete,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Done,
    Joined(Joined),
    Assigned(Header, Bytes),
    Instructed(Instructions),
    Removed(Vec<Code>),
    Offsets(OffsetsByTopic),
    StableOffsets(OffsetsByTopic, Partitions),
    /// The reply to `DeleteOffsets`: the topics that the group subscribes to, whose offsets are
    /// kept.
    Subscribed(BTreeSet<String>),
    Described(Description),
    Consumers(ConsumerGroup),
    Listed(Vec<(String, Header)>),
}

/// Pairs a reply with its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Handle(pub u64);
