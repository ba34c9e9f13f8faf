//! Codec tests: messages survive a round trip, and the decoder never yields one that was not sent.
//!
//! Proptest prints the failing case and keeps its seed under `proptest-regressions/`.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const GROUP: GroupId = GroupId(3);

fn chunk_sizes() -> impl Strategy<Value = Vec<usize>> {
    prop_oneof![vec(1..50usize, 1..20), vec(1..10_000usize, 1..20), Just(vec![usize::MAX])]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn every_request_round_trips(
        ids in any::<[u64; 4]>(),
        numbers in any::<[u32; 4]>(),
        level in 0..3usize,
        conditions in any::<[Option<u64>; 2]>(),
        unanswered in any::<u16>(),
        name in "[a-z/]{0,60}",
        block in vec(any::<u8>(), 0..3000),
        sizes in chunk_sizes(),
    ) {
        let level = [ReadLevel::Local, ReadLevel::ReadIndex, ReadLevel::Lease][level];
        let [id, session, sequence, from] = ids;
        let (request, log) = (RequestId(id), LogId(numbers[0]));
        let records = numbers[1];
        let conditions = AppendConditions {
            session: SessionId(session),
            sequence: Sequence(sequence),
            unanswered,
            if_tail: conditions[0].map(Position),
            fence: conditions[1].map(FenceToken),
        };
        let session = SessionId(session);
        let nonce = u128::from(numbers[2]) << 70 | u128::from(numbers[3]);
        let session_config = SessionConfig { timeout_ms: numbers[2], window: numbers[3], nonce };
        let (from, name) = (Position(from), name.as_str());
        let retention = Retention {
            age_s: conditions.if_tail.map(|position| position.0.max(1)),
            bytes: conditions.fence.map(|token| token.0.max(1)),
            records: None,
        };
        let requests = [
            Request::Append { request, log, conditions, records, block: &block },
            Request::Read {
                request, log, from, records_max: numbers[1],
                bytes_max: numbers[2], level, wait_ms: numbers[3],
            },
            Request::Tail { request, log, level },
            Request::TransferLeadership { request, node: NodeId(log.0 as u16) },
            Request::Status { request },
            Request::OpenSession { request, config: session_config },
            Request::CloseSession { request, session },
            Request::CreateLog { request, name, record_bytes_max: numbers[1], retention },
            Request::SetRetention { request, log, retention },
            Request::DeleteLog { request, log },
            Request::Abandon { request, slot: from.0 },
            Request::ConfirmClock { request },
            Request::Restore { request, values: &[1, 0, 0, 0, 7] },
            Request::ChangeMembers { request, if_epoch: Some(crate::Epoch(3)), change: &[5, 2] },
            Request::Trim { request, log, before: from, fence: conditions.fence },
            Request::FindLog { request, name, level },
            Request::ListLogs { request, after: name, logs_max: numbers[1], level },
            Request::Follow { request, log, from, credit_bytes: numbers[2] },
            Request::Credit { request, bytes: numbers[3] },
            Request::Unfollow { request },
        ];
        let (mut encoder, mut out) = (FrameEncoder::new(), Vec::new());
        requests.iter().for_each(|request| encode_request(request, GROUP, &mut encoder, &mut out));
        let mut count = 0;
        each_frame(&out, &sizes, |frame| {
            assert_eq!(decode_request(&frame).as_ref(), Ok(&requests[count]));
            assert!(decode_response(&frame).is_err());
            count += 1;
        });
        prop_assert_eq!(count, requests.len());
    }

    #[test]
    fn every_response_round_trips(
        id in any::<u64>(),
        positions in any::<[u64; 2]>(),
        records in any::<u32>(),
        block in vec(any::<u8>(), 0..3000),
        code in 0..ErrorCode::ALL.len(),
        leader in prop::option::of(1..u16::MAX),
        text in ".{0,100}",
        sizes in chunk_sizes(),
    ) {
        let request = RequestId(id);
        let [first, tail] = positions.map(Position);
        let error = ErrorCode::ALL[code];
        let mut timestamps = Vec::new();
        (0..records % 5).for_each(|run| push_timestamp(&mut timestamps, run, id ^ u64::from(run)));
        let timestamps = Timestamps::new(&timestamps);
        let responses = [
            Response::Appended { request, first, records },
            Response::Records { request, first, records, tail, block: &block, timestamps },
            Response::TailReply { request, tail },
            Response::StatusReply { request, json: &block },
            Response::LeadershipTransferred { request, node: NodeId(records as u16) },
            Response::SessionOpened { request, session: SessionId(id) },
            Response::LogCreated { request, log: LogId(records), created: records % 2 == 0 },
            Response::Trimmed { request, first },
            Response::LogsReply { request, json: &block },
            Response::Done { request },
            Response::Failed {
                request, error, leader: leader.map(NodeId), detail: id, text: &text,
            },
        ];
        let (mut encoder, mut out) = (FrameEncoder::new(), Vec::new());
        for response in &responses {
            encode_response(response, GROUP, &mut encoder, &mut out);
        }
        let mut count = 0;
        each_frame(&out, &sizes, |frame| {
            assert_eq!(decode_response(&frame).as_ref(), Ok(&responses[count]));
            assert!(decode_request(&frame).is_err());
            count += 1;
        });
        prop_assert_eq!(count, responses.len());
    }

    #[test]
    fn records_round_trip_and_have_one_encoding(
        headers in vec((".{0,8}", vec(any::<u8>(), 0..9)), 0..4),
        client_timestamp_ms in any::<Option<u64>>(),
        body in vec(any::<u8>(), 0..30),
        at in any::<usize>(),
        byte in any::<u8>(),
    ) {
        let mut list = Vec::new();
        headers.iter().for_each(|(name, value)| push_header(&mut list, name, value));
        let headers = HeaderList::new(&list);
        let record = RecordParts { headers, client_timestamp_ms, body: &body };
        let mut block = Vec::new();
        push_record_parts(&mut block, &record);
        prop_assert_eq!(check_record_block(&block, 1), Ok(()));
        prop_assert_eq!(split_record(&block).unwrap().0.parts(), Ok(record));
        // If the mutated block is still valid, it must re-encode to the same bytes.
        let at = at % block.len();
        block[at] = byte;
        if check_record_block(&block, 1).is_ok() {
            let mut again = Vec::new();
            push_record_parts(&mut again, &split_record(&block).unwrap().0.parts().unwrap());
            prop_assert_eq!(again, block);
        }
    }

    #[test]
    fn every_hello_round_trips(
        version in any::<u16>(),
        cluster in any::<u64>(),
        nodes in any::<[u16; 3]>(),
        digest in any::<u64>(),
        members in vec((any::<u16>(), ".{0,40}"), 0..15),
        name in ".{0,60}",
        reason in any::<u16>(),
        group in 0u16..3,
    ) {
        let members: Vec<_> =
            members.into_iter().map(|(node, address)| (NodeId(node), address)).collect();
        let peer = HelloRole::Peer {
            configuration: None,
            feature_level_max: 0,
            node: NodeId(nodes[0]), to: NodeId(nodes[1]), members_digest: digest,
            group_count: nodes[2], standing: Standing::default(), pending: None,
        };
        let (mut encoder, mut out) = (FrameEncoder::new(), Vec::new());
        let hellos = [(Some(cluster), peer), (Some(cluster), HelloRole::Client),
            (None, HelloRole::Client)]
            .map(|(cluster, role)| Hello {
                protocol_version: version, cluster: cluster.map(ClusterDigest), role,
                group: GroupId(group), token: None,
            });
        hellos.iter().for_each(|hello| encode_hello(hello, &mut encoder, &mut out));
        let welcome = Welcome {
            protocol_version: version, node: NodeId(nodes[0]), cluster: ClusterDigest(cluster),
            cluster_name: name.clone(), group_count: nodes[2], members,
            leader: Some(NodeId(nodes[1])).filter(|node| node.0 != 0),
            limits: Limits::default(), standing: Standing::default(), pending: None,
        };
        let refused = HelloReply::Refused {
            protocol_version: version, reason: RefuseReason::Other(reason | 0x8000), text: name,
        };
        let replies = [HelloReply::Welcome(welcome), refused];
        replies.iter().for_each(|reply| encode_hello_reply(reply, &mut encoder, &mut out));
        let mut count = 0;
        each_frame(&out, &[usize::MAX], |frame| {
            match count {
                0..3 => assert_eq!(decode_hello(&frame).as_ref(), Ok(&hellos[count])),
                _ => assert_eq!(decode_hello_reply(&frame).as_ref(), Ok(&replies[count - 3])),
            }
            count += 1;
        });
        prop_assert_eq!(count, 5);
    }
}

