//! The load generator: workloads, workers, histograms, histories and the report, and the embedded
//! cluster that `loggos bench` measures when it is given no other.
//!
//! Called by `cli`; speaks to a cluster only through `client`. What it reports is honest by
//! construction: latencies of an open loop count from the intended time, every operation ends as
//! ok, failed or unknown, and nothing that was started in the measured phase is left out.

mod accept;
pub(crate) mod agents;
pub(crate) mod bench;
pub(crate) mod clock;
mod collect;
pub(crate) mod connect;
pub(crate) mod follow;
pub(crate) mod histogram;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod link;
pub(crate) mod local;
pub(crate) mod logs;
pub(crate) mod null;
#[cfg(test)]
mod null_server;
pub(crate) mod ramp;
pub(crate) mod report;
pub(crate) mod run;
#[cfg(test)]
mod run_tests;
pub(crate) mod schedule;
pub(crate) mod scratch;
pub(crate) mod session_sequencer;
pub(crate) mod stats;
mod stream;
pub(crate) mod worker;
pub(crate) mod worker_pool;
pub(crate) mod workload;
