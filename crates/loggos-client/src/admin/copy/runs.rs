//! Runs of records, which make up the objects of a backup.
//!
//! ```text
//! u64 timestamp, u32 log, u64 first position, u32 records, u32 size, the record block
//! ```
//!
//! A group's timestamps never decrease, so a restore must append in timestamp order across all
//! logs. Both backup and restore merge their sources with [`Heads`].

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::sparse::{gap, is_gap};
use loggos_protocol::transaction::{aborted_gap, is_aborted_gap};
use loggos_protocol::{Records, check_record_block, is_huge_record};

use crate::network::connection::is_indivisible;

/// Consecutive records of one log that share a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// When the records arrived, in milliseconds since 1970.
    pub timestamp_ms: u64,
    /// The log's id in the cluster that was backed up.
    pub log: u32,
    /// The position of the first record.
    pub first: u64,
    /// The number of records in the run.
    pub records: u32,
    /// The records, encoded as the record block of an append.
    pub block: Bytes,
}

impl Run {
    /// The position after the last record.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.records)
    }

    /// Appends the encoded run to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.timestamp_ms);
        out.put_u32_le(self.log);
        out.put_u64_le(self.first);
        out.put_u32_le(self.records);
        out.put_u32_le(self.block.len() as u32);
        out.put_slice(&self.block);
    }

    /// Decodes and removes the first run in `bytes`. Returns `None` if there is no valid run.
    pub fn read(bytes: &mut Bytes) -> Option<Run> {
        let (timestamp_ms, log) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        let (first, records) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        let size = bytes.try_get_u32_le().ok()? as usize;
        first.checked_add(records.into())?;
        let block = bytes.get(..size)?;
        let is_valid = match StoredBatch::parse(block) {
            Some(batch) => batch.block.records == records,
            None => {
                check_record_block(block, records).is_ok()
                    || (records == 1 && is_huge_record(block))
                    || is_gap(block, records)
                    || is_aborted_gap(block, records)
            }
        };
        is_valid.then(|| Run { timestamp_ms, log, first, records, block: bytes.split_to(size) })
    }

    /// Whether it is a Kafka batch or a huge record, which earlier versions cannot restore.
    pub fn is_indivisible(&self) -> bool {
        is_indivisible(&self.block)
    }

    /// Whether the run stands for records that compaction has removed, or for aborted ones.
    pub fn is_gap(&self) -> bool {
        is_gap(&self.block, self.records) || self.is_aborted()
    }

    /// Whether the run is a gap for records that were aborted, or undecided at the listing.
    pub fn is_aborted(&self) -> bool {
        is_aborted_gap(&self.block, self.records)
    }

    /// A gap for aborted records at some of this run's positions.
    #[must_use]
    pub fn aborted(&self, positions: Range<u64>) -> Run {
        let records = (positions.end - positions.start) as u32;
        Run { first: positions.start, records, block: aborted_gap(records).into(), ..*self }
    }

    /// Drops the records from `end` on.
    pub fn truncate(&mut self, end: u64) {
        self.keep(self.first..end.clamp(self.first, self.end()));
    }

    /// Drops the records below `position`.
    ///
    /// # Panics
    /// If `position` is beyond the end of the run.
    pub fn skip_to(&mut self, position: u64) {
        assert!(position <= self.end(), "the run reaches the position");
        self.keep(position.max(self.first)..self.end());
    }

    fn keep(&mut self, positions: Range<u64>) {
        let kept = (positions.start - self.first) as u32..(positions.end - self.first) as u32;
        self.block = match StoredBatch::parse(&self.block) {
            _ if kept == (0..self.records) => return,
            _ if kept.is_empty() => Bytes::new(),
            _ if self.is_aborted() => aborted_gap(kept.end - kept.start).into(),
            _ if self.is_gap() => gap(kept.end - kept.start).into(),
            Some(batch) => {
                let mut block = Vec::new();
                batch.push_slice(kept.clone(), &mut block);
                block.into()
            }
            None => {
                let sizes = || {
                    Records::new(&self.block)
                        .map_while(Result::ok)
                        .map(|record| record.framed().len())
                };
                let offset = |index: u32| sizes().take(index as usize).sum::<usize>();
                self.block.slice(offset(kept.start)..offset(kept.end))
            }
        };
        (self.first, self.records) = (positions.start, kept.end - kept.start);
    }
}

/// The next run from each of several sources, each of which yields runs in timestamp order.
#[derive(Debug, Default)]
pub struct Heads(BTreeMap<(u64, usize), Run>);

impl Heads {
    /// Adds the next run of a source, if it has one.
    pub fn push(&mut self, source: usize, run: Option<Run>) {
        self.0.extend(run.map(|run| ((run.timestamp_ms, source), run)));
    }

    /// Removes and returns the oldest run with its source. Push that source's next run afterwards.
    pub fn pop(&mut self) -> Option<(usize, Run)> {
        self.0.pop_first().map(|((_, source), run)| (source, run))
    }
}
