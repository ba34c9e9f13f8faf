//! Choosing a leader: elections, promises, recovery of earlier values, and transfers.

pub(crate) mod election;
pub(crate) mod promises;
pub(crate) mod recovery;
pub(crate) mod survivors;
pub(crate) mod transfer;
pub(crate) mod transfer_policy;
