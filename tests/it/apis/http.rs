//! Tests the HTTP API with a generic client, against real nodes that embed a gateway.

use std::io::BufRead;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::harness;
use crate::harness::http::{get, open, send, start_cluster, try_request, wait_until_ready};
use crate::harness::{Cluster, KillOnDrop, free_address, loggos, scratch_dir, signal, wait_for};

/// What an append of bytes says that it is.
const BYTES: [(&str, &str); 1] = [("content-type", "application/octet-stream")];

/// The code and, if there is one, the current value in an error.
fn error(answer: &Value, current: &str) -> (String, Value) {
    let error = &answer["error"];
    (error["code"].as_str().expect("a code").to_owned(), error[current].clone())
}

#[test]
fn clients_use_a_cluster_by_http_alone() {
    let (mut cluster, http) = start_cluster();
    documented_session(&http[0]);
    create_and_list(&http);
    append_and_read(&http);
    conditions(&http);
    limits(&http[0]);
    headers_and_times(&http[0]);
    watch(&http[1]);
    follow_over_a_failover(&mut cluster, &http);
    stop_drains(&mut cluster, &http);
}

/// `text` with every time replaced.
fn without_times(text: &str) -> String {
    let mut parts = text.split("\"timestamp_ms\":");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + "\"timestamp_ms\":_" + part.trim_start_matches(|c: char| c.is_ascii_digit())
    })
}

/// The commands of `docs/http.md` print what stands there.
fn documented_session(http: &str) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = std::fs::read_to_string(root.join("docs/http.md")).expect("it is there");
    let session = page.split("```console\n").nth(1).and_then(|rest| rest.split("```").next());
    let session = session.expect("the page has a session").replace("127.0.0.1:8080", http);
    let folder = scratch_dir();
    std::fs::write(folder.path().join("photo.jpg"), [0xff; 300]).expect("it can be written");
    // Each command is printed before its output, as it stands in the page.
    let mut script = String::new();
    for command in session.lines().filter_map(|line| line.strip_prefix("$ ")) {
        let quoted = command.replace('\'', r"'\''");
        script.push_str(&format!("printf '%s\\n' '$ {quoted}'\n{command}\necho\n"));
    }
    let mut shell = Command::new("sh");
    let output = shell.args(["-c", &script]).current_dir(folder.path()).output();
    let printed = String::from_utf8(output.expect("there is a shell").stdout).expect("text");
    let lines = |text: &str| -> Vec<String> {
        without_times(text).lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
    };
    assert_eq!(lines(&printed), lines(&session));
}

fn create_and_list(http: &[String]) {
    for (status, address) in [(201, &http[0]), (200, &http[1])] {
        let created = send(address, "POST /api/v1/logs", &json!({ "name": "orders/eu" }));
        assert_eq!((created.status, &created.ok()["tail"]), (status, &json!(0)));
    }
    send(&http[2], "POST /api/v1/logs", &json!({ "name": "b" })).ok();
    let page = get(&http[0], "/api/v1/logs?limit=2").ok();
    let names = |page: &Value| -> Vec<String> {
        let logs = page["logs"].as_array().expect("logs").iter();
        logs.map(|log| log["name"].as_str().expect("a name").to_owned()).collect()
    };
    assert_eq!(
        (names(&page), &page["next_after"]),
        (vec!["b".into(), "default".into()], &json!("default"))
    );
    let page = get(&http[0], "/api/v1/logs?limit=2&after=default").ok();
    assert_eq!((names(&page), &page["next_after"]), (vec!["orders/eu".to_owned()], &Value::Null));

    let retention = json!({ "retention": { "records": 1000 } });
    let changed = send(&http[0], "PATCH /api/v1/logs/b", &retention).ok();
    assert_eq!(changed["retention"], json!({ "age_s": null, "bytes": null, "records": 1000 }));
    assert_eq!(get(&http[1], "/api/v1/logs/b").ok()["retention"]["records"], 1000);
    for status in [204, 404] {
        let deleted = try_request(&http[0], "DELETE /api/v1/logs/b", &[], &[]).expect("it answers");
        assert_eq!(deleted.status, status);
    }
    // Its name leads to a new log, also where its number was known.
    send(&http[0], "POST /api/v1/logs", &json!({ "name": "b" })).ok();
    assert_eq!(get(&http[1], "/api/v1/logs/b/tail").ok(), json!({ "tail": 0 }));
}

