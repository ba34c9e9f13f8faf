//! Choosing values, and bringing them to every replica.

pub(crate) mod catch_up;
mod fetch_pace;
pub(crate) mod fetch_patience;
pub(crate) mod replication;
