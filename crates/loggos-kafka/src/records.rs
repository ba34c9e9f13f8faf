//! Converts between Kafka's record batches and the contents of a log.
//!
//! A batch is normally stored as it was sent. Below feature level 7, or if the gateway compresses,
//! it is translated into native records instead. Either way, each Kafka record takes one position.

mod batch;
mod codecs;
mod fetched;
#[cfg(test)]
mod tests;
mod validation;
mod writer;

pub use batch::{Batch, Block};
pub use codecs::Encoding;
pub use fetched::Fetched;
use loggos_protocol::kafka::fields;
pub use loggos_protocol::kafka::{KafkaRecord, timestamp_of};
pub use validation::{Intake, Rules};
pub use writer::BatchWriter;
