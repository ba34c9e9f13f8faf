//! Tests that batches are converted without loss, and that invalid batches are rejected.

use std::io::Write;

use loggos_protocol::kafka::{ExpandedSize, StoredBatch, TimeBound};
use loggos_protocol::{LARGE_APPEND_BYTES_MAX, RECORD_BYTES_MAX, Records, check_record_block};

use super::batch::{Batch, Block};
use super::fields::{Codec, Header, at};
use super::writer::BatchWriter;
use super::{Encoding, Intake, KafkaRecord, Rules};
use crate::error::Code;

fn encode(records: &[KafkaRecord<'_>]) -> Vec<u8> {
    let mut batch = BatchWriter::new(Vec::new(), 0);
    records.iter().for_each(|record| batch.push(record));
    batch.finish()
}

fn wrap(attributes: u16, records: u16, bytes: &[u8]) -> Vec<u8> {
    let mut batch = BatchWriter::new(Vec::new(), 0);
    batch.set_attributes(attributes);
    batch.push_encoded(records, bytes);
    batch.finish()
}

fn translate(bytes: &[u8]) -> Result<Block, Code> {
    Batch::parse(bytes).and_then(|of| of.translate(Rules::default())).map_err(|error| error.code)
}

fn store(bytes: &[u8]) -> Result<Block, Code> {
    Batch::parse(bytes)
        .and_then(|of| of.store(&mut Rules::default().into()))
        .map_err(|error| error.code)
}

fn expand(block: Block) -> Block {
    let (batch, mut bytes) = (StoredBatch::parse(&block.bytes).unwrap(), Vec::new());
    Batch::parse(batch.bytes()).expect("its checksum is right");
    batch.expand(&mut bytes);
    assert_eq!(bytes.len(), batch.block.plain_bytes);
    Block { bytes, ..block }
}

fn load(block: &Block) -> Vec<KafkaRecord<'_>> {
    check_record_block(&block.bytes, block.records).unwrap();
    Vec::from_iter(Records::new(&block.bytes).map(|stored| {
        let mut record = KafkaRecord::default();
        assert!(record.load(&stored.unwrap().parts().unwrap(), 99));
        record
    }))
}

fn with_value(value: &[u8]) -> KafkaRecord<'_> {
    KafkaRecord { timestamp_ms: -1, value: Some(value), ..KafkaRecord::default() }
}

fn compress(bytes: &[u8]) -> [(u16, Vec<u8>); 5] {
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    gzip.write_all(bytes).and(lz4.write_all(bytes)).unwrap();
    let snappy = |bytes| snap::raw::Encoder::new().compress_vec(bytes).unwrap();
    let mut xerial = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for block in bytes.chunks(32 * 1024).map(snappy) {
        xerial.extend((block.len() as u32).to_be_bytes().into_iter().chain(block));
    }
    let (gzip, lz4) = (gzip.finish().unwrap(), lz4.finish().unwrap());
    [(1, gzip), (2, snappy(bytes)), (2, xerial), (3, lz4), (4, zstd::encode_all(bytes, 1).unwrap())]
}

#[test]
fn nulls_reserved_names_and_odd_timestamps_survive() {
    let values = [None, Some(&b""[..]), Some(b"\xff\0")];
    let names = ["", "a", "key", "loggos-lost", "loggos-null", "loggos-null:a", "loggos-header:a"];
    let headers = Vec::from_iter(names.iter().flat_map(|name| values.map(|value| (*name, value))));
    let largest = vec![7; RECORD_BYTES_MAX];
    let mut records = vec![with_value(&largest)];
    for timestamp_ms in [5, 0, -1, i64::MIN, i64::MAX] {
        for (key, value) in values.iter().flat_map(|key| values.map(|value| (*key, value))) {
            records.push(KafkaRecord { timestamp_ms, key, value, headers: Vec::new() });
            records.push(KafkaRecord { timestamp_ms, key, value, headers: headers.clone() });
        }
    }
    assert!(load(&translate(&encode(&records)).unwrap()) == records);
    assert!(load(&expand(store(&encode(&records)).unwrap())) == records);
}

