//! A subscriber of any API either resumes without a gap, or gets an error.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::Stdio;

use loggos_client::{ClientError, Position, RefuseReason};
use serde_json::{Value, json};

use crate::harness::http::{
    Gateways, get, open, send, start_cluster, try_request, wait_until_ready,
};
use crate::harness::{self, Cluster, KillOnDrop, free_address, loggos, secure, wait_for};

const FOLLOW: &str = "/api/v1/logs/orders/follow?from=tail";
const RECORDS: &str = "/api/v1/logs/orders/records";
const WATCH: &str = "/api/v1/consensus/watch?prefix=";
const ACCEPT: (&str, &str) = ("accept", "text/event-stream");
const NO_CACHE: (&str, &str) = ("cache-control", "no-cache");
const BASIN: (&str, &str) = ("s2-basin", "of-tests");

/// Tracks event ids as a browser does.
struct EventSource {
    path: &'static str,
    last_id: String,
    body: Option<BufReader<TcpStream>>,
}

impl EventSource {
    /// Connects, and reads up to the first cursor.
    fn start(http: &str, path: &'static str) -> EventSource {
        let mut source = EventSource { path, last_id: String::new(), body: None };
        source.reconnect(http).expect("the stream opens");
        // S2's streams begin with a ping.
        if path.starts_with("/v1/") {
            source.next();
        }
        source.read_cursor();
        source
    }

    /// Fails with the status and the body of the response.
    fn reconnect(&mut self, http: &str) -> Result<(), (u16, Value)> {
        let headers = [ACCEPT, NO_CACHE, ("last-event-id", &self.last_id), BASIN];
        let headers = Vec::from_iter(headers.into_iter().filter(|(_, value)| !value.is_empty()));
        let head = open(http, &format!("GET {}", self.path), &headers, &[]).expect("it answers");
        if head.status != 200 {
            return Err((head.status, serde_json::from_reader(head.body).expect("JSON")));
        }
        self.body = Some(head.body);
        Ok(())
    }

    #[track_caller]
    fn assert_gone(&mut self, http: &str, code: &str) {
        let (status, body) = self.reconnect(http).expect_err("it must not resume");
        assert_eq!((status, &body["error"]["code"]), (410, &json!(code)));
    }

    /// Reads one line, and returns its data if it has any.
    fn read_line(&mut self) -> Option<Value> {
        let line = self.body.as_mut().unwrap().lines().next().expect("the stream goes on").unwrap();
        if let Some(id) = line.strip_prefix("id: ") {
            self.last_id = id.to_owned();
        }
        line.strip_prefix("data: ").map(|data| serde_json::from_str(data).expect("JSON"))
    }

    fn read_cursor(&mut self) {
        while !self.last_id.contains(':') {
            assert_eq!(self.read_line(), None);
        }
    }

    /// The data of the next event.
    fn next(&mut self) -> Value {
        let data = wait_for("an event", || self.read_line());
        self.read_cursor();
        data
    }
}

/// A command that prints changes until it fails.
struct Subscriber(KillOnDrop);

impl Subscriber {
    /// Returns once the command has printed a line.
    fn start(cluster: &Cluster, line: &str) -> Subscriber {
        let mut command = loggos();
        command.args(line.split(' ')).args(["--target", &cluster.targets(), "--timeout", "60"]);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        assert!(BufReader::new(child.stdout.as_mut().unwrap()).lines().next().is_some());
        Subscriber(KillOnDrop(child))
    }

    #[track_caller]
    fn assert_fails(mut self, cause: &str) {
        let KillOnDrop(child) = &mut self.0;
        let status = wait_for("the command fails", || child.try_wait().unwrap());
        let message = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
        assert!(!status.success() && message.contains(cause), "{status}: {message}");
    }
}

fn run(cluster: &Cluster, lines: &[&str]) {
    for line in lines {
        cluster.command(line).expect(line);
    }
}

/// Appends the value to the log `orders`, and puts it into the key `k`.
fn write(http: &str, value: &str) {
    send(http, &format!("POST {RECORDS}"), &json!({"records": [{"value": value}]})).ok();
    send(http, "POST /api/v1/consensus/propose", &json!({"key": "k", "value": value})).ok();
}

/// The same path, on the condition that its current timeline lasts.
fn pinned(http: &str, path: &str) -> String {
    let timeline = get(http, path).header("loggos-timeline").expect(path).to_owned();
    let pinned = format!("{path}&if_timeline={timeline}");
    get(http, &pinned).ok();
    pinned
}