fn append_and_read(http: &[String]) {
    let every_byte: Vec<u8> = (0..=255).collect();
    let records = "/api/v1/logs/orders%2Feu/records";
    let append = format!("POST {records}");
    let appended = try_request(&http[0], &append, &BYTES, &every_byte).expect("it answers").ok();
    assert_eq!(appended, json!({ "first": 0, "count": 1 }));
    let two = json!({ "records": [{ "value": "zwölf" }, { "value_base64": "/wA=" }] });
    assert_eq!(send(&http[1], &append, &two).ok(), json!({ "first": 1, "count": 2 }));

    let one = get(&http[2], &format!("{records}/0"));
    assert_eq!((one.status, one.body), (200, every_byte));
    let read = get(&http[2], &format!("{records}?from=1")).ok();
    assert_eq!((&read["next"], &read["tail"]), (&json!(3), &json!(3)));
    assert_eq!(read["records"][0]["value"], "zwölf");
    assert_eq!(read["records"][1]["value_base64"], "/wA=");
    assert!(read["records"][0]["timestamp_ms"].as_u64().expect("a time") > 1_700_000_000_000);

    let entries = get(&http[0], "/api/v1/log/entries?start_index=1&end_index=1&log=orders/eu").ok();
    assert_eq!((&entries["entries"][0]["index"], &entries["next_index"]), (&json!(1), &json!(2)));
    assert_eq!(entries["entries"].as_array().map(Vec::len), Some(1));
    assert!(entries["entries"][0]["term"].as_u64() >= Some(1));

    // A read that waits is answered by an append elsewhere.
    let (address, path) = (http[2].clone(), format!("{records}?from=3&wait_ms=60000"));
    let waiting = harness::spawn(move || get(&address, &path).ok());
    send(&http[0], &append, &json!({ "records": [{ "value": "late" }] })).ok();
    assert_eq!(waiting.join().expect("it reads")["records"][0]["value"], "late");
}

fn conditions(http: &[String]) {
    let records = "POST /api/v1/logs/orders%2Feu/records";
    let one = json!({ "records": [{ "value": "x" }] });
    let moved = send(&http[0], &format!("{records}?if_tail=2"), &one);
    assert_eq!(
        (moved.status, error(&moved.json(), "tail")),
        (412, ("tail_moved".into(), json!(4)))
    );
    let appended = send(&http[0], &format!("{records}?if_tail=4&fence=7"), &one).ok();
    assert_eq!(appended["first"], 4);
    let fenced = send(&http[1], records, &one);
    assert_eq!((fenced.status, error(&fenced.json(), "fence")), (409, ("fenced".into(), json!(7))));
    let raised = send(&http[1], "POST /api/v1/logs/orders%2Feu/fence", &json!({ "token": 9 }));
    assert_eq!(raised.ok(), json!({ "tail": 5, "fence": 9 }));

    let trim = "POST /api/v1/logs/orders%2Feu/trim";
    let fenced = send(&http[0], trim, &json!({ "before": 2, "fence": 8 }));
    assert_eq!((fenced.status, error(&fenced.json(), "fence")), (409, ("fenced".into(), json!(9))));
    let trimmed = send(&http[0], trim, &json!({ "before": 2, "fence": 9 })).ok();
    assert_eq!(trimmed, json!({ "first": 2 }));
    for path in ["records?from=1", "records/1", "follow?from=1"] {
        let gone = get(&http[2], &format!("/api/v1/logs/orders%2Feu/{path}"));
        assert_eq!(
            (gone.status, error(&gone.json(), "first")),
            (410, ("trimmed".into(), json!(2)))
        );
    }
    // Without a position a read begins with what there is.
    let read = get(&http[2], "/api/v1/logs/orders%2Feu/records?limit=1").ok();
    assert_eq!(read["records"][0]["position"], 2);
}

fn limits(http: &str) {
    let largest = vec![7; 1024 * 1024];
    let append = "POST /api/v1/logs/b/records";
    let appended = try_request(http, append, &BYTES, &largest).expect("it answers");
    assert_eq!(appended.ok()["first"], 0);
    assert_eq!(get(http, "/api/v1/logs/b/records/0").body, largest);
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let foreign = [("origin", "http://example.com")];
    let refused = [
        (413, "too_large", append, &BYTES[..], vec![7; 1024 * 1024 + 1]),
        (415, "no_content_type", append, &form[..], b"{}".to_vec()),
        (403, "other_origin", append, &foreign[..], b"x".to_vec()),
        // A condition that is misspelt must not be dropped.
        (400, "bad_request", "POST /api/v1/logs/b/records?if_tial=9", &BYTES[..], b"x".to_vec()),
        (404, "no_such_log", "POST /api/v1/logs/nowhere/records", &BYTES[..], b"x".to_vec()),
        (404, "no_such_log", "GET /api/v1/logs/..%2F..%2Fetc", &[][..], Vec::new()),
        (404, "no_such_path", "GET /api/v2", &[][..], Vec::new()),
        (405, "no_such_method", "PUT /api/v1/logs", &[][..], Vec::new()),
    ];
    for (status, code, request, headers, body) in refused {
        let answer = try_request(http, request, headers, &body).expect("it answers");
        let found = (answer.status, error(&answer.json(), "").0);
        assert_eq!(found, (status, code.to_owned()), "{request}");
    }
    assert_eq!(get(http, "/api/v1/logs/b/tail").ok(), json!({ "tail": 1 }));
}

