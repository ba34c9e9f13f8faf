//! DescribeQuorum: reports Paxos group 0 in place of Kafka's metadata quorum. Its offsets are
//! slots.

use std::time::UNIX_EPOCH;

use loggos_client::{ClientError, MemberRole, NodeId, NodeStatus};
use loggos_protocol::MemberStatus;

use super::admin::write_result;
use super::call::Call;
use super::topic_changes::admin_failure;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

const METADATA_TOPIC: &str = "__cluster_metadata";

pub(super) struct DescribeQuorum {
    names_metadata_partition: bool,
}

/// Returns the status of the leader of Paxos group 0. Only the leader knows the other members'
/// progress.
async fn leader_status(caller: &Caller) -> Result<NodeStatus, ClientError> {
    let status = caller.app.client.status().await?;
    match status.leader {
        Some(leader) if leader == status.node => Ok(status),
        Some(leader) => caller.app.client.status_of_member(NodeId(leader)).await,
        None => Err(ClientError::Unavailable { why: "group 0 has no leader".to_owned() }),
    }
}

impl Call for DescribeQuorum {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = input.structs(|input| Ok((input.string()?, input.structs(Reader::i32)?)))?;
        Ok(Self { names_metadata_partition: topics == [(METADATA_TOPIC.to_owned(), vec![0])] })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let status = if self.names_metadata_partition {
            leader_status(caller).await.map_err(admin_failure)
        } else {
            Err(Code::UnknownTopicOrPartition.because(format!("ask for {METADATA_TOPIC}-0")))
        };
        write_result(out, &status, 2);
        out.structs(&status, |out, status| {
            out.string(METADATA_TOPIC);
            out.structs([status], write_partition);
        });
        let members = status.map(|status| status.members).unwrap_or_default();
        out.since(2, |out| out.structs(&members, write_node));
    }
}

fn write_partition(out: &mut Writer, status: &NodeStatus) {
    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
    let write_replica = |out: &mut Writer, member: &MemberStatus| {
        let (chosen, silence_ms) = if member.id == status.node {
            (Some(status.chosen), Some(0))
        } else {
            (member.chosen, member.last_contact_ms)
        };
        let heard_at_ms = silence_ms.map_or(-1, |silence_ms| now_ms - silence_ms as i64);
        let caught_up_at_ms = if chosen >= Some(status.chosen) { heard_at_ms } else { -1 };
        out.i32(member.id.into());
        out.since(2, |out| out.uuid(0)); // The directory has no id.
        out.i64(chosen.map_or(-1, |slot| slot as i64));
        out.since(1, |out| {
            out.i64(heard_at_ms);
            out.i64(caught_up_at_ms);
        });
    };
    let (learners, voters): (Vec<_>, _) =
        status.members.iter().partition(|member| member.role == MemberRole::Learner);
    out.i32(0);
    write_result(out, &Ok::<_, Failure>(()), 2);
    out.i32(status.node.into());
    out.i32(status.ballot.round.try_into().unwrap_or(i32::MAX));
    out.i64(status.chosen as i64);
    out.structs(voters, write_replica);
    out.structs(learners, write_replica);
}

fn write_node(out: &mut Writer, member: &MemberStatus) {
    out.i32(member.id.into());
    out.structs(member.address.rsplit_once(':'), |out, (host, port)| {
        out.string("LOGGOS");
        out.string(host.trim_matches(['[', ']']));
        out.i16(port.parse::<u16>().unwrap_or(0) as i16);
    });
}
