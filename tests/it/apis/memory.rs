//! No client can exhaust a node's memory, on any port, and others keep working while it tries.

use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::kv::KeySpace;
use loggos_client::{LogId, Position, ReadOptions};
use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};
use loggos_protocol::kv::{Encoded, EventQuery, KeyRange, Query, QueryRequest, Revision};
use loggos_protocol::{FrameEncoder, FrameKind, GroupId, PayloadStamp};
use serde_json::json;

use super::kafka::client::{Kafka, batch, record};
use crate::harness::http::{Gateways, get, open, send, try_request, wait_until_ready};
use crate::harness::{Cluster, LARGE_SEGMENTS, free_address, handshake, secure, wait_for};

const RECORD_BYTES: usize = 500_000;
/// What stalled clients may add to the peak of a node with 256 MiB. They may hold 64 MiB.
const STALLED_MIB_MAX: u64 = 256;

struct Node {
    gateways: Gateways,
    kafka: String,
    peak_before_mib: u64,
}

impl Node {
    /// Its log `default` has 20 MB, and its key `big` has 1 MB.
    fn start() -> Node {
        let kafka = free_address();
        let gateways = Gateways::start(&["--memory-bytes", "256M", "--kafka", &kafka]);
        let client = gateways.cluster.client();
        (0..40).for_each(|_| _ = client.append(&[vec![b'x'; RECORD_BYTES]]).unwrap());
        client.block_on(async |client| {
            let space = KeySpace::open(client, "default").await.unwrap();
            space.put("big", vec![7; 1_000_000]).await.unwrap();
        });
        let mut node = Node { gateways, kafka, peak_before_mib: 0 };
        node.peak_before_mib = node.added_mib();
        node
    }

    fn added_mib(&self) -> u64 {
        let path = format!("/proc/{}/status", self.gateways.cluster.nodes[0].process_id());
        let status = std::fs::read_to_string(path).unwrap();
        let peak = loggos_bench::process::memory_bytes(&status, "VmHWM:").unwrap();
        (peak >> 20) - self.peak_before_mib
    }

    fn used_bytes(&self) -> Option<u64> {
        let limits = self.gateways.cluster.nodes[0].status()?.limits;
        Some(limits.iter().find(|limit| limit.name == "client_memory")?.used)
    }

    fn connect(&self) -> (TcpStream, FrameEncoder) {
        let (stream, welcome) = handshake(&self.gateways.cluster.nodes[0].address, 0);
        welcome.unwrap();
        let mut encoder = FrameEncoder::new();
        encoder.encode(FrameKind::Hello, GroupId(0), &[], &[], &mut Vec::new());
        (stream, encoder)
    }

    /// Checks the node while the `stalled` clients are connected, and after they have left.
    fn survives<T>(&self, stalled: Vec<T>) {
        self.gateways.cluster.nodes[0].wait_for_log("`client_memory`");
        let client = self.gateways.cluster.client();
        let first = client.append(&[vec![b'y'; RECORD_BYTES]]).unwrap().first;
        let read = client.read(first, ReadOptions::default()).unwrap();
        assert_eq!(read.iter().next().unwrap().bytes, vec![b'y'; RECORD_BYTES]);
        assert!(self.added_mib() < STALLED_MIB_MAX, "{} MiB", self.added_mib());
        drop(stalled);
        wait_for("the memory returns", || self.used_bytes().filter(|used| *used < 1 << 20));
    }
}

#[test]
fn native_subscribers_that_do_not_read_are_closed() {
    let node = Node::start();
    let subscribe = |_| {
        let ((mut stream, mut encoder), mut frames) = (node.connect(), Vec::new());
        for request in 1..=16u64 {
            let (log, from, credit) = (LogId(0).0, Position(0).0, 1u32 << 20);
            let (request, from) = (request.to_le_bytes(), from.to_le_bytes());
            let fields = [&request[..], &log.to_le_bytes(), &from, &credit.to_le_bytes()].concat();
            encoder.encode(FrameKind::Follow, GroupId(0), &fields, &[], &mut frames);
        }
        stream.write_all(&frames).unwrap();
        stream
    };
    node.survives((0..150).map(subscribe).collect());
}

#[test]
fn native_clients_that_stop_inside_an_append_are_refused() {
    let node = Node::start();
    let begin = |_| {
        let ((mut stream, mut encoder), mut frame) = (node.connect(), Vec::new());
        let stamp = PayloadStamp { size: 2_000_000, ..PayloadStamp::NONE };
        encoder.encode_head(FrameKind::Append, GroupId(0), &[], stamp, &mut frame);
        frame.resize(1_900_000, 7);
        // The node may close the connection first.
        _ = stream.write_all(&frame);
        stream
    };
    node.survives((0..250).map(begin).collect());
}

