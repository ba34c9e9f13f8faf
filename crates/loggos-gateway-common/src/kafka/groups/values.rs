//! The values that a consumer group's records contain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

/// The estimated memory use of one map or list entry, excluding its strings.
pub const ENTRY_BYTES: usize = 96;

/// The phase of a consumer group's rebalance protocol. The discriminants are persisted, so they
/// must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The group has no members.
    #[default]
    Empty = 0,
    /// The coordinator waits for the members to join again.
    PreparingRebalance = 1,
    /// A generation has begun, and the coordinator waits for its leader's assignment.
    CompletingRebalance = 2,
    /// The leader has sent the assignments, and no rebalance is in progress.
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

/// The state of a consumer group, apart from its members and offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The phase of the rebalance protocol.
    pub state: State,
    /// The generation number, which increases each time a rebalance completes its join phase.
    pub generation: i32,
    /// The kind of group, such as `consumer` or `connect`. Empty if it never had a member.
    pub protocol_type: String,
    /// The assignor that the generation uses.
    pub protocol: String,
    /// The id of the member that computes the assignment.
    pub leader: String,
}

/// The ids that identify a consumer group member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The member id that the coordinator issued. Empty in a member's first join request.
    pub member: String,
    /// The `group.instance.id` of a static member, which survives its restarts.
    pub instance: Option<String>,
}

/// A consumer group member's identity, timeouts and subscriptions, from its JoinGroup request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// The member id, and the instance id of a static member.
    pub identity: Identity,
    /// The `client.id` of the member's configuration.
    pub client_id: String,
    /// The IP address that the member connected from.
    pub host: String,
    /// How long the member may go without a heartbeat before it is removed.
    pub session_timeout: Duration,
    /// How long the member may take to rejoin during a rebalance.
    pub rebalance_timeout: Duration,
    /// The member's assignors in order of preference, each with an opaque subscription.
    pub protocols: Vec<(String, Bytes)>,
}

impl Profile {
    /// The member's subscription for this assignor, if it supports the assignor.
    pub fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, bytes)| bytes)
    }

    /// The approximate size of the member in memory, without its assignment.
    pub fn bytes(&self) -> usize {
        let Identity { member, instance } = &self.identity;
        let names = 2 * member.len() + instance.as_ref().map_or(0, String::len);
        let protocols =
            self.protocols.iter().map(|(name, bytes)| ENTRY_BYTES + name.len() + bytes.len());
        4 * ENTRY_BYTES + names + self.client_id.len() + protocols.sum::<usize>()
    }
}

/// A consumer group's committed position in one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offset {
    /// The position of the next record to consume.
    pub offset: i64,
    /// The leader epoch that the client sent with the commit, or -1.
    pub leader_epoch: i32,
    /// An opaque string that the client committed with the offset.
    pub metadata: String,
}

/// A consumer group's offsets in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOffsets {
    /// The topic's id, which distinguishes it from earlier and later topics of the same name.
    pub topic_id: u128,
    /// The offsets by partition.
    pub partitions: BTreeMap<i32, Offset>,
}

/// Offsets by topic name.
pub type OffsetsByTopic = BTreeMap<String, TopicOffsets>;

/// Partition numbers by topic name.
pub type Partitions = BTreeMap<String, BTreeSet<i32>>;

pub(super) fn topic_bytes(name: &str) -> usize {
    6 * ENTRY_BYTES + name.len()
}

pub(super) fn offset_bytes(offset: &Offset) -> usize {
    ENTRY_BYTES + offset.metadata.len()
}
