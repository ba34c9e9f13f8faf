//! Tests that messages between nodes round-trip and never decode to anything else. Client messages
//! are tested in `loggos-protocol`.
//!
//! Proptest prints the failing case and keeps its seed under `proptest-regressions/`.

use loggos_base::limits::VALUE_BYTES_MAX;
use loggos_base::{Ballot, Batch, BlockPool, Checksum, GroupId, NodeId, Slot};
use loggos_paxos::{AcceptedSlot, Fitness, Message, Release, SnapshotMessage};
use proptest::collection::vec;
use proptest::prelude::*;

use super::hello::decode_hello;
use super::peer::INLINE_VALUE_BYTES_MAX;
use super::{fuzz, *};

const GROUP: GroupId = GroupId(3);

fn ballot() -> impl Strategy<Value = Ballot> {
    (any::<u64>(), any::<u16>()).prop_map(|(round, node)| Ballot { round, node: NodeId(node) })
}

fn slot() -> impl Strategy<Value = Slot> {
    (0..=Slot::MAX.0).prop_map(Slot)
}

fn release() -> impl Strategy<Value = Release> {
    (ballot(), any::<u64>()).prop_map(|(ballot, sequence)| Release { ballot, sequence })
}

fn fitness() -> impl Strategy<Value = Fitness> {
    let (flag, write_us) = (any::<bool>, any::<u32>());
    (flag(), flag(), flag(), write_us).prop_map(|(disk_full, retiring, bound, write_us)| {
        let write_us = std::num::NonZeroU32::new(write_us);
        Fitness { disk_full, retiring, bound, write_us }
    })
}

fn accepted() -> impl Strategy<Value = Vec<AcceptedSlot>> {
    vec((slot(), ballot(), any::<u32>()), 0..50).prop_map(|mut entries| {
        entries.sort_unstable_by_key(|entry| entry.0);
        entries.dedup_by_key(|entry| entry.0);
        let entry =
            |(slot, ballot, checksum)| AcceptedSlot { slot, ballot, checksum: Checksum(checksum) };
        entries.into_iter().map(entry).collect()
    })
}

/// Values below, at and above the inline limit, the no-op among them.
fn value() -> impl Strategy<Value = Vec<u8>> {
    let limit = INLINE_VALUE_BYTES_MAX;
    prop_oneof![
        Just(Vec::new()),
        vec(any::<u8>(), 1..64),
        vec(any::<u8>(), limit - 2..limit + 2),
        vec(any::<u8>(), 5000..9000),
    ]
}

fn snapshot_message() -> impl Strategy<Value = SnapshotMessage<Vec<u8>>> {
    prop_oneof![
        (slot(), any::<u64>()).prop_map(|(slot, offset)| SnapshotMessage::Fetch { slot, offset }),
        (slot(), any::<u64>(), any::<u64>(), value()).prop_map(|(slot, size, offset, bytes)| {
            SnapshotMessage::Chunk { slot, size, offset, bytes }
        }),
        value().prop_map(SnapshotMessage::Founding),
        (slot(), slot()).prop_map(|(first, last)| SnapshotMessage::FetchLayouts { first, last }),
        (slot(), slot(), value()).prop_map(|(first, last, layouts)| SnapshotMessage::Layouts {
            first,
            last,
            layouts
        }),
        (slot(), slot()).prop_map(|(first, last)| SnapshotMessage::FetchCovered { first, last }),
        (slot(), value()).prop_map(|(slot, layout)| SnapshotMessage::Layout { slot, layout }),
        (slot(), ballot(), value()).prop_map(|(slot, ballot, value)| SnapshotMessage::Slot {
            slot,
            ballot,
            value
        }),
    ]
}

