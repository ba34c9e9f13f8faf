//! Maps a consumer group to its shard, the shard's log, and the name used for access checks.

/// The number of shards. Changing it would make gateways look for consumer groups in the wrong
/// logs.
pub const SHARDS: usize = 16;

/// Returns the name that an access token's patterns must match to grant access to a consumer group.
pub fn scope_name(group: &str) -> String {
    format!("kafka-groups/{group}")
}

/// The shard that stores a consumer group.
pub fn shard_of(group: &str) -> usize {
    crc32c::crc32c(group.as_bytes()) as usize % SHARDS
}

/// The name of a shard's log.
pub fn log_name(shard: usize) -> String {
    format!("{}{shard}", loggos_protocol::internal_logs::KAFKA_GROUPS_PREFIX)
}
