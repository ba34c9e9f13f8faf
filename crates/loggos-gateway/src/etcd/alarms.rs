//! etcd's alarms: those that an operator raises, and the one of a full key space.

use loggos_client::kv::{Alarm, AlarmKind, Change, KeySpace, KvError, Rejection, Replied};
use tonic::Status;

use super::context::Context;
use super::error::EtcdError;
use super::messages::{AlarmMember, AlarmRequest, AlarmResponse};

pub(super) const KINDS: [AlarmKind; 2] = [AlarmKind::NoSpace, AlarmKind::Corrupt];

const GET: i32 = 0;
const ACTIVATE: i32 = 1;
const DEACTIVATE: i32 = 2;

pub(super) fn name(kind: AlarmKind) -> &'static str {
    if kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" }
}

fn number(kind: AlarmKind) -> i32 {
    if kind == AlarmKind::NoSpace { 1 } else { 2 }
}

/// All alarms of a key space. The quota alarm is attributed to the leader.
pub(super) async fn active(space: &KeySpace) -> Result<Replied<Vec<Alarm>>, KvError> {
    let Replied { header, value: status } = space.status().await?;
    let mut alarms = if status.has_alarm { space.raised_alarms().await? } else { Vec::new() };
    if status.has_alarm && alarms.is_empty() {
        let member = header.leader.map_or(0, |leader| leader.0.into());
        alarms.push(Alarm { kind: AlarmKind::NoSpace, member });
    }
    Ok(Replied { header, value: alarms })
}

pub(super) async fn alarm(at: Context, request: AlarmRequest) -> Result<AlarmResponse, EtcdError> {
    let Replied { header, value: mut alarms } = active(&at.space).await?;
    alarms.retain(|alarm| request.alarm == 0 || request.alarm == number(alarm.kind));
    match request.action {
        GET => {}
        ACTIVATE => {
            let kind = KINDS.into_iter().find(|kind| number(*kind) == request.alarm);
            alarms = Vec::from_iter(kind.map(|kind| Alarm { kind, member: request.member_id }));
            for alarm in &alarms {
                at.space.set_alarm(*alarm, true).await?;
            }
        }
        DEACTIVATE if alarms.is_empty() => {}
        DEACTIVATE if at.space.raised_alarms().await?.is_empty() => {
            at.space.change(Change::ClearAlarm).await?;
        }
        DEACTIVATE => {
            alarms.retain(|alarm| alarm.member == request.member_id);
            for alarm in &alarms {
                at.space.set_alarm(*alarm, false).await?;
            }
        }
        _ => return Err(EtcdError::invalid("the action is not GET, ACTIVATE or DEACTIVATE")),
    }
    let listed = |of: &Alarm| AlarmMember { member_id: of.member, alarm: number(of.kind) };
    Ok(AlarmResponse { header: at.header(header), alarms: alarms.iter().map(listed).collect() })
}

/// A key space rejects a change in the same way for both kinds of alarms, but etcd does not.
pub(super) async fn refine(error: EtcdError, space: &KeySpace) -> EtcdError {
    let is_corrupt = |all: Vec<Alarm>| all.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt);
    if error.0.message() == EtcdError::from(Rejection::NoSpace).0.message()
        && space.raised_alarms().await.is_ok_and(is_corrupt)
    {
        return Status::data_loss("etcdserver: corrupt cluster").into();
    }
    error
}
