//! Maps a group's name to its shard, its log and its name in the scopes of access tokens.

/// Part of the stored format: another number would look for groups in the wrong logs.
pub(super) const SHARDS: usize = 16;

/// The name under which the scopes of access tokens cover a group.
pub(crate) fn scope_name(group: &str) -> String {
    format!("kafka-groups/{group}")
}

pub(super) fn shard_of(group: &str) -> usize {
    crc32c::crc32c(group.as_bytes()) as usize % SHARDS
}

pub(super) fn log_name(shard: usize) -> String {
    format!("loggos/kafka/groups/{shard}")
}
