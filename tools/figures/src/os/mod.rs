//! The operating system: the repository on disk, child processes and the shell.

pub mod host;
pub mod process;
#[cfg(feature = "peers")]
pub mod service;
pub mod shell;
