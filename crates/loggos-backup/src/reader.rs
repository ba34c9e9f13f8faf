//! Reads the runs of one group from the objects of a set, point by point.

use std::collections::BTreeMap;
use std::ops::Range;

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
/// The objects from which compacted logs are restored, by log id. Other logs use all objects.
pub(crate) type ValidObjects = BTreeMap<u32, Range<ObjectNumber>>;

fn is_valid(valid: &ValidObjects, run: &Run, number: ObjectNumber) -> bool {
    valid.get(&run.log).is_none_or(|objects| objects.contains(&number))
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
