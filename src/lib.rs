//! Loggos: a high-throughput Multi-Paxos replicated log on io_uring.
//!
//! `docs/architecture.md` has the map of the folders and the rules on who may import whom,
//! `docs/formats.md` both formats (disk and wire). Users start with the README; those who
//! embed the client with the crate `loggos-client`.

// They panic when the stream is closed or full, and block when nobody reads it: `cli/stderr.rs` and
// `cli/output.rs` do not.
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

#[macro_use]
pub mod base;

mod backup;
pub mod cli;
pub mod io;
mod loadgen;
pub mod log;
pub mod node;
pub mod paxos;
mod posix;
pub mod server;
pub mod sim;
pub mod state_machine;
mod tls;
pub mod uring;
pub mod wire;

/// Compiles the README's example with the doc tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
