//! Tells a forgotten producer from one whose first batch has been overtaken.
//!
//! Both send a sequence other than 0 to a log that does not know them, and both are refused. The
//! log cannot tell them apart: its producer state expires, is missing from backups, and is lost if
//! the topic is re-created. The client's retry shows the difference. A client resumes with its
//! oldest unacknowledged batch, so if it sends the same sequence again, its earlier batches were
//! acknowledged and then forgotten.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use loggos_client::{LogId, Position, ProducerBatch};
use tokio::time::Instant;

/// The most refusals that are remembered for one group. Further producers keep retrying.
const ENTRIES_MAX: usize = 16 * 1024;
const KEPT_FOR: Duration = Duration::from_secs(60);
/// A log that has never had a record can have forgotten a producer only by being replaced. That is
/// rare, so a first batch gets this much time even if its client retries out of order.
const EMPTY_LOG_DELAY: Duration = Duration::from_secs(5);

/// For a log, a producer and its epoch: the lowest refused sequence, and when it may pass.
type Refusals = BTreeMap<(LogId, u64, u16), (u32, Instant)>;

#[derive(Debug, Default)]
pub(super) struct Newcomers(Mutex<Refusals>);

impl Newcomers {
    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the producer may begin with this batch, whatever its sequence.
    pub(super) fn is_forgotten(&self, log: LogId, batch: ProducerBatch) -> bool {
        let refusal = self.refusals().get(&(log, batch.producer, batch.epoch)).copied();
        refusal
            .is_some_and(|(lowest, from)| lowest == batch.first_sequence && from <= Instant::now())
    }

    pub(super) fn on_refused(&self, log: LogId, batch: ProducerBatch, tail: Position) {
        let (mut refusals, now) = (self.refusals(), Instant::now());
        if refusals.len() >= ENTRIES_MAX {
            refusals.retain(|_, (_, from)| now < *from + KEPT_FOR);
        }
        let key = (log, batch.producer, batch.epoch);
        let is_news = match refusals.get(&key) {
            Some(&(lowest, from)) => batch.first_sequence < lowest || now >= from + KEPT_FOR,
            None => refusals.len() < ENTRIES_MAX,
        };
        if is_news {
            let from = if tail == Position(0) { now + EMPTY_LOG_DELAY } else { now };
            refusals.insert(key, (batch.first_sequence, from));
        }
    }
}
