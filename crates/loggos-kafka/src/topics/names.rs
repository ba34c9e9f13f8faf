//! The names of topics, and of the logs behind their partitions.

use loggos_protocol::LOG_NAME_BYTES_MAX;
use ring::digest::{SHA256, digest};

use crate::error::{Code, Failure};

/// The same limit as in Kafka.
const NAME_BYTES_MAX: usize = 249;
/// The longest name that fits into the names of all its logs.
const PLAIN_BYTES_MAX: usize = LOG_NAME_BYTES_MAX - "kafka//99999".len();
/// A longer name is cut to this length, and followed by its digest.
const PREFIX_CHARS: usize = 200;

/// The name of a partition's log, which the patterns of access tokens are matched against.
pub(crate) fn log_name(topic: &str, index: i32) -> String {
    if topic.len() <= PLAIN_BYTES_MAX {
        return format!("kafka/{topic}/{index}");
    }
    let digest = digest(&SHA256, topic.as_bytes());
    let digest = u128::from_be_bytes(*digest.as_ref().first_chunk().expect("16 of 32 bytes"));
    format!("kafka/{topic:.PREFIX_CHARS$}/{digest:032x}/{index}")
}

pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let rule = if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        "must have 1 to 249 bytes"
    } else if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)) {
        "may contain only letters, digits, '.', '-' and '_'"
    } else if matches!(name, "." | "..") {
        "must not be '.' or '..'"
    } else {
        return Ok(());
    };
    Err(Code::InvalidTopic.because(format!("a topic's name {rule}")))
}
