//! The code that the HTTP gateway and the Kafka gateway share, so that neither depends on the
//! other. This crate is internal, and may change in any release.

#![forbid(unsafe_code)]

// Provides the macro for the mutants that `tools/hunt-mutants` inserts.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

pub mod credentials;
pub mod kafka;
pub mod metrics;
pub mod pauses;
pub mod restore_marker;
pub mod table_log;
