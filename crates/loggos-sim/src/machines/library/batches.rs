//! Stores and fetches Kafka batches with the gateway's code.
//!
//! The consumer reports each fetched batch as a read from its base offset. The checks of all reads
//! thus compare it with what the native clients see at the same positions.

use std::sync::Arc;
use std::time::Duration;

use loggos_base::Position;
use loggos_base::rng::Rng;
use loggos_client::{Client, ClientError, ReadLevel, ReadOptions, RecordParts};
use loggos_kafka::records::{Batch, BatchWriter, Encoding, Fetched, Intake, KafkaRecord, Rules};
use loggos_kafka::wire::Writer;
use loggos_protocol::Records;
use loggos_protocol::kafka::fields::{Codec, Header, at};
use tokio::time::sleep;

use super::workload::{Ended, Report, Reports};
use crate::parts::history::Kind;
use crate::parts::record::{Record, ValueId};

const PAUSE_MAX: Duration = Duration::from_millis(400);
const FETCH_BYTES_MAX: u64 = 4000;

/// Turns a block of native records into a stored batch with any codec.
pub(super) fn store(block: &[u8], rng: &mut Rng) -> Vec<u8> {
    let (mut batch, mut record) = (BatchWriter::new(Vec::new(), 0), KafkaRecord::default());
    for parts in Records::new(block).flatten().flat_map(|record| record.parts()) {
        record.load(&parts, 0);
        batch.push(&record);
    }
    let encoding = Some(Encoding {
        codec: Codec::ALL[rng.below(Codec::ALL.len() as u64) as usize],
        level: Some(1),
    });
    let intake = &mut Intake { encoding, ..Rules::default().into() };
    Batch::parse(&batch.finish())
        .and_then(|batch| batch.store(intake))
        .expect("the batch is valid")
        .bytes
}

/// Fetches from random offsets until the checklists begin.
pub(super) async fn consume(client: Client, mut rng: Rng, reports: Arc<Reports>) {
    let (mut first, mut tail) = (0, 0);
    while !reports.has_checklist() {
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
        let from = first + rng.below(3).min(1) * rng.below(tail.max(first) - first + 1);
        let bytes_max = 1 + rng.below(FETCH_BYTES_MAX) as u32;
        match client
            .read_stored(Position(from), ReadOptions { bytes_max, ..ReadOptions::default() })
            .await
        {
            Ok(read) => {
                let mut out = Writer::new(0, false);
                Fetched::new(&read, false, bytes_max as usize).write(-1, &mut out);
                if let Err(why) =
                    report(&client, &out.into_bytes()[size_of::<u32>()..], (first, from), &reports)
                {
                    return reports
                        .push(Report::Complaint(format!("a fetch from {from} returns {why}")));
                }
                tail = read.tail.0;
            }
            Err(ClientError::Trimmed { first: kept }) => first = kept.0,
            Err(_) => {}
        }
    }
}

/// Reports the batches of a fetch from `next` as reads. The log was known to be trimmed to `first`
/// before the fetch began.
fn report(
    client: &Client,
    mut batches: &[u8],
    (first, mut next): (u64, u64),
    reports: &Reports,
) -> Result<(), String> {
    while let Some((header, _)) = Header::split(batches) {
        let values = batches
            .split_off(..header.batch_bytes())
            .and_then(values_of)
            .ok_or("a malformed batch")?;
        let from = Position(u64::from_be_bytes(header.field(at::BASE_OFFSET)));
        let (tail, records_max) = (from.plus(values.len() as u64), values.len() as u32);
        if !(first..=next).contains(&from.0) || tail.0 <= next {
            return Err(format!("the offsets {from} to {tail} of a log that begins at {first}"));
        }
        let kind =
            Kind::Read { from, records_max, level: ReadLevel::Local, values: Vec::new(), tail };
        let operation =
            reports.invoke(ValueId::KAFKA_CLIENTS.start.into(), client.log().within_group(), kind);
        reports.end(operation, Ended::Read { values, tail });
        next = tail.0;
    }
    Ok(())
}

fn values_of(batch: &[u8]) -> Option<Vec<Record>> {
    let block = Batch::parse(batch).ok()?.translate(Rules::default()).ok()?;
    let values = Records::new(&block.bytes).map(|record| {
        // A native record without an envelope is fetched with its time of arrival.
        let parts = record.ok()?.parts().ok()?;
        Record::read(&if parts.headers.bytes().is_empty() {
            RecordParts::plain(parts.body)
        } else {
            parts
        })
    });
    values.collect()
}
