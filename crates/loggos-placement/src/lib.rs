//! Places the replicas of a cluster's groups on its nodes.
//!
//! Every node runs an [`agent`], which follows the map. The agent beside the control group's leader
//! also runs the controller, which asks the planner for moves and carries them out. [`operator`]
//! has the changes that people ask for. All of them are clients of the cluster: appends, reads and
//! elections never wait for them.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]

// Provides the `mutant!` macro to the deliberate bugs that `tools/hunt-mutants` injects.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

pub mod agent;
mod controller;
pub mod courier;
pub mod operator;
mod planner;
mod store;

pub use store::{MapStore, describe};
