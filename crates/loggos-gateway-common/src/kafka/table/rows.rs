//! The contents of a table, as a state machine whose only command is a compare-and-swap.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use loggos_client::{Record, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

/// A type that a table can store.
pub trait Value: Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<V: Serialize + DeserializeOwned + Send + Sync + 'static> Value for V {}

/// A value with the version that a compare-and-swap checks.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "V: Value")]
pub struct Row<V> {
    /// Drawn at random by each write, so that the writer can recognize its own.
    pub version: u64,
    /// Shared by all clones of the table.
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

/// Replaces or removes a row, if it has the expected version or is absent as expected.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "V: Value")]
pub(super) struct Swap<V> {
    pub key: String,
    pub expected: Option<u64>,
    pub row: Option<Row<V>>,
}

/// The rows of a table by their keys. A clone takes constant time.
pub type Rows<V> = OrdMap<String, Row<V>>;

#[derive(Debug)]
pub(super) struct Contents<V>(pub Rows<V>);

impl<V> Default for Contents<V> {
    fn default() -> Self {
        Contents(Rows::new())
    }
}

impl<V: Value> StateMachine for Contents<V> {
    type Output = ();

    fn apply(&mut self, command: &Record, _effects: &mut Vec<Bytes>) {
        let Ok(Swap { key, expected, row }) = serde_json::from_slice(&command.bytes) else {
            let position = command.position.0;
            return tracing::warn!(
                target: super::LOG_TARGET,
                position,
                "skipping an invalid record under loggos/kafka/"
            );
        };
        if self.0.get(&key).map(|row| row.version) == expected {
            match row {
                Some(row) => self.0.insert(key, row),
                None => self.0.remove(&key),
            };
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        serde_json::to_vec(&Vec::from_iter(&self.0)).expect("rows are plain data")
    }

    fn restore(snapshot: &[u8]) -> Option<Self> {
        let rows: Vec<(String, Row<V>)> = serde_json::from_slice(snapshot).ok()?;
        Some(Contents(rows.into_iter().collect()))
    }
}
