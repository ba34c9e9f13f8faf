//! The largest appends of the native protocol and of S2, through segment compaction and a restore.

use base64::prelude::{BASE64_STANDARD, Engine};
use loggos_client::{AppendError, Position};
use loggos_protocol::{LARGE_APPEND_BYTES_MAX, RECORD_PREFIX_SIZE};
use serde_json::{Value, json};

use crate::harness::http::{Gateways, try_request, wait_until_ready};
use crate::harness::{Cluster, free_address, read_all, secure, segments, wait_for};

const METERED_BYTES_MAX: usize = 1 << 20;

#[test]
fn the_largest_appends_share_a_session_with_small_ones() {
    let cluster = Cluster::start(3);
    let client = cluster.client();
    let half = LARGE_APPEND_BYTES_MAX / 2 - RECORD_PREFIX_SIZE;
    let append = |bytes: usize| {
        [1, 2, 3].map(|fill| {
            let records = vec![vec![fill; bytes]; 2];
            (client.append(&records).expect("it fits").first.0 as usize, records)
        })
    };
    let appended = std::thread::scope(|scope| {
        let writers = [20_000, half, 300_000, half].map(|bytes| scope.spawn(move || append(bytes)));
        writers.map(|writer| writer.join().expect("it appends"))
    });
    let too_large = client.append(&[vec![0; half], vec![0; half + 1]]);
    assert!(matches!(too_large, Err(AppendError::Invalid(_))), "{too_large:?}");
    assert_eq!(cluster.wait_until_equal(), 24);
    for node in &cluster.nodes {
        let log = read_all(&node.address);
        assert!(appended.iter().flatten().all(|(first, records)| log[*first..][..2] == *records));
    }
}

fn s2(http: &str, request: &str, body: &str) -> Value {
    let headers =
        [("content-type", "application/json"), ("s2-basin", "of-tests"), ("s2-format", "base64")];
    try_request(http, request, &headers, body.as_bytes()).expect("it answers").ok()
}

/// Equal records whose bodies fill the batch up to S2's limit.
fn full_batch(records: usize, headers: usize, name: &[u8], value: &[u8]) -> Vec<Value> {
    let metered = 8 + headers * (2 + name.len() + value.len());
    let body = BASE64_STANDARD.encode(vec![b'b'; METERED_BYTES_MAX / records - metered]);
    let header = [name, value].map(|bytes| BASE64_STANDARD.encode(bytes));
    let mut record = json!({"body": body});
    if headers > 0 {
        record["headers"] = json!(vec![header; headers]);
    }
    vec![record; records]
}

#[test]
fn every_full_s2_batch_is_stored_compacted_and_restored() {
    secure::choose(None);
    let mut cluster = Cluster::formatted_with(1, &["--segment-bytes", "4194304"]);
    let http = free_address();
    let flags = ["--http", &http, "--compaction-slack-bytes", "0", "--gateway-compression", "lz4"];
    cluster.start_node_with(0, &flags);
    wait_until_ready(&http);
    s2(&http, "PUT /v1/basins/of-tests", "{}");
    s2(&http, "PUT /v1/streams/s", "{}");
    let mut expected = Vec::new();
    for batch in [
        // Larger than an ordinary append.
        full_batch(1000, 10, b"name", b"value"),
        // Larger than any append, unless the headers are packed.
        full_batch(1000, 60, b"\xff", b""),
        // Larger than an ordinary record.
        full_batch(1, 0, b"", b""),
        // The largest record with packed headers.
        full_batch(1, 4064, &[b'n'; 128], &[b'v'; 128]),
    ] {
        let ack = s2(&http, "POST /v1/streams/s/records", &json!({"records": batch}).to_string());
        expected.extend(batch);
        assert_eq!(ack["end"]["seq_num"], expected.len());
    }

    let (client, node) = (cluster.client(), &cluster.nodes[0]);
    let (written, mut tail) = (node.status().expect("it runs").applied, 0);
    wait_for("the records are relocated", || {
        segments::append(&cluster, tail..tail + 1);
        tail = client.trim(Position(tail + 1), None).expect("it leads").0;
        (node.status()?.first_needed > written).then_some(())
    });
    let (set, restored) = (cluster.dir.path().join("set"), Gateways::start(&[]));
    cluster.command(&format!("backup --to {}", set.display())).unwrap();
    restored.cluster.command(&format!("restore --from {}", set.display())).unwrap();

    let mut next = 0;
    while next < expected.len() {
        let page = s2(&restored.http, &format!("GET /v1/streams/s/records?seq_num={next}"), "");
        for record in page["records"].as_array().filter(|of| !of.is_empty()).expect("records") {
            assert!(
                ["headers", "body"].iter().all(|of| record[of] == expected[next][of]),
                "{next}"
            );
            next += 1;
        }
    }
}
