//! The primitive types of Kafka's protocol, in their classic and their flexible encoding.

mod reader;
mod writer;

pub use reader::{Decoded, Malformed, Reader};
pub use writer::Writer;
