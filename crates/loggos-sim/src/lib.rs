//! The deterministic simulator: a whole cluster in one thread, from one seed, with faults.
//!
//! It implements the traits of `io` (disk, network, clock) and runs the production `server`,
//! `node`, `log`, `state_machine` and client library over them. `loggos sim` and tests call
//! [`run::run`]. The same seed gives the same run.
//!
//! To read it: `plan` (what a seed draws), `cluster` (the machines) and `simulator` (the loop that
//! owns them); then `faults`, `phases` and `checks`.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

#[macro_use]
extern crate loggos_mutants;

// What a run is made of.
pub mod coverage;
pub mod fault_class;
pub mod history;
mod host;
pub mod mutants;
mod plan;
mod record;
pub mod time;
mod trace;

// The machines.
mod client;
mod clock;
mod cluster;
mod library;
mod network;
mod node;
mod sim_io;
mod single_node;

// What must hold.
mod checks;
mod model;

// A run.
mod faults;
mod founding;
mod operator;
mod phases;
pub mod run;
mod scenarios;
mod simulator;

// Many runs.
pub mod datacentres;
#[cfg(feature = "mutants")]
pub mod hunt;
mod seeds;
pub mod shrink;
pub mod spread;

// Beside it: the core alone, and single parts on arbitrary bytes.
pub mod explore;
pub mod fuzz;

#[cfg(test)]
mod access;
#[cfg(test)]
mod conformance;
#[cfg(test)]
mod full_disk;
#[cfg(test)]
mod groups;

pub use plan::{Focus, Limits};
pub use run::{Finding, Report};
pub use seeds::{Summary, run_seeds};
