//! Backups: the records of a running cluster in a folder or an object store, and back.
//!
//! `loggos backup` and `loggos restore` call it. It is a client like any other, and never sees a
//! data directory. A *set* is a chain of *points*. Each point lists every log as it was after one
//! slot of its group, and holds the records that came since the point before.
//!
//! Guarantee: a point exists only once all of its objects were read back. A restore verifies every
//! object before it writes anything, and gives each record its position and its timestamp again.

mod error;
mod point;
mod restore;
mod runs;
mod store;
mod take;

pub(crate) use error::BackupError;
pub(crate) use point::{Point, load_points};
pub(crate) use restore::{RestorePlan, RestoreTarget};
pub(crate) use store::Store;
pub(crate) use take::take_point;
