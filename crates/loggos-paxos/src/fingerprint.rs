//! What a replica's state decides, apart from time: for explorers that take every timeout as
//! something that may happen at any moment.
//!
//! `sim/explore` calls [`super::Core::hash_state`]. Guarantee: two cores of the same configuration
//! that hash the same answer the same inputs with the same effects, as long as
//! - ticks come only when every running timeout has run out, and connections neither come nor go;
//! - pre-votes are not asked for, no lease is granted and nothing read;
//! - no priorities are set, nobody retires, no disk is full or slow;
//! - the sequence of heartbeats is left aside, and all slots fit into one window and one fetch.
//!
//! Each type takes itself apart by name, so that a new field does not go unnoticed.

use std::hash::Hasher;

/// Hashes the state without its clock readings and without what only timers look at.
pub(super) trait StateFingerprint {
    fn hash_state<H: Hasher>(&self, hasher: &mut H);
}
