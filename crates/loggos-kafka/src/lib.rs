//! Serves Kafka's protocol for a Loggos cluster. A partition is a log, and an offset is a position.
//!
//! A [`KafkaGateway`] runs on its own threads, stores nothing on disk, and reaches the cluster only
//! through the client library. `docs/kafka.md` describes what is supported. This crate is internal,
//! and may change in any release.

#![forbid(unsafe_code)]

// Provides the macro for the mutants that `tools/hunt-mutants` inserts.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

mod accounts;
mod announced_offsets;
mod api;
mod app;
mod brokers;
mod budget;
mod caller;
mod connection;
mod early_gaps;
mod epoch_clock;
mod error;
mod group_history;
pub mod groups;
mod isolation;
mod last_join;
pub mod leadership;
pub mod operator;
mod options;
mod outcome_waits;
mod own_replicas;
mod pacer;
pub mod records;
mod scanned_times;
mod server;
mod settings;
mod store_errors;
mod tails;
mod time_bounds;
mod topics;
mod transactions;

pub use api::check_request;
pub use error::{Code, Failure};
pub use loggos_gateway_common::kafka::{topic_report, topics::require_own_compaction, wire};
pub use options::{KafkaOptions, TlsOptions};
pub use server::KafkaGateway;
pub use topics::local_retentions;
