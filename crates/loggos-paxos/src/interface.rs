//! The types that pass between the core and its caller.

pub(crate) mod batch_value;
pub(crate) mod config;
pub(crate) mod counters;
pub(crate) mod effect;
pub(crate) mod message;
pub(crate) mod status;
