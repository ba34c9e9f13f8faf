//! DescribeLogDirs: the sizes of the partitions that this broker holds or leads.

use std::collections::HashMap;

use loggos_client::{ClientError, LogId};

use super::call::Call;
use super::replica_set::ReplicaSet;
use super::topic_lookup::{SelectedTopic, Selection};
use crate::caller::Caller;
use crate::error::Code;
use crate::topics::log_name;
use crate::wire::{Decoded, Reader, Writer};

/// A placeholder for the data directory, whose real path the gateway does not know.
const DIRECTORY: &str = "/loggos";

/// For each topic, the index of each partition and a value.
type ByPartition<T> = Vec<(String, Vec<(i32, T)>)>;

pub(super) struct DescribeLogDirs(Selection);

impl DescribeLogDirs {
    async fn own_logs(&self, caller: &Caller) -> ByPartition<LogId> {
        let (cluster, own) = (caller.app.brokers.cluster().await, caller.app.brokers.own_id());
        let logs_of = |SelectedTopic { name, topic, indexes }| {
            let topic = topic.ok()?;
            let logs = Vec::from_iter(indexes.into_iter().filter_map(|index| {
                let set = ReplicaSet::of(caller, &cluster, &topic, index)?;
                let is_own = set.replicas.contains(&own) || set.leader == Some(own);
                (is_own && caller.sees(&log_name(&name, index)))
                    .then_some((index, topic.log(index)?))
            }));
            (!logs.is_empty()).then_some((name, logs))
        };
        self.0.find(caller).await.into_iter().filter_map(logs_of).collect()
    }

    async fn sizes(&self, caller: &Caller) -> Result<ByPartition<u64>, ClientError> {
        caller.app.topics.refresh().await?;
        let topics = self.own_logs(caller).await;
        let logs = Vec::from_iter(topics.iter().flat_map(|(_, logs)| logs).map(|(_, log)| *log));
        let found = caller.app.client.tier().logs(&logs).await?;
        let bytes: HashMap<_, _> = found.iter().map(|of| (LogId(of.log), of.local_bytes)).collect();
        let size = |(index, log)| (index, bytes.get(&log).copied().unwrap_or(0));
        Ok(topics
            .into_iter()
            .map(|(name, logs)| (name, logs.into_iter().map(size).collect()))
            .collect())
    }
}

/// The size and the free space of the disk, if this broker is part of a node.
async fn disk_bytes(caller: &Caller) -> Option<[i64; 2]> {
    let status = caller.app.client.status_of_node(caller.app.options.own_node?).await.ok()?;
    Some([status.resources.disk_bytes? as i64, status.resources.disk_free_bytes? as i64])
}

impl Call for DescribeLogDirs {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Selection::decode(input).map(DescribeLogDirs)
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let (sizes, disk) = tokio::join!(self.sizes(caller), disk_bytes(caller));
        out.throttle_time();
        out.since(3, |out| out.i16(Code::None));
        out.structs([sizes], |out, sizes| {
            out.i16(if sizes.is_ok() { Code::None } else { Code::RequestTimedOut });
            out.string(DIRECTORY);
            out.structs(sizes.unwrap_or_default(), |out, (name, partitions)| {
                out.string(&name);
                out.structs(partitions, |out, (index, bytes)| {
                    let (lag, is_being_moved) = (0, false);
                    out.i32(index);
                    out.i64(bytes as i64);
                    out.i64(lag);
                    out.bool(is_being_moved);
                });
            });
            for bytes in disk.unwrap_or([-1; 2]) {
                out.since(4, |out| out.i64(bytes));
            }
        });
    }
}