fn each_frame(stream: &[u8], sizes: &[usize], mut on_frame: impl FnMut(Frame<'_>)) {
    let mut decoder = FrameDecoder::plain();
    let mut rest = stream;
    for size in sizes.iter().cycle() {
        let (mut chunk, behind) = rest.split_at((*size).min(rest.len()));
        rest = behind;
        while let Some(frame) = decoder.next(&mut chunk, &()).expect("a good stream") {
            on_frame(frame);
        }
        if rest.is_empty() {
            assert!(!decoder.is_inside_frame());
            return;
        }
    }
}

#[test]
fn a_limited_connection_refuses_a_payload_before_it_takes_memory() {
    let mut out = Vec::new();
    let (request, log) = (RequestId(1), LogId(0));
    let head = AppendHead { request, log, conditions: AppendConditions::default(), records: 1 };
    encode_append(&head, GROUP, &mut FrameEncoder::new(), &mut out, |out| {
        push_record(out, &[7; 1000]);
    });
    let mut decoder = FrameDecoder::plain();
    decoder.limit_payload(1003);
    let error = decoder.next(&mut &out[..40], &()).unwrap_err();
    assert_eq!(error, WireError::TooLarge { what: "payload", size: 1004, limit: 1003 });
    let mut decoder = FrameDecoder::plain();
    decoder.limit_payload(APPEND_BYTES_MAX);
    assert!(decoder.next(&mut &out[..], &()).unwrap().is_some());
}

#[test]
fn records_gathered_from_pieces_are_counted_behind() {
    let head = RecordsHead { request: RequestId(5), first: Position(10), tail: Position(12) };
    let mut out = Vec::new();
    encode_records(&head, GROUP, &mut FrameEncoder::new(), &mut out, |out| {
        push_record(out, b"one");
        push_record(out, b"two");
        2
    });
    let mut decoder = FrameDecoder::plain();
    let frame = decoder.next(&mut &out[..], &()).unwrap().unwrap();
    let mut block = Vec::new();
    push_record(&mut block, b"one");
    push_record(&mut block, b"two");
    let RecordsHead { request, first, tail } = head;
    let expected = Response::Records {
        request,
        first,
        records: 2,
        tail,
        block: &block,
        timestamps: Timestamps::default(),
    };
    assert_eq!(decode_response(&frame), Ok(expected));
}

#[test]
fn the_hello_is_frozen() {
    // These are the bytes of protocol version 1. If they change, nodes of different versions can no
    // longer report their incompatibility to each other.
    let mut out = Vec::new();
    let role = HelloRole::Peer {
        configuration: None,
        feature_level_max: 0,
        node: NodeId(1),
        to: NodeId(2),
        members_digest: 0x1122_3344_5566_7788,
        group_count: 1,
        standing: Standing::default(),
        pending: None,
    };
    let group = GroupId(0);
    let hello = Hello {
        protocol_version: 1,
        cluster: Some(ClusterDigest(0xaabb)),
        role,
        group,
        token: None,
    };
    encode_hello(&hello, &mut FrameEncoder::new(), &mut out);
    assert_eq!(out[..12], *b"LGS\x01\x01\0\0\0\0\0\0\0");
    let meta =
        b"\x01\0\x01\x01\xbb\xaa\0\0\0\0\0\0\x01\0\x02\0\x88\x77\x66\x55\x44\x33\x22\x11\x01\0";
    assert_eq!(out[FRAME_HEADER_SIZE..][..meta.len()], *meta);
    // A later version's hello, with fields behind the last one, can still be read.
    let mut later = Vec::new();
    let mut meta = meta.to_vec();
    meta[0] = 99;
    meta.extend_from_slice(b"\x05\0more");
    FrameEncoder::new().encode(FrameKind::Hello, GroupId(0), &meta, &[], &mut later);
    let mut decoder = FrameDecoder::plain();
    let frame = decoder.next(&mut &later[..], &()).unwrap().unwrap();
    let group = GroupId(5);
    assert_eq!(decode_hello(&frame), Ok(Hello { protocol_version: 99, group, ..hello }));
}

#[test]
fn standings_and_foundings_round_trip() {
    let members = (1..=15).map(|node| (NodeId(node), Incarnation(u128::MAX - u128::from(node))));
    let founding = Founding { cluster: ClusterId(u128::MAX), members: members.collect() };
    let standing = Standing {
        cluster: Some(ClusterId(1 << 100)),
        incarnation: Incarnation(7),
        expects: Some(Incarnation(8)),
        is_used: true,
        holds: Extent { life: 1, losses: 2, promises: 3, entries: 4 },
        remembers: Extent { life: u64::MAX, losses: u32::MAX, promises: 5, entries: 6 },
    };
    for (standing, pending) in [(standing, Some(founding)), (Standing::default(), None)] {
        let role = HelloRole::Peer {
            configuration: None,
            feature_level_max: 0,
            node: NodeId(1),
            to: NodeId(2),
            members_digest: 3,
            group_count: 4,
            standing,
            pending: pending.clone(),
        };
        let cluster = Some(ClusterDigest(5));
        let protocol_version = PROTOCOL_VERSION;
        let hello = Hello { protocol_version, cluster, role, group: GroupId(0), token: None };
        let welcome = HelloReply::Welcome(Welcome {
            protocol_version,
            node: NodeId(1),
            cluster: ClusterDigest(5),
            cluster_name: "demo".to_owned(),
            group_count: 1,
            members: vec![],
            leader: None,
            limits: Limits::default(),
            standing,
            pending,
        });
        let mut out = Vec::new();
        let mut encoder = FrameEncoder::new();
        encode_hello(&hello, &mut encoder, &mut out);
        encode_hello_reply(&welcome, &mut encoder, &mut out);
        let mut decoder = FrameDecoder::plain();
        let mut rest = &out[..];
        let frame = decoder.next(&mut rest, &()).unwrap().unwrap();
        assert_eq!(decode_hello(&frame), Ok(hello));
        let frame = decoder.next(&mut rest, &()).unwrap().unwrap();
        assert_eq!(decode_hello_reply(&frame), Ok(welcome));
    }
}

#[test]
fn a_peer_must_name_its_cluster() {
    let mut out = Vec::new();
    let role = HelloRole::Peer {
        configuration: None,
        feature_level_max: 0,
        node: NodeId(1),
        to: NodeId(2),
        members_digest: 0,
        group_count: 1,
        standing: Standing::default(),
        pending: None,
    };
    let hello = Hello { protocol_version: 1, cluster: None, role, group: GroupId(0), token: None };
    encode_hello(&hello, &mut FrameEncoder::new(), &mut out);
    let mut decoder = FrameDecoder::plain();
    let frame = decoder.next(&mut &out[..], &()).unwrap().unwrap();
    assert!(matches!(decode_hello(&frame), Err(WireError::Malformed { .. })));
}

#[test]
fn the_members_digest_sees_every_difference_but_order() {
    let list = |entries: &[(u16, &str)]| -> Vec<(NodeId, String)> {
        entries.iter().map(|(node, address)| (NodeId(*node), (*address).to_owned())).collect()
    };
    let digest = members_digest(&list(&[(1, "a:1"), (2, "b:2")]));
    assert_eq!(digest, members_digest(&list(&[(2, "b:2"), (1, "a:1")])));
    assert_ne!(digest, members_digest(&list(&[(1, "a:1"), (2, "b:3")])));
    assert_ne!(digest, members_digest(&list(&[(1, "a:1")])));
    assert_ne!(digest, members_digest(&list(&[(1, "b:2"), (2, "a:1")])));
}

#[test]
fn a_status_survives_json_and_unknown_fields() {
    let status = NodeStatus { node: 2, chosen: 9, leader: Some(1), ..NodeStatus::default() };
    let json = serde_json::to_string(&status).unwrap();
    assert!(json.contains("\"lease\":null") && json.contains("\"role\":\"follower\""));
    assert_eq!(serde_json::from_str::<NodeStatus>(&json).unwrap(), status);
    let later = json.replacen('{', "{\"new_field\":1,", 1);
    assert_eq!(serde_json::from_str::<NodeStatus>(&later).unwrap(), status);
}

#[test]
fn only_an_unknown_outcome_leaves_an_append_open() {
    for code in ErrorCode::ALL {
        assert_eq!(code.append_had_no_effect(), code != ErrorCode::OutcomeUnknown);
        assert!(code.append_had_no_effect() || !code.is_retryable());
    }
}