#[test]
fn every_codec_is_read_and_stops_at_the_limit() {
    let records = [with_value(&[7; 70_000])];
    for (codec, bytes) in compress(&encode(&records)[at::RECORDS..]) {
        assert!(load(&translate(&wrap(codec, 1, &bytes)).unwrap()) == records);
        let truncated = wrap(codec, 1, &bytes[..bytes.len() / 2]);
        assert_eq!(translate(&truncated).err(), Some(Code::InvalidRecord), "{codec}");
    }
    let large = encode(&[with_value(&vec![0; LARGE_APPEND_BYTES_MAX])]);
    for (codec, bomb) in compress(&large[at::RECORDS..]) {
        assert_eq!(translate(&wrap(codec, 1, &bomb)).err(), Some(Code::MessageTooLarge), "{codec}");
    }
}

#[test]
fn bad_batches_are_rejected() {
    let good = encode(&[with_value(b"a"), with_value(b"b")]);
    let (records, large) = (&good[at::RECORDS..], vec![0; RECORD_BYTES_MAX + 20_000]);
    assert!((0..good.len()).all(|end| translate(&good[..end]).is_err()));
    for (bytes, code) in [
        ([&good[..good.len() - 1], &[1]].concat(), Code::CorruptMessage),
        (good.repeat(2), Code::InvalidRecord),
        (wrap(0, 1, records), Code::InvalidRecord),
        (wrap(0, 3, records), Code::InvalidRecord),
        (wrap(0x30, 2, records), Code::InvalidRecord),
        (wrap(0x20, 2, records), Code::InvalidRecord),
        (wrap(5, 2, records), Code::UnsupportedCompressionType),
        (wrap(0, 16_385, records), Code::MessageTooLarge),
        (encode(&[with_value(&large)]), Code::MessageTooLarge),
        (encode(&vec![with_value(&large[..700_000]); 3]), Code::MessageTooLarge),
    ] {
        assert_eq!(translate(&bytes).err(), Some(code));
    }
}

#[test]
fn conditions_refer_to_their_own_record_and_are_not_stored() {
    let conditions = |headers: [(&str, &str); 2]| {
        let block = translate(&encode(&headers.map(|(name, value)| KafkaRecord {
            headers: vec![(name, Some(value.as_bytes()))],
            ..KafkaRecord::default()
        })));
        let block = block.ok()?;
        assert!(load(&block).iter().all(|record| record.headers.is_empty()));
        Some((block.conditions.if_tail.map(|of| of.0), block.conditions.fence.map(|of| of.0)))
    };
    let (offset, fence) = ("loggos-if-offset", "loggos-fence");
    assert_eq!(conditions([(offset, "7"), (offset, " 8\n")]), Some((Some(7), None)));
    assert_eq!(conditions([(fence, "3"), (offset, "8")]), Some((Some(7), Some(3))));
    assert_eq!(conditions([(offset, "7"), (offset, "7")]), None);
    for second in [(fence, "4"), (offset, "0"), (offset, "-1"), (fence, "three")] {
        assert_eq!(conditions([(fence, "3"), second]), None);
    }
}

#[test]
fn a_compacted_topic_names_the_first_records_without_a_key() {
    let mut batch = BatchWriter::new(Vec::new(), 0);
    for key in [Some(&b""[..]), None].repeat(100) {
        batch.push(&KafkaRecord { key, ..KafkaRecord::default() });
    }
    let rules = Rules { requires_keys: true, ..Rules::default() };
    let failure = Batch::parse(&batch.finish()).unwrap().translate(rules).unwrap_err();
    assert_eq!(failure.code, Code::InvalidRecord);
    assert_eq!(failure.records, Vec::from_iter((1..128).step_by(2)));
}

