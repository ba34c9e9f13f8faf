//! Linearizable reads, by leader lease or by a round of heartbeats (read index).

pub(crate) mod lease;
pub(crate) mod read_index;
