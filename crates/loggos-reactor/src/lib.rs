//! A running node: its threads, its budgets and its listener. `loggos serve` and
//! `loggos::embedded` both start one with [`RunningNode::start`].
//!
//! The server is generic over its I/O, so its machine code is generated in the crate that names the
//! backend. Naming the backends here keeps the path of an append fully optimised, while the much
//! larger command line is compiled for size.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]

mod agent;
mod assembly;
mod backend;
mod division;
mod error;
mod files;
mod memory;
mod pipes;
mod supervisor;
mod worker;

pub use assembly::{Bind, Host, NodePlan};
pub use backend::BackendOptions;
pub use error::RunError;
pub use files::{FileBudget, files_wanted};
pub use memory::{MEMORY_BYTES_MIN, available_bytes, client_memory, socket_queue_bytes};
pub use pipes::Pipes;
pub use supervisor::{RunningNode, Stopper};
