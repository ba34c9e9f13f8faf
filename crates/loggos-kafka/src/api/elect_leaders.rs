//! ElectLeaders: only reports whether each partition has the requested leader. It starts no
//! election, because each Paxos group elects its leader and returns to its preferred leader
//! automatically.

use super::admin::write_result;
use super::call::Call;
use super::operations::require_admin;
use super::replica_set::ReplicaSet;
use super::topic_lookup::{SelectedTopic, Selection};
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Malformed, Reader, Writer};

pub(super) struct ElectLeaders {
    /// Whether the client asks for the preferred leader, as opposed to any leader.
    wants_preferred: bool,
    partitions: Selection,
}

impl ElectLeaders {
    fn outcome(&self, set: Option<ReplicaSet>) -> Failure {
        let Some(ReplicaSet { leader, replicas, .. }) = set else {
            return Code::UnknownTopicOrPartition.because("there is no such partition");
        };
        let unavailable = if self.wants_preferred {
            Code::PreferredLeaderNotAvailable
        } else {
            Code::EligibleLeadersNotAvailable
        };
        match leader {
            None => unavailable.because("only a quorum can elect a leader"),
            Some(leader)
                if self.wants_preferred && replicas.iter().skip(1).any(|id| *id == leader) =>
            {
                unavailable.because("partitions share their group's leader: see `loggos lead`")
            }
            Some(_) => Code::ElectionNotNeeded.because("the partition has its leader"),
        }
    }
}

impl Call for ElectLeaders {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let wants_preferred = match input.since(1, Reader::i8)? {
            None | Some(0) => true,
            Some(1) => false,
            Some(_) => return Err(Malformed("the type of an election is unknown")),
        };
        Ok(ElectLeaders { wants_preferred, partitions: Selection::decode(input)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let (permitted, cluster) = (require_admin(caller), caller.app.brokers.cluster().await);
        let topics = self.partitions.find(caller).await;
        out.throttle_time();
        out.since(1, |out| out.i16(Code::of(&permitted)));
        out.structs(topics, |out, SelectedTopic { name, topic, indexes }| {
            let elect = |index| -> Result<(), Failure> {
                permitted.clone()?;
                let topic =
                    topic.as_ref().map_err(|code| code.because("the topic was not found"))?;
                Err(self.outcome(ReplicaSet::of(caller, &cluster, topic, index)))
            };
            let mut results =
                Vec::from_iter(indexes.into_iter().map(|index| (index, elect(index))));
            if self.partitions.0.is_none() {
                results.retain(|(_, result)| Code::of(result) != Code::ElectionNotNeeded);
            }
            out.string(&name);
            out.structs(results, |out, (index, result)| {
                out.i32(index);
                write_result(out, &result, 0);
            });
        });
    }
}