/// Generates every kind of message, with plain bytes as the value type.
fn message() -> impl Strategy<Value = Message<Vec<u8>>> {
    prop_oneof![
        (ballot(), slot()).prop_map(|(ballot, chosen)| Message::PreVote { ballot, chosen }),
        (ballot(), any::<bool>(), ballot(), slot()).prop_map(
            |(ballot, granted, promised, chosen)| Message::PreVoteReply {
                ballot,
                granted,
                promised,
                chosen
            }
        ),
        (ballot(), slot(), release()).prop_map(|(ballot, chosen, release)| Message::Prepare {
            ballot,
            chosen,
            release
        }),
        (release(), slot(), any::<bool>())
            .prop_map(|(release, chosen, slow)| Message::TimeoutNow { release, chosen, slow }),
        (ballot(), slot(), accepted(), any::<bool>()).prop_map(
            |(ballot, chosen, accepted, truncated)| Message::Promise {
                ballot,
                chosen,
                accepted,
                truncated
            }
        ),
        (ballot(), any::<u64>(), any::<u64>(), any::<bool>()).prop_map(
            |(ballot, sequence, id, votes)| Message::Truncation { ballot, sequence, id, votes }
        ),
        (ballot(), any::<u64>(), slot())
            .prop_map(|(ballot, id, through)| Message::TruncationBound { ballot, id, through }),
        (ballot(), ballot()).prop_map(|(ballot, promised)| Message::Nack { ballot, promised }),
        (ballot(), slot(), slot(), value()).prop_map(|(ballot, slot, chosen, value)| {
            Message::Accept { ballot, slot, chosen, value }
        }),
        (ballot(), slot()).prop_map(|(ballot, slot)| Message::Accepted { ballot, slot }),
        (ballot(), slot()).prop_map(|(ballot, slot)| Message::AcceptRejected { ballot, slot }),
        (ballot(), slot(), any::<u64>(), any::<u32>()).prop_map(
            |(ballot, chosen, sequence, lease_ms)| Message::Heartbeat {
                ballot,
                chosen,
                sequence,
                lease_ms
            }
        ),
        (ballot(), slot(), any::<u64>(), any::<bool>(), any::<u8>(), fitness()).prop_map(
            |(ballot, chosen, sequence, granted, priority, fitness)| Message::HeartbeatReply {
                ballot,
                chosen,
                sequence,
                granted,
                priority,
                fitness
            }
        ),
        (any::<u64>(), any::<bool>()).prop_map(|(id, lease)| Message::ReadIndex { id, lease }),
        (any::<u64>(), slot()).prop_map(|(id, index)| Message::ReadIndexReply { id, index }),
        (any::<u64>(), slot()).prop_map(|(hash, slot)| Message::StateHash { slot, hash }),
        slot().prop_map(|through| Message::SlotsTrimmed { through }),
        snapshot_message().prop_map(Message::Snapshot),
        (slot(), slot()).prop_map(|(first, last)| Message::Fetch { first, last }),
        (slot(), ballot(), value()).prop_map(|(slot, ballot, value)| Message::Learn {
            slot,
            ballot,
            value
        }),
        (ballot(), slot()).prop_map(|(ballot, slot)| Message::FetchAccepted { ballot, slot }),
        (ballot(), slot(), ballot(), value()).prop_map(|(ballot, slot, accepted, value)| {
            Message::AcceptedValue { ballot, slot, accepted, value }
        }),
    ]
}

/// The same message with its value converted by `turn`.
fn map_value<A, B>(message: Message<A>, turn: impl FnOnce(A) -> B) -> Message<B> {
    match message {
        Message::PreVote { ballot, chosen } => Message::PreVote { ballot, chosen },
        Message::PreVoteReply { ballot, granted, promised, chosen } => {
            Message::PreVoteReply { ballot, granted, promised, chosen }
        }
        Message::Prepare { ballot, chosen, release } => {
            Message::Prepare { ballot, chosen, release }
        }
        Message::TimeoutNow { release, chosen, slow } => {
            Message::TimeoutNow { release, chosen, slow }
        }
        Message::Promise { ballot, chosen, accepted, truncated } => {
            Message::Promise { ballot, chosen, accepted, truncated }
        }
        Message::Truncation { ballot, sequence, id, votes } => {
            Message::Truncation { ballot, sequence, id, votes }
        }
        Message::TruncationBound { ballot, id, through } => {
            Message::TruncationBound { ballot, id, through }
        }
        Message::Nack { ballot, promised } => Message::Nack { ballot, promised },
        Message::Accept { ballot, slot, chosen, value } => {
            Message::Accept { ballot, slot, chosen, value: turn(value) }
        }
        Message::Accepted { ballot, slot } => Message::Accepted { ballot, slot },
        Message::AcceptRejected { ballot, slot } => Message::AcceptRejected { ballot, slot },
        Message::Heartbeat { ballot, chosen, sequence, lease_ms } => {
            Message::Heartbeat { ballot, chosen, sequence, lease_ms }
        }
        Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness } => {
            Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness }
        }
        Message::ReadIndex { id, lease } => Message::ReadIndex { id, lease },
        Message::ReadIndexReply { id, index } => Message::ReadIndexReply { id, index },
        Message::StateHash { slot, hash } => Message::StateHash { slot, hash },
        Message::SlotsTrimmed { through } => Message::SlotsTrimmed { through },
        Message::Snapshot(message) => Message::Snapshot(match message {
            SnapshotMessage::Fetch { slot, offset } => SnapshotMessage::Fetch { slot, offset },
            SnapshotMessage::Chunk { slot, size, offset, bytes } => {
                SnapshotMessage::Chunk { slot, size, offset, bytes: turn(bytes) }
            }
            SnapshotMessage::Founding(founding) => SnapshotMessage::Founding(turn(founding)),
            SnapshotMessage::FetchLayouts { first, last } => {
                SnapshotMessage::FetchLayouts { first, last }
            }
            SnapshotMessage::Layouts { first, last, layouts } => {
                SnapshotMessage::Layouts { first, last, layouts: turn(layouts) }
            }
            SnapshotMessage::FetchCovered { first, last } => {
                SnapshotMessage::FetchCovered { first, last }
            }
            SnapshotMessage::Layout { slot, layout } => {
                SnapshotMessage::Layout { slot, layout: turn(layout) }
            }
            SnapshotMessage::Slot { slot, ballot, value } => {
                SnapshotMessage::Slot { slot, ballot, value: turn(value) }
            }
        }),
        Message::Fetch { first, last } => Message::Fetch { first, last },
        Message::Learn { slot, ballot, value } => {
            Message::Learn { slot, ballot, value: turn(value) }
        }
        Message::FetchAccepted { ballot, slot } => Message::FetchAccepted { ballot, slot },
        Message::AcceptedValue { ballot, slot, accepted, value } => {
            Message::AcceptedValue { ballot, slot, accepted, value: turn(value) }
        }
    }
}

