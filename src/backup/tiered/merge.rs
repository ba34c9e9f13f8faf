//! Yields the runs of tiered objects, which are sorted by log, in the order of their timestamps.
//!
//! An object is loaded when the merge reaches its oldest run. Usually only the objects of one
//! upload overlap in time. But where logs have different local retentions, an object holds runs that
//! are days apart. The objects that are needed last are then dropped, and loaded again later.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::GroupId;
use loggos_base::limits::MIB;
use loggos_base::records::CompressedBlock;

use super::{TieredObject, decode};
use crate::backup::error::BackupError;
use crate::backup::object::Object;
use crate::backup::runs::{Run, RunSource};
use crate::backup::store::Store;

/// The most bytes of records in memory for one group: four uploads.
const LOADED_BYTES_MAX: usize = 256 * MIB;

/// The runs that one point has copied from the tier of one group.
pub(in crate::backup) struct TieredRuns<'a> {
    store: &'a Store,
    objects: Vec<&'a Object>,
    merge: Merge,
}

impl<'a> TieredRuns<'a> {
    pub(in crate::backup) fn new(store: &'a Store, objects: &[&'a TieredObject]) -> TieredRuns<'a> {
        let merge = Merge::new(objects.iter().map(|of| of.oldest_ms), LOADED_BYTES_MAX);
        TieredRuns { store, objects: objects.iter().map(|of| &of.object).collect(), merge }
    }
}

impl RunSource for TieredRuns<'_> {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        let load = |index: usize| {
            let object = self.objects[index];
            decode(&object.name, GroupId(object.group), &object.read(self.store)?)
        };
        let Some((index, mut run)) = self.merge.pop(load)? else { return Ok(None) };
        if CompressedBlock::begins(&run.block) {
            let (name, mut plain) = (&self.objects[index].name, Vec::new());
            let block = CompressedBlock::parse(&run.block).ok();
            let done = block.and_then(|block| block.decompress(&mut plain).ok());
            done.ok_or_else(|| BackupError::damaged(name, "has invalid records"))?;
            run.block = plain.into();
        }
        Ok(Some(run))
    }
}

struct Loaded {
    /// Sorted by timestamp.
    runs: Vec<Run>,
    bytes: usize,
}

/// Objects are identified by their index. Of runs with the same timestamp, those of the earlier
/// object come first, because they have the lower positions.
struct Merge {
    /// The next timestamp of each object that has runs left.
    heads: BTreeSet<(u64, usize)>,
    /// How many runs each object has yielded.
    taken: Vec<usize>,
    loaded: BTreeMap<usize, Loaded>,
    loaded_bytes_max: usize,
}

impl Merge {
    fn new(oldest_ms: impl Iterator<Item = u64>, loaded_bytes_max: usize) -> Merge {
        let heads: BTreeSet<_> = oldest_ms.zip(0..).collect();
        Merge { taken: vec![0; heads.len()], heads, loaded: BTreeMap::new(), loaded_bytes_max }
    }

    /// Returns the oldest run and its object.
    fn pop(
        &mut self,
        load: impl FnOnce(usize) -> Result<Vec<Run>, BackupError>,
    ) -> Result<Option<(usize, Run)>, BackupError> {
        let Some((_, index)) = self.heads.pop_first() else { return Ok(None) };
        if !self.loaded.contains_key(&index) {
            let mut runs = load(index)?;
            runs.sort_by_key(|run| run.timestamp_ms);
            let bytes = runs.iter().map(|run| run.block.len()).sum();
            self.make_room(bytes);
            self.loaded.insert(index, Loaded { runs, bytes });
        }
        let rest = &self.loaded[&index].runs[self.taken[index]..];
        let run = rest[0].clone();
        self.taken[index] += 1;
        match rest.get(1) {
            Some(next) => _ = self.heads.insert((next.timestamp_ms, index)),
            None => _ = self.loaded.remove(&index),
        }
        Ok(Some((index, run)))
    }

    fn make_room(&mut self, bytes: usize) {
        let mut total = bytes + self.loaded.values().map(|of| of.bytes).sum::<usize>();
        let next_use =
            |(index, of): (&usize, &Loaded)| (of.runs[self.taken[*index]].timestamp_ms, *index);
        while total > self.loaded_bytes_max
            && let Some((_, last)) = self.loaded.iter().map(next_use).max()
        {
            total -= self.loaded.remove(&last).map_or(0, |of| of.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each object has ten runs of two logs, one of which was tiered much later than the other.
    fn object(index: usize) -> Vec<Run> {
        let of_log = |log: u32| {
            (index as u64 * 10..).take(10).map(move |first| {
                let timestamp_ms = first / 3 + if log == 0 { 50 } else { 0 };
                Run { timestamp_ms, log, first, records: 1, block: "x".into() }
            })
        };
        of_log(0).chain(of_log(1)).collect()
    }

    #[test]
    fn runs_come_in_order_within_the_memory_limit() {
        for (objects_max, loads_max) in [(40, 40), (4, 80), (1, 800)] {
            let mut merge = Merge::new((0..40).map(|index| index * 10 / 3), objects_max * 20);
            let (mut loads, mut tails, mut last_ms) = (0, [0, 0], 0);
            let mut load = |index| {
                loads += 1;
                Ok(object(index))
            };
            while let Some((_, run)) = merge.pop(&mut load).unwrap() {
                assert_eq!(run.first, tails[run.log as usize]);
                assert!(run.timestamp_ms >= last_ms && merge.loaded.len() <= objects_max);
                (tails[run.log as usize], last_ms) = (run.end(), run.timestamp_ms);
            }
            assert_eq!(tails, [400, 400]);
            assert!(loads <= loads_max, "{loads} loads with room for {objects_max} objects");
        }
    }
}
