//! Tiered records through HTTP, S2 and Kafka, with and without the store, and the tier's metrics.

use std::fs;
use std::io::BufRead;
use std::path::PathBuf;

use loggos_kafka::Code;
use serde_json::{Value, json};

use super::kafka::client::{Kafka, batch, record};
use crate::harness::http::{Reply, get, open, send, try_request, wait_until_ready};
use crate::harness::{Cluster, free_ports, secure, wait_for};

const RECORDS: &str = "/api/v1/logs/default/records";
const S2_APPEND: &str = "POST /v1/streams/s/records";

/// One node with the log `default`, the stream `s` and the topic `t`.
struct Tiered {
    cluster: Cluster,
    http: String,
    broker: String,
    store: PathBuf,
}

impl Tiered {
    /// Moves the record "old" of each API to the tier. Later records stay local.
    fn start() -> Tiered {
        secure::choose(None);
        let (cluster, ports) = (Cluster::formatted(1), free_ports(2));
        let [http, broker] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
        let store = cluster.dir.path().join("store");
        let mut node = Tiered { cluster, http, broker, store };
        node.serve();
        assert_eq!(node.metric(""), None);
        assert_eq!(get(&node.http, "/api/v1/cluster/tier").ok(), json!({"tier": null}));

        node.append("old");
        node.s2("PUT /v1/basins/of-tests", json!({})).ok();
        node.s2("PUT /v1/streams/s", json!({})).ok();
        // A command saves the end of the stream, as a minute without appends would.
        let fence = json!({"headers": [["", "fence"]], "body": "mine", "timestamp": 7});
        node.s2(S2_APPEND, json!({"records": [{"body": "old", "timestamp": 5}, fence]})).ok();
        let mut kafka = Kafka::connect(&node.broker);
        kafka.create_topic("t", 2);
        assert_eq!(kafka.produce("t", 0, &kafka_batch("old")), Ok(0));

        fs::create_dir(&node.store).unwrap();
        node.keep_local_for("1s");
        wait_for("three logs are tiered", || {
            let page = get(&node.http, "/api/v1/logs?tier=true").ok();
            let is_tiered = |prefix: &&str| {
                page["logs"].as_array().unwrap().iter().any(|log| {
                    log["name"].as_str().unwrap().starts_with(*prefix)
                        && log["tier"]["first_local"] == log["tail"]
                })
            };
            ["default", "s2/of-tests/", "kafka/t/0"].iter().all(is_tiered).then_some(())
        });
        node.keep_local_for("1h");
        node
    }

    fn serve(&mut self) {
        self.cluster.start_node_with(0, &["--http", &self.http, "--kafka", &self.broker]);
        wait_until_ready(&self.http);
    }

    fn url(&self) -> String {
        format!("file://{}", self.store.display())
    }

    fn keep_local_for(&self, age: &str) {
        let flags = format!("--local-retention-age {age} --tier-flush-interval 1s");
        self.cluster.command(&format!("cluster set --tier {} {flags}", self.url())).unwrap();
    }

    fn append(&self, value: &str) {
        send(&self.http, &format!("POST {RECORDS}"), &json!({"records": [{"value": value}]})).ok();
    }

    fn read(&self, from: u64) -> Reply {
        get(&self.http, &format!("{RECORDS}?from={from}"))
    }

    /// The data of the first event that a subscriber gets.
    fn first_event(&self) -> Value {
        let stream = open(&self.http, "GET /api/v1/logs/default/follow", &[], &[]).unwrap();
        let mut lines = stream.body.lines().take(8).map(Result::unwrap);
        let data = lines.find_map(|line| serde_json::from_str(line.strip_prefix("data: ")?).ok());
        data.expect("an event")
    }

    fn s2(&self, request: &str, body: Value) -> Reply {
        let headers = [("content-type", "application/json"), ("s2-basin", "of-tests")];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        try_request(&self.http, request, &headers, body.as_bytes()).unwrap()
    }

    fn s2_get(&self, rest: &str) -> Reply {
        self.s2(&format!("GET /v1/streams/s/records{rest}"), Value::Null)
    }

