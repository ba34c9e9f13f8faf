//! The etcd API through its JSON gateway. `tools/conformance/against-etcd` covers it in depth.

use std::io::BufRead;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::harness::http::{Gateways, get, open, send, try_request};
use crate::harness::{scratch_dir, wait_for};

#[test]
fn large_values_reach_watches_transactions_and_metrics() {
    let Gateways { cluster: _running, http, etcd } = Gateways::start(&[]);
    let requests = br#"{"create_request":{"key":"YQ==","prev_kv":true}}{"progress_request":{}}"#;
    let lines = open(&etcd, "POST /v3/watch", &[], requests).unwrap().body.lines();
    let mut responses = lines.filter_map(|line| serde_json::from_str::<Value>(&line.ok()?).ok());
    let mut next = || responses.next().unwrap()["result"].take();
    assert!(next()["created"] == true && next()["watch_id"] == "-1");
    // 1.5 MB each, in base64.
    let values = ["A", "B"].map(|digit| json!(digit.repeat(2_000_000)));
    for (value, previous) in values.iter().zip([&Value::Null, &values[0]]) {
        let read = json!({"request_range": {"key": "YQ=="}});
        let ops = json!([read, {"request_put": {"key": "YQ==", "value": value}}, read]);
        let done = send(&etcd, "POST /v3/kv/txn", &json!({"success": ops})).ok();
        let found = [0, 2].map(|at| &done["responses"][at]["response_range"]["kvs"][0]["value"]);
        let event = &next()["events"][0];
        assert!(found == [previous, value]);
        assert!(found == [&event["prev_kv"]["value"], &event["kv"]["value"]]);
    }
    for port in [http, etcd] {
        let metrics = String::from_utf8(get(&port, "/metrics").body).unwrap();
        let revision = metrics.lines().find(|line| line.starts_with("loggos_key_space_revision"));
        assert!(revision.unwrap().contains("key_space=\"default\"} 3"), "{revision:?}");
        assert!(metrics.contains("loggos_etcd_requests_total{method=\"KV/Txn\",code=\"OK\"} 2\n"));
        assert!(metrics.contains("loggos_etcd_watches 1\n"));
    }
}

#[test]
fn a_snapshot_comes_back_with_its_leases_and_revisions() {
    let (Gateways { cluster, etcd, .. }, folder) = (Gateways::start(&[]), scratch_dir());
    let kv = |line: &str| cluster.command(&format!("kv {line}"));
    for line in ["put plain 1", "put plain 2", "put leased 3 --ttl 1h"] {
        kv(line).unwrap();
    }
    let lines = open(&etcd, "POST /v3/maintenance/snapshot", &[], b"{}").unwrap().body.lines();
    let chunks = lines.filter_map(|line| serde_json::from_str::<Value>(&line.ok()?).ok());
    let blob = |chunk: Value| STANDARD.decode(chunk["result"]["blob"].as_str().unwrap()).unwrap();
    let snapshot = Vec::from_iter(chunks.flat_map(blob));
    assert_eq!(snapshot.len() % 512, 32, "etcdctl expects a hash after whole blocks");
    let saved = kv("get  --prefix --json").unwrap();
    let later: u64 = kv("put later 4").unwrap().trim().parse().unwrap();

    let file = folder.path().join("snapshot");
    let import = |content: &[u8], flags: &str| {
        std::fs::write(&file, content).unwrap();
        kv(&format!("import {} --space {flags}", file.display()))
    };
    assert!(import(&snapshot[..snapshot.len() / 4], "copy").is_err());
    assert_eq!(import(&snapshot, "copy").unwrap(), "2\n");
    assert_eq!(kv("get  --prefix --json --space copy").unwrap(), saved);
    let next: u64 = kv("put next 5 --space copy").unwrap().trim().parse().unwrap();
    assert!(next > later, "no fencing token is repeated");

    let old = include_bytes!("../../data/0f74df4b.snapshot");
    assert!(import(old, "old").unwrap_err().contains("add --without-revisions"));
    assert_eq!(import(old, "old --without-revisions").unwrap(), "1\n");
}

#[test]
fn the_server_enforces_deadlines_and_lists_its_advertised_address() {
    let Gateways { cluster, etcd, .. } = Gateways::start(&["--etcd-advertise", "db.test:12379"]);
    let members = send(&etcd, "POST /v3/cluster/member/list", &json!({})).ok();
    assert_eq!(members["members"][0]["clientURLs"], json!(["http://db.test:12379"]));
    send(&etcd, "POST /v3/lock/lock", &json!({"name": "YQ=="})).ok();
    let deadline = [("grpc-timeout", "1S")];
    let waited = try_request(&etcd, "POST /v3/lock/lock", &deadline, br#"{"name":"YQ=="}"#);
    assert_eq!(waited.unwrap().json()["message"], "context deadline exceeded");
    wait_for("the waiter has left the queue", || {
        (cluster.command("kv get a/ --prefix").unwrap().lines().count() == 1).then_some(())
    });
}
