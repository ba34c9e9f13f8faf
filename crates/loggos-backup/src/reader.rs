//! Reads the runs of one group from the objects of a set, point by point.

use std::collections::BTreeMap;

use bytes::Bytes;
use loggos_client::copy::Heads;

use super::error::BackupError;
use super::object::Object;
use super::point::Point;
use super::runs::{Run, RunSource};
use super::store::Store;
use super::tiered::TieredRuns;

/// The number of a point, and the index of one of its objects. Tiered objects have no index.
pub(crate) type ObjectNumber = (usize, Option<usize>);
/// The runs from which compacted logs are restored, by log id. Other logs use all their runs.
pub(crate) type ValidObjects = BTreeMap<u32, ValidRuns>;

#[derive(Default)]
pub(crate) struct ValidRuns {
    /// The number of the first point that is not restored.
    end: Option<usize>,
    /// The first object and the first position of each fresh copy. Both ascend.
    restarts: Vec<(ObjectNumber, u64)>,
}

impl ValidRuns {
    pub(crate) fn before_point(end: usize) -> ValidRuns {
        ValidRuns { end: Some(end), restarts: Vec::new() }
    }

    /// Invalidates the runs from `position` on in all objects before this one.
    pub(crate) fn restart(&mut self, object: ObjectNumber, position: u64) {
        if self.end.is_none_or(|end| object.0 < end) {
            self.restarts.retain(|(_, earlier)| *earlier < position);
            self.restarts.push((object, position));
        }
    }

    fn contains(&self, object: ObjectNumber, first: u64) -> bool {
        self.end.is_none_or(|end| object.0 < end)
            && self.restarts.iter().all(|&(start, position)| object >= start || first < position)
    }
}

fn is_valid(valid: &ValidObjects, run: &Run, number: ObjectNumber) -> bool {
    valid.get(&run.log).is_none_or(|runs| runs.contains(number, run.first))
}

pub(crate) struct GroupReader<'a> {
    store: &'a Store,
    group: u16,
    points: std::slice::Iter<'a, Point>,
    /// The current point's sources. The tiered runs come first, so they win timestamp ties.
    sources: Vec<Box<dyn RunSource + 'a>>,
    heads: Heads,
    valid: &'a ValidObjects,
    point: usize,
}

impl<'a> GroupReader<'a> {
    pub(crate) fn new(
        store: &'a Store,
        points: &'a [Point],
        valid: &'a ValidObjects,
        group: u16,
    ) -> GroupReader<'a> {
        let (points, sources, heads) = (points.iter(), Vec::new(), Heads::default());
        GroupReader { store, group, points, sources, heads, valid, point: 0 }
    }

    fn begin(&mut self, point: &'a Point) -> Result<(), BackupError> {
        let (store, group) = (self.store, self.group);
        let tiered = Vec::from_iter(point.tiered.iter().filter(|of| of.object.group == group));
        let objects =
            Vec::from_iter(point.objects.iter().enumerate().filter(|(_, of)| of.group == group));
        self.point = point.number;
        let plain = ObjectReader {
            store,
            objects: objects.into_iter(),
            name: "",
            rest: Bytes::new(),
            valid: self.valid,
            number: (point.number, None),
        };
        self.sources = vec![Box::new(TieredRuns::new(store, &tiered)), Box::new(plain)];
        for (index, source) in self.sources.iter_mut().enumerate() {
            self.heads.push(index, source.next_run()?);
        }
        Ok(())
    }
}

impl RunSource for GroupReader<'_> {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        loop {
            if let Some((index, run)) = self.heads.pop() {
                self.heads.push(index, self.sources[index].next_run()?);
                if index > 0 || is_valid(self.valid, &run, (self.point, None)) {
                    return Ok(Some(run));
                }
                continue;
            }
            let Some(point) = self.points.next() else { return Ok(None) };
            self.begin(point)?;
        }
    }
}

/// Reads objects that consist of runs, one after the other.
struct ObjectReader<'a> {
    store: &'a Store,
    objects: std::vec::IntoIter<(usize, &'a Object)>,
    valid: &'a ValidObjects,
    number: ObjectNumber,
    name: &'a str,
    rest: Bytes,
}

impl RunSource for ObjectReader<'_> {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        loop {
            if self.rest.is_empty() {
                let Some((index, object)) = self.objects.next() else { return Ok(None) };
                (self.name, self.rest, self.number.1) =
                    (&object.name, object.read(self.store)?, Some(index));
            }
            let run = Run::read(&mut self.rest)
                .ok_or_else(|| BackupError::damaged(self.name, "contains no records"))?;
            if is_valid(self.valid, &run, self.number) {
                return Ok(Some(run));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fresh_copy_replaces_earlier_runs_only_from_its_position_on() {
        let mut valid = ValidRuns::before_point(5);
        for (point, position) in [(2, 0), (3, 10), (4, 10), (5, 0)] {
            valid.restart((point, Some(0)), position);
        }
        let points_with = |first| {
            Vec::from_iter((1..=5).filter(|point| valid.contains((*point, Some(0)), first)))
        };
        assert_eq!(points_with(9), [2, 3, 4]);
        assert_eq!(points_with(10), [4]);
    }
}
