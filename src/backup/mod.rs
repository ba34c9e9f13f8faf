//! Backups: the logs and keys of a running cluster in a folder or an object store, and back.
//!
//! `loggos backup` and `loggos restore` call it. It is a client like any other, and never sees a
//! data directory. A *set* is a chain of *points*. Each point lists every log as it was after one
//! slot of its group, and holds the records that came since the point before. It also holds
//! every key space as of one revision.
//!
//! Guarantee: a point has every record that its logs had at that slot, and exists only once all of
//! its objects were read back. A restore verifies every object before it writes anything, and gives
//! each record its position and its timestamp again.

mod error;
mod keys;
mod object;
mod point;
mod replay;
mod restore;
mod runs;
mod store;
mod take;
mod tokens;

pub(crate) use error::BackupError;
pub(crate) use point::{Point, load_points};
pub(crate) use restore::{Contents, RestorePlan, RestoreTarget};
pub(crate) use store::Store;
pub(crate) use take::take_point;
