//! The stored form of consumer groups. Each group belongs to a *shard*, and each shard has a log.

mod names;
mod offsets;
mod pending;
mod record;
mod stored;
mod values;

use loggos_client::stored::Part;
use loggos_client::{
    Client, ClientError, LOST_HEADER, LogId, LogStatus, Position, ReadLevel, ReadOptions,
};
use loggos_protocol::kafka::READ_FOR_COPY;

pub use self::names::{SHARDS, log_name, scope_name, shard_of};
pub use self::offsets::{METADATA_BYTES_MAX, Offsets, RECORD_OFFSETS_MAX, changes};
pub use self::pending::PendingOffsets;
pub use self::record::{Change, Record};
pub use self::stored::{Stored, StoredGroup, StoredMember, find_member, take_former_member};
pub use self::values::{
    ENTRY_BYTES, Header, Identity, Offset, OffsetsByTopic, Partitions, Profile, State, TopicOffsets,
};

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

/// Rebuilds a shard's state by replaying its log up to `status.tail`. It does not wait for open
/// transactions, whose offsets become pending. Fails if unread records are trimmed meanwhile.
pub async fn replay(client: &Client, status: &LogStatus) -> Result<Stored, ClientError> {
    let log = client.of_log(LogId(status.log));
    let invalid = |position: Position, why: &dyn std::fmt::Display| ClientError::BadAnswer {
        target: format!("the log {}", status.name),
        why: format!("record {position}: {why}"),
    };
    // Ask before reading. In the other order, a record could be read, and then abort unnoticed.
    let open = log.outcomes(log.stable_position(LEVEL).await?.0..status.tail).await?.open;
    let options = ReadOptions { records_max: READ_FOR_COPY, ..ReadOptions::default() };
    let (mut stored, mut next) = (Stored::default(), Position(status.first));
    while next.0 < status.tail {
        let read = log.read_stored(next, options).await?;
        for part in &read.parts {
            let Part::Records(batch) = part else { return Err(invalid(next, &"a Kafka batch")) };
            let records = batch.iter().take_while(|record| record.position.0 < status.tail);
            for record in records.filter(|record| record.headers.get(LOST_HEADER).is_none()) {
                // Skipping an invalid record could lose an offset commit.
                let position = record.position;
                let decoded =
                    Record::decode(record.bytes).map_err(|why| invalid(position, &why))?;
                if offsets::covers(&open, position.0) {
                    stored.replay_undecided(position.0, decoded);
                } else {
                    stored.replay(decoded);
                }
            }
        }
        next = read.next;
    }
    Ok(stored)
}
