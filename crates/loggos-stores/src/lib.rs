//! The real stores behind backups and tiers: directories, S3, GCS and Azure.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

#[cfg(any(feature = "object-storage", test))]
pub mod buckets;
pub mod directory;
pub mod tier;
