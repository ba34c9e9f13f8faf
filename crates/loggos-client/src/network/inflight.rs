//! The requests in flight on one connection, each with its tag and the kind of reply it expects.
//!
//! Owned by [`crate::ClientConnection`]. A duplicate reply never matches a request.

use loggos_protocol::RequestId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Append {
        records: u32,
    },
    Parts,
    Read,
    /// Records in their stored form, which the connection does not decompress.
    StoredRead,
    Tail,
    Status,
    Session,
    Created,
    Trimmed,
    Logs,
    Tokens,
    Keys,
    #[cfg(feature = "tokio")]
    Json,
    Done,
    /// Any number of pushed batches, followed by a reply that ends the subscription.
    Follow,
    Lead,
    Init,
}

#[derive(Debug)]
struct Entry<T> {
    /// Incremented on each reuse, so that a duplicate reply cannot match a later request.
    generation: u32,
    pending: Option<(T, Expected)>,
}

/// The requests in flight. An id is the entry's index and generation.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    entries: Vec<Entry<T>>,
    free: Vec<u32>,
    count_max: usize,
    followers: usize,
}

impl<T> Slab<T> {
    pub(crate) fn new(count_max: usize) -> Slab<T> {
        Slab { entries: Vec::new(), free: Vec::new(), count_max, followers: 0 }
    }

    /// Lowers the limit on in-flight requests to `count_max`.
    pub(crate) fn limit(&mut self, count_max: usize) {
        self.count_max = self.count_max.min(count_max);
    }

    pub(crate) fn has_room(&self) -> bool {
        self.count() < self.count_max
    }

    pub(crate) fn followers(&self) -> usize {
        self.followers
    }

    /// Removes all in-flight requests and returns their tags.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = T> + '_ {
        self.free.clear();
        self.followers = 0;
        self.entries.drain(..).filter_map(|entry| entry.pending.map(|(tag, _)| tag))
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    pub(crate) fn insert(&mut self, tag: T, expected: Expected) -> RequestId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(Entry { generation: 0, pending: None });
            (self.entries.len() - 1) as u32
        });
        let entry = &mut self.entries[index as usize];
        entry.generation = entry.generation.wrapping_add(1);
        self.followers += usize::from(expected == Expected::Follow);
        entry.pending = Some((tag, expected));
        RequestId(u64::from(entry.generation) << 32 | u64::from(index))
    }

    /// The kind of reply that this request expects, or `None` if it is not in flight.
    pub(crate) fn expected(&self, id: RequestId) -> Option<Expected> {
        let entry = self.entries.get(id.0 as u32 as usize)?;
        let (_, expected) = entry.pending.as_ref()?;
        (entry.generation == (id.0 >> 32) as u32).then_some(*expected)
    }

    pub(crate) fn tag(&self, id: RequestId) -> Option<&T> {
        self.entries.get(id.0 as u32 as usize)?.pending.as_ref().map(|(tag, _)| tag)
    }

    /// Removes an in-flight request and returns its tag.
    pub(crate) fn remove(&mut self, id: RequestId) -> Option<T> {
        let index = id.0 as u32;
        let (tag, expected) = self.entries.get_mut(index as usize)?.pending.take()?;
        self.followers -= usize::from(expected == Expected::Follow);
        self.free.push(index);
        Some(tag)
    }
}
