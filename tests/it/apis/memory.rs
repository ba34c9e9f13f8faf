//! No client can exhaust a node's memory, on any port, and others keep working while it tries.

use std::io::Write;
use std::net::TcpStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::kv::KeySpace;
use loggos_client::{LogId, Position, ReadOptions};
use loggos_protocol::{FrameEncoder, FrameKind, GroupId, PayloadStamp};
use serde_json::json;

use super::kafka::client::{Kafka, batch, record};
use crate::harness::http::{Gateways, open, send, try_request};
use crate::harness::{free_address, handshake, wait_for};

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
