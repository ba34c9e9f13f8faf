//! CreateTopics. Every member of a Paxos group holds all its partitions, so the replicas that a
//! client asks for are only checked: the groups must be large enough for them.

use std::collections::BTreeSet;

use super::admin::{change_each, write_result};
use super::alter_configs::read_values;
use super::call::Call;
use super::describe_configs::topic_entries;
use super::topic_changes::{Changes, admin_failure};
use crate::brokers::Cluster;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::settings::{self, Edit};
use crate::topics::{Topic, new_topic};
use crate::wire::{Decoded, Reader, Writer};

#[derive(Debug)]
pub(super) struct CreateTopics {
    topics: Vec<(String, NewTopic)>,
    is_dry_run: bool,
}

#[derive(Debug)]
struct NewTopic {
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    assignments: Vec<(i32, Vec<i32>)>,
    settings: Vec<Edit>,
}

pub(super) fn check_assignment(replicas: &[i32], cluster: &Cluster) -> Result<(), Failure> {
    let known = BTreeSet::from_iter(replicas.iter().filter(|id| cluster.knows(**id)));
    if known.is_empty() || known.len() < replicas.len() {
        let why = "a partition's replicas must be distinct brokers of this cluster";
        return Err(Code::InvalidReplicaAssignment.because(why));
    }
    Ok(())
}

impl NewTopic {
    fn check_replicas(&self, cluster: &Cluster) -> Result<(), Failure> {
        if cluster.members().is_empty() {
            return Err(Code::RequestTimedOut.because("the cluster does not answer"));
        }
        // Witnesses count, but gateways and the nodes outside a group add nothing to its safety.
        let members = cluster.groups.first().map_or(0, |view| view.members.len());
        let size = cluster.replication_factor().max(members);
        if self.replication_factor.is_some_and(|factor| factor < 1 || factor as usize > size) {
            let why = format!("the replication factor must be -1, or from 1 to {size} here");
            return Err(Code::InvalidReplicationFactor.because(why));
        }
        let has_counts = self.partitions.is_some() || self.replication_factor.is_some();
        if has_counts && !self.assignments.is_empty() {
            let why = "with assigned replicas, partitions and replication factor must be -1";
            return Err(Code::InvalidRequest.because(why));
        }
        self.assignments.iter().try_for_each(|(_, replicas)| check_assignment(replicas, cluster))
    }

    async fn create(
        &self,
        name: &str,
        caller: &Caller,
        changes: Changes<'_>,
        cluster: &Cluster,
    ) -> Result<Topic, Failure> {
        self.check_replicas(cluster)?;
        let default = caller.app.options.partitions.try_into().unwrap_or(i32::MAX);
        let mut topic = new_topic(name, self.partitions.unwrap_or(default));
        if !self.assignments.is_empty() {
            topic.partitions = self.assignments.len() as i32;
            topic.assignments = self.assignments.iter().cloned().collect();
            if !topic.assignments.keys().copied().eq(0..topic.partitions) {
                let why = "partitions must be numbered consecutively from 0";
                return Err(Code::InvalidReplicaAssignment.because(why));
            }
        }
        topic.settings = settings::edited(topic.settings, settings::OF_TOPICS, &self.settings)?;
        topic.inherited = caller.app.topics.defaults().await.map_err(admin_failure)?;
        changes.create(&topic).await?;
        Ok(topic)
    }
}

impl Call for CreateTopics {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = input.structs(|input| {
            let name = input.string()?;
            let topic = NewTopic {
                partitions: Some(input.i32()?).filter(|count| *count != -1),
                replication_factor: Some(input.i16()?).filter(|factor| *factor != -1),
                assignments: input
                    .structs(|input| Ok((input.i32()?, input.array(Reader::i32)?)))?,
                settings: read_values(input)?,
            };
            Ok((name, topic))
        })?;
        let _timeout_ms = input.i32()?;
        Ok(CreateTopics { topics, is_dry_run: input.since(1, Reader::bool)?.unwrap_or(false) })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let cluster = caller.app.brokers.cluster().await;
        let changes = Changes::of(caller, self.is_dry_run);
        let results =
            change_each(&self.topics, |name, topic| topic.create(name, caller, changes, &cluster))
                .await;
        let has_tier = out.version >= 5 && caller.app.topics.has_tier().await == Ok(true);
        out.since(2, Writer::throttle_time);
        out.structs(results, |out, (name, result)| {
            out.string(name);
            out.since(7, |out| out.uuid(result.as_ref().map_or(0, |topic| topic.id)));
            write_result(out, &result, 1);
            out.since(5, |out| {
                let topic = result.as_ref().ok();
                out.i32(topic.map_or(-1, |topic| topic.partitions));
                out.i16(topic.map_or(-1, |_| cluster.replication_factor() as i16));
                let shown = topic.filter(|topic| caller.sees_settings_of(topic));
                let entries = shown.map(|topic| topic_entries(topic, has_tier)).unwrap_or_default();
                out.structs(entries, |out, entry| entry.write_summary(out));
            });
        });
    }
}
