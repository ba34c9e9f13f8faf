//! The settings of consumer groups. They share the table of the brokers' settings.

use std::time::Duration;

use loggos_gateway_common::kafka::table::Rows;

use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{Timeouts, scope_name};
use crate::settings::{Kind, Setting, Settings};

const HEARTBEAT_INTERVAL: Setting =
    Setting { name: "consumer.heartbeat.interval.ms", kind: Kind::Int(100), default: "5000" };
const SESSION_TIMEOUT: Setting =
    Setting { name: "consumer.session.timeout.ms", kind: Kind::Int(1000), default: "45000" };
pub(super) const OF_GROUPS: &[Setting] = &[HEARTBEAT_INTERVAL, SESSION_TIMEOUT];

/// A session lasts for at least this many heartbeat intervals.
const HEARTBEATS_PER_SESSION_MIN: u32 = 3;

/// The key of the group's row, which no broker's id can equal.
pub(super) fn key(group: &str) -> String {
    scope_name(group)
}

pub(super) fn of(rows: &Rows<Settings>, group: &str) -> Settings {
    rows.get(&key(group)).map(|row| Settings::clone(&row.value)).unwrap_or_default()
}

/// Reads the timeouts for a member that joins the group.
pub(super) async fn timeouts(
    caller: &Caller,
    group: &str,
    rebalance: Duration,
) -> Result<Timeouts, Code> {
    let rows = caller.app.topics.broker_settings.read().await;
    let settings = of(&rows.or(Err(Code::CoordinatorLoadInProgress))?, group);
    let read = |setting| settings.get(setting).parse().map(Duration::from_millis);
    let (Ok(heartbeat), Ok(session)) = (read(&HEARTBEAT_INTERVAL), read(&SESSION_TIMEOUT)) else {
        return Err(Code::InvalidConfig);
    };
    Ok(Timeouts {
        heartbeat: heartbeat.min(session / HEARTBEATS_PER_SESSION_MIN),
        session,
        rebalance,
    })
}
