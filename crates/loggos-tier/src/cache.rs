//! A cache of chunks, limited in bytes, that evicts the least recently used one.
//!
//! It also holds chunks that are still being fetched, so concurrent reads share a request. Objects
//! never change, so nothing has to be invalidated.

use std::collections::BTreeMap;

use crate::format::entry::Location;

/// The memory overhead of a cached chunk, in addition to its content.
const OVERHEAD_BYTES: usize = 512;

struct Cached<T> {
    value: T,
    used: u64,
    /// Whether the chunk was read ahead, and no read has asked for it yet.
    is_unread: bool,
}

pub(crate) struct Cache<T> {
    chunks: BTreeMap<Location, Cached<T>>,
    by_use: BTreeMap<u64, Location>,
    uses: u64,
    bytes: usize,
    unread_bytes: usize,
    bytes_max: usize,
}

fn cost(at: &Location) -> usize {
    at.decoded_size as usize + OVERHEAD_BYTES
}

impl<T: Clone> Cache<T> {
    pub(crate) fn new(bytes_max: usize) -> Cache<T> {
        let (chunks, by_use) = (BTreeMap::new(), BTreeMap::new());
        Cache { chunks, by_use, uses: 0, bytes: 0, unread_bytes: 0, bytes_max }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many more bytes may be read ahead. Without this limit, concurrent scans would evict each
    /// other's blocks before they are used.
    pub(crate) fn read_ahead_room(&self) -> usize {
        (self.bytes_max / 2).saturating_sub(self.unread_bytes)
    }

    pub(crate) fn contains(&self, at: &Location) -> bool {
        self.chunks.contains_key(at)
    }

    pub(crate) fn get(&mut self, at: &Location) -> Option<T> {
        let value = self.remove(at)?;
        self.insert(*at, value.clone(), false);
        Some(value)
    }

    /// Adds a chunk, and evicts the least recently used ones to make room. The new chunk is cached
    /// even if it alone exceeds the limit.
    pub(crate) fn insert(&mut self, at: Location, value: T, is_unread: bool) {
        self.remove(&at);
        while self.bytes + cost(&at) > self.bytes_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(&oldest);
        }
        self.uses += 1;
        self.bytes += cost(&at);
        self.unread_bytes += if is_unread { cost(&at) } else { 0 };
        self.by_use.insert(self.uses, at);
        self.chunks.insert(at, Cached { value, used: self.uses, is_unread });
    }

    pub(crate) fn remove(&mut self, at: &Location) -> Option<T> {
        let Cached { value, used, is_unread } = self.chunks.remove(at)?;
        self.by_use.remove(&used);
        self.bytes -= cost(at);
        self.unread_bytes -= if is_unread { cost(at) } else { 0 };
        Some(value)
    }

    pub(crate) fn clear(&mut self) {
        *self = Cache::new(self.bytes_max);
    }
}
