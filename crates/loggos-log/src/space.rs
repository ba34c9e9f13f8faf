//! Disk space: preparing segments, and removing or recycling dead ones.

pub(crate) mod capacity;
pub(crate) mod headroom;
pub(crate) mod needs;
pub(crate) mod preallocate;
pub(crate) mod reclaim;
pub(crate) mod recycle;
pub(crate) mod reserve;
pub(crate) mod resource_retry;
pub(crate) mod room;
pub(crate) mod sparse;
