//! The targets for Kafka's protocol.

use loggos_kafka::records::{Batch, BatchWriter, KafkaRecord, Rules};
use loggos_protocol::kafka::fields::Header;
use loggos_protocol::kafka::{ExpandedSize, StoredBatch, TimeBound};
use loggos_protocol::{Records, check_record_block, decompress_records};

/// Decodes any request, from its API key on.
pub fn kafka_request(data: &[u8]) {
    _ = loggos_kafka::check_request(data.to_vec().into());
}

/// Translates a codec, a count and records, within a batch whose checksum holds. An accepted batch
/// must be a valid append, and must be stored in the same way if it is fetched and produced again.
pub fn kafka_batch(data: &[u8]) {
    let translate = |bytes: &[u8]| Batch::parse(bytes)?.translate(Rules::default());
    _ = translate(data);
    let [attributes, count, records @ ..] = data else { return };
    let mut produced = BatchWriter::new(Vec::new(), 0);
    produced.set_attributes((*attributes).into());
    produced.push_encoded((*count).into(), records);
    let produced = produced.finish();
    let stored =
        Batch::parse(&produced).and_then(|batch| batch.store(&mut Rules::default().into()));
    let Ok(block) = translate(&produced) else { return };
    let mut expanded = Vec::new();
    StoredBatch::parse(&stored.unwrap().bytes).unwrap().expand(&mut expanded);
    assert!(expanded == block.bytes, "both forms hold the same records");
    check_record_block(&block.bytes, block.records).unwrap();
    let (mut fetched, mut record) = (BatchWriter::new(Vec::new(), 0), KafkaRecord::default());
    for stored in Records::new(&block.bytes) {
        assert!(record.load(&stored.unwrap().parts().unwrap(), 0));
        fetched.push(&record);
    }
    assert!(translate(&fetched.finish()).unwrap().bytes == block.bytes);
}

/// Expands a codec, a count and records that no gateway has checked. Every position must get a
/// valid record, within the stated size and whichever records are skipped.
pub fn stored_batch(data: &[u8]) {
    const SIZE: ExpandedSize = ExpandedSize { bytes: 64 << 10, largest_record_bytes: 16 << 10 };
    _ = decompress_records(data, &mut Vec::new());
    let [attributes, count @ 1..=u8::MAX, records @ ..] = data else { return };
    let mut forged = BatchWriter::new(Vec::new(), 0);
    forged.set_attributes((*attributes).into());
    forged.push_encoded((*count).into(), records);
    let (header, _) = Header::split(&forged.finish()).unwrap();
    let block = StoredBatch::encode(&header, records, SIZE, TimeBound::default());
    let Some(batch) = StoredBatch::parse(&block) else { return };
    let (count, mut all, mut slice, mut rest) =
        (u32::from(*count), Vec::new(), Vec::new(), Vec::new());
    batch.expand(&mut all);
    check_record_block(&all, count).unwrap();
    assert!(all.len() < 2 * SIZE.bytes);
    batch.push_slice(count / 2..count, &mut slice);
    StoredBatch::parse(&slice).unwrap().expand(&mut rest);
    check_record_block(&rest, count - count / 2).unwrap();
    assert!(all.ends_with(&rest));
}
