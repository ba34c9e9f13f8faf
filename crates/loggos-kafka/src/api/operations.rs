//! Reports what an access token permits, as a set of Kafka's ACL operations.

use loggos_client::Action;

use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::topics::log_name;

/// Stands for the operations if the client has not asked for them.
pub(super) const OMITTED: i32 = i32::MIN;

const READ: i32 = 1 << 3;
const WRITE: i32 = 1 << 4;
const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
const IDEMPOTENT_WRITE: i32 = 1 << 12;

pub(super) fn require_admin(caller: &Caller) -> Result<(), Failure> {
    let denied = || Code::ClusterAuthorizationFailed.because("the token lacks `admin`");
    caller.permits(Action::Admin, "").then_some(()).ok_or_else(denied)
}

pub(super) fn on_cluster(caller: &Caller) -> i32 {
    let of_admin = CREATE | ALTER | CLUSTER_ACTION | ALTER_CONFIGS;
    DESCRIBE | DESCRIBE_CONFIGS | IDEMPOTENT_WRITE | require_admin(caller).map_or(0, |()| of_admin)
}

/// The operations on a topic that the caller can see, judged by its first partition.
pub(super) fn on_topic(caller: &Caller, topic: &str) -> i32 {
    let log = log_name(topic, 0);
    on_topic_with(|action| caller.permits(action, &log))
}

/// The operations that these actions permit on a consumer group.
pub(super) fn on_group_with(permits: impl Fn(Action) -> bool) -> i32 {
    let to_use = if permits(Action::Read) { READ | DESCRIBE } else { 0 };
    to_use | if permits(Action::Manage) { DELETE } else { 0 }
}

/// The operations that these actions permit on a topic.
pub(super) fn on_topic_with(permits: impl Fn(Action) -> bool) -> i32 {
    let by_action = [
        (Action::Read, READ),
        (Action::Append, WRITE),
        (Action::Manage, CREATE | DELETE | ALTER | ALTER_CONFIGS),
    ];
    let permitted = by_action.into_iter().filter(|(action, _)| permits(*action));
    permitted.fold(DESCRIBE | DESCRIBE_CONFIGS, |all, (_, operations)| all | operations)
}
