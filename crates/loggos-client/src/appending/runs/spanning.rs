//! Plans a run that spans logs, by sorting consecutive appends into parts.
//!
//! An append joins the newest part of its log, so each log keeps its order. The order between logs
//! changes, but nobody can observe that, because the whole run takes effect at once.

use loggos_protocol::LogId;
use loggos_protocol::spanning::{self, PARTS_MAX, Part};

use super::{AppendShape, RunPlanner};

/// The size of the table that maps a log id to its newest part. Collisions only cause extra parts.
const BUCKETS: usize = 4096;

/// Where an append is in its run.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RunOffset {
    /// The index of the part that holds the append.
    pub part: u16,
    /// The number of records before the append in its part.
    pub records_before: u32,
    pub(crate) bytes_before: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct PlannedPart {
    log: LogId,
    records: u32,
    bytes: usize,
    largest_record_bytes: usize,
    /// Whether differing record sizes kept this part from merging with another one. Its success
    /// then shows which size the log accepts.
    tests_size: bool,
}

/// Appends to several logs of one group that are sent as one. Reuse it with [`SpanningRun::clear`].
#[derive(Debug, Default)]
pub struct SpanningRun {
    parts: Vec<PlannedPart>,
    /// The index of the newest part in each bucket. Stale entries from earlier runs are harmless,
    /// because lookups check the part's log.
    newest: Vec<u16>,
    records: u32,
    /// The encoded size of the parts.
    bytes: usize,
}

impl SpanningRun {
    /// Empties the run, and keeps its memory for the next one.
    pub fn clear(&mut self) {
        self.parts.clear();
        (self.records, self.bytes) = (0, 0);
    }

    /// The number of parts in the run.
    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// Adds the next append if it may join the run.
    #[inline]
    pub fn try_add(&mut self, planner: &RunPlanner, next: AppendShape) -> Option<RunOffset> {
        let fits = next.can_merge
            && next.fence.is_none()
            && next.records <= u8::MAX.into()
            && self.parts.len() < PARTS_MAX
            && self.records + next.records <= planner.records_max
            && spanning::HEADER_SIZE + self.bytes + Part::size(next.bytes) <= planner.bytes_max;
        fits.then(|| {
            let part = self.part_for(planner, next);
            self.add_to(part, next.records, next.bytes)
        })
    }

    #[inline]
    fn part_for(&mut self, planner: &RunPlanner, next: AppendShape) -> u16 {
        let AppendShape { log, largest_record_bytes, .. } = next;
        self.newest.resize(BUCKETS, 0);
        let (newest, mut tests_size) = (&mut self.newest[log.0 as usize % BUCKETS], false);
        if let Some(part) = self.parts.get_mut(usize::from(*newest))
            && part.log == log
            && part.records + next.records <= u8::MAX.into()
        {
            if part.largest_record_bytes == largest_record_bytes
                || part.largest_record_bytes.max(largest_record_bytes) <= planner.accepted(log)
            {
                return *newest;
            }
            (part.tests_size, tests_size) = (true, true);
        }
        *newest = self.parts.len() as u16;
        self.parts.push(PlannedPart {
            log,
            records: 0,
            bytes: 0,
            largest_record_bytes,
            tests_size,
        });
        self.bytes += Part::size(0);
        *newest
    }

    #[inline]
    pub(crate) fn add_to(&mut self, part: u16, records: u32, bytes: usize) -> RunOffset {
        let planned = &mut self.parts[usize::from(part)];
        let place =
            RunOffset { part, records_before: planned.records, bytes_before: planned.bytes };
        self.bytes += Part::size(planned.bytes + bytes) - Part::size(planned.bytes);
        self.records += records;
        planned.records += records;
        planned.bytes += bytes;
        place
    }

    /// Encodes the run's block, given each append's offset and record block.
    pub fn encode<'a>(&self, appends: impl IntoIterator<Item = (RunOffset, &'a [u8])>) -> Vec<u8> {
        let mut out = Vec::with_capacity(spanning::HEADER_SIZE + self.bytes);
        out.extend_from_slice(&spanning::header(self.parts.len() as u16));
        let starts = Vec::from_iter(self.parts.iter().map(|part| {
            Part::reserve(&mut out, part.log.within_group(), part.records as u8, part.bytes as u16)
        }));
        for (place, block) in appends {
            let start = starts[usize::from(place.part)] + place.bytes_before;
            out[start..][..block.len()].copy_from_slice(block);
        }
        out
    }
}

#[cfg(feature = "tokio")]
impl SpanningRun {
    /// A run with the same parts, all of them empty.
    pub(crate) fn emptied(parts: &[Part<'_>]) -> SpanningRun {
        let empty = |part: &Part<'_>| PlannedPart { log: part.log, ..PlannedPart::default() };
        let bytes = parts.len() * Part::size(0);
        SpanningRun { parts: parts.iter().map(empty).collect(), bytes, ..SpanningRun::default() }
    }

    /// The parts whose success would allow more merging, with their logs and record sizes.
    pub(crate) fn size_tests(&self) -> Vec<(usize, LogId, usize)> {
        let tests = self.parts.iter().enumerate().filter(|(_, part)| part.tests_size);
        tests.map(|(index, part)| (index, part.log, part.largest_record_bytes)).collect()
    }
}
