//! Backs up a running cluster's logs and keys to a directory or object store, and restores them.
//!
//! `loggos backup` and `loggos restore` call this module. It is an ordinary client and never opens
//! a data directory. A *set* is a chain of *points*. Each point lists every log as of one slot of
//! its group, and holds the records appended since the previous point. It also holds every key
//! space as of one revision.
//!
//! Guarantee: a point covers every record that its logs had at that slot, and exists only after all
//! of its objects have been read back. A restore verifies every object before it writes anything,
//! and preserves each record's position and timestamp.

#[cfg(feature = "object-storage")]
mod bucket;
mod error;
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

pub(crate) use error::BackupError;
pub(crate) use point::{Point, load_points};
pub(crate) use restore::{Contents, RestorePlan, RestoreTarget, Selection, StoredTier};
pub(crate) use store::Store;
pub(crate) use take::take_point;
