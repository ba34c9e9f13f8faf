//! The values that a group's records contain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

/// What an entry of a table is assumed to take in memory, apart from its strings.
pub const ENTRY_BYTES: usize = 96;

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

    /// The approximate size of the member in memory, without its assignment.
    pub fn bytes(&self) -> usize {
        let Identity { member, instance } = &self.identity;
        let names = 2 * member.len() + instance.as_ref().map_or(0, String::len);
        let protocols =
            self.protocols.iter().map(|(name, bytes)| ENTRY_BYTES + name.len() + bytes.len());
        4 * ENTRY_BYTES + names + self.client_id.len() + protocols.sum::<usize>()
    }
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
