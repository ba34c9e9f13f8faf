//! Writes the old logs to the new cluster.
//!
//! The migration keeps no state of its own. Each log of the target must be a prefix of its old log,
//! which is checked record by record before anything is written, and only the rest is appended.
//! That is why an interrupted migration can be run again. Every append names its position, so a
//! concurrent writer causes an error and cannot shift records. Fences come last, since they would
//! reject the appends.

use std::collections::{HashMap, VecDeque};

use loggos_base::limits::{APPEND_BYTES_MAX, APPEND_RECORDS_MAX, MIB};
use loggos_base::records::RECORD_PREFIX_SIZE;
use loggos_client::blocking::Client;
use loggos_client::{
    AppendOptions, FenceToken, LogConfig, LogId, LogStatus, Position, ReadLevel, ReadOptions,
    Record, Retention,
};

use super::error::MigrateError;
use super::replay::OldLog;
use super::source::Source;

/// The total size limit for records that are buffered for appending or comparing.
const BUFFERED_BYTES_MAX: usize = 64 * MIB;
/// Requests for different logs are sent from this many threads, so that they share commits.
const THREADS_MAX: usize = 32;

/// The new cluster, verified to be empty or to hold only a prefix of the source's logs.
pub struct Target<'a> {
    client: Client,
    source: &'a Source,
    /// For each log of the source, its state in the cluster if it exists there.
    existing: Vec<Option<LogStatus>>,
}

impl<'a> Target<'a> {
    /// Compares the cluster with the source, and changes nothing.
    pub fn check(
        client: Client,
        source: &'a Source,
        on_read: impl FnMut(u64),
    ) -> Result<Target<'a>, MigrateError> {
        let names = source.logs().iter().map(|log| log.name.as_str());
        let indices: HashMap<&str, usize> = names.zip(0..).collect();
        let mut existing = vec![None; indices.len()];
        for status in client.list_logs(ReadLevel::ReadIndex)? {
            let Some(&index) = indices.get(status.name.as_str()) else {
                return Err(conflict(&status, "is not a log of the old cluster"));
            };
            check_status(&status, &source.logs()[index])?;
            existing[index] = Some(status);
        }
        let target = Target { client, source, existing };
        if target.existing_records() > 0 {
            target.compare_records(on_read)?;
        }
        Ok(target)
    }

    /// How many records an earlier run has written.
    pub fn existing_records(&self) -> u64 {
        self.existing.iter().flatten().map(|status| status.tail).sum()
    }

    fn compare_records(&self, on_read: impl FnMut(u64)) -> Result<(), MigrateError> {
        let mut fetched = vec![VecDeque::<Record>::new(); self.existing.len()];
        let share = (BUFFERED_BYTES_MAX / fetched.len()).min(MIB);
        let options = ReadOptions {
            bytes_max: share.max(1) as u32,
            records_max: (share / size_of::<Record>()).clamp(1, APPEND_RECORDS_MAX) as u32,
            ..ReadOptions::default()
        };
        self.source.for_each_record(on_read, |index, position, bytes| {
            let Some(status) = self.existing[index].as_ref().filter(|log| position < log.tail)
            else {
                return Ok(());
            };
            if fetched[index].is_empty() {
                let log = self.client.of_log(LogId(status.log));
                fetched[index].extend(log.read(Position(position), options)?.iter());
            }
            let is_same = fetched[index].pop_front().is_some_and(|record| {
                record.bytes == bytes
                    && record.headers == Default::default()
                    && record.client_timestamp_ms.is_none()
            });
            if is_same {
                return Ok(());
            }
            Err(conflict(status, format!("has a different record at position {position}")))
        })
    }

    /// Writes the logs, records and fences that the cluster lacks.
    pub fn write(self, on_read: impl FnMut(u64)) -> Result<(), MigrateError> {
        let logs = self.source.logs().iter().zip(&self.existing);
        let mut writers: Vec<_> =
            logs.map(|(log, status)| LogWriter::new(&self.client, log, status.as_ref())).collect();
        in_parallel(&mut writers, LogWriter::create)?;
        let mut buffered = 0;
        self.source.for_each_record(on_read, |index, position, record| {
            if position < writers[index].tail {
                return Ok(());
            }
            writers[index].push(record)?;
            buffered += size_of::<Vec<u8>>() + record.len();
            if buffered >= BUFFERED_BYTES_MAX {
                buffered = 0;
                in_parallel(&mut writers, LogWriter::flush)?;
            }
            Ok(())
        })?;
        in_parallel(&mut writers, LogWriter::flush)?;
        in_parallel(&mut writers, LogWriter::fence)?;
        // The client closes its sessions only when it has no clones left.
        drop(writers);
        self.client.close();
        Ok(())
    }
}

