//! Yields the runs of tiered objects, which are sorted by log, in the order of their timestamps.
//!
//! An object is loaded when the merge reaches its oldest run. Usually only the objects of one
//! upload overlap in time. But where logs have different local retentions, an object holds runs
//! that are days apart. The runs needed last are then dropped, and loaded again later.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::GroupId;
use loggos_base::limits::MIB;

use super::{TieredObject, decode};
use crate::error::BackupError;
use crate::object::Object;
use crate::runs::{Run, RunSource, decompress, split_off_excess};
use crate::store::Store;

/// The limit on one group's loaded records, which is the size of four uploads.
const LOADED_BYTES_MAX: usize = 256 * MIB;

/// The runs that one point has copied from the tier of one group.
pub(crate) struct TieredRuns<'a> {
    store: &'a Store,
    objects: Vec<&'a Object>,
    merge: Merge,
    /// What is left of a run that was too large for one append.
    rest: Option<Run>,
}

impl<'a> TieredRuns<'a> {
    pub(crate) fn new(store: &'a Store, objects: &[&'a TieredObject]) -> TieredRuns<'a> {
        let merge = Merge::new(objects.iter().map(|of| of.oldest_ms), LOADED_BYTES_MAX);
        TieredRuns {
            store,
            objects: objects.iter().map(|of| &of.object).collect(),
            merge,
            rest: None,
        }
    }

    fn next_whole_run(&mut self) -> Result<Option<Run>, BackupError> {
        let load = |index: usize| {
            let object = self.objects[index];
            decode(&object.name, GroupId(object.group), &object.read(self.store)?)
        };
        let Some((index, mut run)) = self.merge.pop(load)? else { return Ok(None) };
        let name = &self.objects[index].name;
        decompress(&mut run).ok_or_else(|| BackupError::damaged(name, "has invalid records"))?;
        Ok(Some(run))
    }
}

impl RunSource for TieredRuns<'_> {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        let mut run = if self.rest.is_some() { self.rest.take() } else { self.next_whole_run()? };
        self.rest = run.as_mut().and_then(split_off_excess);
        Ok(run)
    }
}

/// A run's sort key in the merge. For equal timestamps, the earlier object comes first, because it
/// holds the lower positions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    timestamp_ms: u64,
    object: usize,
    run: usize,
}

struct Merge {
    loaded: BTreeMap<Rank, Run>,
    loaded_bytes: usize,
    loaded_bytes_max: usize,
    /// For each object, the rank from which its runs are still to be loaded.
    unloaded: BTreeSet<Rank>,
    /// The same ranks, by object.
    unloaded_from: Vec<Rank>,
}

fn memory_of(run: &Run) -> usize {
    size_of::<(Rank, Run)>() + run.block.len()
}

impl Merge {
    fn new(oldest_ms: impl Iterator<Item = u64>, loaded_bytes_max: usize) -> Merge {
        let first = |(object, timestamp_ms)| Rank { timestamp_ms, object, run: 0 };
        let unloaded_from = Vec::from_iter(oldest_ms.enumerate().map(first));
        let unloaded = unloaded_from.iter().copied().collect();
        Merge {
            loaded: BTreeMap::new(),
            loaded_bytes: 0,
            loaded_bytes_max,
            unloaded,
            unloaded_from,
        }
    }

    /// Returns the oldest run, and the index of its object.
    fn pop(
        &mut self,
        mut load: impl FnMut(usize) -> Result<Vec<Run>, BackupError>,
    ) -> Result<Option<(usize, Run)>, BackupError> {
        while let Some(from) = self.unloaded.first().copied()
            && self.loaded.first_key_value().is_none_or(|(next, _)| from < *next)
        {
            self.unloaded.remove(&from);
            self.insert(from, load(from.object)?);
            self.evict();
        }
        let Some((rank, run)) = self.loaded.pop_first() else { return Ok(None) };
        self.loaded_bytes -= memory_of(&run);
        Ok(Some((rank.object, run)))
    }

    fn insert(&mut self, from: Rank, runs: Vec<Run>) {
        for (index, run) in runs.into_iter().enumerate() {
            let rank = Rank { timestamp_ms: run.timestamp_ms, object: from.object, run: index };
            if rank >= from {
                self.loaded_bytes += memory_of(&run);
                // A slice would keep the whole object in memory.
                self.loaded.insert(rank, Run { block: run.block.to_vec().into(), ..run });
            }
        }
    }

    fn evict(&mut self) {
        while self.loaded_bytes > self.loaded_bytes_max
            && self.loaded.len() > 1
            && let Some((rank, run)) = self.loaded.pop_last()
        {
            self.loaded_bytes -= memory_of(&run);
            self.unloaded.remove(&std::mem::replace(&mut self.unloaded_from[rank.object], rank));
            self.unloaded.insert(rank);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECTS: usize = 40;

    fn run(log: usize, first: usize, timestamp_ms: usize) -> Run {
        let (log, first, timestamp_ms) = (log as u32, first as u64, timestamp_ms as u64);
        Run { timestamp_ms, log, first, records: 1, block: "x".into() }
    }

    /// Merges objects of 100 runs each, and returns how many loads that took.
    fn loads(objects_max: usize, run_of: fn(usize, usize) -> Run) -> usize {
        let object = |index| (0..100).map(move |at| run_of(index, at));
        let oldest_ms =
            (0..OBJECTS).flat_map(|index| object(index).map(|run| run.timestamp_ms).min());
        let mut merge = Merge::new(oldest_ms, objects_max * 100 * memory_of(&run(0, 0, 0)));
        let (mut loads, mut tails, mut last_ms) = (0, [0; OBJECTS], 0);
        let mut load = |index| {
            loads += 1;
            Ok(object(index).collect())
        };
        while let Some((_, run)) = merge.pop(&mut load).unwrap() {
            assert_eq!(run.first, tails[run.log as usize]);
            assert!(run.timestamp_ms >= last_ms && merge.loaded.len() <= objects_max * 100);
            (tails[run.log as usize], last_ms) = (run.end(), run.timestamp_ms);
        }
        assert_eq!(tails.iter().sum::<u64>(), 100 * OBJECTS as u64);
        loads
    }

    #[test]
    fn objects_with_old_and_new_runs_are_loaded_at_most_twice() {
        let run_of = |object, at| {
            let (log, first) = (at / 50, object * 50 + at % 50);
            run(log, first, first / 3 + (1 - log) * 300)
        };
        assert_eq!(loads(OBJECTS, run_of), OBJECTS);
        assert!(loads(4, run_of) <= 2 * OBJECTS);
    }

    #[test]
    fn interleaved_objects_share_the_memory() {
        assert!(loads(OBJECTS / 4, |object, at| run(object, at, at)) <= 5 * OBJECTS);
    }
}
