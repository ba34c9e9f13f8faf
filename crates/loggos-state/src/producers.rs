//! Idempotent producers: a batch that is sent again takes effect once, through any session.
//!
//! The table has a row for each log and producer (`producers/row.rs` has the rules). It is a part
//! of the state, and independent of the records, so trims and relocations leave it alone.
//!
//! A forgotten producer may continue at any sequence, so its retries would be appended twice. Rows
//! therefore expire only after a day of log time. A full table gives up its least recently used
//! row only if that has been idle for longer than clients retry; otherwise it rejects the newcomer.
//!
//! Clients choose the ids, so the table is a tree and not a hash map. Checkpoints encode a clone,
//! which shares the tree's nodes.

mod row;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use imbl::OrdMap;
use loggos_base::LogId;
use loggos_protocol::{ProducerBatch, ProducerRejection};

use super::kv::pop_first;
use super::logs::Logs;
use super::outcome::{AppendRejection, AppendResult, PositionRange};
use super::snapshot::{DecodeError, Decoder, Encoder};
use row::Row;

/// The maximum number of (log, producer) pairs that a group tracks.
const PRODUCERS_MAX: usize = 512 * 1024;
/// The maximum number of rows that one sweep removes, so that a mass expiry does not stall the
/// group.
const SWEEP_ROWS_MAX: usize = 1024;
const ENCODED_KEY_SIZE: usize = 12;

/// A log, and the id of a producer.
type Key = (LogId, u64);

/// The limits of the producers' table. Tests and the simulator lower them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLimits {
    /// The maximum number of pairs of a log and a producer.
    pub count_max: usize,
    /// When the table is full, a producer may be evicted once it has been idle for this long.
    pub protected_ms: u64,
    /// A producer that has been idle for longer than this is forgotten.
    pub timeout_ms: u64,
}

impl Default for ProducerLimits {
    fn default() -> ProducerLimits {
        // `protected_ms` must outlast retries: 2 minutes in Kafka's Java client, and 5 in
        // librdkafka.
        let (protected_ms, timeout_ms) = (15 * 60 * 1000, 24 * 3600 * 1000);
        ProducerLimits { count_max: PRODUCERS_MAX, protected_ms, timeout_ms }
    }
}

/// The producers of a group's logs.
#[derive(Clone, Debug, Default)]
pub(super) struct Producers {
    rows: OrdMap<Key, Row>,
    /// The keys of all rows, ordered by their last use, for expiry and eviction.
    by_use: BTreeSet<(u64, Key)>,
    /// Deleted logs that may still have rows.
    deleted_logs: BTreeSet<LogId>,
    pub(super) limits: ProducerLimits,
}

/// Compares only the rows. The other fields are derived, or are not part of the state.
impl PartialEq for Producers {
    fn eq(&self, other: &Producers) -> bool {
        self.rows == other.rows
    }
}

impl Eq for Producers {}

impl Producers {
    pub(super) fn count(&self) -> usize {
        self.rows.len()
    }

    /// The producers of a log, each with its epoch and the sequence of its last record.
    pub(super) fn of_log(&self, log: LogId) -> impl Iterator<Item = (u64, u16, Option<u32>)> {
        let rows = self.rows.range((log, 0)..=(log, u64::MAX));
        rows.map(|((_, producer), row)| (*producer, row.epoch, row.last_sequence()))
    }

    /// Rejects a batch of an unknown producer, unless it begins at sequence 0.
    pub(super) fn check_first_sequence(
        &self,
        log: LogId,
        batch: ProducerBatch,
    ) -> Result<(), AppendRejection> {
        if batch.first_sequence != 0 && !self.rows.contains_key(&(log, batch.producer)) {
            return Err(AppendRejection::Producer(ProducerRejection::UnknownProducer));
        }
        Ok(())
    }

    /// Rejects the batch of a producer that was evicted during its transaction. It might be a
    /// retry, so the transaction has to abort.
    pub(super) fn require_known(&self, log: LogId, producer: u64) -> Result<(), AppendRejection> {
        let is_known = self.rows.contains_key(&(log, producer));
        is_known.then_some(()).ok_or(AppendRejection::Producer(ProducerRejection::SequenceGap))
    }

    /// Calls `append` if the batch has its producer's next sequence number. `log` must exist.
    ///
    /// If `append` fails or the batch is empty, the producer's sequence number does not advance. A
    /// new producer is still recorded, so that its later batches in flight are rejected as out of
    /// order instead of being appended first.
    pub(super) fn apply_once(
        &mut self,
        (log, batch): (LogId, ProducerBatch),
        records: u32,
        now_ms: u64,
        append: impl FnOnce() -> AppendResult,
    ) -> AppendResult {
        let key = (log, batch.producer);
        if !self.rows.contains_key(&key) {
            self.make_room(now_ms).map_err(AppendRejection::Producer)?;
            self.insert(key, Row::starting_at(batch, now_ms));
        }
        let row = self.rows.get_mut(&key).expect("inserted above");
        if row.used_ms != now_ms {
            self.by_use.remove(&(row.used_ms, key));
            self.by_use.insert((now_ms, key));
            row.used_ms = now_ms;
        }
        match row.admit(batch, records).map_err(AppendRejection::Producer)? {
            Some(first) => Ok(PositionRange { first, records }),
            None => append().inspect(|appended| row.advance(*appended)),
        }
    }

