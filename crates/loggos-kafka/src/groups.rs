//! Consumer groups and their committed offsets.
//!
//! A group's name assigns it to one of a fixed number of *shards*. Each shard has a log, and the
//! gateway at that log's leader is its coordinator. Apart from [`report`] and [`rewind_offsets`],
//! the public items exist for the simulator.

mod adoption;
mod claim;
mod consumer_messages;
mod consumers;
mod coordinator;
mod driver;
mod expiry;
mod group;
mod members;
mod membership;
mod messages;
mod offsets;
mod rewind;
pub(crate) mod seek;
mod settings;
mod shard;
mod stand_in;
mod step;
mod store;
#[cfg(test)]
mod tests;

pub use consumer_messages::{
    Assignor, Catalog, Changes, ConsumerDescription, ConsumerGroup, Heartbeat, Instructions,
    JOINING, LEAVING, Owned, Partition, RESTARTING, SubscribedTopic, Subscription, Timeouts,
};
pub(crate) use consumers::{state_name, uses_consumer_protocol};
pub(crate) use coordinator::NAME_BYTES_MAX;
pub use driver::Ownership;
pub use loggos_gateway_common::kafka::group_report as report;
pub(crate) use loggos_gateway_common::kafka::groups::{METADATA_BYTES_MAX, scope_name};
pub use messages::{
    Claim, Description, Header, Identity, Join, Joined, Offset, OffsetsByTopic, Partitions,
    Profile, State, Synchronize, TopicOffsets,
};
pub use rewind::rewind_offsets;
pub use settings::Settings;
pub use shard::Shard;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::future::try_join_all;
use loggos_budget::Budget;
use loggos_client::{Client, GroupId};
use loggos_gateway_common::kafka::groups::{SHARDS, log_name, shard_of};

use crate::brokers::{Broker, Brokers};
use crate::error::Code;

/// This gateway's coordinator for each shard.
pub(crate) struct Groups {
    brokers: Arc<Brokers>,
    /// Each shard, with the Paxos group that holds its log.
    shards: Vec<(GroupId, Shard)>,
    /// Set by the first consumer group request. Until then no shard's log is taken over, because a
    /// restore may still be writing it.
    is_wanted: Arc<AtomicBool>,
}

impl Groups {
    pub(crate) fn start(
        client: Client,
        brokers: Arc<Brokers>,
        count: u16,
        memory: &Budget,
    ) -> Arc<Groups> {
        // Together, the shards may take an eighth of the process's memory.
        let mut settings = Settings::default();
        settings.bytes_max = settings.bytes_max.min(memory.bytes_max() / 2 / SHARDS);
        let is_wanted = Arc::new(AtomicBool::new(false));
        let shards = Vec::from_iter((0..SHARDS).map(log_name).map(|name| {
            let (home, brokers) = (GroupId::of_log_name(&name, count), brokers.clone());
            let is_wanted = is_wanted.clone();
            let is_owner = Arc::new(move || {
                Some(
                    is_wanted.load(Ordering::Relaxed)
                        && brokers.leader_of(home)?.id == brokers.own_id(),
                )
            });
            let nonce = u128::from(RandomState::new().hash_one(&name)) << 64;
            (home, Shard::start(client.clone(), name, settings.clone(), is_owner, nonce))
        }));
        Arc::new(Groups { brokers, shards, is_wanted })
    }

    pub(crate) fn shard(&self, group: &str) -> &Shard {
        self.is_wanted.store(true, Ordering::Relaxed);
        &self.shards[shard_of(group)].1
    }

    /// The Paxos group that stores a consumer group.
    pub(crate) fn home(&self, group: &str) -> GroupId {
        self.shards[shard_of(group)].0
    }

    pub(crate) fn coordinator(&self, group: &str) -> Option<Broker> {
        self.brokers.leader_of(self.home(group))
    }

    pub(crate) fn is_coordinator(&self, group: &str) -> bool {
        self.coordinator(group).is_some_and(|broker| broker.id == self.brokers.own_id())
    }

    /// Lists the consumer groups that this gateway coordinates. Clients ask every broker.
    pub(crate) async fn list(&self) -> Result<Vec<(String, Header)>, Code> {
        self.is_wanted.store(true, Ordering::Relaxed);
        self.brokers.ensure_registered().await;
        let mut lists = Vec::new();
        for (home, shard) in &self.shards {
            let leader = self.brokers.leader_of(*home).ok_or(Code::CoordinatorNotAvailable)?;
            lists.extend((leader.id == self.brokers.own_id()).then(|| shard.list()));
        }
        Ok(try_join_all(lists).await.or(Err(Code::CoordinatorLoadInProgress))?.concat())
    }
}
