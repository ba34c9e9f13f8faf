//! Test support shared by several crates and the simulator: a simulated [`disk`], and the
//! [`conformance`] tests that every implementation of the I/O traits must pass.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]

#[macro_use]
extern crate loggos_mutants;

pub mod conformance;
pub mod disk;
mod lies;
