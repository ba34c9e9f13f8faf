//! Turns a stored batch into native records, one at a time.
//!
//! This never fails. From the first record that is malformed or exceeds the sizes in the block's
//! header, each position gets the placeholder of a lost record. The result does not depend on
//! where a reader starts.

use std::borrow::Cow;
use std::fmt;

use super::fields::{Header, at};
use super::{ExpandedSize, INFLATED_BYTES_MAX, KafkaRecord, RecordStream, StoredBatch};
use crate::{RECORD_PREFIX_SIZE, push_lost_record, push_record_parts};

/// Expands a stored Kafka batch into Loggos records, one at a time. It also visits the records that
/// [`StoredBatch`] marks as skipped.
pub struct Expansion<'a> {
    /// `None` after the first malformed record.
    records: Option<RecordStream<'a>>,
    header: Header,
    room: ExpandedSize,
    scratch: Vec<u8>,
}

impl fmt::Debug for Expansion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Expansion").field("room", &self.room).finish_non_exhaustive()
    }
}

impl<'a> Expansion<'a> {
    fn new(batch: &StoredBatch<'_>, records: Cow<'a, [u8]>) -> Expansion<'a> {
        let StoredBatch { block, header, .. } = *batch;
        let bytes_max = block.plain_bytes.min(INFLATED_BYTES_MAX);
        Expansion {
            records: header
                .codec()
                .and_then(|codec| RecordStream::new(codec, records, bytes_max).ok()),
            header,
            room: ExpandedSize {
                bytes: block.plain_bytes,
                largest_record_bytes: block.largest_record_bytes,
            },
            scratch: Vec::new(),
        }
    }

    /// Creates an expansion that owns a copy of the batch's records.
    pub fn owned(batch: &StoredBatch<'_>) -> Expansion<'a> {
        Expansion::new(batch, batch.bytes()[at::RECORDS..].to_vec().into())
    }

    /// Adds the next record to `out`.
    pub fn push_next(&mut self, out: &mut Vec<u8>) {
        if self.try_push_next(out).is_none() {
            self.records = None;
            push_lost_record(out);
        }
    }

    fn try_push_next(&mut self, out: &mut Vec<u8>) -> Option<()> {
        let fields = self.records.as_mut()?.next_record().ok()??;
        let (mut record, _) = KafkaRecord::decode(fields, self.header.base_ms())?;
        record.timestamp_ms = self.header.append_time_ms().unwrap_or(record.timestamp_ms);
        let parts = record.store(&mut self.scratch);
        self.room.bytes = self.room.bytes.checked_sub(RECORD_PREFIX_SIZE + parts.size())?;
        (parts.size() <= self.room.largest_record_bytes).then(|| push_record_parts(out, &parts))
    }
}

impl<'a> StoredBatch<'a> {
    pub fn expansion(&self) -> Expansion<'a> {
        Expansion::new(self, self.bytes()[at::RECORDS..].into())
    }

    /// Adds the block's records to `out`.
    pub fn expand(&self, out: &mut Vec<u8>) {
        let (mut expansion, start) = (self.expansion(), out.len());
        for _ in 0..self.skipped {
            expansion.push_next(out);
            out.truncate(start);
        }
        (0..self.block.records).for_each(|_| expansion.push_next(out));
    }
}
