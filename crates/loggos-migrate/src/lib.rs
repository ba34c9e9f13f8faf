//! Migration from data directories of format 2, which no node of this version can open.
//!
//! The directories are only read. `directory` locks and identifies them, `segments` lists the
//! values that each node accepted, `source` picks one value for each slot as a new leader would,
//! `replay` works out which commands took effect, and `target` writes the surviving records to a
//! new cluster as an ordinary client.
//!
//! Format 2 is frozen, so its layouts and rules are repeated here. Sharing them with the current
//! log and state machine would let a later change alter the meaning of old data.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod directory;
mod error;
mod fields;
mod replay;
mod segments;
mod source;
mod target;

pub use error::MigrateError;
pub use source::Source;
pub use target::Target;
