//! Runs benchmarks on other hosts, and compares and plots their reports.
//!
//! `loggos bench` and `loggos-figures` share this crate. It starts the load generator as a program
//! and reads its JSON, so it also works with the binaries and reports of earlier releases.

pub mod comparison;
pub mod hosts;
pub mod placement;
pub mod plot;
pub mod process;
pub mod report;
pub mod table;
