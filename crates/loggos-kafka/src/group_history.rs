//! What a connection has asked about consumer groups, which tells a tool from a former member.

use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug, Default)]
pub(crate) struct GroupHistory {
    was_unknown: AtomicBool,
    has_inspected: AtomicBool,
}

impl GroupHistory {
    /// Called when a group does not know the connection's member.
    pub(crate) fn note_unknown_member(&self) {
        self.was_unknown.store(true, Ordering::Relaxed);
    }

    /// Called when the connection reads a group's offsets or state, as tools and new consumers do
    /// before they commit.
    pub(crate) fn note_inspection(&self) {
        self.has_inspected.store(true, Ordering::Relaxed);
    }

    pub(crate) fn was_unknown(&self) -> bool {
        self.was_unknown.load(Ordering::Relaxed)
    }

    pub(crate) fn has_inspected(&self) -> bool {
        self.has_inspected.load(Ordering::Relaxed)
    }
}
