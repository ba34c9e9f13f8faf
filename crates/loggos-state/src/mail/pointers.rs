//! The names of a home whose logs are in other groups.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use imbl::OrdMap;
use loggos_base::{GroupId, LogId};
use loggos_protocol::kv::{Encoded, Reader};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pointer {
    pub holder: GroupId,
    /// The log's number within the holder. Without one, the name is only reserved.
    pub log: Option<LogId>,
}

impl Pointer {
    /// The id by which clients know the log.
    pub fn id(self) -> Option<LogId> {
        self.log.map(|log| LogId::of_group(self.holder, log.within_group()))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pointers {
    by_name: OrdMap<String, Pointer>,
    /// The number of pointers to each holder that has any.
    counts: BTreeMap<GroupId, usize>,
}

impl Pointers {
    pub fn get(&self, name: &str) -> Option<Pointer> {
        self.by_name.get(name).copied()
    }

    /// The pointers whose names sort after `after`, in name order.
    pub fn after<'a>(&'a self, after: &'a str) -> impl Iterator<Item = (&'a String, &'a Pointer)> {
        self.by_name.range::<_, str>((Excluded(after), Unbounded))
    }

    pub fn count(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn count_in(&self, holder: GroupId) -> usize {
        self.counts.get(&holder).copied().unwrap_or(0)
    }

    /// Sets a name's pointer. An existing one must have the same holder.
    pub(super) fn set(&mut self, name: String, pointer: Pointer) {
        if self.by_name.insert(name, pointer).is_none() {
            *self.counts.entry(pointer.holder).or_default() += 1;
        }
    }

    /// Frees the name if it has exactly this pointer, and returns whether it had.
    pub(super) fn remove(&mut self, name: &str, pointer: Pointer) -> bool {
        let matches = self.get(name) == Some(pointer);
        if matches {
            self.by_name.remove(name);
            self.counts.entry(pointer.holder).and_modify(|count| *count -= 1);
            self.counts.retain(|_, count| *count > 0);
        }
        matches
    }

    pub(crate) fn begin_encoding(&self) -> PointersEncoding {
        PointersEncoding { pointers: self.clone(), last: String::new() }
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Pointers> {
        let (mut pointers, mut last) = (Pointers::default(), String::new());
        while bool::take(from)? {
            last = String::take(from).filter(|name| *name > last)?;
            let pointer = Pointer { holder: Encoded::take(from)?, log: Encoded::take(from)? };
            pointers.set(last.clone(), pointer);
        }
        Some(pointers)
    }
}

/// Encodes the pointers a slice at a time, from a clone that shares their memory.
#[derive(Debug)]
pub(crate) struct PointersEncoding {
    pointers: Pointers,
    last: String,
}

impl PointersEncoding {
    /// Encodes rows until `out` is `until` bytes long. Returns whether all rows are done.
    pub(crate) fn advance(&mut self, out: &mut Vec<u8>, until: usize) -> bool {
        let last = std::mem::take(&mut self.last);
        for (name, pointer) in self.pointers.after(&last) {
            true.put(out);
            name.put(out);
            pointer.holder.put(out);
            pointer.log.put(out);
            if out.len() >= until {
                self.last.clone_from(name);
                return false;
            }
        }
        false.put(out);
        true
    }
}