#[test]
fn subscribers_resume_until_their_log_is_trimmed_or_replaced() {
    let Gateways { cluster, http, .. } = &Gateways::start(&[]);
    run(cluster, &["log create orders"]);
    let [mut log, mut slow, mut keys, mut idle] =
        [FOLLOW, FOLLOW, WATCH, WATCH].map(|path| EventSource::start(http, path));
    for value in ["first", "second"] {
        write(http, value);
        log.reconnect(http).and(keys.reconnect(http)).unwrap();
        assert_eq!([&log.next()["value"], &keys.next()[0]["value"]], [value; 2]);
    }
    let beyond = get(http, &format!("{RECORDS}?from=1000")).ok();
    assert_eq!(beyond, json!({"next": 1000, "tail": 2, "records": []}));
    run(cluster, &["trim --log orders --before 1", "kv compact 3"]);
    slow.assert_gone(http, "trimmed");
    idle.assert_gone(http, "compacted");

    let command = Subscriber::start(cluster, "read --follow --log orders");
    let page = pinned(http, &format!("{RECORDS}?from=2"));
    let (address, path) = (http.clone(), format!("{page}&wait_ms=60000"));
    let poll = harness::spawn(move || get(&address, &path).status);
    try_request(http, "DELETE /api/v1/logs/orders", &[], &[]).unwrap();
    run(cluster, &["log create orders"]);
    (0..3).for_each(|_| write(http, "other"));
    assert_eq!(log.next()["error"]["code"], "no_such_log");
    log.assert_gone(http, "timeline_changed");
    assert_eq!(get(http, &page).json()["error"]["code"], "timeline_changed");
    assert!(matches!(poll.join().unwrap(), 404 | 410));
    command.assert_fails("no log");
}

#[test]
fn no_subscriber_resumes_after_a_restore() {
    let Gateways { mut cluster, http, .. } = Gateways::start(&[]);
    let set = cluster.dir.path().join("set").display().to_string();
    run(&cluster, &["log create orders", "kv put k kept", &format!("backup --to {set}")]);
    write(&http, "lost");
    cluster.client().append(&["lost"]).unwrap();
    let sources = [FOLLOW, WATCH].map(|path| EventSource::start(&http, path));
    let pages =
        ["logs/orders/records?from=1", "log/entries?start_index=1", "consensus/range?revision=3"]
            .map(|path| pinned(&http, &format!("/api/v1/{path}")));
    let commands = ["read --follow --log orders", "kv watch k --from 2"]
        .map(|of| Subscriber::start(&cluster, of));
    let mut follower = cluster.client().follow(Position(0));
    follower.next().unwrap();

    cluster.kill_node(0);
    let mut restored = Cluster::formatted_at(vec![(cluster.targets(), None)]);
    restored.start_node_with(0, &["--http", &http]);
    wait_until_ready(&http);
    run(&restored, &[&format!("restore --from {set}")]);
    (0..2).for_each(|_| write(&http, "other"));
    restored.client().append(&["other"; 2]).unwrap();
    for mut source in sources {
        source.assert_gone(&http, "timeline_changed");
    }
    for page in pages {
        assert_eq!(get(&http, &page).json()["error"]["code"], "timeline_changed", "{page}");
    }
    commands.into_iter().for_each(|command| command.assert_fails("positions may have gone back"));
    let error = follower.next().unwrap_err();
    assert!(matches!(error, ClientError::Refused { reason: RefuseReason::OtherCluster, .. }));
}

#[test]
fn other_readers_of_events_get_only_numbers_as_ids() {
    let Gateways { cluster, http, .. } = &Gateways::start(&[]);
    cluster.client().append(&["a", "b"]).unwrap();
    let head = open(http, "GET /api/v1/logs/default/follow?from=0", &[ACCEPT], &[]).unwrap();
    let ids = head.body.lines().map(Result::unwrap).filter(|line| line.starts_with("id:"));
    assert_eq!(Vec::from_iter(ids.take(2)), ["id: 0", "id: 1"]);
}

#[test]
fn separate_gateway_moves_on_to_the_cluster_that_replaces_its_own() {
    secure::choose(None);
    let mut cluster = Cluster::start(1);
    run(&cluster, &["log create orders"]);
    let http = free_address();
    let line = ["gateway", "--target", &cluster.targets(), "--http", &http];
    let _gateway = KillOnDrop(loggos().args(line).spawn().unwrap());
    wait_until_ready(&http);
    write(&http, "lost");
    let sources = [FOLLOW, WATCH].map(|path| EventSource::start(&http, path));

    cluster.kill_node(0);
    let mut next = Cluster::formatted_at(vec![(cluster.targets(), None)]);
    next.start_node(0);
    // Another log gets the number that the gateway remembers for `orders`.
    run(&next, &["log create other", "log create orders"]);
    wait_for("the gateway serves it", || {
        try_request(&http, &format!("GET {RECORDS}"), &[], &[]).ok().filter(|of| of.status == 200)
    });
    write(&http, "new");
    assert_eq!(get(&http, "/api/v1/logs/other/records").ok()["tail"], 0);
    for mut source in sources {
        source.assert_gone(&http, "timeline_changed");
    }
}

