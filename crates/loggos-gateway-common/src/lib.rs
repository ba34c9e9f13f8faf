//! The code that the HTTP gateway and the Kafka gateway share, so that neither depends on the
//! other. This crate is internal, and may change in any release.

#![forbid(unsafe_code)]

pub mod credentials;
pub mod kafka;
pub mod metrics;
pub mod pauses;
pub mod restore_marker;
