//! Kafka's record batches, as a log stores them and as other APIs read them.
//!
//! The nodes, the client library and the Kafka gateway share this module. It is not a stable
//! interface.

#![allow(missing_docs, reason = "these items are public only for the other crates of Loggos")]

#[cfg(feature = "kafka")]
mod expansion;

#[cfg(feature = "kafka")]
mod inflate;
mod mapping;

pub use crate::compressed_block::kafka_batch::{ExpandedSize, StoredBatch, TimeBound};
pub use crate::kafka_fields as fields;
pub use crate::kafka_fields::INFLATED_BYTES_MAX;
#[cfg(feature = "kafka")]
pub use expansion::Expansion;
#[cfg(feature = "kafka")]
pub use inflate::{InflateError, RecordStream, XERIAL_HEADER};
pub use mapping::{KafkaRecord, timestamp_of};

/// A special `records_max` for reads, which requests Kafka batches as stored, regardless of their
/// expanded size.
pub const READ_AS_STORED: u32 = u32::MAX;

/// Like [`READ_AS_STORED`], but a batch stays whole even if its first records were trimmed. A
/// backup needs that, because the expanded records could exceed the retention after a restore.
///
/// Such a read goes on past the stable position, and returns aborted records as gaps.
pub const READ_FOR_COPY: u32 = u32::MAX - 1;
