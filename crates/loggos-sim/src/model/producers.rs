//! The model of idempotent producers. It keeps every batch of a producer's epoch, and counts
//! sequences without wrapping.
//!
//! - A batch of a lower epoch is rejected, and a higher epoch must begin at sequence 0.
//! - The first batch to arrive sets the start, even if it fails. Until a batch is appended, a lower
//!   sequence moves the start back.
//! - A batch is appended if it follows all earlier ones. One of the last five gets its position
//!   again, and other records between the start and the end count as already appended.
//! - A producer is forgotten with its log, after its timeout, or for a new one in a full table if
//!   it is the least recently used and no longer protected.

use std::collections::BTreeMap;

use loggos_base::{FenceToken, LogId, Position};
use loggos_node::wire::ErrorCode;
use loggos_protocol::ProducerBatch;
use loggos_protocol::ProducerRejection::{
    self, AlreadyAppended, GuardFailed, SequenceGap, StaleEpoch, TooManyProducers, UnknownProducer,
};
use loggos_state::ProducerLimits;

use super::batch::{Append, Bytes};
use super::{Decision, digest, refused};

const SEQUENCES: u64 = 1 << 31;

#[derive(Debug, Default)]
struct Producer {
    used_ms: u64,
    epoch: u16,
    start: u64,
    /// The number of records appended since `start`.
    records: u64,
    /// For each batch: the number of records before it, its position and its record count.
    batches: Vec<(u64, Position, u32)>,
}

#[derive(Debug, Default)]
pub(super) struct Producers {
    limits: ProducerLimits,
    known: BTreeMap<(LogId, u64), Producer>,
}

impl Producers {
    pub(super) fn new(limits: ProducerLimits) -> Producers {
        Producers { limits, known: BTreeMap::new() }
    }

    pub(super) fn expire(&mut self, now_ms: u64) {
        self.known.retain(|_, known| now_ms <= known.used_ms + self.limits.timeout_ms);
    }

    pub(super) fn delete_log(&mut self, log: LogId) {
        self.known.retain(|(of, _), _| *of != log);
    }

    /// Returns a rejection if the append's guard fails. `fence` is the fencing token of the guard's
    /// log.
    pub(super) fn check_guard(
        &self,
        append: &Append<'_>,
        fence: Option<FenceToken>,
    ) -> Option<Decision> {
        let guard = append.guard?;
        let later =
            append.producer.filter(|batch| guard.checks_first_sequence && batch.first_sequence > 0);
        let why = if fence != Some(guard.token) {
            GuardFailed
        } else if self.known.contains_key(&(append.log, later?.producer)) {
            return None;
        } else {
            UnknownProducer
        };
        Some(refused(ErrorCode::BadRequest, why as u64))
    }

    /// Returns a rejection if the log does not know the producer.
    pub(super) fn require_known(&self, log: LogId, producer: u64) -> Option<Decision> {
        let is_unknown = !self.known.contains_key(&(log, producer));
        is_unknown.then(|| refused(ErrorCode::BadRequest, SequenceGap as u64))
    }

    /// Returns the result of a rejected or duplicate batch, or `None` if the batch should be
    /// appended.
    pub(super) fn decide(
        &mut self,
        log: LogId,
        batch: ProducerBatch,
        records: u32,
        now_ms: u64,
    ) -> Option<Decision> {
        let reject = |why: ProducerRejection| Some(refused(ErrorCode::BadRequest, why as u64));
        let (key, sequence) = ((log, batch.producer), u64::from(batch.first_sequence));
        if !self.known.contains_key(&key) && self.known.len() >= self.limits.count_max {
            let oldest = self.known.iter().map(|(key, known)| (known.used_ms, *key)).min();
            match oldest.filter(|(used_ms, _)| now_ms > used_ms + self.limits.protected_ms) {
                Some((_, oldest)) => drop(self.known.remove(&oldest)),
                None => return reject(TooManyProducers),
            }
        }
        let fresh = || Producer { epoch: batch.epoch, start: sequence, ..Producer::default() };
        let known = self.known.entry(key).or_insert_with(fresh);
        if batch.epoch > known.epoch && sequence == 0 {
            *known = fresh();
        }
        known.used_ms = now_ms;
        if batch.epoch != known.epoch {
            return reject(if batch.epoch < known.epoch { StaleEpoch } else { SequenceGap });
        }
        if known.batches.is_empty() {
            known.start = known.start.min(sequence);
        }
        let before = (SEQUENCES + sequence - known.start) % SEQUENCES;
        match known.batches.iter().rev().take(5).find(|of| (of.0, of.2) == (before, records)) {
            Some((_, first, _)) => Some(Decision::Appended { first: *first, records }),
            None if before == known.records => None,
            None if before + u64::from(records) <= known.records => reject(AlreadyAppended),
            None => reject(SequenceGap),
        }
    }

    pub(super) fn appended(&mut self, log: LogId, producer: u64, first: Position, records: u32) {
        let known = self.known.get_mut(&(log, producer)).expect("its batch was decided");
        known.batches.push((known.records, first, records));
        known.records += u64::from(records);
    }

    /// The digest that [`read_digest`] must compute from a replica's state.
    pub(super) fn digest(&self) -> u64 {
        self.known.iter().fold(0, |all, ((log, id), known)| {
            let mut numbers = vec![log.0.into(), *id];
            let latest = known.batches.iter().rev().take(5);
            numbers.extend(latest.flat_map(|(_, first, records)| [first.0, (*records).into()]));
            let next = (known.start + known.records) % SEQUENCES;
            numbers.extend([known.epoch.into(), next, known.records, known.used_ms]);
            all ^ digest(&numbers)
        })
    }
}

/// Reads the producers of an encoded state.
pub(super) fn read_digest(bytes: &mut Bytes<'_>) -> Result<u64, String> {
    (0..bytes.number(4)?).try_fold(0, |all, _| {
        let mut numbers = vec![bytes.number(4)?, bytes.number(8)?];
        for size in [8, 4].repeat(bytes.number(1)? as usize).into_iter().chain([2, 4, 4, 8]) {
            numbers.push(bytes.number(size)?);
        }
        Ok(all ^ digest(&numbers))
    })
}
