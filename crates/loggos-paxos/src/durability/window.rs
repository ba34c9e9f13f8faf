//! The accepted values above the chosen watermark: a range of slots, some of which may be empty.
//!
//! Owned by the acceptor. The limits in `config` bound its length; in the steady state it advances
//! without allocating.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use loggos_base::{Ballot, Slot};

use crate::Value;
use crate::interface::effect::PersistId;

#[derive(Clone, Debug)]
pub(crate) struct Entry<V> {
    /// The ballot at which the value was accepted.
    pub(crate) ballot: Ballot,
    pub(crate) value: V,
    /// The write that stores this entry. `None` if the entry was recovered from the log.
    pub(crate) persist: Option<PersistId>,
    /// Whether the entry is on disk.
    pub(crate) durable: bool,
    /// Whether an `Accepted` reply waits for this entry and its ballot's promise to be durable.
    pub(crate) reply_withheld: bool,
}

/// The accepted values of consecutive slots, starting at `first`.
#[derive(Clone, Debug)]
pub(crate) struct Window<V> {
    first: Slot,
    entries: VecDeque<Option<Entry<V>>>,
    /// The total size of all values held.
    bytes: usize,
}

impl<V: Value> Window<V> {
    /// An empty window that starts at slot `first`.
    pub(crate) fn new(first: Slot) -> Window<V> {
        Window { first, entries: VecDeque::new(), bytes: 0 }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn index(&self, slot: Slot) -> Option<usize> {
        slot.0.checked_sub(self.first.0).map(|index| index as usize)
    }

    pub(crate) fn get(&self, slot: Slot) -> Option<&Entry<V>> {
        self.entries.get(self.index(slot)?)?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut Entry<V>> {
        let index = self.index(slot)?;
        self.entries.get_mut(index)?.as_mut()
    }

    /// Stores `entry` for `slot`, replacing any previous entry.
    ///
    /// # Panics
    /// When the slot is before the window, or when the entry would go back to a lower ballot.
    pub(crate) fn put(&mut self, slot: Slot, entry: Entry<V>) {
        let index = self.index(slot).expect("a value is put into the run, not before it");
        while self.entries.len() <= index {
            self.entries.push_back(None);
        }
        if let Some(held) = &self.entries[index] {
            assert!(held.ballot < entry.ballot, "slot {slot} is accepted again at a higher ballot");
            self.bytes -= held.value.size();
        }
        self.bytes += entry.value.size();
        self.entries[index] = Some(entry);
    }

    /// Removes the first slot.
    pub(crate) fn pop_front(&mut self) -> Option<Entry<V>> {
        self.first = self.first.next();
        let entry = self.entries.pop_front().flatten()?;
        self.bytes -= entry.value.size();
        Some(entry)
    }

    /// Removes all slots up to and including `last`.
    pub(crate) fn forget_through(&mut self, last: Slot) {
        while self.first <= last && !self.entries.is_empty() {
            self.pop_front();
        }
        self.first = self.first.max(last.next());
    }

    /// The first slot without a value.
    pub(crate) fn first_missing(&self) -> Slot {
        let missing = self.entries.iter().position(Option::is_none);
        Slot(self.first.0 + missing.unwrap_or(self.entries.len()) as u64)
    }

    /// The greatest slot with a value.
    pub(crate) fn last(&self) -> Option<Slot> {
        let index = self.entries.iter().rposition(Option::is_some)?;
        Some(Slot(self.first.0 + index as u64))
    }

    /// The slots that have a value, ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &Entry<V>)> {
        let slots = (self.first.0..).map(Slot);
        slots.zip(&self.entries).filter_map(|(slot, entry)| Some((slot, entry.as_ref()?)))
    }
}

impl<V: Hash> Window<V> {
    /// Hashes the window. Write ids are made relative to `oldest`, so equivalent states hash alike.
    pub(crate) fn hash_without_ids<H: Hasher>(&self, oldest: PersistId, hasher: &mut H) {
        let Window { first, entries, bytes: _ } = self;
        (first, entries.len()).hash(hasher);
        for entry in entries {
            entry.is_some().hash(hasher);
            if let Some(Entry { ballot, value, persist, durable, reply_withheld }) = entry {
                let pending = persist.and_then(|id| id.0.checked_sub(oldest.0));
                (ballot, value, pending, durable, reply_withheld).hash(hasher);
            }
        }
    }
}
