//! Converts large Kafka batches into single records, for readers that cannot take whole batches.
//!
//! Each turn does one small step, so that appends are not held up. An unfinished expansion is kept
//! for its reader's next request, which would otherwise decompress the batch from its start again.

use std::collections::VecDeque;
use std::time::Duration;

use loggos_base::{Instant, LogId, Position};
use loggos_io::ConnId;
use loggos_protocol::kafka::{Expansion, StoredBatch};
use loggos_state::StoredRecords;

use crate::server::record_read::{LargeBatch, RecordRead};

/// The maximum number of reads that wait for a batch to be expanded.
const WAITING_MAX: usize = 1024;
const WAITING_BYTES_MAX: usize = 64 << 20;
const UNFINISHED_MAX: usize = 16;
const UNFINISHED_TIME_MAX: Duration = Duration::from_secs(30);

/// The progress of expanding one batch.
#[derive(Debug)]
struct Cursor {
    log: LogId,
    /// The position just past the batch. `left` counts the records still to expand.
    end: Position,
    left: u64,
    expansion: Expansion<'static>,
    /// The next record, once it has been expanded.
    record: Vec<u8>,
    expires_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Expansions {
    waiting: VecDeque<(RecordRead, Box<LargeBatch>)>,
    /// The partly expanded batches, most recently used first.
    unfinished: VecDeque<Cursor>,
}

impl Expansions {
    #[inline]
    pub(super) fn has_work(&self, now: Instant) -> bool {
        !self.waiting.is_empty()
            || self.unfinished.back().is_some_and(|oldest| oldest.expires_at < now)
    }

    pub(super) fn has_room(&self) -> bool {
        let bytes = self.waiting.iter().map(|(_, batch)| batch.block.len());
        self.waiting.len() < WAITING_MAX && bytes.sum::<usize>() < WAITING_BYTES_MAX
    }

    pub(super) fn push(&mut self, read: RecordRead, batch: Box<LargeBatch>) {
        self.waiting.push_back((read, batch));
    }

    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        self.waiting.retain(|(read, _)| read.conn != conn);
    }

    /// Expands about `bytes_max` bytes for the oldest read, and returns it if it is complete.
    pub(super) fn step(&mut self, now: Instant, bytes_max: usize) -> Option<RecordRead> {
        self.unfinished.retain(|cursor| cursor.expires_at >= now);
        let (read, large) = self.waiting.front_mut()?;
        let batch = StoredBatch::parse(&large.block).expect("the read has parsed it");
        let (log, end) = (read.log, large.first.plus(batch.block.records.into()));
        let precedes = |cursor: &Cursor| {
            (cursor.log, cursor.end) == (log, end) && cursor.left >= end.0 - read.next().0
        };
        let found = self.unfinished.iter().position(precedes);
        let mut cursor =
            found.and_then(|at| self.unfinished.remove(at)).unwrap_or_else(|| Cursor {
                log,
                end,
                left: (batch.skipped + batch.block.records).into(),
                expansion: Expansion::owned(&batch),
                record: Vec::new(),
                expires_at: now,
            });
        let (mut bytes, mut wants_more) = (0, true);
        while wants_more && cursor.left > 0 && bytes <= bytes_max {
            if cursor.record.is_empty() {
                cursor.expansion.push_next(&mut cursor.record);
            }
            bytes += cursor.record.len();
            let (first, timestamp_ms, block) = (read.next(), large.timestamp_ms, &cursor.record);
            if cursor.left == end.0 - first.0 {
                wants_more = read.collect_stored(StoredRecords {
                    log,
                    first,
                    records: 1,
                    timestamp_ms,
                    block,
                });
            }
            if cursor.left > end.0 - read.next().0 {
                cursor.left -= 1;
                cursor.record.clear();
            }
        }
        if cursor.left > 0 {
            self.unfinished.truncate(UNFINISHED_MAX - 1);
            self.unfinished.push_front(Cursor { expires_at: now + UNFINISHED_TIME_MAX, ..cursor });
            if wants_more {
                return None;
            }
        }
        self.waiting.pop_front().map(|(read, _)| read)
    }
}
