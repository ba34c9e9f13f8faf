//! The logs in which the gateways keep their own state: Kafka's topics, brokers and consumer
//! groups, and S2's basins and streams.
//!
//! They are listed and backed up like other logs, but only their gateway knows which of their
//! records are still needed. Nodes, the command line and the HTTP API refuse to destroy them.

pub use crate::tier::is_catalog as is_internal;

/// S2's basins and streams.
pub const S2_CATALOG: &str = "s2/catalog";
/// The common prefix of Kafka's internal logs.
pub const KAFKA_PREFIX: &str = "loggos/kafka/";
/// Kafka's topics and their settings.
pub const KAFKA_TOPICS: &str = "loggos/kafka/topics";
/// The settings of Kafka's brokers.
pub const KAFKA_BROKER_SETTINGS: &str = "loggos/kafka/broker-settings";
/// The prefix of the log in which brokers register. The cluster id completes the name.
pub const KAFKA_BROKERS_PREFIX: &str = "loggos/kafka/brokers/";
/// The prefix of the logs that hold Kafka's consumer groups. A shard's number completes the name.
pub const KAFKA_GROUPS_PREFIX: &str = "loggos/kafka/groups/";

/// The logs whose fences hold Kafka's leader epochs, in their upper 32 bits.
pub const KAFKA_LEADERS_PREFIX: &str = "loggos/kafka/leaders/";
/// The log that exists while a restore is unfinished.
pub const RESTORE_MARKER: &str = "loggos/restore-in-progress";
/// While a group has a log with this prefix, it serves only the restore that has created it. In
/// every version, each group keeps such names for itself, unlisted and closed to ordinary clients.
pub const RESTORE_GATE_PREFIX: &str = "loggos/audit/restoring-";
/// The header on each part of a replicated state machine's snapshot. Its value is
/// `COVERED EFFECTS PARTS`. All parts but the first also append the first part's position.
pub const SNAPSHOT_HEADER: &str = "loggos-snapshot";

/// Whether each group has such a log for itself. In an added group, no home knows the log, and its
/// name may also be in use in another group.
pub fn is_per_group(name: &str) -> bool {
    name.starts_with(crate::Token::AUDIT_PREFIX) || name.starts_with(KAFKA_LEADERS_PREFIX)
}

/// Whether the log has the addresses or leader epochs of a cluster's Kafka brokers. A restore
/// leaves these out, because the new cluster's gateways keep their own.
pub fn describes_brokers(name: &str) -> bool {
    name.starts_with(KAFKA_BROKERS_PREFIX) || name.starts_with(KAFKA_LEADERS_PREFIX)
}

/// Whether a transaction may append to the log. The S2 API has no gaps, and among the internal logs
/// only those of Kafka's consumer groups are read with open transactions in mind.
pub fn takes_transactions(name: &str) -> bool {
    name.starts_with(KAFKA_GROUPS_PREFIX) || !(is_internal(name) || name.starts_with("s2/"))
}

/// Whether the log is unusable after a trim unless it holds a snapshot of the trimmed records.
pub fn needs_snapshot(name: &str) -> bool {
    matches!(name, KAFKA_TOPICS | KAFKA_BROKER_SETTINGS) || name.starts_with(KAFKA_BROKERS_PREFIX)
}

/// Parses the value of a [`SNAPSHOT_HEADER`]. The snapshot covers all records below the returned
/// position.
pub fn covered_by_snapshot(header: &[u8]) -> Option<u64> {
    str::from_utf8(header).ok()?.split(' ').next()?.parse().ok()
}

/// The highest fence of this log that does not lock its gateway out.
pub fn fence_max(name: &str) -> u64 {
    match name {
        S2_CATALOG => 1,
        _ if needs_snapshot(name) => 0,
        // Three quarters of the epochs that Kafka's protocol can express.
        _ if name.starts_with(KAFKA_LEADERS_PREFIX) => 3 << 61,
        _ => u64::MAX,
    }
}

/// The error for a change to an internal log. `action` completes "it cannot be".
pub fn refusal(name: &str, action: &str) -> String {
    let owner = if name == S2_CATALOG { "S2" } else { "Kafka" };
    format!("the log {name:?} is internal to the {owner} gateway, so it cannot be {action}")
}

/// Fails with the [`refusal`] if the log is internal.
pub fn require_ordinary(name: &str, action: &str) -> Result<(), String> {
    if is_internal(name) { Err(refusal(name, action)) } else { Ok(()) }
}