fn conflict(status: &LogStatus, why: impl Into<String>) -> MigrateError {
    MigrateError::Conflict { name: status.name.clone(), why: why.into() }
}

/// Checks that a migration of `old` can have left a log in this state.
fn check_status(status: &LogStatus, old: &OldLog) -> Result<(), MigrateError> {
    let why = if status.record_bytes_max != old.record_bytes_max
        || status.retention != Retention::default()
    {
        "has other settings than the old log".to_owned()
    } else if status.first > 0 {
        "has been trimmed".to_owned()
    } else if status.tail > old.tail {
        format!("has {} records, but the old log has only {}", status.tail, old.tail)
    } else if status.fence != 0 && (status.fence, status.tail) != (old.fence, old.tail) {
        format!("has been fenced with token {} at position {}", status.fence, status.tail)
    } else {
        return Ok(());
    };
    Err(conflict(status, why))
}

/// Collects the records of one log into large appends.
struct LogWriter<'a> {
    old: &'a OldLog,
    /// A client of the log, once the log exists.
    client: Client,
    exists: bool,
    is_fenced: bool,
    /// The log's tail in the cluster, where `records` will go.
    tail: u64,
    records: Vec<Vec<u8>>,
    block_bytes: usize,
}

impl<'a> LogWriter<'a> {
    fn new(client: &Client, old: &'a OldLog, status: Option<&LogStatus>) -> LogWriter<'a> {
        LogWriter {
            old,
            client: status.map_or_else(|| client.clone(), |log| client.of_log(LogId(log.log))),
            exists: status.is_some(),
            is_fenced: status.map_or(0, |log| log.fence) == old.fence,
            tail: status.map_or(0, |log| log.tail),
            records: Vec::new(),
            block_bytes: 0,
        }
    }

    fn create(&mut self) -> Result<(), MigrateError> {
        if !self.exists {
            let record_bytes_max = self.old.record_bytes_max;
            let config = LogConfig { record_bytes_max, ..LogConfig::named(&self.old.name) };
            self.client = self.client.of_log(self.client.create_log(&config)?);
            self.exists = true;
        }
        Ok(())
    }

    fn push(&mut self, record: &[u8]) -> Result<(), MigrateError> {
        let size = RECORD_PREFIX_SIZE + record.len();
        if self.records.len() == APPEND_RECORDS_MAX || self.block_bytes + size > APPEND_BYTES_MAX {
            self.flush()?;
        }
        self.records.push(record.to_vec());
        self.block_bytes += size;
        Ok(())
    }

    fn flush(&mut self) -> Result<(), MigrateError> {
        let records = std::mem::take(&mut self.records);
        if !records.is_empty() {
            let options = AppendOptions { if_tail: Some(Position(self.tail)), fence: None };
            self.client.append_if(options, &records).map_err(|error| self.failed(error))?;
            self.tail += records.len() as u64;
            self.block_bytes = 0;
        }
        Ok(())
    }

    fn fence(&mut self) -> Result<(), MigrateError> {
        if !self.is_fenced {
            self.client.fence(FenceToken(self.old.fence)).map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    fn failed(&self, source: loggos_client::AppendError) -> MigrateError {
        MigrateError::Append { name: self.old.name.clone(), source }
    }
}

fn in_parallel<T: Send>(
    items: &mut [T],
    work: fn(&mut T) -> Result<(), MigrateError>,
) -> Result<(), MigrateError> {
    let share = items.len().div_ceil(THREADS_MAX).max(1);
    std::thread::scope(|scope| {
        let threads: Vec<_> = items
            .chunks_mut(share)
            .map(|chunk| scope.spawn(move || chunk.iter_mut().try_for_each(work)))
            .collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("no writer panics"))
    })
}
