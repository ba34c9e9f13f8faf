//! Metadata: the brokers, and the leaders of partitions. It creates missing topics on request.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::admin::change_each;
use super::call::Call;
use super::describe_cluster::{cluster_id, write_brokers};
use super::operations;
use super::topic_changes::Changes;
use crate::brokers::{Cluster, GroupView};
use crate::caller::Caller;
use crate::error::Code;
use crate::topics::{Topic, check_name};
use crate::wire::{Decoded, Reader, Writer};

/// After this long, the cache answers: clients need leaders most while some group has none.
const REFRESH_TIME_MAX: Duration = Duration::from_millis(250);
/// The time limit if the cache cannot answer, and that for creating topics.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The most topics that one request creates. Clients ask again for the others.
const CREATIONS_MAX: usize = 1000;

type Found = Vec<(String, Result<Arc<Topic>, Code>)>;

#[derive(Debug)]
pub(super) struct Metadata {
    /// `None` asks for all topics.
    names: Option<Vec<String>>,
    may_create: bool,
    wants_cluster_operations: bool,
    wants_topic_operations: bool,
}

impl Call for Metadata {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let mut names = input.nullable_structs(Reader::string)?;
        if let Some(names) = &mut names {
            let mut seen = HashSet::new();
            names.retain(|name| seen.insert(name.clone()));
        }
        Ok(Metadata {
            names: names.filter(|names| input.version > 0 || !names.is_empty()),
            may_create: input.since(4, Reader::bool)?.unwrap_or(true),
            wants_cluster_operations: input.since(8, Reader::bool)?.unwrap_or(false),
            wants_topic_operations: input.since(8, Reader::bool)?.unwrap_or(false),
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut found = find(caller, self.names).await;
        if self.may_create && caller.app.options.creates_topics {
            create_missing(caller, &mut found).await;
        }
        let cluster = caller.app.brokers.cluster().await;
        // An empty list of topics would be a lie. Clients retry if there are no brokers either.
        let knows_nothing = found.is_empty() && !caller.app.topics.is_loaded();
        out.since(3, Writer::throttle_time);
        write_brokers(out, if knows_nothing { &[] } else { &cluster.brokers }, 1);
        out.since(2, |out| out.string(&cluster_id(caller)));
        out.since(1, |out| out.i32(cluster.controller));
        out.structs(&found, |out, (name, topic)| {
            out.i16(topic.as_ref().err().copied().unwrap_or(Code::None));
            out.string(name);
            let is_internal = false;
            out.since(1, |out| out.bool(is_internal));
            match topic {
                Ok(topic) => write_partitions(out, topic, &cluster),
                Err(_) => out.empty_array(),
            }
            let is_wanted = self.wants_topic_operations && topic.is_ok();
            let permitted = is_wanted.then(|| operations::on_topic(caller, name));
            out.since(8, |out| out.i32(permitted.unwrap_or(operations::OMITTED)));
        });
        let permitted = self.wants_cluster_operations.then(|| operations::on_cluster(caller));
        out.since(8, |out| out.i32(permitted.unwrap_or(operations::OMITTED)));
    }
}

async fn find(caller: &Caller, names: Option<Vec<String>>) -> Found {
    let topics = &caller.app.topics;
    let is_cached =
        topics.is_loaded() && names.iter().flatten().all(|name| topics.cached(name).is_some());
    let limit = if is_cached { REFRESH_TIME_MAX } else { WAIT_MAX };
    let missing = match timeout(limit, topics.refresh()).await {
        Ok(Ok(())) => Code::UnknownTopicOrPartition,
        _ => Code::LeaderNotAvailable,
    };
    let names = names.unwrap_or_else(|| {
        let all = topics.all_cached().into_iter().map(|topic| topic.name.clone());
        all.filter(|name| caller.sees_topic(name)).collect()
    });
    let look_up = |name: String| {
        let topic = match check_name(&name) {
            Err(failure) => Err(failure.code),
            Ok(()) if !caller.sees_topic(&name) => Err(Code::TopicAuthorizationFailed),
            Ok(()) => topics.cached(&name).ok_or(missing),
        };
        (name, topic)
    };
    names.into_iter().map(look_up).collect()
}

async fn create_missing(caller: &Caller, found: &mut Found) {
    let mut missing = Vec::from_iter(found.iter_mut());
    missing.retain(|(_, topic)| *topic == Err(Code::UnknownTopicOrPartition));
    let partitions = caller.app.options.partitions.try_into().unwrap_or(i32::MAX);
    let new = missing.iter().take(CREATIONS_MAX);
    let new = Vec::from_iter(new.map(|(name, _)| (name.clone(), Topic::new(name, partitions))));
    let changes = Changes { caller, is_dry_run: false };
    let results = timeout(WAIT_MAX, change_each(&new, |_, topic| changes.create(topic))).await;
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

fn write_partitions(out: &mut Writer, topic: &Topic, cluster: &Cluster) {
    let unknown = GroupView::default();
    out.structs(topic.logs.iter().zip(0..topic.partitions), |out, (log, index)| {
        let group = cluster.groups.get(usize::from(log.group().0)).unwrap_or(&unknown);
        let mut replicas = group.replicas.clone();
        if let Some(order) = topic.assignments.get(&index) {
            replicas.sort_by_key(|id| order.iter().position(|of| of == id).unwrap_or(usize::MAX));
        }
        let (offline, in_sync): (Vec<i32>, _) =
            replicas.iter().partition(|id| group.down.contains(id));
        out.i16(if group.leader.is_some() { Code::None } else { Code::LeaderNotAvailable });
        out.i32(index);
        out.i32(group.leader.unwrap_or(-1));
        let no_leader_epoch = -1;
        out.since(7, |out| out.i32(no_leader_epoch));
        out.array(replicas, Writer::i32);
        out.array(in_sync, Writer::i32);
        out.since(5, |out| out.array(offline, Writer::i32));
    });
}
