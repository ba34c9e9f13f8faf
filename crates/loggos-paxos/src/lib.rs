//! Pure Multi-Paxos: inputs and `now` in, effects out. No I/O, clock, thread, async or unsafe.
//!
//! The caller is the node (or the simulator, or the golden scripts): it hands every [`Input`] to
//! [`Core::step`] and carries out the [`Effect`]s in order. The guarantee is agreement: at most one
//! value is ever chosen for a slot, whatever is lost, duplicated, delayed or restarted, as long as
//! each [`Effect::Persist`] write is durable before its replies are sent. Safety never depends on
//! time, except for lease reads (`lease`).
//!
//! Suggested reading order: `quorum`, `acceptor` and `window`; `election`, `promises` and
//! `recovery` (phase 1); `replication` and `catch_up` (phase 2); `membership`; then the roles
//! (`replica`, `candidacy`, `leadership`) and `core`, which joins them.
//!
//! Sources: Lamport, *Paxos Made Simple* (2001), sections 2.2–3; van Renesse and Altinbuken,
//! *Paxos Made Moderately Complex* (2015); the pre-vote of Ongaro's thesis, section 9.6.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]
#![forbid(unsafe_code)]

// Provides the `mutant!` macro to the deliberate bugs that `tools/hunt-mutants` injects.
#[cfg(feature = "mutants")]
#[allow(unused_imports, reason = "only a planted copy uses the macro")]
#[macro_use]
extern crate loggos_mutants;

mod durability;
mod interface;
mod members;
mod phase1;
mod phase2;
mod reads;
mod roles;

mod core;

// Support for tests and for the model checker.
#[cfg(test)]
mod chaos;
mod fingerprint;
#[cfg(test)]
mod golden;
pub mod mutants;
#[cfg(test)]
mod testkit;

pub use self::core::Core;
pub use durability::disk_room::DiskRoom;
pub use durability::relearning::Unreplayed;
pub use interface::batch_value::membership_of;
pub use interface::config::Config;
pub use interface::config::{ACCEPT_AHEAD_SLOTS_LIMIT, ConfigError};
pub use interface::counters::CoreCounters;
pub use interface::effect::{Effect, Effects, Input, Outgoing, PersistId, Recovered, Role};
pub use interface::effect::{ReadId, Truncation, Write};
pub use interface::message::{AcceptedSlot, Fitness, Release};
pub use interface::message::{Message, SnapshotMessage};
pub use members::membership::Membership;
pub use phase1::transfer::TransferStage;
pub use phase2::fetch_timer::FetchTimer;
pub use reads::lease::Granted;

use loggos_base::Checksum;

/// The value of a slot. The core uses values only through this trait.
pub trait Value: Clone + std::fmt::Debug {
    /// The value that a new leader proposes for a slot in which phase 1 found nothing.
    fn noop() -> Self;
    /// The size in bytes, which counts against the limits on data in flight.
    fn size(&self) -> usize;
    /// A checksum for asserting that each (slot, ballot) has one value. Different values may
    /// collide.
    fn checksum(&self) -> Checksum;

    /// The new membership, if this value is a configuration change.
    fn membership(&self) -> Option<Membership> {
        None
    }

    /// Removes those commits of uploads to the tier on which no later value depends.
    fn drop_last_uploads(_values: &mut [Option<Self>]) {}
}
