//! Reads one log for a copy, and notices when a trim, a deletion or a sweep overtakes it.

use std::collections::VecDeque;
use std::ops::Range;

use loggos_protocol::kafka::READ_FOR_COPY;
use loggos_protocol::sparse::{BLOCK_POSITIONS_MAX, gap};
use loggos_protocol::{APPEND_RECORDS_MAX, push_record_parts};

use super::{CopyError, Run};
use crate::reading::scan_check::ScanCheck;
use crate::reading::stored::Part;
use crate::{
    AsRecord, Client, ClientError, ErrorCode, LogId, LogStatus, Position, ReadOptions, Record,
};

/// Reads one log up to its listed tail.
#[derive(Debug)]
pub(super) struct LogReader {
    client: Client,
    pub log: LogStatus,
    /// The first record that was undecided at the listing, or else the listed tail.
    pub stable: u64,
    /// The records that were undecided at the listing. The reader drops those it has passed.
    undecided: VecDeque<Range<u64>>,
    next: u64,
    bytes_max: usize,
    runs: VecDeque<Run>,
    /// Some of the listed records were gone before they were read.
    pub is_overtaken: bool,
    /// Compaction by key has overtaken the reader.
    pub is_swept: bool,
    pub scan: ScanCheck,
    /// Tombstones were removed before they were read, so the log's earlier copies are useless.
    pub must_restart: bool,
}

