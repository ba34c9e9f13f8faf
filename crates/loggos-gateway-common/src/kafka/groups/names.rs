//! Maps a group's name to its shard, its log and its name in the scopes of access tokens.

/// The number of shards. Changing it would make gateways look for groups in the wrong logs.
pub const SHARDS: usize = 16;

/// The name under which the scopes of access tokens cover a group.
pub fn scope_name(group: &str) -> String {
    format!("kafka-groups/{group}")
}

/// The shard that stores a group.
pub fn shard_of(group: &str) -> usize {
    crc32c::crc32c(group.as_bytes()) as usize % SHARDS
}

/// The name of a shard's log.
pub fn log_name(shard: usize) -> String {
    format!("loggos/kafka/groups/{shard}")
}
