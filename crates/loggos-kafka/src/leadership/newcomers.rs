//! Distinguishes a producer whose state the log has lost (a *forgotten* producer) from one whose
//! later batch has overtaken its first.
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

/// The maximum number of refused producers tracked per Paxos group. Others are refused until
/// entries expire.
const ENTRIES_MAX: usize = 16 * 1024;
const KEPT_FOR: Duration = Duration::from_mins(1);
/// How long a log that has never had a record keeps refusing a non-zero first sequence. Such a log
/// has lost producer state only if the topic was re-created, so the real first batch is probably
/// still coming.
const EMPTY_LOG_DELAY: Duration = Duration::from_secs(5);

/// Maps (log, producer id, producer epoch) to the lowest refused sequence, and the time from which
/// its retry is accepted.
type Refusals = BTreeMap<(LogId, u64, u16), (u32, Instant)>;

#[derive(Debug, Default)]
pub(super) struct UnknownProducers(Mutex<Refusals>);

impl UnknownProducers {
    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this batch retries the producer's lowest refused sequence, and any delay has passed.
    /// If so, the log should accept it as the producer's first batch.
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
