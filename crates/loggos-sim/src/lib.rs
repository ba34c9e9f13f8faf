//! The deterministic simulator: a whole cluster in one thread, from one seed, with faults.
//!
//! It implements the traits of `loggos-io` (disk, network, clock) and runs the production server,
//! node, log, state machine and client library over them. `loggos sim` and tests call [`run::run`].
//! The same seed gives the same run.
//!
//! Suggested reading order: `plan` (what a seed draws), `machines::cluster` (the machines) and
//! `driver::simulator` (the loop that owns them); then `driver::faults`, `driver::phases` and
//! `checks`.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

#[macro_use]
extern crate loggos_mutants;

pub mod campaigns;
mod checks;
mod driver;
pub mod explore;
pub mod fuzz;
mod machines;
mod model;
pub mod mutants;
pub mod parts;
pub mod placement;
mod plan;
pub mod run;
#[cfg(test)]
mod tests;

pub use campaigns::seeds::{Summary, run_seeds};
pub use plan::{Environment, Focus, Limits, Plan};
pub use run::{Finding, Report};