#[test]
fn waiting_queries_of_keys_are_limited() {
    let node = Node::start();
    let keys = KeyRange::prefix(vec![b'x'; 8000]);
    let wanted =
        EventQuery { keys, from: Revision(100), skip: 0, with_previous: false, wait_ms: 60_000 };
    let ((mut stream, mut encoder), mut query, mut frames) = (node.connect(), vec![], vec![]);
    QueryRequest { space: "default".to_owned(), query: Query::Events(wanted) }.put(&mut query);
    for request in 1..=1000u64 {
        let fields = [&request.to_le_bytes()[..], &[1]].concat();
        encoder.encode(FrameKind::QueryKeys, GroupId(0), &fields, &query, &mut frames);
    }
    stream.write_all(&frames).unwrap();
    let mut replies = [0; 1000];
    stream.read_exact(&mut replies).unwrap();
    assert!(String::from_utf8_lossy(&replies).contains("`client_memory`"));
    assert!((8..16).contains(&(node.used_bytes().unwrap() >> 20)));
}

#[test]
fn unfinished_requests_of_watch_streams_are_counted() {
    let node = Node::start();
    let head = "POST /etcdserverpb.Watch/Watch HTTP/1.1\r\nhost: localhost\r\n\
                content-type: application/grpc\r\ncontent-length: 100000\r\n\r\n";
    let begun = [head.as_bytes(), &[0], &65_000u32.to_be_bytes(), &[0; 60_000]].concat();
    let begin = |_| {
        let mut stream = TcpStream::connect(&node.gateways.etcd).unwrap();
        stream.write_all(&begun).unwrap();
        stream
    };
    let streams = Vec::from_iter((0..40).map(begin));
    wait_for("they are counted", || node.used_bytes().filter(|used| *used > 40 * 120_000));
    drop(streams);
    wait_for("the memory returns", || node.used_bytes().filter(|used| *used < 1 << 20));
}

#[test]
fn a_burst_of_appends_over_http_is_delayed() {
    let (node, record) = (Node::start(), vec![b'x'; 1_000_000]);
    let (http, raw) = (&node.gateways.http, [("content-type", "application/octet-stream")]);
    let append = || try_request(http, "POST /api/v1/logs/default/records", &raw, &record).unwrap();
    // Together they need half as much again as the budget.
    std::thread::scope(|threads| {
        for _ in 0..32 {
            threads.spawn(|| assert_eq!(append().status, 200));
        }
    });
}

#[test]
fn steady_uploads_that_fill_the_budget_are_no_stall() {
    let node = Node::start();
    let head = "POST /api/v1/logs/default/records HTTP/1.1\r\nhost: localhost\r\n\
                content-type: application/octet-stream\r\ncontent-length: 1000000\r\n\r\n";
    let mut streams =
        Vec::from_iter((0..20).map(|_| TcpStream::connect(&node.gateways.http).unwrap()));
    streams.iter_mut().for_each(|stream| stream.write_all(head.as_bytes()).unwrap());
    for _ in 0..50 {
        streams.iter_mut().for_each(|stream| stream.write_all(&[b'x'; 20_000]).unwrap());
        std::thread::sleep(std::time::Duration::from_millis(60));
    }
    for mut stream in streams {
        let mut status = [0; 12];
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
    }
}

#[test]
fn a_huge_record_is_read_over_http() {
    secure::choose(None);
    let (http, record) = (free_address(), vec![b'x'; 15_000_000]);
    let mut cluster = Cluster::formatted_with(1, &LARGE_SEGMENTS);
    cluster.start_node_with(0, &["--memory-bytes", "256M", "--http", &http]);
    wait_until_ready(&http);
    let file = cluster.dir.path().join("record");
    std::fs::write(&file, &record).unwrap();
    cluster.command("log create huge --record-bytes-max 16MiB").unwrap();
    cluster.command(&format!("append --log huge --file {}", file.display())).unwrap();
    (0..4).for_each(|_| assert!(get(&http, "/api/v1/logs/huge/records/0").body == record));
}

#[test]
fn idle_watches_are_no_stall() {
    let node = Node::start();
    let create = |number| {
        let key = STANDARD.encode(format!("k{number}"));
        json!({"create_request": {"key": key}}).to_string()
    };
    let (etcd, requests) = (&node.gateways.etcd, String::from_iter((0..60).map(create)));
    let mut lines = open(etcd, "POST /v3/watch", &[], requests.as_bytes()).unwrap().body.lines();
    assert!(lines.by_ref().take(60).all(|line| line.unwrap().contains("created")));
    // This fills the budget until the Kafka port closes it.
    let mut stalled = TcpStream::connect(&node.kafka).unwrap();
    stalled.write_all(&[&(99u32 << 20).to_be_bytes()[..], &[0; 100]].concat()).unwrap();
    node.gateways.cluster.nodes[0].wait_for_log("has held memory for too long");
    send(etcd, "POST /v3/kv/put", &json!({"key": STANDARD.encode("k7")})).ok();
    assert!(lines.next().unwrap().unwrap().contains("events"));
}

