//! The stored form of consumer groups. Each group belongs to a *shard*, and each shard has a log.

mod names;
mod offsets;
mod record;
mod stored;
mod values;

use loggos_client::{
    Client, ClientError, LOST_HEADER, LogId, LogStatus, Position, ReadLevel, ReadOptions,
};

pub use self::names::{SHARDS, log_name, scope_name, shard_of};
pub use self::offsets::{METADATA_BYTES_MAX, Offsets, RECORD_OFFSETS_MAX, changes};
pub use self::record::{Change, Record};
pub use self::stored::{Stored, StoredGroup, StoredMember, find_member, take_former_member};
pub use self::values::{
    ENTRY_BYTES, Header, Identity, Offset, OffsetsByTopic, Partitions, Profile, State, TopicOffsets,
};

const LEVEL: ReadLevel = ReadLevel::ReadIndex;
/// How often a shard is read again after a trim has overtaken the read.
const RETRIES_MAX: usize = 8;

/// Reads the current state of a shard, without disturbing its coordinator.
pub async fn read_shard(client: &Client, shard: usize) -> Result<Stored, ClientError> {
    let mut retries = 0;
    while let Some(status) = client.find_log(&log_name(shard), LEVEL).await? {
        match replay(client, &status).await {
            Err(ClientError::Trimmed { .. }) if retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
    }
    Ok(Stored::default())
}

/// Reads the state of a shard as of `status`, or later. Fails if a trim overtakes the read.
pub async fn replay(client: &Client, status: &LogStatus) -> Result<Stored, ClientError> {
    let client = client.of_log(LogId(status.log));
    let (mut stored, mut next) = (Stored::default(), Position(status.first));
    while next.0 < status.tail {
        let batch = client.read(next, ReadOptions { level: LEVEL, ..Default::default() }).await?;
        for record in batch.iter() {
            if record.headers.iter().any(|(name, _)| name == LOST_HEADER) {
                continue; // An operator has abandoned it.
            }
            // Skipping any other record could move an offset back.
            stored.replay(Record::decode(record.bytes).map_err(|why| ClientError::BadAnswer {
                target: format!("the log {}", status.name),
                why: format!("record {}: {why}", record.position),
            })?);
        }
        next = batch.next();
    }
    Ok(stored)
}
