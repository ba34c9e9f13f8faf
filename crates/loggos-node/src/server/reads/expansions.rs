//! Converts large Kafka batches into single records, for readers that cannot take whole batches.
//!
//! Each turn does one small step, so that appends are not held up. An unfinished expansion is kept
//! for its reader's next request if there is memory, or else the batch is decompressed again.

use std::collections::VecDeque;
use std::time::Duration;

use loggos_base::{Instant, LogId, Position};
use loggos_budget::{Budget, Lasting};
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
    /// `None` only while a read waits for it.
    memory: Option<Lasting>,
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
        if self.waiting.front().is_some_and(|(read, _)| read.conn == conn) {
            self.unfinished.retain(|cursor| cursor.memory.is_some());
        }
        self.waiting.retain(|(read, _)| read.conn != conn);
    }

    /// Expands about `bytes_max` bytes for the oldest read, and returns it if it is complete.
    pub(super) fn step(
        &mut self,
        now: Instant,
        bytes_max: usize,
        budget: &Budget,
    ) -> Option<RecordRead> {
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
                memory: None,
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
        // A decoder's window can hold all that it has decompressed.
        let cursor_bytes = large.block.len() + batch.block.plain_bytes;
        if cursor.left > 0 && !wants_more && cursor.memory.is_none() {
            cursor.memory = budget.account().try_keep(cursor_bytes);
        }
        if cursor.left > 0 && (wants_more || cursor.memory.is_some()) {
            self.unfinished.truncate(UNFINISHED_MAX - 1);
            self.unfinished.push_front(Cursor { expires_at: now + UNFINISHED_TIME_MAX, ..cursor });
            if wants_more {
                return None;
            }
        }
        self.waiting.pop_front().map(|(read, _)| read)
    }
}
