//! A hash of a replica's state that excludes time, for model checkers that let any timeout fire at
//! any moment.
//!
//! The explorer in `loggos-sim` calls [`crate::Core::hash_state`]. Guarantee: two cores of the same
//! configuration and hash respond to the same inputs with the same effects, as long as
//! - ticks come only when every running timeout has expired, and connections neither open nor
//!   close;
//! - pre-votes are not asked for, no lease is granted and nothing read;
//! - no priorities are set, nobody retires, no disk is full or slow;
//! - heartbeat sequence numbers are ignored, and all slots fit into one window and one fetch.
//!
//! Each type destructures all of its fields, so that a new field does not go unnoticed.

use std::hash::Hasher;

/// Hashes the state, except for clock readings and fields that only timers use.
pub(crate) trait StateFingerprint {
    fn hash_state<H: Hasher>(&self, hasher: &mut H);
}
