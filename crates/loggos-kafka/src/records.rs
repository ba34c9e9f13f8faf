//! Translates between Kafka's record batches and the records of a log.
//!
//! Each Kafka record becomes one record of the log, so that every other API can read it.

mod batch;
mod codecs;
mod fields;
mod mapping;
#[cfg(test)]
mod tests;
mod writer;

pub use batch::{Batch, Block, Rules};
pub use mapping::{KafkaRecord, timestamp_of};
pub use writer::BatchWriter;
pub(crate) use writer::encode_fetched;
