//! Reads the range of a stream that an S2 request specifies, independently of the encoding.
//!
//! Guarantee: a read sees every append that was acknowledged before it began. Records are returned
//! once and in order. Records trimmed during the read are skipped.

use std::time::Duration;

use loggos_client::{Client, ClientError, Position, ReadLevel, ReadOptions, RecordBatch};
use s2_common::caps::RECORD_BATCH_MAX;
use s2_common::read_extent::{CountOrBytes, EvaluatedReadLimit};
use s2_common::record::{MeteredSize, StreamPosition};
use s2_common::stream::{ReadBatch, ReadEnd, ReadFrom, ReadSessionOutput, ReadStart};
use tokio::time::Instant;

use super::error::{S2Error, S2Result};
use super::record::{decode, timestamp_of};
use super::store::{Store, StreamLog, StreamRef};
use crate::common::limits::{HEARTBEAT_INTERVAL, READ_BYTES_MAX};

/// The stream's log and its tail.
pub(super) async fn open(
    store: &Store,
    stream: StreamRef,
) -> S2Result<(StreamLog, StreamPosition)> {
    let log = store.open_log(&stream).await?;
    let seq_num = log.status.tail;
    let timestamp = match store.peek(&stream, |entry| (entry.saved.tail, entry.saved.timestamp)) {
        // The last record of an idle stream may be in the tier.
        Some((tail @ 1.., timestamp)) if tail == seq_num => timestamp,
        _ => match log.record_before(seq_num).await? {
            Some(last) => timestamp_of(&last),
            None => store.live_entry(&stream).await?.saved.timestamp,
        },
    };
    // If the log was empty, ignore the timestamp: it may be from a record appended since.
    Ok((
        log,
        if seq_num == 0 { StreamPosition::MIN } else { StreamPosition { seq_num, timestamp } },
    ))
}

/// The first record with this timestamp or a later one.
async fn find_timestamp(log: &StreamLog, timestamp: u64) -> S2Result<u64> {
    let (mut low, mut high) = (log.status.first, log.status.tail);
    while low < high {
        let middle = low.midpoint(high);
        match log.record_before(middle + 1).await? {
            Some(record) if timestamp_of(&record) >= timestamp => high = middle,
            _ => low = middle + 1,
        }
    }
    Ok(low)
}

#[derive(Clone, Debug)]
pub(super) struct Reader {
    log: Client,
    next: u64,
    /// The newest tail whose timestamp is known.
    tail: StreamPosition,
    is_at_tail: bool,
    is_done: bool,
    end: ReadEnd,
    /// The records and bytes delivered so far, which count against the read limit.
    delivered: CountOrBytes,
    heartbeat_at: Instant,
    /// When the reader began to wait for new records.
    idle_since: Option<Instant>,
}

impl Reader {
    /// Creates a reader on `client`'s connection. For a resumed session, `delivered` is the amount
    /// that it has already received.
    pub(super) async fn new(
        client: &Client,
        (log, tail): (StreamLog, StreamPosition),
        (start, end): (ReadStart, ReadEnd),
        delivered: CountOrBytes,
    ) -> S2Result<Reader> {
        let wanted = match start.from {
            ReadFrom::SeqNum(seq_num) => seq_num,
            ReadFrom::TailOffset(offset) => tail.seq_num.saturating_sub(offset),
            ReadFrom::Timestamp(timestamp) if end.until.deny(timestamp) => {
                return Err(S2Error::invalid("the read begins at or after `until`"));
            }
            ReadFrom::Timestamp(timestamp) if timestamp > tail.timestamp => u64::MAX,
            ReadFrom::Timestamp(timestamp) => find_timestamp(&log, timestamp).await?,
        };
        if wanted > tail.seq_num && !start.clamp {
            return Err(S2Error::Unwritten(tail));
        }
        let next = wanted.max(log.status.first).min(tail.seq_num);
        Ok(Reader {
            log: client.of_log(log.client.log()),
            next,
            tail,
            is_at_tail: next == tail.seq_num,
            is_done: false,
            end,
            delivered,
            heartbeat_at: Instant::now(),
            idle_since: None,
        })
    }