    /// The value of the first series that begins with `loggos_tier_` and this text.
    fn metric(&self, name: &str) -> Option<f64> {
        let text = String::from_utf8(get(&self.http, "/metrics").body).unwrap();
        let line = text.lines().find(|line| line.starts_with(&format!("loggos_tier_{name}")))?;
        Some(line.rsplit(' ').next().unwrap().parse().unwrap())
    }

    fn wait_until_positive(&self, name: &str) {
        wait_for(name, || self.metric(name).filter(|value| *value > 0.0));
    }
}

fn kafka_batch(value: &str) -> Vec<u8> {
    batch(None, &[record(value.as_bytes())])
}

#[test]
fn the_metrics_and_the_status_report_uploads() {
    let node = Tiered::start();
    let puts = r#"requests_total{node="1",group="0",kind="put"}"#;
    for name in ["tiered_bytes", "local_bytes", "uploaded_bytes_total", puts] {
        node.wait_until_positive(name);
    }
    assert_eq!([node.metric("failing"), node.metric("errors_total")], [Some(0.0); 2]);
    let status = wait_for("the status has the tiered size", || {
        let status = get(&node.http, "/api/v1/cluster/tier").ok();
        (status["tier"]["groups"][0]["tiered_bytes"].as_u64() > Some(0)).then_some(status)
    });
    assert_eq!(status["tier"]["url"], node.url());
    let log = get(&node.http, "/api/v1/logs/default?tier=true").ok();
    assert!(log["tier"]["tiered_bytes"].as_u64() > Some(0), "{log}");
    assert_eq!(get(&node.http, "/api/v1/logs/default").ok().get("tier"), None);
}

#[test]
fn only_reads_of_tiered_records_need_the_store() {
    let mut node = Tiered::start();
    // The restart empties every cache.
    node.cluster.kill_node(0);
    let (objects, away) = (node.store.join("group-0000"), node.store.with_extension("away"));
    fs::rename(&objects, &away).unwrap();
    node.serve();
    let object = format!("{}/group-0000/", node.url());
    let names_object = |error: Value| assert!(error.to_string().contains(&object), "{error}");

    names_object(node.read(0).json());
    names_object(node.first_event());
    node.append("new");
    assert_eq!(node.read(1).ok()["records"][0]["value"], "new");

    names_object(node.s2_get("?seq_num=0").json());
    assert_eq!(node.s2_get("/tail").ok()["tail"], json!({"seq_num": 2, "timestamp": 7}));
    let records = json!([{"body": "new", "timestamp": 1}]);
    let append = |token| node.s2(S2_APPEND, json!({"records": records, "fencing_token": token}));
    assert_eq!(append("other").json(), json!({"fencing_token_mismatch": "mine"}));
    assert_eq!(append("mine").ok()["start"], json!({"seq_num": 2, "timestamp": 7}));
    assert_eq!(node.s2_get("?seq_num=2").ok()["records"][0]["body"], "new");

    let mut kafka = Kafka::connect(&node.broker);
    assert_eq!([0, 1].map(|index| kafka.produce("t", index, &kafka_batch("new"))), [Ok(1), Ok(0)]);
    assert_eq!([-2, -1].map(|end| kafka.offset_at("t", end)), [Ok(0), Ok(2)]);
    kafka.send_fetch("t", &[0, 0], 0, i32::MAX);
    let retry = Err(Code::NotLeaderOrFollower.into());
    assert_eq!(kafka.fetched(), [retry, Ok((1, kafka_batch("new").into()))]);
    wait_for("the gateway logs the object", || {
        let log = node.cluster.nodes[0].log();
        log.lines().any(|line| line.contains("Kafka") && line.contains(&object)).then_some(())
    });
    node.wait_until_positive("errors_total");

    fs::rename(&away, &objects).unwrap();
    assert_eq!(node.read(0).ok()["records"][0]["value"], "old");
    assert_eq!(node.first_event()["value"], "old");
    assert_eq!(node.s2_get("?timestamp=5").ok()["records"][0]["body"], "old");
    let fetched = wait_for("the partition's pause ends", || {
        Some(kafka.fetch("t", 0).unwrap().1).filter(|records| !records.is_empty())
    });
    assert_eq!(fetched, kafka_batch("old"));
    assert_eq!(kafka.offset_at("t", 1), Ok(0));
    for name in ["cache_misses_total", "cache_hits_total", "downloaded_bytes_total"] {
        node.wait_until_positive(name);
    }
}
