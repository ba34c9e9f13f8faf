//! Gives a producer a second try if its first batch on a connection skips a sequence number.
//!
//! After a change of leader, a batch can overtake the retry of an earlier one. If librdkafka is
//! told of that gap, it sends all unacknowledged batches again under a new producer epoch, and so
//! may store some twice. After a retriable error it resends them in order instead.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use loggos_client::{LogId, ProducerBatch};

/// Once this many gaps are remembered, all are forgotten.
const ENTRIES_MAX: usize = 16 * 1024;

#[derive(Debug, Default)]
pub(crate) struct EarlyGaps(Mutex<HashSet<(LogId, u64, u16, u32)>>);

impl EarlyGaps {
    /// Whether this batch has not left a gap before. If it has, the gap is real.
    pub(crate) fn is_new(&self, log: LogId, batch: ProducerBatch) -> bool {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if seen.len() >= ENTRIES_MAX {
            seen.clear();
        }
        seen.insert((log, batch.producer, batch.epoch, batch.first_sequence))
    }
}
