//! Takes a backup: lists each group's logs at one slot, and copies the records that the set lacks.
//!
//! A record never changes, so it can be copied at leisure, unless a trim or a deletion *overtakes*
//! the copy. Leaving such records out would be wrong: a log that compacts itself, like the S2
//! catalog or that of a `Replica`, replaces them with records beyond the listed tail. So the logs
//! are listed again, and another attempt copies what has arrived since. The point is the listing of
//! the first attempt that nothing has overtaken.
//!
//! An attempt lists all groups again, so that their slots stay close in time. Its records are newer
//! than those of the attempts before, so each group's objects stay in the order of timestamps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::UNIX_EPOCH;

use loggos_base::limits::{APPEND_RECORDS_MAX, KIB, MIB};
use loggos_base::records::push_record_parts;
use loggos_base::{GroupId, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{AsRecord, ClientError, ErrorCode, LogStatus, ReadOptions, Record};

use super::error::BackupError;
use super::keys::{list_spaces, save_space};
use super::object::{OBJECT_BYTES, Object};
use super::point::{FORMAT_OF_LOGS, FORMAT_WITH_KEYS, LeftOut, Point, load_points};
use super::runs::{Run, RunSource, merge};
use super::store::Store;

/// What is read ahead of all logs of a group together, and the bounds of one read. A read brings
/// one record at least.
const READ_AHEAD_BYTES: usize = 256 * MIB;
const READ_BYTES_MIN: usize = 4 * KIB;
const READ_BYTES_MAX: usize = 512 * KIB;

/// How much is read into memory right after a listing, before a trim can overtake it.
const PREFETCH_BYTES: usize = 128 * MIB;
/// The first attempt prefetches only the logs that have at most this much to copy.
const SMALL_LOG_BYTES: u64 = MIB as u64;

/// The logs behind the S2 API, and the one that says which of them exist.
const S2_PREFIX: &str = "s2/";
const S2_CATALOG: &str = "s2/catalog";

/// Adds a point to the set, in at most `attempts` attempts. `on_copied` is called with the number
/// of bytes copied, and may wait.
pub(crate) fn take_point(
    client: &Client,
    store: &Store,
    attempts: u32,
    mut on_copied: impl FnMut(u64),
) -> Result<Point, BackupError> {
    let status = client.status()?;
    let cluster_id = status.cluster_id.unwrap_or_default();
    let last = load_points(store, None)?.pop();
    if let Some(other) = last.as_ref().filter(|last| last.cluster_id != cluster_id) {
        return Err(BackupError::OtherCluster(other.cluster_id.clone()));
    }
    let (number, ended_ms) = last.as_ref().map_or((1, 0), |last| (last.number + 1, last.ended_ms));
    let mut point = Point {
        format: FORMAT_OF_LOGS,
        number,
        cluster_id,
        began_ms: now_ms(),
        ended_ms,
        logs: Vec::new(),
        objects: Vec::new(),
        key_spaces: Vec::new(),
        left_out: None,
    };
    let copied = last.iter().flat_map(|last| &last.logs).map(|log| (log.log, log.tail)).collect();
    let mut copier = LogCopier { client, store, copied, overtaken: BTreeSet::new() };
    for attempt in 1.. {
        match copier.attempt(&mut point, &mut on_copied)? {
            None => break,
            Some(log) if attempt >= attempts => {
                return Err(BackupError::Overtaken { log, attempts });
            }
            Some(_) => {}
        }
    }
    // Keys come after logs: a lock's fencing token is a revision, so no fence that came from a lock
    // is above the saved revision of its key space.
    let (names, is_complete) = client.block_on(list_spaces)?;
    for (index, name) in names.iter().enumerate() {
        let before = last.iter().flat_map(|last| &last.key_spaces).find(|of| of.name == *name);
        let place = (store, &*format!("keys-{number:06}-{index:05}"));
        point.key_spaces.extend(save_space(client, name, before, place, attempts, &mut on_copied)?);
    }
    if !point.key_spaces.is_empty() {
        point.format = FORMAT_WITH_KEYS;
    }
    point.left_out = Some(LeftOut {
        access_tokens: status.security.tokens,
        audit_log: status.security.requires_token,
        other_key_spaces: !is_complete,
    });
    point.ended_ms = point.ended_ms.max(now_ms());
    point.write(store)?;
    Ok(point)
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// What the attempts at one point have in common.
struct LogCopier<'a> {
    client: &'a Client,
    store: &'a Store,
    /// For each log, the position below which nothing is left to copy.
    copied: BTreeMap<u32, u64>,
    /// The logs that have made an attempt fail.
    overtaken: BTreeSet<u32>,
}

impl LogCopier<'_> {
    /// Lists the logs in `point`, and adds the records that are still missing. Returns the name of
    /// a log that was overtaken, in which case the listing does not count.
    fn attempt(
        &mut self,
        point: &mut Point,
        on_copied: &mut impl FnMut(u64),
    ) -> Result<Option<String>, BackupError> {
        let groups = self.list_groups()?;
        if let Some(deleted) = self.find_deleted_stream(&groups)? {
            return Ok(Some(deleted));
        }
        let mut groups: Vec<_> = groups.into_iter().map(|logs| self.readers(logs)).collect();
        self.prefetch(groups.iter_mut().flatten())?;
        for (group, readers) in (0..).zip(&mut groups) {
            let mut writer =
                ObjectWriter { store: self.store, point, group, bytes: Vec::new(), records: 0 };
            merge(readers, |run| {
                on_copied(run.block.len() as u64);
                writer.push(&run)
            })?;
            writer.flush()?;
        }
        point.logs.clear();
        let mut overtaken = None;
        for LogReader { log, is_overtaken, .. } in groups.into_iter().flatten() {
            self.copied.insert(log.log, log.tail);
            if is_overtaken {
                self.overtaken.insert(log.log);
                overtaken = Some(log.name.clone());
            }
            point.logs.push(log);
        }
        Ok(overtaken)
    }

    /// The logs of each group.
    ///
    /// The group of the S2 catalog is listed last. A stream enters the catalog before its log is
    /// created, and is marked there before its log is deleted. So the catalog has no live stream
    /// whose log was deleted before the listing.
    fn list_groups(&self) -> Result<Vec<Vec<LogStatus>>, BackupError> {
        let count = self.client.group_count()?;
        let last = GroupId::of_log_name(S2_CATALOG, count).0;
        let mut groups = vec![Vec::new(); usize::from(count)];
        for group in (0..count).filter(|group| *group != last).chain([last]) {
            groups[usize::from(group)] =
                self.client.of_group(GroupId(group)).list_logs_at_one_slot()?;
        }
        Ok(groups)
    }

    /// Looks for a listed stream that has been deleted since. The catalog was listed later, and may
    /// no longer know it, so a restore would bring back a log that nothing ever deletes.
    fn find_deleted_stream(
        &self,
        groups: &[Vec<LogStatus>],
    ) -> Result<Option<String>, BackupError> {
        for (group, logs) in (0..).zip(groups) {
            let streams = Vec::from_iter(logs.iter().filter(|log| log.name.starts_with(S2_PREFIX)));
            if streams.is_empty() || streams.iter().any(|log| log.name == S2_CATALOG) {
                continue;
            }
            let now = self.client.of_group(GroupId(group)).list_logs_at_one_slot()?;
            let now: BTreeSet<u32> = now.iter().map(|log| log.log).collect();
            if let Some(deleted) = streams.iter().find(|log| !now.contains(&log.log)) {
                return Ok(Some(deleted.name.clone()));
            }
        }
        Ok(None)
    }

    fn readers(&self, logs: Vec<LogStatus>) -> Vec<LogReader> {
        let bytes_max =
            (READ_AHEAD_BYTES / logs.len().max(1)).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let reader = |log: LogStatus| LogReader {
            client: self.client.of_log(LogId(log.log)),
            next: self.copied.get(&log.log).copied().unwrap_or(0).max(log.first),
            log,
            bytes_max,
            runs: VecDeque::new(),
            is_overtaken: false,
        };
        logs.into_iter().map(reader).collect()
    }

    /// Reads the logs that are most likely to be overtaken into memory, at full speed. Small logs
    /// come first, and among them those that are new or were overtaken before.
    fn prefetch<'r>(
        &self,
        readers: impl Iterator<Item = &'r mut LogReader>,
    ) -> Result<(), BackupError> {
        let is_small = |reader: &LogReader| reader.bytes_left() <= SMALL_LOG_BYTES;
        let is_retry = !self.overtaken.is_empty();
        let wanted = readers.filter(|reader| !reader.is_done() && (is_retry || is_small(reader)));
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_by_cached_key(|reader| {
            let log = &reader.log.log;
            let is_settled = self.copied.contains_key(log) && !self.overtaken.contains(log);
            (!is_small(reader), is_settled, reader.bytes_left())
        });
        let mut bytes = 0;
        for reader in wanted {
            while !reader.is_done() && bytes < PREFETCH_BYTES {
                bytes += reader.read(READ_BYTES_MAX)?;
            }
        }
        Ok(())
    }
}

