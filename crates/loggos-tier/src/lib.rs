//! Records in object storage: the formats of objects and of the manifest, uploads, cached reads and
//! garbage collection.
//!
//! A [`Worker`] runs the jobs of [`loggos_io::tier`] as futures on one thread. It has no runtime,
//! clock or randomness, and reaches the store only through [`Store`], so the simulator runs the
//! same code. `docs/formats.md` describes the objects.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

// Used by the mutants that `tools/hunt-mutants` injects.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

mod cache;
mod commits;
mod copy_check;
mod export;
mod format;
mod garbage;
mod heads;
mod limits;
mod loader;
mod manifest;
mod objects;
mod owner;
mod reader;
mod rebuild;
mod rewrite;
mod store;
mod take_over;
#[cfg(test)]
mod tests;
mod upload;
mod worker;
mod writer;

pub use commits::StoredCommits;
pub use export::{
    StoredGroup, decode_intact_blocks, decode_record_object, find_record_objects, read_stored_group,
};
pub use limits::TierLimits;
pub use objects::{object_name, parse_object_name};
pub use store::{Environment, Pending, PutMode, Store};
pub use worker::Worker;