#[test]
fn separate_gateway_moves_on_to_the_survivor_of_a_recovery() {
    secure::choose(None);
    let mut cluster = Cluster::start(2);
    run(&cluster, &["log create orders"]);
    let http = free_address();
    let line = ["gateway", "--target", &cluster.nodes[0].address, "--http", &http];
    let _gateway = KillOnDrop(loggos().args(line).spawn().unwrap());
    wait_until_ready(&http);
    write(&http, "kept");

    (0..2).for_each(|index| cluster.kill_node(index));
    let data = cluster.nodes[0].data.to_str().unwrap();
    assert!(harness::run(&["recover", "--data", data, "--abandon-members", "2"]).status.success());
    cluster.start_node(0);
    wait_for("the gateway serves the survivor", || {
        try_request(&http, &format!("GET {RECORDS}"), &[], &[]).ok().filter(|of| of.status == 200)
    });
}

#[test]
fn event_streams_start_without_a_quorum() {
    secure::choose(None);
    let (mut cluster, http) = start_cluster();
    run(&cluster, &["log create orders"]);
    write(&http[0], "before");
    cluster.wait_until_equal();
    (1..3).for_each(|index| cluster.kill_node(index));
    let starting = [FOLLOW, WATCH].map(|path| {
        let http = http[0].clone();
        harness::spawn(move || EventSource::start(&http, path))
    });
    let [mut log, mut keys] = starting.map(|thread| thread.join().unwrap());
    cluster.start_node(1);
    wait_until_ready(&http[0]);
    write(&http[0], "after");
    assert_eq!([&log.next()["value"], &keys.next()[0]["value"]], ["after"; 2]);
}

#[test]
fn a_temporary_error_does_not_close_an_event_source() {
    secure::choose(None);
    let mut cluster = Cluster::blank(1);
    let http = free_address();
    cluster.start_node_with(0, &["--http", &http]);
    wait_for("it listens", || try_request(&http, "GET /healthz", &[], &[]).ok());
    for path in [FOLLOW, WATCH] {
        let ask = |headers| try_request(&http, &format!("GET {path}"), headers, &[]).unwrap();
        assert_eq!([ask(&[]).status, ask(&[ACCEPT]).status], [503; 2]);
        let reply = ask(&[ACCEPT, NO_CACHE]);
        assert_eq!((reply.status, reply.header("content-type")), (200, Some(ACCEPT.1)));
        assert!(reply.body.starts_with(b"retry: 1000\nevent: error\ndata: {\"error\""));
    }
}

#[test]
fn s2_events_resume_where_they_started_and_not_in_a_new_stream() {
    let Gateways { http, .. } = &Gateways::start(&[]);
    let s2 = |request: &str, body: &str| {
        let headers = [("content-type", "application/json"), BASIN];
        try_request(http, request, &headers, body.as_bytes()).unwrap()
    };
    s2("PUT /v1/basins/of-tests", "{}").ok();
    s2("PUT /v1/streams/s", "{}").ok();
    let [_, mut source] = [0, 1].map(|seq_num| {
        let mut source = EventSource::start(http, "/v1/streams/s/records?tail_offset=0&clamp=true");
        s2("POST /v1/streams/s/records", r#"{"records":[{}]}"#).ok();
        source.reconnect(http).unwrap();
        assert_eq!(source.next()["records"][0]["seq_num"], seq_num);
        source
    });
    let tail = s2("GET /v1/streams/s/records/tail", "");
    let timeline = tail.header("loggos-timeline").unwrap();
    let read = format!("GET /v1/streams/s/records?seq_num=0&if_timeline={timeline}");
    s2(&read, "").ok();
    s2("DELETE /v1/streams/s", "");
    s2("PUT /v1/streams/s", "{}").ok();
    s2("POST /v1/streams/s/records", r#"{"records":[{}]}"#).ok();
    assert_eq!(source.reconnect(http).unwrap_err().0, 416);
    s2("POST /v1/streams/s/records", r#"{"records":[{},{}]}"#).ok();
    assert_eq!(source.reconnect(http).unwrap_err().1["code"], "stream_not_found");
    assert_eq!(s2(&read, "").json()["code"], "stream_not_found");
}
