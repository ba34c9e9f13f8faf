//! The deterministic state machine: the meaning of chosen batches.
//!
//! The node builds batches with [`BatchBuilder`] and applies chosen ones, in slot order, with
//! [`StateMachine::apply`]. Every replica that applies the same slots has the same state and gives
//! the same answers. It uses no I/O, clock or randomness.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

// Provides the `mutant!` macro to the deliberate bugs that `tools/hunt-mutants` injects.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

#[cfg(test)]
mod backdating_tests;
mod batch;
mod cleaning;
mod cleaning_change;
mod encoding;
mod hash;
mod kept_records;
mod kv;
mod limits;
mod log_set;
mod logs;
mod mail;
mod outcome;
mod producers;
mod relocation;
mod runs;
mod sessions;
mod slot_records;
mod snapshot;
mod state;
#[cfg(test)]
mod tests;
mod tier;
mod tier_change;
mod tokens;
mod transactions;

pub use batch::uploads::drop_last_commits;
pub use batch::{BATCH_HEADER_SIZE, BatchBuilder, BatchView, Command, CommandKind};
pub use batch::{
    BatchError, COMMAND_HEADER_SIZE, command_size_max, configuration_of, stated_counts,
};
pub use cleaning::{Backlog, Cleaning};
pub use cleaning_change::{CleaningChange, SweepPlan, Swept};
pub use encoding::StateEncoding;
pub use hash::{STATE_HASH_INTERVAL, STATE_HASHES_MAX, SlotStateHash};
pub use kept_records::TierSplit;
pub use kv::RepliesFull;
pub use kv::{ENCODED_BYTES_MAX as KEYS_BYTES_MAX, KeySpaces, Tick, permits, permits_change};
pub use logs::{LOGS_MAX, LogState, Logs};
pub use mail::{Mail, Outboxes, Pointer, Pointers};
pub use outcome::{AppendRejection, CommandOutcome, MailOutcome, PositionRange, TierOutcome};
pub use producers::ProducerLimits;
pub use relocation::Relocation;
pub use runs::{CopyOrder, KeptRun};
pub use sessions::SessionLimits;
pub use slot_records::{StoredRecords, visit_all_records, visit_blocks, visit_records};
pub use snapshot::DecodeError;
pub use state::StateMachine;
pub use tier::Tier;
pub use tier_change::{Eviction, TierChange, TierCommit};
pub use tokens::{SecretHash, StoredToken, TokenOutcome, Tokens, TokensVersion};
pub use transactions::{Coordinator, Journal, Participant, Ranges, TransactionLimits};
