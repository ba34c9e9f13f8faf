//! The system layer: disk, network and clock on io_uring ([`uring`]), or on plain system calls
//! where the host forbids io_uring ([`posix`]).
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod posix;
pub mod shared;
#[cfg(test)]
mod tests;
pub mod uring;