#[test]
fn a_large_revision_reaches_many_watches() {
    let node = Node::start();
    let Gateways { etcd, .. } = &node.gateways;
    let put = |key| json!({"request_put": {"key": STANDARD.encode(format!("p{key:04000}"))}});
    for first in (0..1500).step_by(100) {
        let puts = Vec::from_iter((first..first + 100).map(put));
        send(etcd, "POST /v3/kv/txn", &json!({"success": puts})).ok();
    }
    let range = json!({"key": STANDARD.encode("p"), "range_end": STANDARD.encode("q")});
    let create = json!({"create_request": range}).to_string();
    let watches = Vec::from_iter((0..4).map(|_| {
        let mut lines = open(etcd, "POST /v3/watch", &[], create.as_bytes()).unwrap().body.lines();
        assert!(lines.next().unwrap().unwrap().contains("created"));
        lines
    }));
    let sse = open(&node.gateways.http, "GET /api/v1/consensus/watch?prefix=p", &[], b"");
    send(etcd, "POST /v3/kv/deleterange", &range).ok();
    for mut lines in watches {
        assert_eq!(lines.next().unwrap().unwrap().matches("DELETE").count(), 1500);
    }
    let mut lines = sse.unwrap().body.lines().map(Result::unwrap);
    let event = lines.find(|line| line.starts_with("data: [")).unwrap();
    assert_eq!(event.matches("\"key\"").count(), 1500);
}

/// Sends a fetch that names the partition of `t` this many times.
fn fetch_repeatedly(consumer: &mut Kafka, count: usize) {
    consumer.send(1, 4, |out| {
        [-1, 60_000, 1, 1000].into_iter().for_each(|field| out.i32(field));
        out.i8(0);
        out.array(["t"], Writer::string);
        out.array(0..count, |out, _| {
            out.i32(0);
            out.i64(0);
            out.i32(1000);
        });
    });
}

#[test]
fn the_partitions_of_kafka_requests_are_counted() {
    let node = Node::start();
    let (mut consumer, mut producer) = (Kafka::connect(&node.kafka), Kafka::connect(&node.kafka));
    consumer.create_topic("t", 1);
    let exceeds = |bytes| wait_for("it is counted", || node.used_bytes().filter(|it| *it > bytes));
    // The first fetch of so many partitions does not wait.
    (0..2).for_each(|_| fetch_repeatedly(&mut consumer, 5000));
    consumer.receive().unwrap();
    exceeds(1 << 20);
    // Its answer is too large for the sockets, and is never read.
    producer.send(0, 8, |out| {
        out.nullable_string(None);
        out.i16(-1_i16);
        out.i32(30_000);
        out.array(["t"], Writer::string);
        out.array(0..190_000, |out, _| [0, -1].into_iter().for_each(|field| out.i32(field)));
    });
    exceeds(12 << 20);
    drop((consumer, producer));
    wait_for("the memory returns", || node.used_bytes().filter(|used| *used < 1 << 20));
}

#[test]
fn a_waiting_fetch_gives_way_to_another_that_needs_its_memory() {
    let node = Node::start();
    let (mut waiting, mut other) = (Kafka::connect(&node.kafka), Kafka::connect(&node.kafka));
    waiting.create_topic("t", 1);
    // The first fetch of so many partitions does not wait. The second would outlast `receive`.
    (0..2).for_each(|_| fetch_repeatedly(&mut waiting, 25_000));
    waiting.receive().unwrap();
    wait_for("it is counted", || node.used_bytes().filter(|used| *used > 8 << 20));
    fetch_repeatedly(&mut other, 25_000);
    other.receive().unwrap();
    waiting.receive().unwrap();
}

#[test]
fn unread_kafka_responses_without_records_are_counted() {
    let node = Node::start();
    let (mut consumer, mut producer) = (Kafka::connect(&node.kafka), Kafka::connect(&node.kafka));
    consumer.create_topic("t", 1);
    let holds = |mib: RangeInclusive<u64>| {
        wait_for("it is counted", || node.used_bytes().filter(|used| mib.contains(&(used >> 20))))
    };
    // The request has 3 MB, and its response 5.7 MB.
    fetch_repeatedly(&mut consumer, 190_000);
    holds(5..=5);
    drop(consumer);
    holds(0..=0);
    producer.send(0, 8, |out| {
        out.nullable_string(None);
        out.i16(-1_i16);
        out.i32(30_000);
        out.array(0..190_000, |out, _| {
            out.string("a-topic-that-names-no-partition");
            out.i32(0);
        });
    });
    holds(16..=16);
}

