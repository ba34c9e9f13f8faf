//! The primitive types of Kafka's protocol, in their classic and their flexible encoding.
//! The records of consumer groups are stored in the flexible one.

mod reader;
mod writer;

pub use reader::{Decoded, Malformed, Reader};
pub use writer::Writer;
