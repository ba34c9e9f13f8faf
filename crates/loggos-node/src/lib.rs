//! One replica of one group ([`node`]), the messages between replicas ([`wire`]), and the handling
//! of client requests ([`server`]). Everything here is generic over the I/O traits, so the
//! simulator runs the same code as production.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

// Provides the `mutant!` macro to the deliberate bugs that `tools/hunt-mutants` injects.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

pub mod node;
pub mod placement;
pub mod scheduler;
pub mod server;
pub mod wire;
