//! CreatePartitions: adds partitions to topics.

use super::admin::{change_each, write_result};
use super::call::Call;
use super::create_topics::check_assignment;
use super::topic_changes::{Change, Changes};
use crate::brokers::Cluster;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::topics::Topic;
use crate::wire::{Decoded, Reader, Writer};

#[derive(Debug)]
pub(super) struct CreatePartitions {
    topics: Vec<(String, Growth)>,
    is_dry_run: bool,
}

#[derive(Debug)]
struct Growth {
    /// The number of old and new partitions together.
    partitions: i32,
    /// The replicas of each new partition. Empty if the client lets the broker choose them.
    assignments: Vec<Vec<i32>>,
}

impl Growth {
    fn apply(&self, topic: &mut Topic, cluster: &Cluster) -> Result<(), Failure> {
        let added = topic.partitions..self.partitions;
        if added.is_empty() {
            let why = format!("the topic already has {} partitions", topic.partitions);
            return Err(Code::InvalidPartitions.because(why));
        }
        if !self.assignments.is_empty() && self.assignments.len() != added.len() {
            let why = format!("each of the {} new partitions needs one assignment", added.len());
            return Err(Code::InvalidReplicaAssignment.because(why));
        }
        self.assignments.iter().try_for_each(|replicas| check_assignment(replicas, cluster))?;
        topic.assignments.extend(added.zip(self.assignments.iter().cloned()));
        topic.partitions = self.partitions;
        Ok(())
    }
}

impl Call for CreatePartitions {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = input.structs(|input| {
            let (name, partitions) = (input.string()?, input.i32()?);
            let assignments = input.nullable_structs(|input| input.array(Reader::i32))?;
            Ok((name, Growth { partitions, assignments: assignments.unwrap_or_default() }))
        })?;
        let _timeout_ms = input.i32()?;
        Ok(CreatePartitions { topics, is_dry_run: input.bool()? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let cluster = &caller.app.brokers.cluster().await;
        let changes = Changes::of(caller, self.is_dry_run);
        let results = change_each(&self.topics, |name, growth| {
            let mut is_retry = false;
            changes.alter(Change::Grow, name, move |topic| {
                // On a retry, the earlier attempt may have succeeded and only looked like a
                // conflict because another change followed it.
                let is_done = is_retry && topic.partitions == growth.partitions;
                is_retry = true;
                if is_done { Ok(()) } else { growth.apply(topic, cluster) }
            })
        });
        out.throttle_time();
        out.structs(results.await, |out, (name, result)| {
            out.string(name);
            write_result(out, &result, 0);
        });
    }
}