#[test]
fn a_batch_is_stored_as_it_was_sent_unless_its_topic_has_a_codec() {
    let records = vec![with_value(&[7; 700]); 100];
    for (codec, bytes) in compress(&encode(&records)[at::RECORDS..]) {
        let sent = wrap(codec, 100, &bytes);
        assert!(
            StoredBatch::parse(&store(&sent).unwrap().bytes).unwrap().bytes() == sent,
            "{codec}"
        );
        for codec in Codec::ALL {
            let intake = &mut Intake {
                encoding: Some(Encoding { codec, level: None }),
                ..Rules::default().into()
            };
            let block = Batch::parse(&sent).unwrap().store(intake).unwrap();
            assert_eq!(StoredBatch::parse(&block.bytes).unwrap().header.codec(), Some(codec));
            assert!(load(&expand(block)) == records);
        }
    }
}

#[test]
fn irregular_offsets_and_frames_are_rebuilt() {
    let (one, two) = (encode(&[with_value(b"a")]), encode(&[with_value(b"a"), with_value(b"a")]));
    let block = store(&wrap(0, 2, &one[at::RECORDS..].repeat(2))).unwrap();
    assert_eq!(StoredBatch::parse(&block.bytes).unwrap().bytes(), two);
    let (codec, lz4) = &compress(&one[at::RECORDS..])[3];
    let block = store(&wrap(*codec, 1, &[lz4, &b"rest"[..]].concat())).unwrap();
    assert!(block.bytes.ends_with(lz4));
}

#[test]
fn a_bomb_is_refused_and_harms_no_reader_if_it_is_stored_anyway() {
    let record = encode(&[with_value(&vec![0; RECORD_BYTES_MAX / 2])]);
    let bomb =
        wrap(4, 60_000, &zstd::encode_all(&record[at::RECORDS..], 1).unwrap().repeat(60_000));
    assert_eq!(store(&bomb).err(), Some(Code::MessageTooLarge));
    let (header, records) = Header::split(&bomb).unwrap();
    let size = ExpandedSize { bytes: 2 * RECORD_BYTES_MAX, largest_record_bytes: RECORD_BYTES_MAX };
    let (block, mut plain) =
        (StoredBatch::encode(&header, records, size, TimeBound::default()), Vec::new());
    StoredBatch::parse(&block).unwrap().expand(&mut plain);
    let is_readable = Records::new(&plain)
        .map(|record| KafkaRecord::default().load(&record.unwrap().parts().unwrap(), 0));
    assert!(is_readable.eq((0..60_000).map(|index| index < 3)));
}

#[test]
fn a_batch_is_accepted_if_java_can_read_it() {
    let long_key_length = b"\x16\0\0\0\x81\x80\x80\x80\x80\0\x01\0";
    assert_eq!(store(&wrap(0, 1, long_key_length)).err(), Some(Code::InvalidRecord));
    let binary_header_name = b"\x12\0\0\0\x01\x01\x02\x02\xff\0";
    let block = store(&wrap(0, 1, binary_header_name)).unwrap();
    assert!(block.bytes.ends_with(binary_header_name));
    assert_eq!(load(&expand(block))[0].headers, [("\u{fffd}", Some(&[][..]))]);
}

#[test]
fn a_batch_that_some_consumers_would_misread_is_rebuilt_or_refused() {
    let two = encode(&[with_value(b"a"), with_value(b"b")]);
    let plain = &two[at::RECORDS..];
    let compress = |codec, bytes| Encoding { codec, level: None }.compress(bytes).unwrap();
    let halves = |codec| {
        Vec::from_iter(plain.chunks(plain.len() / 2).flat_map(|half| compress(codec, half)))
    };
    let mut lz4 = compress(Codec::Lz4, plain);
    let (end_mark, empty_block_and_junk) = (lz4.len() - 4, b"\x01\0\0\0\0\x03\0\0\0\xff\xff\xff");
    lz4.splice(end_mark..end_mark, *empty_block_and_junk);
    for (codec, sent) in
        [(Codec::Gzip, halves(Codec::Gzip)), (Codec::Zstd, halves(Codec::Zstd)), (Codec::Lz4, lz4)]
    {
        let block = store(&wrap(codec as u16, 2, &sent)).unwrap();
        assert!(block.bytes.ends_with(&compress(codec, plain)), "{codec:?}");
    }
    let key_length_minus_two = b"\x0c\0\0\0\x03\x01\0";
    assert_eq!(store(&wrap(0, 1, key_length_minus_two)).err(), Some(Code::InvalidRecord));
}