/// Encodes the messages as one stream, with each separately sent value after its head.
fn stream_of(messages: &[Message<Vec<u8>>], pool: &BlockPool) -> Vec<u8> {
    let mut encoder = FrameEncoder::new();
    let mut out = Vec::new();
    for message in messages {
        let message = map_value(message.clone(), |value| Batch::copy_of(pool, &value));
        if let Some(value) = encode_message(&message, GROUP, &mut encoder, &mut out) {
            assert!(value.value_size() >= INLINE_VALUE_BYTES_MAX);
            out.extend_from_slice(value.value());
        }
    }
    out
}

/// Decodes a stream in chunks, cycling through the sizes in `sizes`.
fn messages_in(
    stream: &[u8],
    sizes: &[usize],
    pool: &BlockPool,
) -> (Vec<Message<Vec<u8>>>, Result<(), WireError>) {
    let mut decoder = FrameDecoder::new();
    let mut found = Vec::new();
    let mut rest = stream;
    for size in sizes.iter().cycle() {
        if rest.is_empty() {
            break;
        }
        let (mut chunk, behind) = rest.split_at((*size).min(rest.len()));
        rest = behind;
        loop {
            let frame = match decoder.next(&mut chunk, pool) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return (found, Err(error)),
            };
            assert_eq!(frame.group, GROUP);
            match decode_message(frame, pool) {
                Ok(message) => found.push(map_value(message, |batch| {
                    assert_eq!(batch.checksum(), Checksum::of(batch.value()));
                    batch.value().to_vec()
                })),
                Err(error) => return (found, Err(error)),
            }
        }
        assert!(chunk.is_empty());
    }
    (found, Ok(()))
}

