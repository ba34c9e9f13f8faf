//! The deterministic state machine: the meaning of chosen batches.
//!
//! `node/` builds batches with [`BatchBuilder`] and applies chosen ones, in slot order, with
//! [`StateMachine::apply`]. Every replica that applies the same slots has the same state and gives
//! the same answers. No I/O, no clock, no randomness; imports only `base`.

mod batch;
mod encoding;
mod hash;
mod kept_records;
mod kv;
mod logs;
mod outcome;
mod relocation;
mod sessions;
mod slot_records;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod tokens;

pub use batch::{BATCH_HEADER_SIZE, BatchBuilder, BatchView, Command, CommandKind};
pub(crate) use batch::{
    BatchError, COMMAND_HEADER_SIZE, command_size_max, configuration_of, stated_counts,
};
pub use encoding::StateEncoding;
pub(crate) use hash::{STATE_HASH_INTERVAL, STATE_HASHES_MAX, SlotStateHash};
pub(crate) use kv::{
    ENCODED_BYTES_MAX as KEYS_BYTES_MAX, KeySpaces, Tick, permits, permits_change,
};
pub(crate) use logs::{LOGS_MAX, LogState, Logs};
pub(crate) use outcome::{AppendRejection, CommandOutcome, PositionRange};
pub(crate) use relocation::{KeptRun, Relocation};
pub(crate) use sessions::SessionLimits;
pub(crate) use slot_records::{StoredRecords, visit_records};
pub(crate) use snapshot::DecodeError;
pub use state::StateMachine;
pub(crate) use tokens::{SecretHash, StoredToken, TokenOutcome, Tokens};
