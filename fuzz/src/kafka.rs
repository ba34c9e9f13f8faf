//! The targets for Kafka's protocol.

use loggos_kafka::records::{Batch, BatchWriter, KafkaRecord, Rules};
use loggos_protocol::{Records, check_record_block};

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
    let Ok(block) = translate(&produced.finish()) else { return };
    check_record_block(&block.bytes, block.records).unwrap();
    let (mut fetched, mut record) = (BatchWriter::new(Vec::new(), 0), KafkaRecord::default());
    for stored in Records::new(&block.bytes) {
        assert!(record.load(&stored.unwrap().parts().unwrap(), 0));
        fetched.push(&record);
    }
    assert!(translate(&fetched.finish()).unwrap().bytes == block.bytes);
}