fn chunk_sizes() -> impl Strategy<Value = Vec<usize>> {
    prop_oneof![vec(1..50usize, 1..20), vec(1..10_000usize, 1..20), Just(vec![usize::MAX])]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_message_round_trips_in_chunks_of_any_size(
        messages in vec(message(), 1..12),
        sizes in chunk_sizes(),
    ) {
        let pool = BlockPool::new(1 << 20);
        let stream = stream_of(&messages, &pool);
        let (found, end) = messages_in(&stream, &sizes, &pool);
        prop_assert_eq!(end, Ok(()));
        prop_assert_eq!(found, messages);
        prop_assert_eq!(pool.live_bytes(), 0, "every buffer came back");
    }

    #[test]
    fn a_flipped_bit_never_changes_a_message(
        messages in vec(message(), 1..4),
        sizes in chunk_sizes(),
        place in any::<prop::sample::Index>(),
        bit in 0..8u8,
    ) {
        let pool = BlockPool::new(1 << 20);
        let mut stream = stream_of(&messages, &pool);
        let index = place.index(stream.len());
        stream[index] ^= 1 << bit;
        let (found, end) = messages_in(&stream, &sizes, &pool);
        prop_assert!(found.len() < messages.len());
        prop_assert_eq!(&found[..], &messages[..found.len()]);
        // A flip that enlarges the size field may leave the decoder waiting for more bytes. Any
        // other flip is an error.
        let in_frame = index - frame_start(&messages, found.len(), &pool);
        prop_assert!(end.is_err() || (12..14).contains(&in_frame), "byte {} of a frame", in_frame);
    }

    #[test]
    fn garbage_is_an_error_and_never_a_panic(
        bytes in vec(any::<u8>(), 0..4000),
        chunk_size in 1..300usize,
    ) {
        let (count, end) = fuzz::decode_stream(&bytes, chunk_size);
        prop_assert_eq!(count, 0);
        prop_assert!(bytes.len() < 4 || end.is_some());
    }

    #[test]
    fn garbage_behind_good_checksums_never_panics(bytes in vec(any::<u8>(), 0..600)) {
        fuzz::decode_fields(&bytes);
    }

    #[test]
    fn damaged_fields_behind_good_checksums_never_panic(
        message in message(),
        place in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let pool = BlockPool::new(0);
        let stream = stream_of(&[message], &pool);
        let mut decoder: FrameDecoder = FrameDecoder::new();
        let frame = decoder.next(&mut &stream[..], &pool).unwrap().unwrap();
        let index = FrameKind::ALL.iter().position(|kind| *kind == frame.kind).unwrap();
        prop_assume!(!frame.meta.is_empty());
        let mut input = vec![index as u8, 255];
        input.extend_from_slice(frame.meta);
        prop_assert!(frame.meta.is_empty() || !frame.payload().is_empty()
            || fuzz::decode_fields(&input), "an unchanged head is taken");
        let place = 2 + place.index(input.len() - 2);
        input[place] = byte;
        fuzz::decode_fields(&input);
        input.truncate(place);
        fuzz::decode_fields(&input);
    }
}

/// Where frame `count` of the stream of `messages` begins.
fn frame_start(messages: &[Message<Vec<u8>>], count: usize, pool: &BlockPool) -> usize {
    stream_of(&messages[..count], pool).len()
}

fn sample() -> Vec<Message<Vec<u8>>> {
    let ballot = Ballot { round: 7, node: NodeId(2) };
    let (slot, chosen) = (Slot(9), Slot(8));
    vec![
        Message::Prepare { ballot, chosen, release: Release { ballot, sequence: 5 } },
        Message::Accept { ballot, slot, chosen, value: b"some value".to_vec() },
        Message::Promise {
            ballot,
            chosen,
            accepted: vec![AcceptedSlot { slot, ballot, checksum: Checksum(1) }],
            truncated: true,
        },
        Message::Accepted { ballot, slot },
    ]
}

#[test]
fn every_single_bit_and_every_truncation_of_a_stream_is_caught() {
    let pool = BlockPool::new(1 << 20);
    let messages = sample();
    let stream = stream_of(&messages, &pool);
    for index in 0..stream.len() {
        for bit in 0..8 {
            let mut damaged = stream.clone();
            damaged[index] ^= 1 << bit;
            for sizes in [&[usize::MAX][..], &[7]] {
                let (found, _) = messages_in(&damaged, sizes, &pool);
                assert!(found.len() < messages.len(), "bit {bit} of byte {index} passed unseen");
                assert_eq!(found[..], messages[..found.len()]);
            }
        }
        for sizes in [&[usize::MAX][..], &[5]] {
            let (found, end) = messages_in(&stream[..index], sizes, &pool);
            assert_eq!(end, Ok(()), "a cut stream waits for more");
            assert!(found.len() < messages.len());
            assert_eq!(found[..], messages[..found.len()]);
        }
    }
    assert_eq!(pool.live_bytes(), 0);
}

#[test]
fn each_fault_has_its_error() {
    let pool = BlockPool::new(0);
    let good = stream_of(&sample(), &pool);
    let first_error = |stream: &[u8]| fuzz::decode_stream(stream, 13).1;
    assert_eq!(first_error(&good), None);
    assert_eq!(first_error(b"GET / HTTP/1.1\r\n"), Some(WireError::BadMagic));
    assert_eq!(first_error(b"L!"), Some(WireError::BadMagic), "two bytes are enough to see it");
    let with = |index: usize, byte: u8| {
        let mut stream = good.clone();
        stream[index] = byte;
        first_error(&stream)
    };
    assert_eq!(with(3, 2), Some(WireError::BadVersion { found: 2 }));
    assert_eq!(with(8, 1), Some(WireError::HeaderChecksum));
    assert!(matches!(with(13, 0xff), Some(WireError::TooLarge { what: "meta", .. })));
    assert!(matches!(with(19, 0xff), Some(WireError::TooLarge { what: "payload", .. })));
    let value_at = good.windows(10).position(|window| window == b"some value").unwrap();
    let kind = FrameKind::Accept;
    assert_eq!(with(value_at, b'S'), Some(WireError::PayloadChecksum { kind }));
}

