//! Reports what an access token permits, as a set of Kafka's ACL operations.

use loggos_client::{Action, Permission};

use super::group_requests::may_describe;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::groups::scope_name;
use crate::topics::log_name;

/// The value to send if the client has not asked for the authorized operations.
pub(super) const OMITTED: i32 = i32::MIN;

/// The pattern of the rules that apply to the whole cluster.
pub(super) const CLUSTER_SCOPE: &str = "kafka-cluster";

pub(super) const ALL: i32 = 1 << 2;
const READ: i32 = 1 << 3;
pub(super) const WRITE: i32 = 1 << 4;
pub(super) const CREATE: i32 = 1 << 5;
const DELETE: i32 = 1 << 6;
const ALTER: i32 = 1 << 7;
pub(super) const DESCRIBE: i32 = 1 << 8;
const CLUSTER_ACTION: i32 = 1 << 9;
pub(super) const DESCRIBE_CONFIGS: i32 = 1 << 10;
const ALTER_CONFIGS: i32 = 1 << 11;
pub(super) const IDEMPOTENT_WRITE: i32 = 1 << 12;

/// The permission for each operation on a topic, a consumer group or a transactional id.
pub(super) const PERMISSIONS: [(i32, Permission); 9] = [
    (ALL, Permission::All),
    (READ, Permission::Read),
    (WRITE, Permission::Append),
    (CREATE, Permission::Create),
    (DELETE, Permission::Delete),
    (ALTER, Permission::Alter),
    (DESCRIBE, Permission::Describe),
    (DESCRIBE_CONFIGS, Permission::DescribeConfigs),
    (ALTER_CONFIGS, Permission::AlterConfigs),
];

pub(super) fn require_admin(caller: &Caller) -> Result<(), Failure> {
    let denied = || Code::ClusterAuthorizationFailed.because("the token lacks `admin`");
    caller.permits(Action::Admin, "").then_some(()).ok_or_else(denied)
}

/// Whether the caller has exactly this rule for the cluster. No wider pattern or permission counts.
pub(super) fn allows_on_cluster(caller: &Caller, permission: Permission) -> bool {
    let mut rules = caller.account.token().rules();
    rules.any(|rule| (rule.permission, rule.pattern) == (permission, CLUSTER_SCOPE))
}

pub(super) fn on_cluster(caller: &Caller) -> i32 {
    let of_admin = CREATE | ALTER | CLUSTER_ACTION | ALTER_CONFIGS;
    let of_rules = if allows_on_cluster(caller, Permission::Create) { CREATE } else { 0 };
    DESCRIBE
        | DESCRIBE_CONFIGS
        | IDEMPOTENT_WRITE
        | require_admin(caller).map_or(of_rules, |()| of_admin)
}

/// Returns the caller's ACL operations on a visible topic, based on the topic's first partition.
pub(super) fn on_topic(caller: &Caller, topic: &str) -> i32 {
    let log = log_name(topic, 0);
    let hidden = if caller.account.token().sees_settings(&log) { 0 } else { DESCRIBE_CONFIGS };
    on_topic_with(|permission| caller.allows(permission, &log)) & !hidden
}

pub(super) fn on_group(caller: &Caller, group: &str) -> i32 {
    let scope = scope_name(group);
    on_group_with(may_describe(caller, group), |permission| caller.allows(permission, &scope))
}

/// The bit mask of those `candidates` whose permissions `allows` accepts.
fn allowed(candidates: i32, allows: impl Fn(Permission) -> bool) -> i32 {
    let allowed = PERMISSIONS.into_iter().filter(|(_, permission)| allows(*permission));
    allowed.fold(0, |all, (operation, _)| all | operation) & candidates
}

pub(super) fn on_group_with(may_describe: bool, allows: impl Fn(Permission) -> bool) -> i32 {
    allowed(READ | DELETE, allows) | if may_describe { DESCRIBE } else { 0 }
}

pub(super) fn on_topic_with(allows: impl Fn(Permission) -> bool) -> i32 {
    allowed(!ALL, allows) | DESCRIBE | DESCRIBE_CONFIGS
}
