//! The HTTP, S2 and etcd gateways drop a change whose client has given up. That client may have
//! made newer changes through another gateway, which the old one would undo.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use serde_json::json;

use crate::harness::http::{Gateways, get, send, start_cluster, try_request};
use crate::harness::{TEST_TIMEOUT, read_all, wait_for};

const HEADERS: [(&str, &str); 2] = [("content-type", "application/json"), ("s2-basin", "of-tests")];
const APPEND: &str = "POST /v1/streams/s/records";
const RECORDS: &str = r#"{"records":[{"body":"x"}]}"#;
/// Time for a change that was wrongly kept to show its effect.
const GRACE: Duration = Duration::from_millis(500);

fn connect(address: &str, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream.write_all(bytes).unwrap();
    stream
}

fn http1(request: &str, headers: &[(&str, &str)], body: &str) -> Vec<u8> {
    let headers =
        String::from_iter(headers.iter().flat_map(|(name, value)| [*name, ": ", *value, "\r\n"]));
    let length = body.len();
    format!(
        "{request} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {length}\r\n\r\n{body}"
    )
    .into()
}

/// A request in HTTP/2, then about `filler_kb` of other frames, and then the reset that a client
/// sends at its deadline.
fn cancelled_http2(request: &str, body: &str, filler_kb: usize) -> Vec<u8> {
    let (method, path) = request.split_once(' ').unwrap();
    let pseudo =
        [(":method", method), (":scheme", "http"), (":authority", "localhost"), (":path", path)];
    let mut fields = Vec::new();
    for (name, value) in pseudo.into_iter().chain(HEADERS) {
        fields.extend(
            [&[0, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()]
                .concat(),
        );
    }
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload]
            .concat()
    };
    let (settings, headers) = (frame(4, 0, 0, &[]), frame(1, 4, 1, &fields));
    let (data, reset) = (frame(0, 1, 1, body.as_bytes()), frame(3, 0, 1, &[0, 0, 0, 8]));
    let filler = frame(0xf0, 0, 0, &[0; 1000]).repeat(filler_kb);
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), settings, headers, data, filler, reset].concat()
}

#[test]
fn requests_that_were_abandoned_during_a_pause_have_no_effect() {
    check_abandoned(0, Duration::ZERO);
}

#[test]
fn resets_are_seen_behind_a_socket_that_filled_up_during_a_pause() {
    check_abandoned(600, Duration::from_secs(1));
}

fn check_abandoned(filler_kb: usize, pause: Duration) {
    let Gateways { cluster, http, etcd } = &Gateways::start(&[]);
    let ask = |address, request, body: &str| {
        try_request(address, request, &HEADERS, body.as_bytes()).unwrap()
    };
    for path in ["PUT /v1/basins/of-tests", "PUT /v1/streams/s", "PUT /v1/streams/kept"] {
        ask(http, path, "{}").ok();
    }
    send(http, "POST /api/v1/logs", &json!({"name": "kept"})).ok();
    let writes = [
        (http, "POST /api/v1/logs/default/records", r#"{"records":[{"value":"x"}]}"#),
        (http, "POST /api/v1/consensus/propose", r#"{"key":"a","value":"1"}"#),
        (http, APPEND, RECORDS),
        (etcd, "POST /v3/kv/put", r#"{"key":"Yg==","value":"MQ=="}"#),
    ];
    writes.iter().for_each(|(address, request, body)| _ = ask(address, request, body).ok());
    let state = || {
        let version = |key| {
            send(etcd, "POST /v3/kv/range", &json!({"key": key})).ok()["kvs"][0]["version"].take()
        };
        json!({
            "records": read_all(&cluster.nodes[0].address).len(),
            "keys": [version("YQ=="), version("Yg==")],
            "S2 records": ask(http, "GET /v1/streams/s/records/tail", "").ok()["tail"]["seq_num"],
            "log": get(http, "/api/v1/logs/kept").status,
            "stream": ask(http, "GET /v1/streams/kept", "").status,
        })
    };
    let before = state();

    cluster.nodes[0].stop_and_wait();
    let deletions =
        ["DELETE /api/v1/logs/kept", "DELETE /v1/streams/kept"].map(|of| (http, of, ""));
    let mut streams = Vec::new();
    for (address, request, body) in writes.into_iter().chain(deletions) {
        let closed = connect(address, &http1(request, &HEADERS, body));
        closed.shutdown(Shutdown::Write).unwrap();
        streams.extend([closed, connect(address, &cancelled_http2(request, body, filler_kb))]);
    }
    std::thread::sleep(pause);
    cluster.nodes[0].go_on();
    streams.iter_mut().for_each(|stream| _ = stream.read(&mut [0]));
    std::thread::sleep(GRACE + pause);
    assert_eq!(state(), before);
}

#[test]
fn append_is_not_retried_after_its_client_has_left() {
    let (mut cluster, http) = start_cluster();
    let (request, alone) =
        ("POST /api/v1/logs/default/records", (cluster.wait_for_leader() + 1) % 3);
    let append = |record: &[u8]| try_request(&http[alone], request, &[], record).unwrap().ok();
    append(b"first");
    let others = [1, 2].map(|step| (alone + step) % 3);
    others.into_iter().for_each(|node| cluster.kill_node(node));
    wait_for("there is no leader", || {
        cluster.nodes[alone].status().filter(|of| of.leader.is_none())
    });
    let mut left = connect(&http[alone], &http1(request, &[], "old"));
    std::thread::sleep(GRACE);
    left.shutdown(Shutdown::Write).unwrap();
    _ = left.read(&mut [0]);
    others.into_iter().for_each(|node| cluster.start_node(node));
    cluster.wait_for_leader();
    append(b"new");
    cluster.wait_until_equal();
    assert_eq!(read_all(&cluster.nodes[alone].address), [&b"first"[..], b"new"]);
}
