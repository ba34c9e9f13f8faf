//! Requests that wait for a slot, a durable write, a read index or a new leader.

pub(crate) mod append_batcher;
pub(crate) mod pending_writes;
pub(crate) mod read_index;
pub(crate) mod stage_latency;
pub(crate) mod transfers;
pub(super) mod window;
