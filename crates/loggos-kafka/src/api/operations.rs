//! Reports what an access token permits, as a set of Kafka's ACL operations.

use loggos_client::Action;

use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::topics::log_name;

/// The value to send if the client has not asked for the authorized operations.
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

/// Returns the caller's ACL operations on a visible topic, based on the topic's first partition.
pub(super) fn on_topic(caller: &Caller, topic: &str) -> i32 {
    let log = log_name(topic, 0);
    on_topic_with(|action| caller.permits(action, &log))
}

/// Maps the actions that `permits` accepts to a bit mask of ACL operations on a consumer group.
pub(super) fn on_group_with(permits: impl Fn(Action) -> bool) -> i32 {
    let to_use = if permits(Action::Read) { READ | DESCRIBE } else { 0 };
    to_use | if permits(Action::Manage) { DELETE } else { 0 }
}

/// Maps the actions that `permits` accepts to a bit mask of ACL operations on a topic.
pub(super) fn on_topic_with(permits: impl Fn(Action) -> bool) -> i32 {
    let by_action = [
        (Action::Read, READ),
        (Action::Append, WRITE),
        (Action::Manage, CREATE | DELETE | ALTER | ALTER_CONFIGS),
    ];
    let permitted = by_action.into_iter().filter(|(action, _)| permits(*action));
    permitted.fold(DESCRIBE | DESCRIBE_CONFIGS, |all, (_, operations)| all | operations)
}
