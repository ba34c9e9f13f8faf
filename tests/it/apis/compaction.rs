//! Compaction by key, through the library, the command line, HTTP and Kafka's protocol.

use std::io::BufRead;

use loggos_client::blocking::Client;
use loggos_client::compaction::ScanCheck;
use loggos_client::{
    ClientError, Compression, ErrorCode, LogId, NewRecord, Position, ReadLevel, ReadOptions,
};
use loggos_protocol::kafka::KafkaRecord;
use serde_json::json;

use crate::apis::kafka::client::{Kafka, batch, record};
use crate::harness::http::{self, Gateways, get, send, wait_until_ready};
use crate::harness::{Cluster, free_ports, secure, wait_for};

pub(crate) const EAGER: &str = "--compact --compaction-lag-min 0 --uncleaned-percent 0";

pub(crate) fn open(cluster: &Cluster, name: &str) -> Client {
    let client = cluster.client();
    client.of_log(LogId(client.find_log(name, ReadLevel::ReadIndex).unwrap().unwrap().log))
}

/// Appends a record for each letter. A capital letter is a tombstone, and `-` has no key.
pub(crate) fn write(log: &Client, keys: &str) {
    let record = |key: char| match key {
        '-' => NewRecord::new("-"),
        'A'..='Z' => NewRecord::tombstone(key.to_lowercase().to_string()),
        _ => NewRecord::new(key.to_string().repeat(100)).with_key(key.to_string()),
    };
    log.append(&Vec::from_iter(keys.chars().map(record))).unwrap();
}

pub(crate) fn positions(log: &Client) -> Vec<u64> {
    let batch = log.read(Position(0), ReadOptions::default()).unwrap();
    batch.iter().map(|record| record.position.0).collect()
}

#[track_caller]
pub(crate) fn wait_until_left(log: &Client, left: &[u64]) {
    wait_for("the log is cleaned", || (positions(log) == left).then_some(()));
}

#[test]
fn latest_records_keep_their_positions_and_a_slow_scan_is_told_of_purged_tombstones() {
    let mut cluster = Cluster::start(3);
    cluster.command("log create prices").unwrap();
    let log = open(&cluster, "prices");
    log.set_compression(Compression::Lz4).unwrap();
    write(&log, "ab-bcb");
    cluster.command("append prices --key a --tombstone").unwrap();
    write(&log, "c");
    let (mut scan, one) =
        (ScanCheck::new(), ReadOptions { records_max: 1, ..ReadOptions::default() });
    scan.check(&log.read(Position(0), one).unwrap()).unwrap();

    cluster.command(&format!("log set prices --yes {EAGER}")).unwrap();
    wait_until_left(&log, &[2, 5, 6, 7]);
    scan.check(&log.read(Position(1), one).unwrap()).unwrap();
    assert_eq!(cluster.command("read prices --to 5").unwrap().trim(), "-");
    assert!(cluster.command("log show prices").unwrap().contains("uncleaned      0%"));

    cluster.kill_node(cluster.wait_for_leader());
    cluster.command("log set prices --tombstone-retention 0").unwrap();
    wait_until_left(&log, &[2, 5, 7]);
    assert!(cluster.command("log show prices").unwrap().contains("purged         7"));
    scan.check(&log.read(Position(3), one).unwrap()).unwrap_err();
}

#[test]
fn young_records_replace_nothing_and_creating_a_log_again_does_not_compact_it() {
    let cluster = Cluster::start(1);
    cluster.command("log create plain").unwrap();
    cluster.command("log create young --compact --compaction-lag-min 1h").unwrap();
    cluster.command(&format!("log create eager {EAGER}")).unwrap();
    let logs = ["plain", "young", "eager"].map(|name| open(&cluster, name));
    cluster.command(&format!("log create plain --strict {EAGER}")).unwrap_err();
    logs.iter().for_each(|log| write(log, "aaa"));
    wait_until_left(&logs[2], &[2]);
    assert_eq!([positions(&logs[0]), positions(&logs[1])], [[0, 1, 2]; 2]);
}

#[test]
fn rewound_and_resumed_subscribers_notice_purged_tombstones() {
    let cluster = Cluster::start(1);
    cluster.command("log create prices").unwrap();
    let log = open(&cluster, "prices");
    write(&log, "abAc");
    let mut rewound = log.block_on(async |log| log.follow(Position(0)));
    log.block_on(async |_| rewound.next().await).unwrap();
    rewound.rewind(Position(1));

    cluster.command(&format!("log set prices --yes {EAGER} --tombstone-retention 0")).unwrap();
    wait_until_left(&log, &[1, 3]);
    log.block_on(async |log| {
        let resumed = log.follow(Position(1)).with_scan_check(rewound.scan_check());
        for mut subscriber in [rewound, resumed] {
            let error = subscriber.next().await.unwrap_err();
            assert!(
                matches!(error, ClientError::Server { code: ErrorCode::Trimmed, .. }),
                "{error}"
            );
        }
        assert_eq!(log.follow(Position(1)).next().await.unwrap().position, Position(1));
    });
}

/// The first three ids of a stream of `prices`: a cursor, a position and a cursor. The error is the
/// status of a refusal.
fn first_ids(address: &str, last_id: &str) -> Result<Vec<String>, u16> {
    let headers = [("accept", "text/event-stream; cursors=true"), ("last-event-id", last_id)];
    let head = http::open(address, "GET /api/v1/logs/prices/follow", &headers, b"").unwrap();
    if head.status != 200 {
        return Err(head.status);
    }
    let lines = head.body.lines().map(Result::unwrap);
    Ok(lines.filter_map(|line| line.strip_prefix("id: ").map(str::to_owned)).take(3).collect())
}

