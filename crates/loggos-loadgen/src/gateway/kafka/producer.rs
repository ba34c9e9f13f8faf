//! An idempotent producer with `acks=all` that sends each append as one batch, and never retries.

use std::collections::VecDeque;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use loggos_client::ProducerBatch;
use loggos_kafka::records::{BatchWriter, KafkaRecord};
use loggos_kafka::wire::Reader;

use super::connection::{Api, Connection, TIMEOUT_MS, check, read_partition, write_partition};
use crate::clock::Nanos;
use crate::gateway::api::{GatewayError, Link, Reply, record_text};
use crate::workload::Workload;

const PRODUCE: Api = Api { key: 0, version: 8 };
const INIT_PRODUCER_ID: Api = Api { key: 22, version: 1 };
const ACKS_ALL: i16 = -1;
/// Sequence numbers wrap to 0 here.
const SEQUENCES: u32 = 1 << 31;

pub(in crate::gateway) struct Producer {
    connection: Connection,
    topic: String,
    workload: Workload,
    next: ProducerBatch,
    /// The size of the last batch, which is also the expected size of the next.
    batch_bytes: usize,
    pending: VecDeque<Nanos>,
}

impl Producer {
    pub(super) async fn start(
        mut connection: Connection,
        topic: &str,
        workload: &Workload,
    ) -> Result<Producer, GatewayError> {
        connection.send(INIT_PRODUCER_ID, |out| {
            out.nullable_string(None); // The transactional id.
            out.i32(TIMEOUT_MS);
        });
        let mut response = connection.receive().await?;
        let _throttle = response.i32()?;
        check(response.i16()?, "cannot get a producer id")?;
        let (producer, epoch) = (response.i64()?.cast_unsigned(), response.i16()?.cast_unsigned());
        Ok(Producer {
            connection,
            topic: topic.to_owned(),
            workload: workload.clone(),
            next: ProducerBatch { producer, epoch, first_sequence: 0 },
            batch_bytes: 0,
            pending: VecDeque::new(),
        })
    }

    fn next_batch(&mut self, started: Nanos) -> Bytes {
        let (text, count) =
            (record_text(&self.workload, started), self.workload.records_per_append);
        let timestamp_ms = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64);
        let record =
            KafkaRecord { timestamp_ms, value: Some(text.as_bytes()), ..KafkaRecord::default() };
        let mut batch = BatchWriter::new(Vec::with_capacity(self.batch_bytes), 0);
        batch.set_producer(self.next);
        (0..count).for_each(|_| batch.push(&record));
        let batch = batch.finish();
        self.next.first_sequence = (self.next.first_sequence + count as u32) % SEQUENCES;
        self.batch_bytes = batch.len();
        batch.into()
    }
}

impl Link for Producer {
    fn in_flight(&self) -> usize {
        self.pending.len()
    }

    fn send(&mut self, due: &[Nanos]) {
        for started in due {
            let batch = self.next_batch(*started);
            self.connection.send(PRODUCE, |out| {
                out.nullable_string(None); // The transactional id.
                out.i16(ACKS_ALL);
                out.i32(TIMEOUT_MS);
                write_partition(out, &self.topic, |out| out.shared_bytes(batch.clone()));
            });
        }
        self.pending.extend(due);
    }

    async fn next(&mut self) -> Option<Reply> {
        self.pending.front()?;
        let outcome = self.connection.receive().await.and_then(outcome);
        Some((self.pending.pop_front()?, outcome))
    }
}

fn outcome(mut response: Reader) -> Result<(), GatewayError> {
    let code = read_partition(&mut response)?;
    let (_offset, _append_time, _log_start) = (response.i64()?, response.i64()?, response.i64()?);
    let _record_errors = response.array(|of| Ok((of.i32()?, of.nullable_string()?)))?;
    check(code, response.nullable_string()?.unwrap_or_default())
}
