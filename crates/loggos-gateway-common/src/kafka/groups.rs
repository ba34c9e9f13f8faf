//! The stored form of consumer groups. Each group belongs to a *shard*, and each shard has a log.

mod names;
mod offsets;
mod record;
mod stored;
mod values;

use loggos_client::{Client, ClientError, LogId, LogStatus, Position, ReadLevel};

pub use self::names::{SHARDS, log_name, scope_name, shard_of};
pub use self::offsets::{METADATA_BYTES_MAX, Offsets, RECORD_OFFSETS_MAX, changes};
pub use self::record::{Change, Record};
pub use self::stored::{Stored, StoredGroup, StoredMember, find_member, take_former_member};
pub use self::values::{
    ENTRY_BYTES, Header, Identity, Offset, OffsetsByTopic, Partitions, Profile, State, TopicOffsets,
};
use crate::table_log::{Replay, TableLog, Until};

const LEVEL: ReadLevel = ReadLevel::ReadIndex;
/// How many times to restart reading a shard whose log is trimmed during the read.
const RETRIES_MAX: usize = 8;

/// Reads the current state of a shard from its log, without fencing its coordinator.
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

/// Rebuilds a shard's state by replaying its log at least up to `status.tail`. Fails if unread
/// records are trimmed meanwhile.
pub async fn replay(client: &Client, status: &LogStatus) -> Result<Stored, ClientError> {
    let mut log = TableLog::new(client.of_log(LogId(status.log)), None, Position(status.first));
    let mut shard = ShardReplay { log_name: &status.name, stored: Stored::default() };
    log.replay(&mut shard, Until::AtLeast(Position(status.tail))).await?;
    Ok(shard.stored)
}

struct ShardReplay<'a> {
    log_name: &'a str,
    stored: Stored,
}

impl Replay for ShardReplay<'_> {
    type Error = ClientError;

    /// Decodes and applies a record. An invalid record is an error, because skipping it could lose
    /// an offset commit.
    fn apply(&mut self, record: loggos_client::Record) -> Result<(), ClientError> {
        self.stored.replay(Record::decode(record.bytes).map_err(|why| ClientError::BadAnswer {
            target: format!("the log {}", self.log_name),
            why: format!("record {}: {why}", record.position),
        })?);
        Ok(())
    }
}
