//! The S2 API at several gateways at once, while they and their nodes are killed. A single
//! gateway's responses are tested with S2's own SDKs, in `tools/conformance`.

use std::sync::atomic::{AtomicBool, Ordering};

use loggos_client::{
    AppendError, AppendOptions, Appended, ClientError, FenceToken, LogId, NewRecord, Position,
    ReadLevel,
};
use serde_json::{Value, json};

use crate::harness;
use crate::harness::history::History;
use crate::harness::http::{Reply, start_cluster, try_request, wait_until_ready};
use crate::harness::{Cluster, SetOnDrop, read_all, wait_for};

const HEADERS: [(&str, &str); 2] = [("content-type", "application/json"), ("s2-basin", "of-tests")];
const APPEND: &str = "POST /v1/streams/s/records";

fn try_ask(http: &str, request: &str, body: Value) -> Option<Reply> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    try_request(http, request, &HEADERS, body.as_bytes()).ok()
}

fn ask(http: &str, request: &str, body: Value) -> Reply {
    try_ask(http, request, body).expect("it answers")
}

fn start() -> (Cluster, Vec<String>) {
    let (cluster, http) = start_cluster();
    ask(&http[0], "PUT /v1/basins/of-tests", json!({})).ok();
    ask(&http[1], "PUT /v1/streams/s", json!({})).ok();
    (cluster, http)
}

fn restart(cluster: &mut Cluster, http: &[String], index: usize) {
    cluster.kill_node(index);
    cluster.start_node_with(index, &["--http", &http[index]]);
    wait_until_ready(&http[index]);
}

/// The stream `s`, or the log `default` by the JSON API.
#[derive(Clone, Copy, PartialEq)]
enum Api {
    S2,
    Json,
}

impl Api {
    fn append(self, http: &str, record: &[u8]) -> Result<Appended, AppendError> {
        let (request, field, first) = match self {
            Api::S2 => (APPEND, "body", "/start/seq_num"),
            Api::Json => ("POST /api/v1/logs/default/records", "value", "/first"),
        };
        let unknown = || AppendError::OutcomeUnknown { why: String::new() };
        let body = json!({"records": [{field: String::from_utf8_lossy(record)}]});
        let reply = try_ask(http, request, body).ok_or_else(unknown)?;
        let answer: Value = serde_json::from_slice(&reply.body).map_err(|_| unknown())?;
        match (answer.pointer(first).and_then(Value::as_u64), self, reply.status) {
            (Some(first), ..) => Ok(Appended { first: Position(first), count: 1 }),
            (_, Api::S2, 500..) | (_, Api::Json, 504) => Err(unknown()),
            _ => {
                Err(AppendError::Unavailable(ClientError::Unavailable { why: answer.to_string() }))
            }
        }
    }

    fn read(self, http: &str, from: u64, count: u64) -> Option<Vec<Vec<u8>>> {
        let (path, field) = match self {
            Api::S2 => (format!("/v1/streams/s/records?seq_num={from}&count"), "body"),
            Api::Json => (format!("/api/v1/logs/default/records?from={from}&limit"), "value"),
        };
        let reply = try_ask(http, &format!("GET {path}={count}"), Value::Null)?;
        if reply.status == 416 {
            return Some(Vec::new());
        }
        let answer: Value = serde_json::from_slice(&reply.body).ok()?;
        answer["records"].as_array()?.iter().map(|of| Some(of[field].as_str()?.into())).collect()
    }

    /// Appends at one gateway and reads at the next, until it is told to stop.
    fn client(self, own: usize, http: &[String], history: &History, stop: &AtomicBool) {
        let mut from = 0;
        for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let append = |record: &[u8]| {
                self.append(&http[own], record).inspect(|appended| from = appended.first.0)
            };
            if history.append(format!("{own}-{number}").into(), append) {
                let read = || self.read(&http[(own + 1) % http.len()], from, 2);
                history.read_records(ReadLevel::ReadIndex, from, 2, read);
            } else {
                wait_until_ready(&http[own]);
            }
        }
    }
}

#[test]
fn appends_and_reads_are_linearizable_over_gateways_and_failovers() {
    let kills = harness::scaled("LOGGOS_GATEWAY_KILLS", 4);
    let (mut cluster, http) = start();
    let (http, stop) = (&http, &AtomicBool::new(false));
    let histories = [(Api::S2, History::default()), (Api::Json, History::default())];
    std::thread::scope(|scope| {
        let _stop = SetOnDrop(stop);
        for (api, history) in &histories {
            (0..3).for_each(|own| _ = scope.spawn(move || api.client(own, http, history, stop)));
        }
        for _ in 0..kills {
            let wanted = histories.each_ref().map(|(_, of)| (of, of.appends().0 + 60));
            let go_on = || wanted.iter().all(|(of, count)| of.appends().0 >= *count).then_some(());
            wait_for("appends go on", go_on);
            let leader = cluster.wait_for_leader();
            restart(&mut cluster, http, leader);
        }
    });
    let mut stream = Vec::new();
    let read = |from: usize| Api::S2.read(&http[0], from as u64, 1000).expect("it is read");
    while let more @ [_, ..] = &read(stream.len())[..] {
        stream.extend_from_slice(more);
    }
    cluster.wait_until_equal();
    for ((_, history), log) in histories.iter().zip([stream, read_all(&cluster.nodes[0].address)]) {
        history.check(&log).unwrap();
        let reads = history.answered(ReadLevel::ReadIndex);
        println!("appends ok, failed, unknown: {:?}; reads: {reads}", history.appends());
        assert!(reads > 0);
        for own in *b"012" {
            assert!(log.iter().any(|record| record[0] == own), "no gateway starves");
        }
    }
}

