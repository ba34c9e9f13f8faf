//! Backs up a running cluster's logs and keys to a directory or object store, and restores them.
//!
//! `loggos backup` and `loggos restore` call this crate. It is an ordinary client and never opens
//! a data directory. A *set* is a chain of *points*. Each point lists every log as of one cut of
//! all groups, and holds the records appended since the previous point. It also holds every key
//! space as of that cut.
//!
//! Guarantee: a point covers every committed record that its logs had at that cut, and has each
//! transaction whole or not at all. It exists only after all of its objects have been read back. A
//! restore verifies every object before it writes anything, and preserves each record's position
//! and timestamp.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

#[cfg(feature = "object-storage")]
mod bucket;
mod compacted;
mod error;
mod evidence;
mod history;
mod keys;
mod object;
mod point;
mod reader;
mod restore;
mod runs;
mod store;
mod take;
mod tiered;
mod tokens;
mod transactions;

pub use error::BackupError;
pub use point::{Point, load_points};
pub use restore::{
    Contents, Doubt, Marker, Origin, RestorePlan, RestoreTarget, Selection, StoredTier, end_restore,
};
pub use store::Store;
pub use take::{TakeOptions, take_point};
