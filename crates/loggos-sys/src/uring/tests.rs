//! Tests of io_uring on the real kernel, with real files, sockets and processes: one file for each
//! concept.
//!
//! Cases that need a power loss or reordered writes are tested on the simulated disk.

mod busy;
mod conformance;
mod disk;
mod faults;
mod flood;
mod hangups;
mod memory;
mod migration;
mod polling;
mod setup;
pub(crate) mod support;
mod trace;
mod zero_copy;

pub(in crate::uring) use faults::Faults;