#[test]
fn consumer_groups_are_limited_by_the_memory() {
    let node = Node::start();
    let mut kafka = Kafka::connect(&node.kafka);
    kafka.create_topic("t", 600);
    let mut commit = |partitions: i32| {
        let mut response = kafka.call(8, 0, |out| {
            out.string("g");
            out.array(["t"], Writer::string);
            out.array(0..partitions, |out, index| {
                out.i32(index);
                out.i64(0);
                out.string(&"m".repeat(4000));
            });
        });
        _ = (response.array(Reader::string), response.i32(), response.i32());
        response.i16().unwrap()
    };
    wait_for("a commit is stored", || (commit(100) == 0).then_some(()));
    assert_eq!(commit(600), i16::from(Code::InvalidCommitOffsetSize));
}

#[test]
fn http_subscribers_that_do_not_read_are_closed() {
    let node = Node::start();
    let follow = |_| open(&node.gateways.http, "GET /api/v1/logs/default/follow", &[], b"").ok();
    node.survives((0..60).map(follow).collect());
}

#[test]
fn kafka_clients_that_stop_inside_a_request_delay_nobody() {
    let node = Node::start();
    let mut kafka = Kafka::connect(&node.kafka);
    kafka.create_topic("t", 1);
    let stall = |_| {
        let mut stream = TcpStream::connect(&node.kafka).unwrap();
        stream.write_all(&[&(15u32 << 20).to_be_bytes()[..], &[0; 100]].concat()).unwrap();
        stream
    };
    // Four at a time would take their turns, for five seconds each.
    let _stalled = Vec::from_iter((0..100).map(stall));
    wait_for("they hold the memory", || node.used_bytes().filter(|used| *used > 32 << 20));
    assert_eq!(kafka.produce("t", 0, &batch(None, &[record(&[7; 100_000])])), Ok(0));
    assert!(kafka.fetch("t", 0).unwrap().1.len() > 100_000);
}

#[test]
fn small_requests_that_would_take_much_memory_are_refused() {
    let node = Node::start();
    let Gateways { http, etcd, .. } = &node.gateways;
    let txn = |ops: Vec<_>| send(etcd, "POST /v3/kv/txn", &json!({"success": ops}));
    let read = json!({"request_range": {"key": STANDARD.encode("big")}});
    let refusal = txn(vec![read.clone(); 200]).json().to_string();
    assert!(refusal.contains("`client_memory`"), "{refusal}");
    assert_eq!(txn(vec![read; 3]).ok()["responses"].as_array().unwrap().len(), 3);
    let refusal = txn(vec![json!({"": 0}); 250_000]).json().to_string();
    assert!(refusal.contains("too many operations"), "{refusal}");

    let empty_items = |tag: u8| [tag << 3 | 2, 0].repeat(1_000_000);
    let message = [&[0][..], &2_000_000u32.to_be_bytes(), &empty_items(2)].concat();
    let grpc = [("content-type", "application/grpc")];
    let reply = try_request(etcd, "POST /etcdserverpb.KV/Txn", &grpc, &message).unwrap();
    assert!(reply.header("grpc-message").unwrap().contains("operations"));

    send(http, "POST /v1/basins", &json!({"basin": "some-basin"}));
    let s2 = |path, kind, body: &[u8]| {
        let headers = [("s2-basin", "some-basin"), ("content-type", kind)];
        let reply = try_request(http, &format!("POST /v1/streams{path}"), &headers, body).unwrap();
        String::from_utf8_lossy(&reply.body).into_owned()
    };
    s2("", "application/json", br#"{"stream": "s"}"#);
    let frame = [&2_000_001u32.to_be_bytes()[1..], &[0], &empty_items(1)].concat();
    for (kind, body) in [("application/protobuf", empty_items(1)), ("s2s/proto", frame)] {
        let refusal = s2("/s/records", kind, &body);
        assert!(refusal.contains("limited to 1000 records"), "{refusal}");
    }
    let headers =
        format!(r#"{{"records": [{{"headers": [{}[]]}}]}}"#, r#"["",""],"#.repeat(900_000));
    let refusal = s2("/s/records", "application/json", headers.as_bytes());
    assert!(refusal.contains("`client_memory`"), "{refusal}");
    assert!(node.added_mib() < 100, "{} MiB", node.added_mib());
}