#[test]
fn a_read_at_the_tail_is_empty_and_one_beyond_it_is_refused() {
    let (_cluster, http) = start();
    ask(&http[0], APPEND, json!({"records": [{"body": "x"}]})).ok();
    let read = |query| ask(&http[0], &format!("GET /v1/streams/s/records?{query}"), Value::Null);
    for query in ["seq_num=1", "tail_offset=0&wait=0", "seq_num=9&clamp=true"] {
        let batch = read(query).ok();
        assert_eq!((&batch["records"], &batch["tail"]["seq_num"]), (&json!([]), &json!(1)));
    }
    assert_eq!(read("seq_num=2").status, 416);
}

#[test]
fn what_one_gateway_has_answered_holds_at_the_others() {
    let (mut cluster, http) = start();
    let append = |at: usize, token: &str| {
        ask(&http[at], APPEND, json!({"records": [{"timestamp": 1}], "fencing_token": token}))
    };
    let basin = ask(&http[2], "GET /v1/basins/of-tests", Value::Null).ok();
    assert_eq!(basin["default_stream_config"]["storage_class"], "express");
    let ensured = ask(&http[1], "PUT /v1/basins/of-tests", json!({"config": basin}));
    assert_eq!(ensured.header("s2-provision-result"), Some("noop"));

    append(1, "").ok();
    // The token and the timestamp outlive their record, and its gateway.
    let command = |name, body| json!({"headers": [["", name]], "body": body, "timestamp": 9});
    let commands = [command("fence", "new"), command("trim", "the tail")];
    ask(&http[0], APPEND, json!({"records": commands})).ok();
    restart(&mut cluster, &http, 0);
    assert_eq!(append(1, "").json(), json!({"fencing_token_mismatch": "new"}));
    assert_eq!(append(2, "new").ok()["start"], json!({"seq_num": 3, "timestamp": 9}));

    ask(&http[0], "PATCH /v1/streams/s", json!({"timestamping": {"mode": "arrival"}})).ok();
    assert!(append(2, "new").ok()["start"]["timestamp"].as_u64() > Some(9));

    // A gateway has died between the append of its commands and their effects.
    let client = cluster.client();
    let logs = || client.list_logs(ReadLevel::ReadIndex).unwrap().into_iter();
    let of_stream = || logs().find(|log| log.name.starts_with("s2/of-tests/"));
    let log = of_stream().unwrap();
    let record = NewRecord::new("").with_header("s2:effects", b"\0\0\0\0\0\0\0\x05left");
    let options = AppendOptions { fence: Some(FenceToken(log.fence + 1)), if_tail: None };
    client.of_log(LogId(log.log)).append_if(options, &[record]).unwrap();
    assert_eq!(append(2, "new").json(), json!({"fencing_token_mismatch": "left"}));
    assert_eq!(of_stream().unwrap().first, 5);

    assert_eq!(ask(&http[0], "DELETE /v1/streams/s", Value::Null).status, 202);
    assert_eq!(append(1, "left").json()["code"], "stream_not_found");
    ask(&http[0], "PUT /v1/streams/s", json!({})).ok();
    assert_eq!(append(2, "").ok()["start"]["seq_num"], 0);

    let long = format!("/v1/streams/{}", "n".repeat(512));
    let brief = json!({"retention_policy": {"age": 1}, "delete_on_empty": {"min_age_secs": 1}});
    ask(&http[0], &format!("PUT {long}"), json!({})).ok();
    ask(&http[1], &format!("POST {long}/records"), json!({"records": [{}]})).ok();
    ask(&http[2], &format!("PATCH {long}"), brief).ok();
    let is_gone = |path: &str| ask(&http[1], &format!("GET {path}"), Value::Null).status == 404;
    wait_for("the stream expires", || is_gone(&long).then_some(()));
    assert_eq!(ask(&http[0], "DELETE /v1/basins/of-tests", Value::Null).status, 202);
    wait_for("the basin is gone", || is_gone("/v1/basins/of-tests").then_some(()));
    assert_eq!(of_stream(), None);
}
