//! Keeps a producer's first batch for a partition ahead of its later ones.
//!
//! Below feature level 7, a log accepts any sequence from a producer that it does not know. Higher
//! levels do so only if the log seems to have lost the producer's state. If the first batch failed
//! while a pipelined second one succeeded, the retry of the first could never be appended in order.
//! So the second batch waits for the outcome of the first.

use std::collections::HashMap;
use std::hash::BuildHasher;

use loggos_client::ProducerBatch;
use tokio::sync::watch;

use crate::error::{Code, Failure};

/// The maximum number of (partition, producer) pairs that a connection tracks.
const ENTRIES_MAX: usize = 16 * 1024;

/// Reports the outcome of a first batch. Sending `true` lets the producer's later batches proceed.
/// Dropping the sender without sending `true` signals failure.
pub(super) type Verdict = watch::Sender<bool>;

/// Tracks each producer's first batch per partition on one connection. Per-connection state
/// suffices, because a client that reconnects resends its oldest unacknowledged batch first.
#[derive(Debug, Default)]
pub(crate) struct FirstBatches {
    /// The key is a hash of the partition and the producer, because a topic's name may be long.
    entries: HashMap<u64, Entry>,
}

/// Only a producer's newest epoch is tracked, since each of its transactions may have its own.
#[derive(Debug)]
struct Entry {
    epoch: u16,
    /// The sequence and verdict of the first batch, or `None` once later batches may proceed.
    first: Option<(u32, watch::Receiver<bool>)>,
}

impl FirstBatches {
    /// Waits until the batch may be appended. Returns a [`Verdict`] if it is a first batch. After
    /// an error, the connection must be closed.
    pub(super) async fn admit(
        &mut self,
        partition: (&str, i32),
        batch: ProducerBatch,
    ) -> Result<Option<Verdict>, Failure> {
        let key = self.entries.hasher().hash_one((partition, batch.producer));
        if self.entries.len() >= ENTRIES_MAX {
            self.entries
                .retain(|_, entry| entry.first.as_ref().is_some_and(|first| !*first.1.borrow()));
            if self.entries.len() >= ENTRIES_MAX / 2 {
                return Err(Code::InvalidRequest.because("too many of its batches are unconfirmed"));
            }
        }
        if let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.epoch >= batch.epoch) {
            let first = entry.first.as_mut().filter(|_| entry.epoch == batch.epoch);
            let Some((sequence, verdict)) = first else { return Ok(None) };
            if verdict.wait_for(|may_pass| *may_pass).await.is_ok() {
                entry.first = None;
                return Ok(None);
            }
            if batch.first_sequence != *sequence && batch.first_sequence != 0 {
                let why = "a producer's first batch failed, and must be sent before the next one";
                return Err(Code::NotLeaderOrFollower.because(why));
            }
        }
        let (verdict, receiver) = watch::channel(false);
        let first = Some((batch.first_sequence, receiver));
        self.entries.insert(key, Entry { epoch: batch.epoch, first });
        Ok(Some(verdict))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_producer_takes_one_entry_however_many_epochs_it_has() {
        let mut firsts = FirstBatches::default();
        for epoch in 0..100 {
            let batch = ProducerBatch { producer: 1, epoch, first_sequence: 0 };
            let verdict = firsts.admit(("t", 0), batch).await.unwrap();
            verdict.expect("each epoch has a first batch").send_replace(true);
        }
        assert_eq!(firsts.entries.len(), 1);
    }

    #[test]
    fn no_batch_overtakes_a_first_one() {
        let mut batches = FirstBatches::default();
        let mut admit = |index, first_sequence| {
            let batch = ProducerBatch { producer: 7, epoch: 0, first_sequence };
            batches.admit(("orders", index), batch).now_or_never()
        };
        let first = admit(0, 0);
        assert!(admit(0, 5).is_none(), "the second batch waits");
        assert!(matches!(admit(1, 5), Some(Ok(Some(_)))), "another partition does not");
        drop(first);
        assert!(matches!(admit(0, 5), Some(Err(_))));
        admit(0, 0).unwrap().unwrap().unwrap().send_replace(true);
        assert!(matches!(admit(0, 5), Some(Ok(None))));
    }
}
