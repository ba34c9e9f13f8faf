//! The operating system: the repository on disk, child processes and the shell.

pub mod disk;
pub mod host;
pub mod job;
pub mod process;
pub mod service;
pub mod shell;
pub mod threads;