impl LogReader {
    /// A reader of the records from `next` on, which fetches up to `bytes_max` at a time.
    pub(super) fn new(
        client: &Client,
        (log, undecided): (LogStatus, VecDeque<Range<u64>>),
        (next, scan): (u64, ScanCheck),
        bytes_max: usize,
    ) -> LogReader {
        let (client, next) = (client.of_log(LogId(log.log)), next.max(log.first));
        LogReader {
            client,
            stable: undecided.front().map_or(log.tail, |range| range.start),
            undecided,
            log,
            next,
            bytes_max,
            runs: VecDeque::new(),
            is_overtaken: false,
            is_swept: false,
            scan,
            must_restart: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.next >= self.log.tail
    }

    /// Estimates the number of bytes that remain to be read.
    pub(super) fn bytes_left(&self) -> u64 {
        let LogStatus { first, tail, bytes, .. } = self.log;
        bytes / (tail - first).max(1) * tail.saturating_sub(self.next)
    }

    /// Reads the next records, and returns how much memory they take. After a trim it goes on with
    /// the records that are left, since the next attempt needs those.
    pub(super) async fn read(&mut self, bytes_max: usize) -> Result<usize, CopyError> {
        let options = ReadOptions {
            records_max: READ_FOR_COPY,
            bytes_max: bytes_max as u32,
            ..ReadOptions::default()
        };
        let mut bytes = 0;
        match self.client.read_stored(Position(self.next), options).await {
            Ok(read) if read.parts.is_empty() => {
                return Err(CopyError::MissingRecord(self.log.name.clone(), self.next));
            }
            Ok(read) if !self.scan.admits(read.first, read.marks) => {
                (self.next, self.is_overtaken, self.must_restart) = (self.log.tail, true, true);
                self.is_swept = true;
            }
            Ok(read) => {
                let LogStatus { log, tail, .. } = self.log;
                let runs = read.parts.iter().flat_map(|part| runs_of(log, part));
                for mut run in runs.take_while(|run| run.first < tail) {
                    run.truncate(tail);
                    while run.records > 0 {
                        let part = take_part(&mut run, &mut self.undecided, read.marks.horizon.0);
                        // The records that replace those of the gap may be beyond the listed tail,
                        // or have been undecided.
                        let is_cleaned = part.is_gap() && !part.is_aborted();
                        self.is_swept |= is_cleaned && read.marks.horizon.0 > self.stable;
                        self.is_overtaken |= self.is_swept;
                        bytes += size_of::<Run>() + part.block.len();
                        self.next = part.end();
                        self.runs.push_back(part);
                    }
                }
            }
            Err(ClientError::Trimmed { first }) => (self.next, self.is_overtaken) = (first.0, true),
            Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => {
                (self.next, self.is_overtaken) = (self.log.tail, true);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(bytes)
    }

    pub(super) async fn next_run(&mut self) -> Result<Option<Run>, CopyError> {
        while self.runs.is_empty() && !self.is_done() {
            self.read(self.bytes_max).await?;
        }
        Ok(self.runs.pop_front())
    }
}

/// Removes and returns the first part of `run` that is of one kind. The `undecided` records become
/// aborted ones. So do gaps from the `horizon` on, because compaction by key has left none there.
fn take_part(run: &mut Run, undecided: &mut VecDeque<Range<u64>>, horizon: u64) -> Run {
    undecided.drain(..undecided.partition_point(|range| range.end <= run.first));
    let next_undecided = undecided.front().map_or(u64::MAX, |range| range.start);
    let (end, is_aborted) = match undecided.front() {
        Some(range) if range.start <= run.first => (range.end, true),
        _ if !run.is_gap() => (next_undecided, false),
        _ if run.first < horizon => (next_undecided.min(horizon), false),
        _ => (next_undecided, true),
    };
    let end = end.min(run.end());
    let mut part = if is_aborted { run.aborted(run.first..end) } else { run.clone() };
    part.truncate(end);
    run.skip_to(end);
    part
}

fn runs_of(log: u32, part: &Part) -> Vec<Run> {
    match part {
        Part::Batch(part) => vec![Run {
            timestamp_ms: part.arrival_ms,
            log,
            first: part.first.0,
            records: part.batch().block.records,
            block: part.block.clone(),
        }],
        Part::Records(batch) => {
            let (records, mut runs, mut next) =
                (Vec::from_iter(batch.iter()), Vec::new(), batch.first().0);
            let arrivals = records.chunk_by(|a, b| {
                (a.timestamp_ms, a.position.plus(1)) == (b.timestamp_ms, b.position)
            });
            for records in arrivals.flat_map(|records| records.chunks(APPEND_RECORDS_MAX)) {
                let run = run_of(log, records);
                runs.extend(gap_runs(log, next, run.first, run.timestamp_ms));
                next = run.end();
                runs.push(run);
            }
            runs.extend(gap_runs(log, next, batch.next().0, batch.arrivals_ms().1));
            runs
        }
    }
}

fn gap_runs(log: u32, start: u64, end: u64, timestamp_ms: u64) -> impl Iterator<Item = Run> {
    (start..end).step_by(BLOCK_POSITIONS_MAX as usize).map(move |first| {
        let records = (end - first).min(BLOCK_POSITIONS_MAX.into()) as u32;
        Run { timestamp_ms, log, first, records, block: gap(records).into() }
    })
}

fn run_of(log: u32, records: &[Record]) -> Run {
    let mut block = Vec::new();
    records.iter().for_each(|record| push_record_parts(&mut block, &record.as_record()));
    let (timestamp_ms, first) = (records[0].timestamp_ms, records[0].position.0);
    Run { timestamp_ms, log, first, records: records.len() as u32, block: block.into() }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::push_record;

    use super::*;

    /// The parts of a run at positions 10 to 19, each with its end and a letter for its kind.
    fn parts(block: Vec<u8>, horizon: u64) -> Vec<(u64, char)> {
        let mut run = Run { timestamp_ms: 1, log: 0, first: 10, records: 10, block: block.into() };
        let (mut undecided, mut parts) = (VecDeque::from([2..4, 9..11, 15..17, 30..31]), vec![]);
        while run.records > 0 {
            let (part, mut encoded) = (take_part(&mut run, &mut undecided, horizon), Vec::new());
            part.write(&mut encoded);
            assert_eq!(Run::read(&mut encoded.into()).as_ref(), Some(&part));
            let kind = ['r', 'g', 'a'][usize::from(part.is_gap()) + usize::from(part.is_aborted())];
            parts.push((part.end(), kind));
        }
        parts
    }

    #[test]
    fn undecided_records_and_gaps_beyond_the_horizon_count_as_aborted() {
        let mut block = Vec::new();
        (0..10).for_each(|_| push_record(&mut block, b"x"));
        assert_eq!(parts(block, 13), [(11, 'a'), (15, 'r'), (17, 'a'), (20, 'r')]);
        assert_eq!(parts(gap(10), 13), [(11, 'a'), (13, 'g'), (15, 'a'), (17, 'a'), (20, 'a')]);
    }
}
