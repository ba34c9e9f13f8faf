//! Runs: records of one log that follow each other and have one timestamp. Objects consist of them.
//!
//! ```text
//! u64 timestamp, u32 log, u64 first position, u32 records, u32 size, the record block
//! ```
//!
//! A group's timestamps never go back. So a restore must append in their order over all logs, and
//! both it and the backup [`merge`] their sources.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use loggos_base::records::check_record_block;
use loggos_protocol::split_record;

use super::error::BackupError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub timestamp_ms: u64,
    /// Its number in the cluster that was backed up.
    pub log: u32,
    pub first: u64,
    pub records: u32,
    pub block: Bytes,
}

impl Run {
    /// The position behind its last record.
    pub(super) fn end(&self) -> u64 {
        self.first + u64::from(self.records)
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.timestamp_ms);
        out.put_u32_le(self.log);
        out.put_u64_le(self.first);
        out.put_u32_le(self.records);
        out.put_u32_le(self.block.len() as u32);
        out.put_slice(&self.block);
    }

    /// Takes a run off the front; none when there is no valid one.
    pub(super) fn read(bytes: &mut Bytes) -> Option<Run> {
        let (timestamp_ms, log) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        let (first, records) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        let size = bytes.try_get_u32_le().ok()? as usize;
        first.checked_add(records.into())?;
        check_record_block(bytes.get(..size)?, records).ok()?;
        Some(Run { timestamp_ms, log, first, records, block: bytes.split_to(size) })
    }

    /// Drops the records below `position`, which is below its end.
    pub(super) fn skip_to(&mut self, position: u64) {
        while self.first < position {
            let (_, rest) = split_record(&self.block).expect("the block was checked");
            self.block = self.block.slice_ref(rest);
            (self.first, self.records) = (self.first + 1, self.records - 1);
        }
    }
}

/// Gives runs in the order of their timestamps.
pub(super) trait RunSource {
    fn next_run(&mut self) -> Result<Option<Run>, BackupError>;
}

/// Hands `take` the runs of all sources, in the order of their timestamps.
pub(super) fn merge(
    sources: &mut [impl RunSource],
    mut take: impl FnMut(Run) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let keyed = |index: usize, run: Option<Run>| run.map(|run| ((run.timestamp_ms, index), run));
    let mut heads = BTreeMap::new();
    for (index, source) in sources.iter_mut().enumerate() {
        heads.extend(keyed(index, source.next_run()?));
    }
    while let Some(((_, index), run)) = heads.pop_first() {
        take(run)?;
        heads.extend(keyed(index, sources[index].next_run()?));
    }
    Ok(())
}
