//! DescribeTopicPartitions: the partitions of topics, in pages.

use std::collections::BTreeSet;

use super::call::Call;
use super::operations;
use super::replica_set::ReplicaSet;
use super::topic_lookup::{TopicKey, find, identify};
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader, Writer};

/// The maximum number of partitions per response, equal to Kafka's default.
const PAGE_PARTITIONS_MAX: i32 = 2000;

pub(super) struct DescribeTopicPartitions {
    /// The topics to describe. An empty set means all topics.
    names: BTreeSet<String>,
    partitions_max: usize,
    /// The topic and the partition with which the page begins.
    cursor: (String, i32),
}

impl Call for DescribeTopicPartitions {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let names = input.structs(Reader::string)?.into_iter().collect();
        let partitions_max = input.i32()?.clamp(1, PAGE_PARTITIONS_MAX) as usize;
        let has_cursor = input.i8()? >= 0;
        let cursor = if has_cursor { (input.string()?, input.i32()?) } else { Default::default() };
        Ok(Self { names, partitions_max, cursor })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let keys = Vec::from_iter(self.names.into_iter().map(TopicKey::Name));
        let mut found = find(caller, (!keys.is_empty()).then_some(keys)).await;
        if found.is_empty() && !caller.app.topics.is_loaded() {
            // The response has no top-level error code, and an empty list would mean that no topics
            // exist.
            found.push((TopicKey::Name(self.cursor.0.clone()), Err(Code::LeaderNotAvailable)));
        }
        let cluster = caller.app.brokers.cluster().await;
        let (mut page, mut room, mut next) = (Vec::new(), self.partitions_max, None);
        for (key, topic) in &found {
            let (code, name, id) = identify(key, topic);
            let Some(name) = name.filter(|name| **name >= *self.cursor.0) else { continue };
            let first = if name == self.cursor.0 { self.cursor.1.max(0) } else { 0 };
            let place = |index| ReplicaSet::of(caller, &cluster, topic.as_ref().ok()?, index);
            let mut rest = (first..i32::MAX).map_while(place);
            let sets = Vec::from_iter(rest.by_ref().take(room));
            room -= sets.len();
            next = rest.next().map(|set| (name, set.index));
            if next.is_none() || !sets.is_empty() {
                page.push((code, name, id, sets));
            }
            if next.is_some() {
                break;
            }
        }
        out.throttle_time();
        out.structs(page, |out, (code, name, id, sets)| {
            out.i16(code);
            out.string(name);
            out.uuid(id);
            out.bool(false); // No topic is internal.
            out.structs(sets, write_partition);
            let permitted = (code == Code::None).then(|| operations::on_topic(caller, name));
            out.i32(permitted.unwrap_or(operations::OMITTED));
        });
        write_cursor(out, next);
    }
}

fn write_partition(out: &mut Writer, set: ReplicaSet) {
    set.write(out, 0);
    out.empty_array(); // Eligible leader replicas.
    out.empty_array(); // Last known eligible leader replicas.
    out.array(set.offline, Writer::i32);
}

fn write_cursor(out: &mut Writer, cursor: Option<(&str, i32)>) {
    let Some((name, index)) = cursor else { return out.i8(-1) };
    out.i8(1);
    out.string(name);
    out.i32(index);
    out.tags();
}
