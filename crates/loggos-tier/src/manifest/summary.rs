//! Summaries of indexes: the objects that each one still needs. They spare a search for garbage
//! from reading the whole manifest.
//!
//! An index never changes, so its summary holds until one of the records that it lists is trimmed.
//! A search therefore reads only the new indexes, and those that a trim has reached.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use loggos_base::Position;
use loggos_io::tier::{ObjectId, TierError, TierView};

use super::Index;
use crate::format::entry::{Entry, Key};
use crate::format::object::sealed_size;
use crate::objects::Objects;

/// The memory overhead of a cached summary, in addition to its lists.
const OVERHEAD_BYTES: usize = 256;

/// How much of a record object is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Usage {
    /// The size of the object without the blocks that have no retained record.
    needed_bytes: u64,
    /// The estimated size of the trimmed records in the needed blocks. 0 only if there are none.
    trimmed_bytes: u64,
    /// The offset at which the last needed block ends.
    needed_end: u64,
}

impl Usage {
    fn of(blocks: Vec<Entry>, view: &TierView) -> Usage {
        let trimmed =
            |&Entry { start: (log, Position(start)), end: (_, Position(end)), at }: &Entry| {
                let records = view.first(log).map_or(0, |first| first.0.saturating_sub(start));
                records.saturating_mul(at.size.into()).div_ceil(end.saturating_sub(start).max(1))
            };
        let ends = blocks.iter().map(|block| u64::from(block.at.offset) + u64::from(block.at.size));
        let needed_end = ends.max().unwrap_or(0);
        let trimmed_bytes = blocks.iter().map(trimmed).sum();
        Usage { needed_bytes: sealed_size(blocks), trimmed_bytes, needed_end }
    }

    /// Whether an object of this size seems too small for the needed blocks and their footer.
    pub(crate) fn exceeds(self, stored_bytes: u64) -> bool {
        stored_bytes < self.needed_bytes.max(self.needed_end)
    }

    /// The size of the deleted records, given the size of the stored object.
    pub(crate) fn dead_bytes(self, stored_bytes: u64) -> u64 {
        (stored_bytes.saturating_sub(self.needed_bytes) + self.trimmed_bytes).min(stored_bytes)
    }
}

pub(crate) struct Summary {
    /// The first retained record that the index lists for each log.
    firsts: Vec<Key>,
    /// The older indexes that this index refers to for retained records.
    pub indexes: Vec<ObjectId>,
    /// The record objects whose retained blocks this index lists directly, with their usage.
    pub records: Vec<(ObjectId, Usage)>,
}

impl Summary {
    fn of(index: &Index<'_>, view: &TierView) -> Result<Summary, TierError> {
        let (mut firsts, mut indexes) = (BTreeMap::new(), BTreeSet::new());
        let mut blocks = BTreeMap::<ObjectId, Vec<Entry>>::new();
        index.visit_retained(view, |_, entries| {
            for entry @ &Entry { start: (log, start), at, .. } in entries {
                firsts.entry(log).or_insert_with(|| start.max(view.first(log).unwrap_or(start)));
                if at.is_page() {
                    indexes.insert(at.object);
                } else {
                    blocks.entry(at.object).or_default().push(*entry);
                }
            }
        })?;
        let records = blocks.into_iter().map(|(object, blocks)| (object, Usage::of(blocks, view)));
        Ok(Summary {
            firsts: Vec::from_iter(firsts),
            indexes: Vec::from_iter(indexes),
            records: records.collect(),
        })
    }

    fn is_current(&self, view: &TierView) -> bool {
        self.firsts.iter().all(|(log, first)| view.retains(*log, first.plus(1)))
    }

    fn memory_bytes(&self) -> usize {
        let Summary { firsts, indexes, records } = self;
        OVERHEAD_BYTES
            + size_of_val(&firsts[..])
            + size_of_val(&indexes[..])
            + size_of_val(&records[..])
    }
}

/// A cache of index summaries. When it is full, it rejects new summaries instead of evicting old
/// ones. Every garbage search visits all indexes, so eviction would drop each summary before its
/// next use.
#[derive(Default)]
pub(crate) struct Summaries {
    cached: RefCell<BTreeMap<ObjectId, Rc<Summary>>>,
    bytes: Cell<usize>,
    bytes_max: usize,
    /// The index that [`Summaries::expire_one`] has chosen last.
    expired: Cell<Option<ObjectId>>,
}

impl Summaries {
    pub(crate) fn new(bytes_max: usize) -> Summaries {
        Summaries { bytes_max, ..Summaries::default() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// The summary of `index`, which is read from the store if necessary.
    pub(crate) async fn get(
        &self,
        objects: &Objects,
        view: &TierView,
        index: ObjectId,
    ) -> Result<Rc<Summary>, TierError> {
        if let Some(cached) =
            self.cached.borrow().get(&index).filter(|cached| cached.is_current(view))
        {
            return Ok(cached.clone());
        }
        let summary = Rc::new(Summary::of(&Index::load(objects, index).await?, view)?);
        let mut cached = self.cached.borrow_mut();
        self.bytes.set(self.bytes() - cached.remove(&index).map_or(0, |old| old.memory_bytes()));
        if self.bytes() + summary.memory_bytes() <= self.bytes_max {
            self.bytes.set(self.bytes() + summary.memory_bytes());
            cached.insert(index, summary.clone());
        }
        Ok(summary)
    }

    pub(crate) fn retain(&self, keeps: impl Fn(&ObjectId) -> bool) {
        let mut cached = self.cached.borrow_mut();
        cached.retain(|index, _| keeps(index));
        self.bytes.set(cached.values().map(|summary| summary.memory_bytes()).sum());
    }

    /// Drops one summary, a different one each time, so that every index is eventually read again
    /// and checked for damage.
    pub(crate) fn expire_one(&self) {
        let had_turn = |index: &ObjectId| Some(*index) <= self.expired.get();
        let next = self.cached.borrow().keys().copied().min_by_key(had_turn);
        self.expired.set(next);
        self.retain(|index| Some(*index) != next);
    }
}
