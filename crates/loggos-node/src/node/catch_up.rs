//! Sending and receiving the slots and snapshots that a replica lacks.

pub(crate) mod backfill;
pub(super) mod complete_state;
pub(crate) mod gaps;
mod layout_fetch;
pub(crate) mod layout_table;
pub(crate) mod log_reader;
mod older_copies;
pub(crate) mod reread;
pub(crate) mod snapshots;
