//! Choosing values, and bringing them to every replica.

pub(crate) mod catch_up;
mod fetch_pace;
pub(crate) mod fetch_timer;
pub(crate) mod replication;