fn headers_and_times(http: &str) {
    let header = json!({ "name": "key", "value": "k" });
    let sent = json!({ "client_timestamp_ms": 5, "headers": [header], "value": "x" });
    let records = "/api/v1/logs/b/records";
    let appended = send(http, &format!("POST {records}"), &json!({ "records": [sent] })).ok();
    let position = appended["first"].as_u64().expect("a position");
    let record = get(http, &format!("{records}?from={position}")).ok()["records"][0].clone();
    for field in ["client_timestamp_ms", "headers", "value"] {
        assert_eq!(record[field], sent[field], "{record}");
    }
    let arrived = record["timestamp_ms"].as_u64().expect("a time");
    let since = |since: u64| get(http, &format!("{records}?since_ms={since}")).ok();
    assert_eq!(since(arrived)["records"].as_array().and_then(|found| found.last()), Some(&record));
    let later = since(arrived + 1);
    assert_eq!((&later["records"], &later["next"]), (&json!([]), &json!(position + 1)));
    assert_eq!(get(http, &format!("{records}?from=0&since_ms=0")).status, 400);
}

/// What Prometheus and a browser see.
fn watch(http: &str) {
    let metrics = get(http, "/metrics");
    let text = String::from_utf8(metrics.body.clone()).expect("text");
    assert!(
        metrics.header("content-type").expect("a type").starts_with("text/plain; version=0.0.4")
    );
    // A node's own gateway tells of that node alone.
    for line in [
        r#"loggos_durable_slot{node="2",group="0"} "#,
        r#"loggos_disk_free_bytes{node="2"} "#,
        r#"loggos_stage_duration_seconds_bucket{node="2",group="0",stage="write",le="+Inf"} "#,
        r#"loggos_peer_connected{node="2",group="0",peer="1"} 1"#,
        r#"loggos_http_requests_total{method="GET",route="/readyz",status="200"} "#,
    ] {
        assert!(text.lines().any(|found| found.starts_with(line)), "{line} in\n{text}");
    }
    assert!(!text.contains(r#"{node="1""#), "{text}");
    let status = get(http, "/api/v1/cluster/status").ok();
    assert_eq!(status["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!(get(http, "/").header("content-type"), Some("text/html; charset=utf-8"));
}

/// The events of a stream, without its comments.
fn events(body: impl BufRead) -> impl Iterator<Item = (String, Value)> {
    let mut lines = body.lines().map(|line| line.expect("the stream goes on"));
    std::iter::from_fn(move || {
        let first = lines.find(|line| !line.is_empty() && !line.starts_with(':'))?;
        let data = lines.next()?;
        let data = data.strip_prefix("data: ").expect("data");
        Some((first, serde_json::from_str(data).expect("JSON")))
    })
}

fn follow_over_a_failover(cluster: &mut Cluster, http: &[String]) {
    let leader = cluster.wait_for_leader();
    let other = (leader + 1) % 3;
    let append = |number: u64| {
        let record = json!({ "records": [{ "value": number.to_string() }] });
        wait_for("an append", || {
            // The log tells which one is next: one whose outcome is unknown is not made twice.
            let tail = get(&http[other], "/api/v1/logs/default/tail");
            match tail.status {
                200 if tail.json()["tail"] == number + 1 => return Some(()),
                200 => {}
                _ => return None,
            }
            let request = format!("POST /api/v1/logs/default/records?if_tail={number}");
            (send(&http[other], &request, &record).status == 200).then_some(())
        });
    };
    append(0);
    let path = "GET /api/v1/logs/default/follow";
    let stream = open(&http[other], path, &[], &[]).expect("it answers");
    assert_eq!(stream.status, 200);
    let mut followed = events(stream.body);
    let next = |followed: &mut dyn Iterator<Item = (String, Value)>, number: u64| {
        let (id, record) = followed.next().expect("the stream goes on");
        let expected = (format!("id: {number}"), json!(number.to_string()));
        assert_eq!((id, record["value"].clone()), expected);
    };
    next(&mut followed, 0);
    cluster.kill_node(leader);
    (1..4).for_each(append);
    (1..4).for_each(|number| next(&mut followed, number));
    // A client that comes back says what it has seen.
    let seen = [("last-event-id", "1")];
    let stream = open(&http[other], path, &seen, &[]).expect("it answers");
    next(&mut events(stream.body), 2);
    cluster.start_node_with(leader, &["--http", &http[leader]]);
    wait_until_ready(&http[leader]);
}

fn stop_drains(cluster: &mut Cluster, http: &[String]) {
    let leader = cluster.wait_for_leader();
    let path = "GET /api/v1/logs/default/follow?from=tail";
    let stream = open(&http[leader], path, &[], &[]).expect("it answers");
    let (address, wait) =
        (http[leader].clone(), "/api/v1/logs/default/records?from=4&wait_ms=60000");
    let waiting = harness::spawn(move || get(&address, wait));
    let in_flight = r#"loggos_http_requests_in_flight 2"#;
    wait_for("the read has begun", || {
        let metrics = get(&http[leader], "/metrics").body;
        String::from_utf8_lossy(&metrics).contains(in_flight).then_some(())
    });
    let asked = Instant::now();
    cluster.nodes[leader].terminate();
    // The stream ends like one that is over, the read is answered with what there is.
    assert_eq!(events(stream.body).count(), 0);
    assert_eq!(waiting.join().expect("it reads").ok()["records"], json!([]));
    assert!(cluster.nodes[leader].wait().success());
    assert!(asked.elapsed() < Duration::from_secs(30), "{:?}", asked.elapsed());
}

#[test]
fn a_gateway_runs_alone_and_starts_before_its_cluster() {
    let mut cluster = Cluster::formatted(1);
    let http = free_address();
    let start = || {
        let target = &cluster.nodes[0].address;
        let mut command = loggos();
        command.args(["gateway", "--target", target, "--http", &http, "--cluster", "test"]);
        KillOnDrop(command.spawn().expect("the binary can be started"))
    };
    let mut gateway = start();
    wait_for("it runs", || try_request(&http, "GET /healthz", &[], &[]).ok());
    // The address is taken.
    assert_eq!(start().0.wait().expect("it ends").code(), Some(2));
    assert_eq!(get(&http, "/readyz").status, 503);
    cluster.start_node(0);
    wait_until_ready(&http);
    let metrics = get(&http, "/metrics").body;
    assert!(
        String::from_utf8_lossy(&metrics)
            .contains(r#"loggos_role{node="1",group="0",role="leader"} 1"#)
    );
    signal(&gateway.0, rustix::process::Signal::TERM);
    assert!(gateway.0.wait().expect("it ends").success());
}

#[test]
fn idle_connections_make_room_and_busy_ones_do_not() {
    let mut cluster = Cluster::formatted(1);
    let http = free_address();
    // So the gateway takes 32 connections.
    cluster.start_node_under(0, "ulimit -n 256", &["--http", &http]);
    wait_until_ready(&http);
    let _idle: Vec<_> = (0..100).map(|_| TcpStream::connect(&http).unwrap()).collect();
    let follow = |_| open(&http, "GET /api/v1/logs/default/follow", &[], &[]).unwrap();
    let followers: Vec<_> = (0..32).map(follow).collect();
    assert!(followers.iter().all(|head| head.status == 200));
    let refusal = std::io::read_to_string(TcpStream::connect(&http).unwrap()).unwrap();
    assert!(refusal.starts_with("HTTP/1.1 429") && refusal.contains("overloaded"), "{refusal}");
    let source = [("accept", "text/event-stream"), ("cache-control", "no-cache")];
    let [plain, source] = [&source[..1], &source].map(|headers| {
        try_request(&http, "GET /api/v1/logs/default/follow", headers, &[]).unwrap()
    });
    assert_eq!((plain.status, plain.header("retry-after")), (429, Some("1")));
    assert!(source.status == 200 && source.body.starts_with(b"retry: 1000\nevent: error"));
}

#[test]
fn the_packaged_settings_start_a_node_that_tells_systemd() {
    let (mut cluster, folder) = (Cluster::formatted(1), tempfile::tempdir().unwrap());
    let (http, path) = (free_address(), folder.path().join("notify"));
    let systemd = UnixDatagram::bind(&path).unwrap();
    systemd.set_read_timeout(Some(harness::TEST_TIMEOUT)).unwrap();
    let command = || {
        let mut command = loggos();
        command.env("LOGGOS_CONFIG", "packaging/loggos.toml").env("LOGGOS_HTTP", &http);
        command.env("NOTIFY_SOCKET", &path);
        command
    };
    cluster.spawn(0, command(), &[]);
    let mut told = [0; 7];
    assert_eq!((systemd.recv(&mut told).unwrap(), &told), (7, b"READY=1"));
    wait_until_ready(&http);
    let check = |data| command().args(["serve", "--check", "--data"]).arg(data).output().unwrap();
    let listing = String::from_utf8(check(cluster.nodes[0].data.as_path()).stdout).unwrap();
    assert!(listing.contains(&format!("http = \"{http}\"")), "{listing}");
    assert_eq!(check(folder.path()).status.code(), Some(2));
}
