//! The contents of a table, as a state machine whose only command is a compare-and-swap.

use std::sync::Arc;

use imbl::OrdMap;
use loggos_client::{Client, ClientError, Position, ReadLevel, Record, ReplicaError, snapshot};
use loggos_protocol::internal_logs::SNAPSHOT_HEADER;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use tracing::warn;

use super::LOG_TARGET;
use crate::table_log::{Replay, TableLog, Until};

/// A type that a table can store.
pub trait Value: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<V: Serialize + DeserializeOwned + Send + Sync + 'static> Value for V {}

/// A value with the version that a compare-and-swap checks.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "V: Value")]
pub struct Row<V> {
    /// A random number chosen for each write, so that a writer can tell whether its write took
    /// effect.
    pub version: u64,
    /// The row's value, in an `Arc` so that rows are cheap to clone.
    #[serde(serialize_with = "V::serialize", deserialize_with = "read_shared")]
    pub value: Arc<V>,
}

fn read_shared<'de, V: Value, D: Deserializer<'de>>(input: D) -> Result<Arc<V>, D::Error> {
    V::deserialize(input).map(Arc::new)
}

impl<V> Clone for Row<V> {
    fn clone(&self) -> Self {
        Row { version: self.version, value: self.value.clone() }
    }
}

/// A command that replaces or removes a row if its version is `expected`. With `expected: None`,
/// the row must be absent.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "V: Value")]
pub(super) struct Swap<V> {
    pub key: String,
    pub expected: Option<u64>,
    pub row: Option<Row<V>>,
}

/// The rows of a table by their keys. A clone takes constant time.
pub type Rows<V> = OrdMap<String, Row<V>>;

impl<V: Value> Replay for Rows<V> {
    type Error = ClientError;

    fn apply(&mut self, record: Record) -> Result<(), ClientError> {
        if record.headers.get(SNAPSHOT_HEADER).is_some() {
            return Ok(());
        }
        let Ok(Swap { key, expected, row }) = serde_json::from_slice(&record.bytes) else {
            self.skip_lost(record.position);
            return Ok(());
        };
        if self.get(&key).map(|row| row.version) == expected {
            match row {
                Some(row) => self.insert(key, row),
                None => self.remove(&key),
            };
        }
        Ok(())
    }

    fn skip_lost(&mut self, Position(position): Position) {
        warn!(target: LOG_TARGET, position, "skipping an invalid record under loggos/kafka/");
    }
}

/// A table's rows, and the log position up to which they have been replayed.
#[derive(Debug)]
pub(super) struct Contents<V> {
    log: TableLog,
    rows: Rows<V>,
}

impl<V: Value> Contents<V> {
    pub(super) fn new(log: Client) -> Contents<V> {
        Contents { log: TableLog::new(log, None, Position(0)), rows: Rows::new() }
    }

    /// Applies every record that was appended before this call, and returns the rows. Loads a
    /// snapshot if unread records have been trimmed.
    pub(super) async fn sync(&mut self) -> Result<Rows<V>, ReplicaError> {
        let tail = self.log.client().tail(ReadLevel::ReadIndex).await?;
        loop {
            match self.log.replay(&mut self.rows, Until::Exactly(tail)).await {
                Ok(()) => return Ok(self.rows.clone()),
                Err(ClientError::Trimmed { first }) => *self = self.load_snapshot(first).await?,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Finds a snapshot in the log from `first` on, and returns its rows and position as new
    /// contents.
    ///
    /// `self` is not updated in place: if a failure left its position ahead of its rows, the next
    /// compaction would trim records that its snapshot lacks.
    async fn load_snapshot(&self, mut first: Position) -> Result<Contents<V>, ReplicaError> {
        let log_at = |position| TableLog::new(self.log.client().clone(), None, position);
        let found = snapshot::find(self.log.client(), &mut first).await?;
        let contents = found.and_then(|snapshot| {
            let rows: Vec<(String, Row<V>)> = serde_json::from_slice(&snapshot.bytes).ok()?;
            Some(Contents { log: log_at(snapshot.covered), rows: rows.into_iter().collect() })
        });
        contents.ok_or(ReplicaError::NoSnapshot(first))
    }

    /// Replaces the applied records with a snapshot. Any gateway may do this at any time.
    pub(super) async fn compact(&mut self) -> Result<(), ReplicaError> {
        let json = serde_json::to_vec(&Vec::from_iter(&self.rows)).expect("rows are plain data");
        self.log
            .rewrite(None, async move |log| {
                snapshot::write(log.client(), log.next(), 0, json).await
            })
            .await
    }
}