#[test]
fn event_stream_resumes_its_first_scan_until_a_newer_tombstone_is_purged() {
    let Gateways { cluster, http, .. } = Gateways::start(&[]);
    cluster.command("log create prices").unwrap();
    let log = open(&cluster, "prices");
    write(&log, "abcCd");
    let plain = first_ids(&http, "").unwrap();
    let timeline = plain[0].strip_suffix(":0").unwrap();
    assert_eq!(plain[2], format!("{timeline}:1"));

    cluster.command(&format!("log set prices --yes {EAGER} --tombstone-retention 0")).unwrap();
    wait_until_left(&log, &[0, 1, 4]);
    let [at_1, at_2, at_5] = ["1:5", "2:5", "5"].map(|rest| format!("{timeline}:{rest}"));
    assert_eq!(first_ids(&http, &plain[0]).unwrap()[2], at_1);
    assert_eq!(first_ids(&http, &at_1).unwrap(), [at_1.as_str(), "1", at_2.as_str()]);
    assert_eq!(first_ids(&http, &at_2).unwrap()[2], at_5);
    assert_eq!(first_ids(&http, &plain[2]), Err(410));
    assert_eq!(first_ids(&http, "0"), Err(410));

    write(&log, "Ae");
    wait_until_left(&log, &[1, 4, 6]);
    assert_eq!(first_ids(&http, &at_1), Err(410));
    cluster.command("log set prices --no-compact").unwrap();
    assert_eq!(first_ids(&http, &at_1), Err(410));
}

#[test]
fn topic_is_cleaned_and_http_reads_across_its_gaps() {
    secure::choose(None);
    let (mut cluster, ports) = (Cluster::formatted(1), free_ports(2));
    let [http, broker] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
    cluster.start_node_with(0, &["--http", &http, "--kafka", &broker]);
    wait_until_ready(&http);
    cluster
        .command("kafka topics create t cleanup.policy=compact max.compaction.lag.ms=1")
        .unwrap();
    let (mut kafka, log, path) =
        (Kafka::connect(&broker), open(&cluster, "kafka/t/0"), "/api/v1/logs/kafka%2Ft%2F0");
    let records =
        ["a", "b", "c", "b"].map(|key| KafkaRecord { key: Some(key.as_bytes()), ..record(b"x") });
    wait_for("the topic is served", || kafka.produce("t", 0, &batch(None, &records)).ok());
    let tombstone =
        json!({"records": [{"tombstone": true, "headers": [{"name": "key", "value": "a"}]}]});
    send(&http, &format!("POST {path}/records"), &tombstone).ok();
    wait_until_left(&log, &[2, 3, 4]);

    assert_eq!(kafka.offset_at("t", 0), Ok(2));
    assert_eq!(get(&http, &format!("{path}/records/1")).status, 404);
    let page = get(&http, &format!("{path}/records?limit=1")).ok();
    assert_eq!((&page["records"][0]["position"], &page["next"]), (&json!(2), &json!(3)));
    assert_eq!(get(&http, path).ok()["compaction"]["cleaned"], 5);
    let metrics = String::from_utf8(get(&http, "/metrics").body).unwrap();
    assert!(metrics.contains("loggos_log_uncleaned_ratio{log=\"kafka/t/0\"} 0"), "{metrics}");

    write(&log, "dd");
    cluster.command("kafka topics set t delete.retention.ms=0").unwrap();
    wait_until_left(&log, &[2, 3, 6]);
    for (last_seen, status) in [("3", 410), ("4", 200)] {
        let (follow, headers) = (format!("GET {path}/follow"), [("last-event-id", last_seen)]);
        assert_eq!(http::open(&http, &follow, &headers, b"").unwrap().status, status);
    }

    let change = json!({"compaction": {"uncleaned_percent": 7}});
    assert_eq!(send(&http, &format!("PATCH {path}"), &change).status, 400);
    let creation = json!({"name": "kafka/t/0", "compaction": {}});
    assert_eq!(send(&http, "POST /api/v1/logs", &creation).status, 400);
    for line in ["log set kafka/t/0 --no-compact", "log create kafka/t/0 --compact"] {
        let refusal = cluster.command(line).unwrap_err();
        assert!(refusal.contains("kafka topics set t cleanup.policy"), "{refusal}");
    }
    for (name, status) in [("default", 409), ("new", 201)] {
        let creation = json!({"name": name, "compaction": {}});
        assert_eq!(send(&http, "POST /api/v1/logs", &creation).status, status);
        let shown = get(&http, &format!("/api/v1/logs/{name}")).ok();
        assert_eq!(shown["compaction"].is_null(), status == 409);
    }
    // The topic has only one partition, so this is a plain log.
    cluster.command("log create kafka/t/1 --compact --compaction-lag-min 1ms").unwrap();
    let changed = send(&http, "PATCH /api/v1/logs/kafka%2Ft%2F1", &change);
    assert_eq!(changed.ok()["compaction"]["settings"]["lag_ms_min"], 1);
    cluster.command("kafka topics set t cleanup.policy=delete --yes").unwrap();
    assert!(get(&http, path).ok()["compaction"].is_null());
}
