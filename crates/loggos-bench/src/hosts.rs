//! Creates clusters on remote hosts over ssh, and runs workloads against them.
//!
//! Each host has one connection, over which a supervisor starts the benchmark's processes.
//! Guarantee: when the connection ends or its heartbeats stop, the host stops those processes and
//! removes their directory.

mod connection;
mod credentials;
mod deployment;
mod host;
mod session;
mod supervisor;
mod usage;

pub use connection::{HostError, Ssh, UNDO};
pub use deployment::{Deployment, Measured, Setup};
pub use host::{Host, Link, at};
pub use session::Session;
pub use supervisor::{NODE_DATA, PROGRAM, supervise};
pub use usage::{Job, ServerUsage};
