//! The stored form of consumer groups. Each group belongs to a *shard*, and each shard has a log.

mod names;
mod offsets;
mod pending;
mod record;
mod stored;
mod values;

use std::ops::Range;

use loggos_client::{Client, ClientError, LogId, LogStatus, Position, ReadLevel};

pub use self::names::{SHARDS, log_name, scope_name, shard_of};
pub use self::offsets::{METADATA_BYTES_MAX, Offsets, RECORD_OFFSETS_MAX, changes};
pub use self::pending::PendingOffsets;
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
    read_shard_log(client, &log_name(shard)).await
}

/// Like [`read_shard`], but takes the name of the shard's log.
pub async fn read_shard_log(client: &Client, name: &str) -> Result<Stored, ClientError> {
    let mut retries = 0;
    while let Some(status) = client.find_log(name, LEVEL).await? {
        match replay(client, &status).await {
            Err(ClientError::Trimmed { .. }) if retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
    }
    Ok(Stored::default())
}

/// Rebuilds a shard's state by replaying its log up to `status.tail`. It does not wait for open
/// transactions, whose offsets become pending. Fails if unread records are trimmed meanwhile.
pub async fn replay(client: &Client, status: &LogStatus) -> Result<Stored, ClientError> {
    let log = client.of_log(LogId(status.log));
    // Ask before reading. In the other order, a record could be read, and then abort unnoticed.
    let open = log.outcomes(log.stable_position(LEVEL).await?.0..status.tail).await?.open;
    let mut shard = ShardReplay { log_name: &status.name, open, stored: Stored::default() };
    let mut log = TableLog::new(log, None, Position(status.first));
    log.replay(&mut shard, Until::WithUndecided(Position(status.tail))).await?;
    Ok(shard.stored)
}

struct ShardReplay<'a> {
    log_name: &'a str,
    /// The positions of the undecided records.
    open: Vec<Range<u64>>,
    stored: Stored,
}

impl Replay for ShardReplay<'_> {
    type Error = ClientError;

    /// An invalid record is an error, because skipping it could lose an offset commit.
    fn apply(&mut self, record: loggos_client::Record) -> Result<(), ClientError> {
        let position = record.position;
        let decoded = Record::decode(record.bytes).map_err(|why| ClientError::BadAnswer {
            target: format!("the log {}", self.log_name),
            why: format!("record {position}: {why}"),
        })?;
        if offsets::covers(&self.open, position.0) {
            self.stored.replay_undecided(position.0, decoded);
        } else {
            self.stored.replay(decoded);
        }
        Ok(())
    }
}
