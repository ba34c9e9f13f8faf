//! Reads the runs of one group from the objects of a set, point by point.

use std::collections::{BTreeMap, BTreeSet};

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
/// The runs from which logs are restored, by log id. A log without an entry uses all its runs.
pub(crate) type ValidObjects = BTreeMap<u32, ValidRuns>;

#[derive(Default)]
pub(crate) struct ValidRuns {
    /// The number of the first point that is not restored.
    end: Option<usize>,
    /// The first object and the first position of each fresh copy. Both ascend.
    restarts: Vec<(ObjectNumber, u64)>,
}

impl ValidRuns {
    fn before_point(end: usize) -> ValidRuns {
        ValidRuns { end: Some(end), restarts: Vec::new() }
    }

    /// Invalidates the runs from `position` on in all objects before this one.
    fn restart(&mut self, object: ObjectNumber, position: u64) {
        if self.end.is_none_or(|end| object.0 < end) {
            self.restarts.retain(|(_, earlier)| *earlier < position);
            self.restarts.push((object, position));
        }
    }

    /// The position below which the records in this object are valid.
    fn end_in(&self, object: ObjectNumber) -> u64 {
        if self.end.is_some_and(|end| object.0 >= end) {
            return 0;
        }
        let next = self.restarts.iter().find(|(start, _)| object < *start);
        next.map_or(u64::MAX, |(_, position)| *position)
    }
}

/// Each log is restored from its fresh copies, and up to its point in `ends`.
///
/// A backup continues only the logs that the previous point lists, and copies all others in full.
/// Earlier runs with such an id may belong to a deleted log whose id a rollback has freed. It
/// continues a log from that point's stable position.
pub(crate) fn valid_objects(points: &[Point], ends: &BTreeMap<u32, usize>) -> ValidObjects {
    let mut valid = ValidObjects::from_iter(
        ends.iter().map(|(log, end)| (*log, ValidRuns::before_point(*end))),
    );
    let (mut previous, mut stable) = (BTreeSet::new(), &BTreeMap::new());
    for point in points {
        let listed = point.log_ids();
        for log in listed.difference(&previous) {
            valid.entry(*log).or_default().restart((point.number, None), 0);
        }
        for (log, position) in stable.iter().filter(|(log, _)| listed.contains(log)) {
            valid.entry(*log).or_default().restart((point.number, None), *position);
        }
        let rewinds = point.transactions.rewinds.iter().map(|(log, rewind)| (log, rewind));
        let mut restarts = Vec::from_iter(point.compacted.restarts.iter().chain(rewinds));
        restarts.sort_by_key(|(_, restart)| restart.object);
        for (log, restart) in restarts {
            let object = (point.number, Some(restart.object));
            valid.entry(*log).or_default().restart(object, restart.position);
        }
        (previous, stable) = (listed, &point.transactions.stable);
    }
    valid
}

/// The part of the run that no fresh copy has replaced.
fn valid_part(valid: &ValidObjects, mut run: Run, number: ObjectNumber) -> Option<Run> {
    let end = valid.get(&run.log).map_or(u64::MAX, |runs| runs.end_in(number));
    if end <= run.first {
        return None;
    }
    run.truncate(end);
    Some(run)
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
                let run = match index {
                    0 => valid_part(self.valid, run, (self.point, None)),
                    _ => Some(run),
                };
                if run.is_some() {
                    return Ok(run);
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
            if let Some(run) = valid_part(self.valid, run, self.number) {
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
        let points_with = |first: u64| {
            Vec::from_iter((1..=5).filter(|point| first < valid.end_in((*point, Some(0)))))
        };
        assert_eq!(points_with(9), [2, 3, 4]);
        assert_eq!(points_with(10), [4]);

        let mut block = Vec::new();
        (0..5).for_each(|_| loggos_protocol::push_record(&mut block, b"x"));
        let straddling = Run { timestamp_ms: 1, log: 7, first: 8, records: 5, block: block.into() };
        let part = valid_part(&ValidObjects::from([(7, valid)]), straddling, (2, Some(0)));
        assert_eq!(part.unwrap().end(), 10);
    }
}