    pub(super) fn delivered(&self) -> CountOrBytes {
        self.delivered
    }

    /// Collects the result of a non-streaming read. Waits only for the first record.
    pub(super) async fn read_all(mut self) -> S2Result<ReadBatch> {
        let mut all = ReadBatch::default();
        while let Some(output) = self.next().await? {
            match output {
                ReadSessionOutput::Heartbeat(tail) => all.tail = Some(tail),
                ReadSessionOutput::Batch(batch) => {
                    all.records.append(batch.records);
                    (all.tail, self.end.wait) = (batch.tail, None);
                }
            }
        }
        Ok(all)
    }

    /// The next records, or a heartbeat while there are none. `None`: the read has ended.
    pub(super) async fn next(&mut self) -> S2Result<Option<ReadSessionOutput>> {
        let CountOrBytes { count, bytes } = self.delivered;
        let EvaluatedReadLimit::Remaining(limit) = self.end.limit.remaining(count, bytes) else {
            return Ok(None);
        };
        let allowance = limit.into_allowance(RECORD_BATCH_MAX);
        while !self.is_done && (!self.is_at_tail || self.end.may_follow()) {
            let (now, mut wait) = (Instant::now(), Duration::ZERO);
            if self.is_at_tail {
                if now >= self.heartbeat_at {
                    self.heartbeat_at = now + HEARTBEAT_INTERVAL;
                    return Ok(Some(ReadSessionOutput::Heartbeat(self.tail)));
                }
                let idle = now - *self.idle_since.get_or_insert(now);
                let left = self.end.wait.unwrap_or(Duration::MAX).saturating_sub(idle);
                if left.is_zero() {
                    break;
                }
                wait = left.min(self.heartbeat_at - now).max(Duration::from_millis(1));
            }
            // A read below the known tail must see those records, so it needs a read index. At the
            // tail, a lease read is enough.
            let is_known = self.next < self.tail.seq_num;
            let level = if is_known { ReadLevel::ReadIndex } else { ReadLevel::Lease };
            let records_max = allowance.count as u32;
            let options = ReadOptions { level, records_max, bytes_max: READ_BYTES_MAX, wait };
            match self
                .log
                .clone()
                .with_lost_records()
                .try_read(Position(self.next), options)
                .await
                .map_err(ClientError::from)
            {
                Err(ClientError::Trimmed { first }) => {
                    (self.next, self.is_at_tail) = (first.0, false)
                }
                read => {
                    let batch = self.take(&read?)?;
                    if !batch.records.is_empty() {
                        self.idle_since = None;
                        return Ok(Some(ReadSessionOutput::Batch(batch)));
                    }
                }
            }
        }
        // A read that finds nothing and cannot wait still reports the tail.
        let is_empty = self.is_at_tail && !self.end.may_follow() && self.delivered.count == 0;
        let reports_tail = is_empty && !std::mem::replace(&mut self.is_done, true);
        Ok(reports_tail.then_some(ReadSessionOutput::Heartbeat(self.tail)))
    }

    /// Decodes the records within the read's limits. They fit one S2 batch, because a record's
    /// stored size is never below its metered size.
    fn take(&mut self, read: &RecordBatch) -> S2Result<ReadBatch> {
        let (mut batch, mut timestamp) = (ReadBatch::default(), self.tail.timestamp);
        for record in read.iter() {
            let record = decode(record)?;
            let count = self.delivered.count.saturating_add(1);
            let bytes = self.delivered.bytes.saturating_add(record.metered_size());
            timestamp = record.position().timestamp;
            self.is_done = self.end.limit.deny(count, bytes) || self.end.until.deny(timestamp);
            if self.is_done {
                break;
            }
            (self.delivered, self.next) = (CountOrBytes { count, bytes }, self.next + 1);
            batch.records.push(record);
        }
        self.is_at_tail = self.next >= read.tail().0;
        if self.is_at_tail {
            self.tail = StreamPosition { seq_num: self.next, timestamp };
        }
        batch.tail = Some(self.tail).filter(|tail| tail.seq_num == read.tail().0);
        Ok(batch)
    }
}
