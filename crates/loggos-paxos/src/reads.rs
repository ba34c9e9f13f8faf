//! The two ways to make a read linearizable.

pub(crate) mod lease;
pub(crate) mod read_index;
