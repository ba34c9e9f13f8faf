//! Reads the runs of one group from the objects of a set, point by point.

use bytes::Bytes;
use loggos_client::copy::Heads;

use super::error::BackupError;
use super::object::Object;
use super::point::Point;
use super::runs::{Run, RunSource};
use super::store::Store;
use super::tiered::TieredRuns;

pub(crate) struct GroupReader<'a> {
    store: &'a Store,
    group: u16,
    points: std::slice::Iter<'a, Point>,
    /// The current point's sources. The tiered runs come first, so they win timestamp ties.
    sources: Vec<Box<dyn RunSource + 'a>>,
    heads: Heads,
}

impl<'a> GroupReader<'a> {
    pub(crate) fn new(store: &'a Store, points: &'a [Point], group: u16) -> GroupReader<'a> {
        let (points, sources, heads) = (points.iter(), Vec::new(), Heads::default());
        GroupReader { store, group, points, sources, heads }
    }

    fn begin(&mut self, point: &'a Point) -> Result<(), BackupError> {
        let (store, group) = (self.store, self.group);
        let tiered = Vec::from_iter(point.tiered.iter().filter(|of| of.object.group == group));
        let objects = Vec::from_iter(point.objects.iter().filter(|of| of.group == group));
        let plain =
            ObjectReader { store, objects: objects.into_iter(), name: "", rest: Bytes::new() };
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
                return Ok(Some(run));
            }
            let Some(point) = self.points.next() else { return Ok(None) };
            self.begin(point)?;
        }
    }
}

/// Reads objects that consist of runs, one after the other.
struct ObjectReader<'a> {
    store: &'a Store,
    objects: std::vec::IntoIter<&'a Object>,
    name: &'a str,
    rest: Bytes,
}

impl RunSource for ObjectReader<'_> {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        if self.rest.is_empty() {
            let Some(object) = self.objects.next() else { return Ok(None) };
            (self.name, self.rest) = (&object.name, object.read(self.store)?);
        }
        Run::read(&mut self.rest)
            .map(Some)
            .ok_or_else(|| BackupError::damaged(self.name, "contains no records"))
    }
}
