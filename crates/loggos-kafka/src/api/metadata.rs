//! Metadata: the brokers, and the leaders of partitions. It creates missing topics on request.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::timeout;

use super::admin::change_each;
use super::call::Call;
use super::describe_cluster::{cluster_id, write_brokers};
use super::operations;
use super::replica_set::ReplicaSet;
use super::topic_changes::Changes;
use super::topic_lookup::{Found, TopicKey, find, identify};
use crate::caller::Caller;
use crate::error::Code;
use crate::topics::new_topic;
use crate::wire::{Decoded, Reader, Writer};

const CREATION_TIME_MAX: Duration = Duration::from_secs(3);
/// The most topics that one request creates. Clients ask again for the others.
const CREATIONS_MAX: usize = 1000;
/// Kafka's internal topics are never auto-created. Monitoring tools would conclude from an empty
/// `__consumer_offsets` that there are no consumer groups.
const KAFKA_INTERNAL_TOPICS: [&str; 2] = ["__consumer_offsets", "__transaction_state"];

/// The versions that report the permitted operations on the cluster.
const WITH_CLUSTER_OPERATIONS: RangeInclusive<i16> = 8..=10;

fn read_key(input: &mut Reader) -> Decoded<TopicKey> {
    let id = input.since(10, Reader::uuid)?.unwrap_or(0);
    let name = input.nullable_string()?.unwrap_or_default();
    let is_id = input.version >= 12 && id != 0 && name.is_empty();
    Ok(if is_id { TopicKey::Id(id) } else { TopicKey::Name(name) })
}

#[derive(Debug)]
pub(super) struct Metadata {
    /// The requested topics, or `None` for all topics.
    keys: Option<Vec<TopicKey>>,
    may_create: bool,
    wants_cluster_operations: bool,
    wants_topic_operations: bool,
}

impl Call for Metadata {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let mut keys = input.nullable_structs(read_key)?;
        if let Some(keys) = &mut keys {
            let mut seen = HashSet::new();
            keys.retain(|key| seen.insert(key.clone()));
        }
        Ok(Metadata {
            keys: keys.filter(|keys| input.version > 0 || !keys.is_empty()),
            may_create: input.since(4, Reader::bool)?.unwrap_or(true),
            wants_cluster_operations: WITH_CLUSTER_OPERATIONS.contains(&input.version)
                && input.bool()?,
            wants_topic_operations: input.since(8, Reader::bool)?.unwrap_or(false),
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut found = find(caller, self.keys).await;
        if self.may_create && caller.app.options.creates_topics {
            create_missing(caller, &mut found).await;
        }
        // A restored topic has no leader without an epoch, and some calls of librdkafka fail on
        // that.
        let is_restored = found.iter().flat_map(|(_, it)| it).any(|it| it.leader_epoch_min() > 0);
        caller.app.brokers.wait_for_claims(is_restored).await;
        let cluster = caller.app.brokers.cluster().await;
        // Until the catalog is loaded, an empty topic list would be misleading. Send an empty
        // broker list too, which makes clients retry.
        let knows_nothing = found.is_empty() && !caller.app.topics.is_loaded();
        out.since(3, Writer::throttle_time);
        write_brokers(out, if knows_nothing { &[] } else { &cluster.brokers }, caller.listener, 1);
        out.since(2, |out| out.string(&cluster_id(caller)));
        out.since(1, |out| out.i32(cluster.controller));
        out.structs(&found, |out, (key, topic)| {
            let (code, name, id) = identify(key, topic);
            out.i16(code);
            out.nullable_string(name);
            // librdkafka needs the id to accept that a re-created topic has fewer partitions.
            out.since(10, |out| out.uuid(id));
            let is_internal = false;
            out.since(1, |out| out.bool(is_internal));
            let place = |index| ReplicaSet::of(caller, &cluster, topic.as_ref().ok()?, index);
            out.structs(Vec::from_iter((0..).map_while(place)), |out, set| {
                set.write(out, 7);
                out.since(5, |out| out.array(set.offline, Writer::i32));
            });
            let wanted = topic.as_ref().ok().filter(|_| self.wants_topic_operations);
            let permitted = wanted.map(|topic| operations::on_topic(caller, &topic.name));
            out.since(8, |out| out.i32(permitted.unwrap_or(operations::OMITTED)));
        });
        if WITH_CLUSTER_OPERATIONS.contains(&out.version) {
            let permitted = self.wants_cluster_operations.then(|| operations::on_cluster(caller));
            out.i32(permitted.unwrap_or(operations::OMITTED));
        }
    }
}

async fn create_missing(caller: &Caller, found: &mut Found) {
    let missing = Vec::from_iter(found.iter_mut().filter_map(|entry| match entry {
        (TopicKey::Name(name), topic @ Err(Code::UnknownTopicOrPartition))
            if !KAFKA_INTERNAL_TOPICS.contains(&name.as_str()) =>
        {
            Some((&*name, topic))
        }
        _ => None,
    }));
    let partitions = caller.app.options.partitions.try_into().unwrap_or(i32::MAX);
    let new = missing.iter().take(CREATIONS_MAX);
    let new = Vec::from_iter(new.map(|&(name, _)| (name.clone(), new_topic(name, partitions))));
    let changes = Changes::of(caller, false);
    let results =
        timeout(CREATION_TIME_MAX, change_each(&new, |_, topic| changes.create(topic))).await;
    let results: HashMap<_, _> = results.into_iter().flatten().collect();
    for (name, topic) in missing {
        *topic = caller.app.topics.cached(name).ok_or(match results.get(name).map(Code::of) {
            Some(
                code @ (Code::TopicAuthorizationFailed
                | Code::PolicyViolation
                | Code::InvalidPartitions),
            ) => code,
            _ => Code::LeaderNotAvailable,
        });
    }
}