#[test]
fn lost_doubled_and_swapped_frames_are_out_of_sequence() {
    let pool = BlockPool::new(0);
    let messages = sample();
    let starts: Vec<_> = (0..=4).map(|count| frame_start(&messages, count, &pool)).collect();
    let stream = stream_of(&messages, &pool);
    let frame = |index: usize| &stream[starts[index]..starts[index + 1]];
    let end_of = |order: &[usize]| {
        let stream: Vec<u8> = order.iter().flat_map(|index| frame(*index).to_vec()).collect();
        fuzz::decode_stream(&stream, usize::MAX)
    };
    let out_of = |expected, found| Some(WireError::OutOfSequence { expected, found });
    assert_eq!(end_of(&[0, 1, 2, 3]), (4, None));
    assert_eq!(end_of(&[0, 2]), (1, out_of(1, 2)));
    assert_eq!(end_of(&[0, 0]), (1, out_of(1, 0)));
    assert_eq!(end_of(&[1, 0]), (0, out_of(0, 1)));
}

#[test]
fn unknown_kinds_and_kinds_out_of_place_are_told_apart() {
    let pool = BlockPool::new(0);
    let mut out = Vec::new();
    FrameEncoder::new().encode(FrameKind::Status, GROUP, &[0; 8], &[], &mut out);
    let mut decoder = FrameDecoder::new();
    let frame = decoder.next(&mut &out[..], &pool).unwrap().unwrap();
    let kind = FrameKind::Status;
    assert_eq!(decode_hello(&frame), Err(WireError::UnexpectedKind { kind, expected: "a hello" }));
    assert_eq!(
        decode_message(frame, &pool).err(),
        Some(WireError::UnexpectedKind { kind, expected: "a peer message" })
    );
    // Patch in an unknown frame kind, as a newer version might send, and fix the checksum.
    out[4..6].copy_from_slice(&999u16.to_le_bytes());
    let checksum = Checksum::of_parts(&[&out[..28], &out[32..]]);
    out[28..32].copy_from_slice(&checksum.0.to_le_bytes());
    assert_eq!(fuzz::decode_stream(&out, 64).1, Some(WireError::UnknownKind(999)));
}

#[test]
fn an_error_is_final_for_its_stream() {
    let pool = BlockPool::new(0);
    let mut decoder: FrameDecoder = FrameDecoder::new();
    let good = stream_of(&sample(), &pool);
    assert_eq!(decoder.next(&mut &b"????"[..], &pool).err(), Some(WireError::BadMagic));
    assert_eq!(decoder.next(&mut &good[..], &pool).err(), Some(WireError::BadMagic));
}

#[test]
fn the_largest_value_straddles_chunks_into_the_batch_without_a_copy() {
    let pool = BlockPool::new(8 << 20);
    let bytes: Vec<u8> = (0..VALUE_BYTES_MAX).map(|index| (index * 7 / 3) as u8).collect();
    let value = Batch::copy_of(&pool, &bytes);
    let checksum = value.checksum();
    let accept = Message::Accept { ballot: Ballot::NONE, slot: Slot(1), chosen: Slot(0), value };
    let mut stream = Vec::new();
    let part = encode_message(&accept, GROUP, &mut FrameEncoder::new(), &mut stream).unwrap();
    drop(accept);
    stream.extend_from_slice(part.value());
    drop(part);
    let mut decoder = FrameDecoder::new();
    let live_before = pool.live_bytes();
    let mut found = None;
    for mut chunk in stream.chunks(32 * 1024) {
        while let Some(frame) = decoder.next(&mut chunk, &pool).unwrap() {
            let live_assembled = pool.live_bytes();
            let Message::Accept { value, .. } = decode_message(frame, &pool).unwrap() else {
                panic!("another message")
            };
            assert_eq!(pool.live_bytes(), live_assembled, "no second buffer");
            found = Some(value);
        }
    }
    let found = found.expect("the message has come");
    assert_eq!((found.value(), found.checksum()), (&bytes[..], checksum));
    drop(found);
    assert_eq!(pool.live_bytes(), live_before);
}
