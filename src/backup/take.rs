//! Takes a backup: lists each group's logs at one slot, and copies the records that the set lacks.
//!
//! A record never changes, so it can be copied at leisure. One that is trimmed meanwhile is left
//! out, as is a log that is deleted meanwhile; the point then says so.

use std::collections::{BTreeMap, VecDeque};
use std::time::UNIX_EPOCH;

use loggos_base::limits::{APPEND_RECORDS_MAX, KIB, MIB};
use loggos_base::records::push_record_parts;
use loggos_base::{Checksum, GroupId, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{AsRecord, ClientError, ErrorCode, LogStatus, ReadOptions, Record};

use super::error::BackupError;
use super::point::{FORMAT, Object, Point, load_points};
use super::runs::{Run, RunSource, merge};
use super::store::{Existing, Store};

/// An object ends once it has so many bytes.
const OBJECT_BYTES: usize = 4 * MIB;

/// What is read ahead of all logs of a group together, and the bounds of one read. A read brings
/// one record at least.
const READ_AHEAD_BYTES: usize = 256 * MIB;
const READ_BYTES_MIN: usize = 4 * KIB;
const READ_BYTES_MAX: usize = 512 * KIB;

/// Adds a point to the set. `on_copied` is told the bytes of each run, and may wait.
pub(crate) fn take_point(
    client: &Client,
    store: &Store,
    mut on_copied: impl FnMut(u64),
) -> Result<Point, BackupError> {
    let cluster_id = client.status()?.cluster_id.unwrap_or_default();
    let last = load_points(store, None)?.pop();
    if let Some(other) = last.as_ref().filter(|last| last.cluster_id != cluster_id) {
        return Err(BackupError::OtherCluster(other.cluster_id.clone()));
    }
    let saved: BTreeMap<u32, u64> =
        last.iter().flat_map(|last| &last.logs).map(|log| (log.log, log.tail)).collect();
    let (number, ended_ms) = last.map_or((1, 0), |last| (last.number + 1, last.ended_ms));
    let mut point = Point {
        format: FORMAT,
        number,
        cluster_id,
        began_ms: now_ms(),
        ended_ms,
        logs: Vec::new(),
        objects: Vec::new(),
    };
    // All groups first, so that their slots are close in time.
    let groups = (0..client.group_count()?)
        .map(|group| client.of_group(GroupId(group)).list_logs_at_one_slot());
    for (group, logs) in (0..).zip(groups.collect::<Result<Vec<_>, _>>()?) {
        let bytes_max =
            (READ_AHEAD_BYTES / logs.len().max(1)).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let reader = |log: LogStatus| LogReader {
            client: client.of_log(LogId(log.log)),
            next: saved.get(&log.log).copied().unwrap_or(0).max(log.first),
            log: Some(log),
            bytes_max: bytes_max as u32,
            runs: VecDeque::new(),
        };
        let mut readers: Vec<_> = logs.into_iter().map(reader).collect();
        let mut writer =
            ObjectWriter { store, point: &mut point, group, bytes: Vec::new(), records: 0 };
        merge(&mut readers, |run| {
            on_copied(run.block.len() as u64);
            writer.push(&run)
        })?;
        writer.flush()?;
        point.logs.extend(readers.into_iter().filter_map(|reader| reader.log));
    }
    point.ended_ms = point.ended_ms.max(now_ms());
    point.write(store)?;
    Ok(point)
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// Reads one log up to its listed tail.
struct LogReader {
    client: Client,
    /// None once it is found deleted.
    log: Option<LogStatus>,
    next: u64,
    bytes_max: u32,
    runs: VecDeque<Run>,
}

impl RunSource for LogReader {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        while self.runs.is_empty()
            && let Some(log) = self.log.as_mut().filter(|log| self.next < log.tail)
        {
            let records_max = (log.tail - self.next).min(APPEND_RECORDS_MAX as u64) as u32;
            let options =
                ReadOptions { records_max, bytes_max: self.bytes_max, ..ReadOptions::default() };
            match self.client.read(Position(self.next), options) {
                Ok(read) if read.is_empty() => {
                    return Err(BackupError::MissingRecord(log.name.clone(), self.next));
                }
                Ok(read) => {
                    let records: Vec<Record> = read.iter().collect();
                    let runs = records.chunk_by(|a, b| a.timestamp_ms == b.timestamp_ms);
                    self.runs.extend(runs.map(|records| run_of(log.log, records)));
                    self.next = read.next().0;
                }
                Err(ClientError::Trimmed { first }) => {
                    log.first = first.0.min(log.tail);
                    self.next = log.first;
                }
                Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => self.log = None,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(self.runs.pop_front())
    }
}

fn run_of(log: u32, records: &[Record]) -> Run {
    let mut block = Vec::new();
    records.iter().for_each(|record| push_record_parts(&mut block, &record.as_record()));
    let (timestamp_ms, first) = (records[0].timestamp_ms, records[0].position.0);
    Run { timestamp_ms, log, first, records: records.len() as u32, block: block.into() }
}

/// Collects the runs of one group in objects of a point.
struct ObjectWriter<'a> {
    store: &'a Store,
    point: &'a mut Point,
    group: u16,
    bytes: Vec<u8>,
    records: u64,
}

impl ObjectWriter<'_> {
    fn push(&mut self, run: &Run) -> Result<(), BackupError> {
        run.write(&mut self.bytes);
        self.records += u64::from(run.records);
        self.point.ended_ms = self.point.ended_ms.max(run.timestamp_ms);
        if self.bytes.len() >= OBJECT_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        if self.bytes.is_empty() {
            return Ok(());
        }
        let (content, records) =
            (std::mem::take(&mut self.bytes), std::mem::take(&mut self.records));
        let (bytes, Checksum(checksum)) = (content.len() as u64, Checksum::of(&content));
        // With the checksum in the name, two backups at once replace only what is the same.
        let name = format!(
            "records-{:06}-{:07}-{checksum:08x}",
            self.point.number,
            self.point.objects.len()
        );
        self.store.put(&name, content.into(), Existing::Replace)?;
        self.point.objects.push(Object { name, group: self.group, records, bytes, checksum });
        Ok(())
    }
}
