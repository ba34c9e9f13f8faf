//! The requests and replies of the consumer protocol, independent of Kafka's versions.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use loggos_gateway_common::kafka::groups::{Header, Profile};

use super::claim::Claim;

/// The epoch with which a member joins.
pub const JOINING: i32 = 0;
/// The epoch with which a member leaves.
pub const LEAVING: i32 = -1;
/// The epoch with which a static member leaves its partitions to its successor.
pub const RESTARTING: i32 = -2;

/// A strategy for dividing partitions among members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignor {
    /// Gives each member a contiguous range of each topic, which keeps equal numbers together.
    Range,
    /// Evens out the members' totals, and moves as few partitions as it can.
    #[default]
    Uniform,
}

impl Assignor {
    /// Kafka's name for the assignor.
    pub fn name(self) -> &'static str {
        match self {
            Assignor::Range => "range",
            Assignor::Uniform => "uniform",
        }
    }

    /// The assignor with this name.
    pub fn named(name: &str) -> Option<Assignor> {
        [Assignor::Range, Assignor::Uniform].into_iter().find(|assignor| assignor.name() == name)
    }
}

/// The topics that a member wants to consume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The topics that it lists, which need not exist.
    pub names: BTreeSet<String>,
    /// A regular expression for further topics, or empty.
    pub pattern: String,
}

/// A topic that matches a [`Subscription`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscribedTopic {
    /// The id, which differs from that of an earlier topic of the same name.
    pub id: u128,
    /// The name under which the topic's offsets are committed.
    pub name: Arc<str>,
    /// How many partitions it has.
    pub partitions: i32,
}

/// One partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The id by which heartbeats refer to the topic.
    pub topic_id: u128,
    /// The partition's number within its topic, from 0.
    pub index: i32,
    /// The name by which commits refer to the topic.
    pub topic: Arc<str>,
}

impl Partition {
    /// Splits sorted partitions into one slice for each topic.
    pub(crate) fn by_topic(sorted: &[Partition]) -> Vec<&[Partition]> {
        sorted.chunk_by(|one, other| one.topic_id == other.topic_id).collect()
    }
}

/// The topics that the sender of a heartbeat may see.
pub trait Catalog: Debug + Send + Sync {
    /// A number that rises whenever the topics may have changed.
    fn revision(&self) -> u64;

    /// The patterns of the sender's access token. Senders with equal scopes see the same topics.
    fn scope(&self) -> &[String];

    /// The visible topics that match the subscription, sorted by id.
    fn resolve(&self, subscription: &Subscription) -> Vec<SubscribedTopic>;
}

/// The timeouts of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeouts {
    /// The time between two heartbeats.
    pub heartbeat: Duration,
    /// How long the member may go without a heartbeat.
    pub session: Duration,
    /// How long the member may take to release a revoked partition.
    pub rebalance: Duration,
}

/// The settings in a heartbeat. `None` means that a setting is unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// The member's timeouts, which it must send when it joins.
    pub timeouts: Option<Timeouts>,
    /// The topics that the member lists by name.
    pub names: Option<BTreeSet<String>>,
    /// The member's regular expression, or empty to remove it.
    pub pattern: Option<String>,
    /// The assignor that the member votes for.
    pub assignor: Option<Assignor>,
    /// The member's `client.rack`, which is only reported.
    pub rack: Option<String>,
}

/// Partitions by topic id and number.
pub type Owned = BTreeSet<(u128, i32)>;

/// The request with which a member joins, stays or leaves.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    /// The sender and its epoch, or one of [`JOINING`], [`LEAVING`] and [`RESTARTING`].
    pub claim: Claim,
    /// The `client.id` of the sender's configuration.
    pub client_id: String,
    /// The IP address that the sender connected from.
    pub host: String,
    /// The settings that have changed since the last heartbeat.
    pub changes: Changes,
    /// The partitions that the sender consumes, if they have changed.
    pub owned: Option<Owned>,
    /// The topics that the sender may see.
    pub catalog: Arc<dyn Catalog>,
}

/// The reply to a [`Heartbeat`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Instructions {
    /// The member's id, which the coordinator has chosen if the member did not.
    pub member: String,
    /// The epoch for the member's next requests.
    pub epoch: i32,
    /// When to send the next heartbeat.
    pub interval: Duration,
    /// The sorted partitions that the member may consume. `None` if it already knows them.
    pub partitions: Option<Vec<Partition>>,
}

/// A member of a consumer group that uses the consumer protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerDescription {
    /// The member's ids and address.
    pub profile: Profile,
    /// The topics that it has asked for.
    pub subscription: Subscription,
    /// The `client.rack` of its configuration.
    pub rack: Option<String>,
    /// The epoch of the last change to its partitions.
    pub epoch: i32,
    /// The sorted partitions that it may consume.
    pub assigned: Vec<Partition>,
    /// The sorted partitions that it will have when the rebalance is over.
    pub target: Vec<Partition>,
}

/// A consumer group that uses the consumer protocol, with its members.
pub type ConsumerGroup = (Header, Vec<ConsumerDescription>);
