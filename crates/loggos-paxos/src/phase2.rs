//! Choosing values, and bringing them to every replica.

pub(crate) mod catch_up;
pub(crate) mod replication;
