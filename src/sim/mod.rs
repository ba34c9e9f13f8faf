//! The deterministic simulator: a whole cluster in one thread, from one seed, with faults.
//!
//! It implements the traits of `io` (disk, network, clock) and runs the production `server`,
//! `node`, `log`, `state_machine` and client library over them. `loggos sim` and tests call
//! [`run::run`]. The same seed gives the same run.
//!
//! To read it: `plan` (what a seed draws), `cluster` (the machines) and `simulator` (the loop that
//! owns them); then `faults`, `phases` and `checks`.

// What a run is made of.
pub(crate) mod coverage;
pub(crate) mod fault_class;
pub(crate) mod history;
mod host;
pub(crate) mod mutants;
mod plan;
mod record;
pub(crate) mod time;
mod trace;

// The machines.
mod client;
mod clock;
mod cluster;
pub(crate) mod disk;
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
pub(crate) mod run;
mod scenarios;
mod simulator;

// Many runs.
pub(crate) mod datacentres;
#[cfg(feature = "mutants")]
pub(crate) mod hunt;
mod seeds;
pub(crate) mod shrink;
pub(crate) mod spread;

// Beside it: the core alone, and single parts on arbitrary bytes.
pub(crate) mod explore;
pub mod fuzz;

#[cfg(test)]
mod access;
#[cfg(test)]
mod conformance;
#[cfg(test)]
mod full_disk;
#[cfg(test)]
mod groups;

pub(crate) use plan::{Focus, Limits};
pub(crate) use run::{Finding, Report};
pub(crate) use seeds::{Summary, run_seeds};
