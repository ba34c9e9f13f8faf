//! The rules for the names of topics.

use crate::error::{Code, Failure};

/// The maximum length of a topic name, as in Kafka.
const NAME_BYTES_MAX: usize = 249;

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
