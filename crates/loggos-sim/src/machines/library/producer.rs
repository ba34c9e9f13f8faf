//! The task of an idempotent producer. Like a Kafka client, it pipelines up to five batches and
//! retries them through either of two gateways, which are library clients with their own sessions.
//!
//! However often a batch is sent, it is one operation in the history, so the checks of all appends
//! find it if it is lost or duplicated. `checks/producers.rs` checks the order. The task itself
//! complains about any reply that would mislead a Kafka client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_base::Position;
use loggos_base::records::push_record_parts;
use loggos_base::rng::Rng;
use loggos_client::{
    AppendError, AppendOptions, AsRecord, Client, ProduceError, ProducerBatch, QueuedAppend,
};
use tokio::time::sleep;

use super::workload::{Ended, Report, Reports, connect};
use super::{ClientSetup, batches};
use crate::parts::history::Kind;
use crate::parts::record::{ENVELOPED_SIZE_MIN, ValueId};

const IN_FLIGHT_MAX: usize = 5;
const LARGE_BATCH_ODDS: u64 = 24;
/// Keeps the producer's records and operations apart from those of its host's workers.
const ID_OFFSET: u16 = 500;

struct Batch {
    header: ProducerBatch,
    records: u32,
    block: Vec<u8>,
    operation: usize,
    position: Option<Position>,
}

struct Producer {
    setup: ClientSetup,
    reports: Arc<Reports>,
    rng: Rng,
    gateways: [Client; 2],
    batches: Vec<Batch>,
    /// The batches before this index have their positions.
    acknowledged: usize,
    next_header: ProducerBatch,
    next_value: ValueId,
}

/// Produces to the log of `client` until the checklists begin.
pub(super) async fn run(client: Client, mut setup: ClientSetup, reports: Arc<Reports>) {
    let mut rng = Rng::new(setup.seed ^ 1 << 51);
    if rng.below(4) == 0 {
        setup.id += ID_OFFSET;
    } else {
        setup.id += ValueId::KAFKA_CLIENTS.start;
        tokio::spawn(batches::consume(client.clone(), Rng::new(rng.next_u64()), reports.clone()));
    }
    let gateways = [connect(&mut setup, &reports).await.of_log(client.log()), client];
    let first_sequence = [0, ProducerBatch::SEQUENCE_MAX - 5][rng.below(2) as usize];
    let mut producer = Producer {
        next_header: ProducerBatch { producer: rng.next_u64(), epoch: 0, first_sequence },
        next_value: ValueId { client: setup.id, number: 0 },
        batches: Vec::new(),
        acknowledged: 0,
        setup,
        reports: reports.clone(),
        rng,
        gateways,
    };
    while !reports.has_checklist() {
        if reports.goes_on.load(Ordering::Relaxed)
            && let Err(text) = producer.round().await
        {
            return reports.push(Report::Complaint(text));
        }
        sleep(producer.rng.between(Duration::ZERO, producer.setup.think_max * 8)).await;
    }
}

impl Producer {
    /// Sends every unacknowledged batch, and handles the replies.
    async fn round(&mut self) -> Result<(), String> {
        let oldest = self.acknowledged;
        if oldest > 0 && oldest == self.batches.len() && self.rng.below(6) == 0 {
            self.next_header.epoch += 1;
            self.next_header.first_sequence = 0;
        }
        // A log accepts any sequence from an unknown producer, so the first batch goes alone.
        let window = if oldest == 0 { 0 } else { self.rng.below(IN_FLIGHT_MAX as u64) as usize };
        while self.batches.len() <= oldest + window {
            self.add_batch();
        }
        let gateway = self.rng.below(2) as usize;
        if self.rng.below(3) == 0 {
            // The connection to the other gateway breaks, and its attempts race with the retries.
            drop(self.send(1 - gateway).await);
        }
        for (index, queued) in self.send(gateway).await {
            self.on_result(index, oldest, queued.await)?;
        }
        let pending = self.batches[oldest..].iter();
        self.acknowledged += pending.take_while(|batch| batch.position.is_some()).count();
        Ok(())
    }

    fn add_batch(&mut self) {
        let mut records = 1 + self.rng.below(self.setup.records_max) as u32;
        let mut size = 1 + self.rng.below(self.setup.record_bytes_max.min(1000) as u64) as usize;
        let stores_batches = ValueId::KAFKA_CLIENTS.contains(&self.setup.id);
        if stores_batches {
            let is_large = self.rng.below(LARGE_BATCH_ODDS) == 0;
            size = if is_large { 1000 } else { size.max(ENVELOPED_SIZE_MIN) };
            let records_max = (self.setup.batch_bytes_max / size) as u32;
            records = if is_large { records_max } else { records_max.min(records + 2) };
        }
        let (first, header, mut block) = (self.next_value, self.next_header, Vec::new());
        for _ in 0..records {
            push_record_parts(&mut block, &self.next_value.sized(size).to_append().as_record());
            self.next_value.number += 1;
        }
        if stores_batches {
            block = batches::store(&block, &mut self.rng);
        }
        self.next_header.first_sequence = (header.first_sequence + records) % (1 << 31);
        let (if_tail, fence, position, moved_to) = (None, None, None, None);
        let kind = Kind::Append { first, records, size, if_tail, fence, position, moved_to };
        let worker = u32::from(ID_OFFSET) + (self.batches.len() % IN_FLIGHT_MAX) as u32;
        let operation = self.reports.invoke(worker, self.gateways[0].log().within_group(), kind);
        self.batches.push(Batch { header, records, block, operation, position: None });
    }

    /// Queues the unacknowledged batches. The gateway may drop one, or send an old one late.
    async fn send(&mut self, gateway: usize) -> Vec<(usize, QueuedAppend)> {
        let dropped = self.acknowledged + self.rng.below(12) as usize;
        let late = self.acknowledged.checked_sub(1 + self.rng.below(8) as usize);
        let mut sent = Vec::new();
        for index in (self.acknowledged..self.batches.len()).filter(|at| *at != dropped).chain(late)
        {
            let Batch { header, records, ref block, .. } = self.batches[index];
            let (block, options) = (block.clone().into(), AppendOptions::default());
            let queueing =
                self.gateways[gateway].queue_block(block, records, options, Some(header));
            sent.push((index, queueing.await));
        }
        sent
    }

    /// When the batch at `index` was sent, `oldest` was the first unacknowledged one.
    fn on_result(
        &mut self,
        index: usize,
        oldest: usize,
        result: Result<Position, ProduceError>,
    ) -> Result<(), String> {
        let later_batches = self.batches.len() - 1 - index;
        let Batch { header, operation, position, .. } = &mut self.batches[index];
        let is_explained = match &result {
            Ok(first) if position.is_none() => {
                *position = Some(*first);
                self.reports.end(*operation, Ended::Appended(*first))
            }
            Ok(first) => *position == Some(*first),
            Err(ProduceError::SequenceGap) => index > oldest && position.is_none(),
            Err(ProduceError::AlreadyAppended) => later_batches >= IN_FLIGHT_MAX,
            Err(ProduceError::StaleEpoch) => header.epoch < self.next_header.epoch,
            Err(ProduceError::Append(
                AppendError::Unavailable(_) | AppendError::OutcomeUnknown { .. },
            )) => true,
            Err(_) => false,
        };
        let complaint = || format!("{header:?}, acknowledged at {position:?}, gets {result:?}");
        is_explained.then_some(()).ok_or_else(complaint)
    }
}
