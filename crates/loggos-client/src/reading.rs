//! Reads and subscriptions, and the records that they return.

pub(crate) mod detour;
pub(crate) mod find_time;
pub(crate) mod follower;
pub(crate) mod gaps;
pub(crate) mod records;
pub(crate) mod scan_check;
#[doc(hidden)]
pub mod stored;