/// Reads one log up to its listed tail.
struct LogReader {
    client: Client,
    log: LogStatus,
    next: u64,
    bytes_max: usize,
    runs: VecDeque<Run>,
    /// Some of the listed records were gone before they were read.
    is_overtaken: bool,
}

impl LogReader {
    fn is_done(&self) -> bool {
        self.next >= self.log.tail
    }

    /// An estimate of what is still to be read.
    fn bytes_left(&self) -> u64 {
        let LogStatus { first, tail, bytes, .. } = self.log;
        bytes / (tail - first).max(1) * tail.saturating_sub(self.next)
    }

    /// Reads the next records, and returns how much memory they take. After a trim it goes on with
    /// the records that are left, since the next attempt needs those.
    fn read(&mut self, bytes_max: usize) -> Result<usize, BackupError> {
        let records_max = (self.log.tail - self.next).min(APPEND_RECORDS_MAX as u64) as u32;
        let options =
            ReadOptions { records_max, bytes_max: bytes_max as u32, ..ReadOptions::default() };
        let mut bytes = 0;
        match self.client.read(Position(self.next), options) {
            Ok(read) if read.is_empty() => {
                return Err(BackupError::MissingRecord(self.log.name.clone(), self.next));
            }
            Ok(read) => {
                let records: Vec<Record> = read.iter().collect();
                for records in records.chunk_by(|a, b| a.timestamp_ms == b.timestamp_ms) {
                    let run = run_of(self.log.log, records);
                    bytes += size_of::<Run>() + run.block.len();
                    self.runs.push_back(run);
                }
                self.next = read.next().0;
            }
            Err(ClientError::Trimmed { first }) => (self.next, self.is_overtaken) = (first.0, true),
            Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. }) => {
                (self.next, self.is_overtaken) = (self.log.tail, true);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(bytes)
    }
}

impl RunSource for LogReader {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError> {
        while self.runs.is_empty() && !self.is_done() {
            self.read(self.bytes_max)?;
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
        let stem = format!("records-{:06}-{:07}", self.point.number, self.point.objects.len());
        self.point.objects.push(Object::write(self.store, &stem, self.group, records, content)?);
        Ok(())
    }
}
