//! The status of a member, from etcd's service `Maintenance`. It needs no quorum.

use loggos_client::kv::{self, Replied};
use loggos_client::{MemberRole, NodeId, ReadLevel};

use super::context::Context;
use super::error::{EtcdError, NO_LEADER};
use super::messages::{Empty, StatusResponse};
use super::{VERSION, alarms};

/// The minimum reported database size. Even an empty etcd database has a page.
const SIZE_MIN: u64 = 4096;

pub(super) async fn status(at: Context, _: Empty) -> Result<StatusResponse, EtcdError> {
    let Replied { header, value } = at.latest_status().await?;
    let node = match at.port.app.own_status(at.space.client().log().group()).await? {
        Some(own) => own,
        None => at.space.client().status().await?,
    };
    let mut errors = Vec::from_iter(node.leader.is_none().then(|| NO_LEADER.to_owned()));
    if value.has_alarm {
        let active = alarms::active(&at.space.with_level(ReadLevel::Local)).await?.value;
        errors.extend(active.iter().map(|alarm| format!("alarm:{}", alarms::name(alarm.kind))));
    }
    let own = node.members.iter().find(|member| Some(member.id) == at.member);
    let size = value.bytes.max(SIZE_MIN) as i64;
    Ok(StatusResponse {
        header: at.header(kv::Header { leader: node.leader.map(NodeId), ..header }),
        version: VERSION.to_owned(),
        db_size: size,
        leader: node.leader.unwrap_or(0).into(),
        raft_index: node.chosen,
        raft_term: header.term,
        raft_applied_index: node.applied,
        errors,
        db_size_in_use: size,
        is_learner: own.is_some_and(|own| own.role == MemberRole::Learner),
        db_size_quota: value.settings.quota_bytes.min(i64::MAX as u64) as i64,
    })
}

/// Does nothing, because history compaction frees space immediately.
pub(super) async fn defragment(_: Context, _: Empty) -> Result<Empty, EtcdError> {
    Ok(Empty {})
}
