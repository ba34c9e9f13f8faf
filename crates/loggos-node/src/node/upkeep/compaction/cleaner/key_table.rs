//! Maps keys to their latest positions in a fixed amount of memory.
//!
//! The table holds a 128-bit hash in place of each key. A collision would remove a live record, so
//! the hash has a secret key, and writers cannot provoke one.

use std::hash::Hasher;

use loggos_base::{LogId, Position};
use siphasher::sip128::{Hasher128, SipHasher13};

/// Clearing the whole table in one turn would delay appends.
const ENTRIES_PER_TURN: usize = 8 * 1024;

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    hash: (u64, u64),
    /// The key's latest position plus one, or 0 if the entry is free.
    end: u64,
}

/// A hash table with linear probing, which is at most four fifths full.
#[derive(Debug)]
pub(super) struct KeyTable {
    hasher: SipHasher13,
    entries: Vec<Entry>,
    size: usize,
    room: usize,
}

impl KeyTable {
    pub(super) fn new(keys_max: usize, secret: [u64; 2]) -> KeyTable {
        let (hasher, size) =
            (SipHasher13::new_with_keys(secret[0], secret[1]), keys_max / 4 * 5 + 5);
        KeyTable { hasher, entries: Vec::with_capacity(size), size, room: keys_max }
    }

    /// Clears some entries, and returns whether the table is ready for use.
    pub(super) fn prepare(&mut self) -> bool {
        self.entries.resize(self.size.min(self.entries.len() + ENTRIES_PER_TURN), Entry::default());
        self.entries.len() == self.size
    }

    /// How many more keys fit.
    pub(super) fn room(&self) -> usize {
        self.room
    }

    /// Notes a key's newest record. Returns `false` if the key does not fit.
    pub(super) fn insert(&mut self, log: LogId, key: &[u8], position: Position) -> bool {
        let (index, hash) = self.find(log, key);
        let entry = &mut self.entries[index];
        let Some(room) = self.room.checked_sub((entry.end == 0).into()) else { return false };
        (self.room, *entry) = (room, Entry { hash, end: position.0 + 1 });
        true
    }

    /// Whether the key has a record after `position`.
    pub(super) fn is_replaced(&self, log: LogId, key: &[u8], position: Position) -> bool {
        self.entries[self.find(log, key).0].end > position.0 + 1
    }

    /// The index of the key's entry or of a free one, and the key's hash.
    fn find(&self, log: LogId, key: &[u8]) -> (usize, (u64, u64)) {
        let mut hasher = self.hasher;
        hasher.write_u64(log.0.into());
        hasher.write(key);
        let hash = hasher.finish128().as_u64();
        let start = ((u128::from(hash.0) * self.size as u128) >> 64) as usize;
        let is_match = |index: &usize| {
            let Entry { hash: stored, end, .. } = self.entries[*index];
            end == 0 || stored == hash
        };
        ((start..self.size).chain(0..start).find(is_match).expect("some entry is free"), hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_keeps_the_newest_position_of_each_key() {
        let (log, keys) = (LogId(0), 2 * ENTRIES_PER_TURN as u64);
        let mut table = KeyTable::new(keys as usize, [1, 2]);
        assert_eq!([(); 4].map(|()| table.prepare()), [false, false, true, true]);
        for key in 0..=keys {
            assert_eq!(table.insert(log, &key.to_le_bytes(), Position(key + 1)), key < keys);
        }
        for key in 0..keys {
            let is_replaced = |at| table.is_replaced(log, &key.to_le_bytes(), Position(at));
            assert!(is_replaced(key) && !is_replaced(key + 1), "key {key}");
        }
        assert!(table.insert(log, &[0; 8], Position(keys + 2)), "a known key needs no room");
    }
}