    /// Removes expired rows, and those of deleted logs. Call this whenever log time advances.
    #[inline]
    pub(super) fn sweep(&mut self, now_ms: u64) {
        for _ in 0..self.count().min(SWEEP_ROWS_MAX) {
            if !self.remove_idle(now_ms, self.limits.timeout_ms) {
                return;
            }
        }
    }

    /// Frees the rows of a deleted log. If there are many, later sweeps free the rest.
    pub(super) fn on_log_deleted(&mut self, log: LogId, now_ms: u64) {
        if self.first_of(log).is_some() {
            self.deleted_logs.insert(log);
            self.sweep(now_ms);
        }
    }

    fn make_room(&mut self, now_ms: u64) -> Result<(), ProducerRejection> {
        let has_room = self.count() < self.limits.count_max
            || self.remove_idle(now_ms, self.limits.protected_ms);
        if has_room { Ok(()) } else { Err(ProducerRejection::TooManyProducers) }
    }

    /// Removes a row of a deleted log, or else the least recently used one if it has been idle for
    /// more than `idle_ms`. Returns whether there was one.
    #[inline(never)]
    fn remove_idle(&mut self, now_ms: u64, idle_ms: u64) -> bool {
        let oldest = self.by_use.first().filter(|(used_ms, _)| now_ms - used_ms > idle_ms).copied();
        let Some(key) = self.first_of_deleted_log().or(oldest.map(|(_, key)| key)) else {
            return false;
        };
        let row = self.rows.remove(&key).expect("both indexes name existing rows");
        self.by_use.remove(&(row.used_ms, key));
        true
    }

    fn first_of_deleted_log(&mut self) -> Option<Key> {
        loop {
            if let Some(key) = self.first_of(*self.deleted_logs.first()?) {
                return Some(key);
            }
            self.deleted_logs.pop_first();
        }
    }

    fn first_of(&self, log: LogId) -> Option<Key> {
        self.rows.range((log, 0)..=(log, u64::MAX)).next().map(|(key, _)| *key)
    }

    fn insert(&mut self, key: Key, row: Row) {
        self.by_use.insert((row.used_ms, key));
        self.rows.insert(key, row);
    }

    /// The maximum number of bytes that the table takes in a snapshot.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        self.count() * (ENCODED_KEY_SIZE + Row::ENCODED_SIZE_MAX) + size_of::<u32>()
    }

    /// Encodes the number of rows, and returns an encoder for the rows as they are now.
    pub(super) fn begin_encoding(&self, out: &mut Encoder) -> ProducersEncoding {
        out.put_u32(self.count() as u32);
        ProducersEncoding { rows: self.rows.clone() }
    }

    /// Decodes the table, whose rows must not be newer than `now_ms`. Call
    /// [`Producers::find_deleted_logs`] afterwards.
    pub(super) fn decode(from: &mut Decoder<'_>, now_ms: u64) -> Result<Producers, DecodeError> {
        let count = from.u32()? as usize;
        if count > PRODUCERS_MAX {
            return Err(DecodeError::Wrong("it has too many producers"));
        }
        let (mut producers, mut last) = (Producers::default(), None);
        for _ in 0..count {
            let key = (LogId(from.u32()?), from.u64()?);
            if last.replace(key) >= Some(key) {
                return Err(DecodeError::Wrong("its producers are out of order"));
            }
            producers.insert(key, Row::decode(from, now_ms)?);
        }
        Ok(producers)
    }

    /// Rebuilds `deleted_logs` after decoding, from the rows whose log no longer exists.
    pub(super) fn find_deleted_logs(&mut self, logs: &Logs) {
        let of_rows = self.rows.keys().map(|(log, _)| *log);
        self.deleted_logs = of_rows.filter(|log| logs.tail(*log).is_none()).collect();
    }
}

/// The rows that are still to be encoded.
#[derive(Debug)]
pub(super) struct ProducersEncoding {
    rows: OrdMap<Key, Row>,
}

impl ProducersEncoding {
    /// Encodes rows until `out` is `until` bytes long. Returns whether all rows are done.
    pub(super) fn advance(&mut self, out: &mut Encoder, until: usize) -> bool {
        while out.bytes().len() < until
            && let Some(((log, producer), row)) = pop_first(&mut self.rows)
        {
            out.put_u32(log.0);
            out.put_u64(producer);
            row.encode(out);
        }
        self.rows.is_empty()
    }
}
