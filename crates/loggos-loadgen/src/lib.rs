//! The load generator: workloads, workers, histograms, histories and the report, and the embedded
//! cluster that `loggos bench` measures when no cluster is specified.
//!
//! Called by `cli`; it talks to a cluster only as a client. Open-loop latencies are measured from
//! the intended send time, every operation ends as ok, failed or unknown, and nothing that was
//! started in the measured phase is left out.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod accept;
pub mod agents;
pub mod bench;
pub mod clock;
mod collect;
pub mod connect;
pub mod follow;
pub mod gateway;
pub mod histogram;
pub mod history;
pub(crate) mod link;
pub mod local;
pub mod logs;
pub mod null;
#[cfg(test)]
mod null_server;
pub mod payload;
pub mod ramp;
pub mod report;
pub mod run;
#[cfg(test)]
mod run_tests;
pub mod schedule;
pub mod scratch;
pub(crate) mod session_sequencer;
pub(crate) mod stats;
mod stream;
pub(crate) mod worker;
pub mod worker_pool;
pub mod workload;
