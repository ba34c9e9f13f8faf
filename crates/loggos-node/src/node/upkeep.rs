//! Background work: checkpoints, segment compaction, retention, and the passing of time.

pub(crate) mod checkpoints;
pub(crate) mod compaction;
pub(crate) mod log_time;
pub(crate) mod retention;
pub(super) mod schedule;
pub(crate) mod ticker;
pub(crate) mod time_of_day;
