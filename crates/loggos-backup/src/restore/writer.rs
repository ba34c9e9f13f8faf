//! Collects one group's commands in batches, and the batches in requests.
//!
//! Guarantee: a record keeps its timestamp, or the writer fails. From feature level 7 on, batches
//! are backdated. Below it, the group gives a record its own time if that is later, so nothing else
//! may be committed until the last record is written.

use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use loggos_base::limits::{APPEND_BYTES_MAX, RESTORE_VALUES_MAX};
use loggos_base::{AppendConditions, BlockPool, GroupId, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{ClientError, ErrorCode, ReadOptions};
use loggos_protocol::sparse::BATCH_POSITIONS_MAX;
use loggos_protocol::tier;
use loggos_state::{BATCH_HEADER_SIZE, BatchBuilder, Command, command_size_max};

use crate::error::BackupError;
use crate::runs::Run;

/// The pause between two attempts to write to full disks.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct GroupWriter {
    client: Client,
    batch: BatchBuilder,
    timestamp_ms: u64,
    request: Vec<u8>,
    values: usize,
    pub(super) backdates: bool,
    /// Without backdating, the lowest timestamp that the next record can have.
    group_ms: u64,
    /// Whether future-dated records get the present time. The operator has been warned of this.
    has_misdated: bool,
    /// The log, position and timestamp of the last run.
    last_run: Option<(LogId, Position, u64)>,
    /// How long to wait on full disks if the tier makes no progress.
    stall_timeout: Duration,
}

impl GroupWriter {
    /// Creates a writer for the group that `client` addresses.
    pub(super) fn new(
        client: Client,
        has_misdated: bool,
        stall_timeout: Duration,
    ) -> Result<GroupWriter, BackupError> {
        let status = client.status()?;
        Ok(GroupWriter {
            client,
            batch: BatchBuilder::new(BlockPool::new(2 * APPEND_BYTES_MAX)),
            timestamp_ms: 0,
            request: Vec::new(),
            values: 0,
            backdates: status.feature_level >= Command::BACKDATE_FEATURE_LEVEL,
            group_ms: status.timestamp_ms,
            has_misdated,
            last_run: None,
            stall_timeout,
        })
    }

    pub(super) fn group(&self) -> GroupId {
        self.client.log().group()
    }

    /// Adds a command without records.
    pub(super) fn push(&mut self, command: &Command<'_>) -> Result<(), BackupError> {
        self.make_room(0, command.block.len())?;
        self.batch.push(command);
        Ok(())
    }

    /// Appends the run to `log`, a cluster-wide log id that includes its group.
    pub(super) fn push_run(&mut self, log: LogId, run: &Run) -> Result<(), BackupError> {
        if !self.backdates && run.timestamp_ms < self.group_ms && !self.has_misdated {
            return Err(BackupError::TimestampsNeedUpgrade);
        }
        self.group_ms = self.group_ms.max(run.timestamp_ms);
        self.make_room(run.timestamp_ms, run.block.len())?;
        if self.backdates && self.batch.is_empty() {
            self.batch.push(&Command::backdate());
        }
        let first = Position(run.first);
        let conditions = AppendConditions { if_tail: Some(first), ..Default::default() };
        let append = Command::append(log.within_group(), run.records, &run.block);
        self.batch.push(&Command { conditions, ..append });
        self.last_run =
            Some((log, first, if self.backdates { run.timestamp_ms } else { self.group_ms }));
        Ok(())
    }

    fn make_room(&mut self, timestamp_ms: u64, block_bytes: usize) -> Result<(), BackupError> {
        if timestamp_ms != self.timestamp_ms
            || !self.batch.fits(block_bytes)
            || self.batch.records() >= BATCH_POSITIONS_MAX
        {
            self.seal();
        }
        let overhead = size_of::<u32>() + BATCH_HEADER_SIZE + command_size_max(0);
        let added = overhead + command_size_max(block_bytes);
        if self.values == RESTORE_VALUES_MAX
            || self.request.len() + self.batch.size() + added > APPEND_BYTES_MAX
        {
            self.send()?;
        }
        self.timestamp_ms = timestamp_ms;
        Ok(())
    }

    fn seal(&mut self) {
        if !self.batch.is_empty() {
            let batch = self.batch.seal_at(0, self.timestamp_ms);
            self.request.put_u32_le(batch.value().len() as u32);
            self.request.put_slice(batch.value());
            self.values += 1;
        }
    }

    /// Sends the collected commands. On full disks, it waits for as long as the tier advances.
    pub(super) fn send(&mut self) -> Result<(), BackupError> {
        self.seal();
        self.values = 0;
        let request = Bytes::from(std::mem::take(&mut self.request));
        let (mut tiered_bytes, mut advanced_at) = (0, Instant::now());
        loop {
            let error = match self.client.restore(request.clone()) {
                Err(ClientError::Server { code: ErrorCode::DiskFull, text }) => {
                    BackupError::DiskFull(text)
                }
                // A leader with a full disk steps down. Repeating the request is safe.
                Err(error @ ClientError::OutcomeUnknown { .. }) => error.into(),
                sent => return Ok(sent?),
            };
            match self.tiered_bytes() {
                Ok(Some(bytes)) if bytes > tiered_bytes => {
                    (tiered_bytes, advanced_at) = (bytes, Instant::now());
                }
                Ok(Some(_)) if advanced_at.elapsed() < self.stall_timeout => {}
                _ => return Err(error),
            }
            std::thread::sleep(FULL_DISK_PAUSE);
        }
    }

    /// The bytes that the group has in its tier, or `None` if it has no tier.
    pub(super) fn tiered_bytes(&self) -> Result<Option<u64>, ClientError> {
        if self.client.status()?.feature_level < tier::FEATURE_LEVEL {
            return Ok(None);
        }
        let status = self.client.block_on(async |client| client.tier().status().await)?;
        Ok(status.settings.map(|_| status.progress.map_or(0, |progress| progress.tiered_bytes)))
    }

    /// Checks that timestamps were preserved, by reading back the last run. A group's time only
    /// rises, so if it overrode any record's timestamp, it also overrode the last one.
    pub(super) fn check_timestamps(&self) -> Result<(), BackupError> {
        let Some((log, first, timestamp_ms)) = self.last_run else { return Ok(()) };
        let options = ReadOptions { records_max: 1, ..ReadOptions::default() };
        let read = self.client.of_log(log).read(first, options)?;
        if read.iter().any(|record| record.position == first && record.timestamp_ms != timestamp_ms)
        {
            return Err(BackupError::TimestampsLost);
        }
        Ok(())
    }
}
