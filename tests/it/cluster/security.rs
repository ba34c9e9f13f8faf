//! Real clusters with TLS and access tokens: operator procedures and unauthorized access attempts.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::{ClientError, ClientOptions, ErrorCode, LogId, ReadLevel, Secret};
use serde_json::{Value, json};

use crate::harness;
use crate::harness::history::History;
use crate::harness::secure::{self, Keys};
use crate::harness::{
    Cluster, TEST_TIMEOUT, check_cluster, free_address, free_ports, http, loggos, run, scratch_dir,
    wait_for, writer,
};

/// A running cluster that requires TLS and tokens. Commands of this thread show the root token.
pub(super) fn secure_cluster(
    count: usize,
    format_flags: &[&str],
) -> (Cluster, Keys, tempfile::TempDir) {
    let folder = scratch_dir();
    let keys = Keys::make(folder.path().join("keys"), "test", count as u16);
    secure::choose(Some(&keys));
    let cluster = Cluster::start_with(count, format_flags, &["--require-auth"]);
    cluster.wait_for_leader();
    (cluster, keys, folder)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

/// Runs a command against the cluster, with this token or else the root token.
fn command(cluster: &Cluster, token: Option<&str>, line: &str) -> Output {
    let mut command = loggos();
    if let Some(token) = token {
        command.env_remove("LOGGOS_TOKEN_FILE").env("LOGGOS_TOKEN", token);
    }
    command.args(line.split(' ')).args(["--target", &cluster.targets()]).stdin(Stdio::null());
    command.output().expect("it starts")
}

#[track_caller]
fn succeeds(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout)
}

#[track_caller]
fn fails(output: Output, exit: i32, words: &str) {
    assert!(
        output.status.code() == Some(exit) && text(&output.stderr).contains(words),
        "{output:?}"
    );
}

fn audit(cluster: &Cluster) -> Vec<String> {
    let entry = |line: &str| {
        let entry: Value = serde_json::from_str(line).expect("it is JSON");
        ["by", "action", "subject"].map(|field| entry[field].as_str().expect("a text")).join(" ")
    };
    succeeds(command(cluster, None, "audit --json")).lines().map(entry).collect()
}

#[test]
fn a_token_holds_its_scope_until_it_is_revoked() {
    let (mut cluster, keys, _folder) = secure_cluster(3, &["--groups", "2"]);
    succeeds(command(&cluster, None, "log create payroll"));
    let shop = succeeds(command(
        &cluster,
        None,
        "token create shop --allow append,read,manage --log shop/*",
    ));
    fails(command(&cluster, None, "token create shop"), 3, "has this name");
    let append = format!("append --file {} --log", keys.file("ca.pem"));
    for log in ["shop/a", "shop/b", "shop/c"] {
        succeeds(command(&cluster, Some(&shop), &format!("log create {log}")));
        assert_eq!(succeeds(command(&cluster, Some(&shop), &format!("{append} {log}"))), "0");
    }
    for line in [
        &format!("{append} payroll"),
        "read --log payroll",
        "read",
        "log create other",
        "trim --log shop/a --before 1",
        "token create more",
        "token list",
        "audit",
        "member remove 3",
    ] {
        fails(command(&cluster, Some(&shop), line), 3, "may not");
    }
    // This log needs no look-up, so the append is refused in its slot.
    fails(command(&cluster, Some(&shop), &format!("{append} default")), 3, "does not permit");
    let listed = succeeds(command(&cluster, Some(&shop), "log list"));
    assert!(listed.contains("shop/c") && !listed.contains("payroll"), "{listed}");

    cluster.kill_and_restart_all();
    let options = ClientOptions { token: Secret::new(&shop), ..keys.options() };
    let client = wait_for("the token is known again", || {
        Client::connect(cluster.addresses(), options.clone()).ok()
    });
    let denied = client.tail(ReadLevel::ReadIndex);
    assert!(
        matches!(denied, Err(ClientError::Server { code: ErrorCode::Denied, .. })),
        "{denied:?}"
    );
    wait_for("every group serves", || {
        command(&cluster, None, "log list").status.success().then_some(())
    });
    let mut follower = loggos();
    follower
        .env_remove("LOGGOS_TOKEN_FILE")
        .env("LOGGOS_TOKEN", &shop)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let line = format!("read --follow --log shop/a --target {}", cluster.targets());
    let mut follower = follower.args(line.split(' ')).spawn().expect("it starts");
    follower.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it follows");

    succeeds(command(&cluster, None, "token revoke shop"));
    fails(follower.wait_with_output().expect("it ends"), 3, "revoked");
    fails(command(&cluster, Some(&shop), "tail --log shop/a"), 2, "revoked");
    fails(command(&cluster, None, "token revoke shop"), 3, "there is no token");

    let entries = audit(&cluster);
    for entry in ["root create-token shop", "shop create-log shop/b", "root revoke-token shop"] {
        assert!(entries.iter().any(|found| found == entry), "{entry}: {entries:?}");
    }
    assert!(!entries.iter().any(|entry| entry.contains("other")), "{entries:?}");
    let shown = ["status --json", "token list --json", "audit"]
        .map(|line| succeeds(command(&cluster, None, line)));
    for said in cluster.nodes.iter().map(|node| node.log()).chain(shown) {
        assert!(!said.contains(&shop) && !said.contains(keys.root().expose()), "{said}");
    }
}

/// Sends the bytes, and returns what comes until the node hangs up.
fn answer_to(address: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).expect("the node listens");
    stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("it is set");
    // It may hang up before it has read all, and then resets the connection.
    drop(stream.write_all(bytes));
    let mut answer = Vec::new();
    let ended = stream.read_to_end(&mut answer);
    assert!(
        ended.is_ok()
            || ended.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset)
    );
    answer
}

#[test]
fn strangers_are_refused_in_words() {
    let (mut cluster, keys, folder) = secure_cluster(1, &[]);
    cluster.kill_node(0);
    cluster.start_node_with(0, &["--tls-verify-clients"]);
    let foreign = Keys::make(folder.path().join("foreign"), "test", 0);
    foreign.cert(&["client", "good"]);
    keys.cert(&["client", "good"]);
    keys.cert(&["client", "old", "--valid-from", "3d", "--days", "1"]);
    keys.cert(&["client", "early", "--valid-from", "2999-01-01T00:00:00Z"]);
    let tail = |of: &Keys, name: &str| {
        let files = ["pem", "key"].map(|kind| of.file(&format!("client-{name}.{kind}")));
        format!("tail --tls-cert {} --tls-key {}", files[0], files[1])
    };
    let good = tail(&keys, "good");
    wait_for("it serves", || command(&cluster, None, &good).status.success().then_some(()));

    fails(command(&cluster, None, "tail"), 2, "needs a certificate");
    fails(command(&cluster, None, &tail(&foreign, "good")), 2, "does not trust");
    fails(command(&cluster, None, &tail(&keys, "old")), 2, "expired");
    fails(command(&cluster, None, &tail(&keys, "early")), 2, "not yet valid");
    let wrong_ca = format!("{good} --tls-ca {}", foreign.file("ca.pem"));
    fails(command(&cluster, None, &wrong_ca), 2, "not issued by a trusted");
    fails(command(&cluster, Some(foreign.root().expose()), &good), 2, "is not known");
    fails(command(&cluster, Some(""), &good), 2, "requires an access token");
    secure::choose(None);
    fails(command(&cluster, Some(keys.root().expose()), "tail"), 2, "only TLS");
    secure::choose(Some(&keys));

    let address = &cluster.nodes[0].address;
    // A ClientHello of TLS 1.2, with one cipher suite and one kind of signature.
    let body = [&[3, 3][..], &[7; 32], &[0, 0, 2, 0xc0, 0x2b, 1, 0, 0, 8, 0, 13, 0, 4, 0, 2, 4, 3]]
        .concat();
    let old = [&[22, 3, 1, 0, body.len() as u8 + 4, 1, 0, 0, body.len() as u8][..], &body].concat();
    assert_eq!(answer_to(address, &old)[5..], [2, 70], "the alert `protocol_version`");
    for first in [22, 23, b'G', 0] {
        assert!(answer_to(address, &vec![first; 1 << 20]).len() < 1024);
    }
    let half_open = (0..500).map(|_| {
        let mut stream = TcpStream::connect(address).expect("the node listens");
        stream.write_all(&old[..20]).expect("it has room");
        stream
    });
    let _half_open: Vec<TcpStream> = half_open.collect();
    let status = succeeds(command(&cluster, None, &good.replacen("tail", "status --json", 1)));
    let status: Value = serde_json::from_str(&status).expect("it is JSON");
    let count = |name: &str| status["nodes"][0]["status"]["security"][name].as_u64();
    assert!(
        count("tls_failures") >= Some(5) && count("authentication_failures") >= Some(4),
        "{status}"
    );
}

#[test]
fn certificates_and_their_authority_are_replaced_under_load() {
    let (mut cluster, keys, folder) = secure_cluster(3, &[]);
    let (history, stop) = (Arc::new(History::default()), Arc::new(AtomicBool::new(false)));
    let writing = writer(0, cluster.client(), history.clone(), stop.clone());
    let connected = |cluster: &Cluster| {
        Vec::from_iter(cluster.nodes.iter().map(|node| node.log().matches("connected").count()))
    };
    cluster.wait_for_leader();
    let before = connected(&cluster);
    let warning = |cluster: &Cluster, index: usize| {
        cluster.nodes[index].status()?.resources.certificate?.warning
    };

    std::fs::copy(keys.file("node-2.pem"), keys.file("node-1.pem")).expect("it is ours");
    cluster.nodes[0].wait_for_log("previous ones stay in use");
    assert_eq!(
        cluster.nodes[0].status().map(|status| status.node),
        Some(1),
        "the old certificate serves"
    );

    let next = Keys::make(folder.path().join("next"), "test", 0);
    let both =
        [&keys, &next].map(|of| std::fs::read_to_string(of.file("ca.pem")).expect("it is there"));
    std::fs::write(keys.file("ca.pem"), both.concat()).expect("it is ours");
    for id in 1..=3 {
        next.cert(&["node", &id.to_string(), "--days", "9"]);
        for name in ["pem", "key"].map(|kind| format!("node-{id}.{kind}")) {
            std::fs::rename(next.file(&name), keys.file(&name)).expect("it is ours");
        }
        let said = wait_for("the new one is in use", || warning(&cluster, id - 1));
        assert!(
            said.contains(&format!("node-{id}.pem expires on 2")) && said.contains("replace it"),
            "{said}"
        );
    }
    std::fs::write(keys.file("ca.pem"), &both[1]).expect("it is ours");
    assert!(succeeds(command(&cluster, None, "status")).contains("node-3.pem expires on"));
    assert!(cluster.nodes[2].log().contains("node-3.pem expires on"));
    // The first look may have come before all members were connected.
    assert!(connected(&cluster).iter().zip(before).all(|(now, before)| *now <= before.max(4)));

    stop.store(true, Ordering::Relaxed);
    writing.join().expect("no append fails");
    cluster.kill_node(1);
    cluster.start_node(1);
    check_cluster(&cluster, &history);
}

#[test]
fn tls_and_tokens_are_turned_on_without_a_pause() {
    let folder = scratch_dir();
    let keys = Keys::make(folder.path().join("keys"), "test", 3);
    let mut cluster = Cluster::start(3);
    // A process that does not answer yet may have no handler for the signal.
    cluster.wait_until_equal();
    let (history, mut client) = (Arc::new(History::default()), cluster.client());
    let root = format!("--root-token-file={}", keys.file("root.token"));
    let steps: [&[&str]; 4] =
        [&["--tls-mode=allow"], &["--tls-mode=prefer"], &[&root, "--allow-anonymous"], &[&root]];
    for (name, step) in steps.into_iter().enumerate() {
        let stop = Arc::new(AtomicBool::new(false));
        let writing = writer(name, client.clone(), history.clone(), stop.clone());
        for index in 0..3 {
            cluster.nodes[index].terminate();
            assert!(cluster.nodes[index].wait().success());
            let flags = keys.tls_flags(index as u16 + 1);
            cluster.start_node_with(
                index,
                &Vec::from_iter(flags.iter().map(String::as_str).chain(step.iter().copied())),
            );
            let tail = client.tail(ReadLevel::ReadIndex).expect("the others serve").0;
            wait_for("it is sent new records", || {
                let status = client.status_of(&cluster.nodes[index].address).ok()?;
                (status.tail > tail).then_some(())
            });
        }
        stop.store(true, Ordering::Relaxed);
        writing.join().expect("no append fails");
        // Clients change once every node allows it.
        let token = step.contains(&root.as_str()).then(|| keys.root());
        let options = ClientOptions { token, ..keys.options() };
        client = Client::connect(cluster.addresses(), options).expect("TLS is spoken");
    }
    fails(command(&cluster, None, "tail"), 2, "only TLS");
    secure::choose(Some(&keys));
    check_cluster(&cluster, &history);
}

#[test]
fn an_open_port_is_refused_unless_it_is_wanted() {
    let mut cluster = Cluster::formatted(1);
    let (data, port) = (cluster.nodes[0].data.display().to_string(), free_ports(1)[0]);
    let check = |flags: &str| {
        run(&Vec::from_iter(format!("serve --check --data {data} {flags}").split_whitespace()))
    };
    assert_eq!(text(&check("").stderr), "");
    for flag in ["--listen", "--http"] {
        fails(check(&format!("{flag} 0.0.0.0:{port}")), 2, "does not require TLS or tokens");
        let warned = text(&check(&format!("{flag} 0.0.0.0:{port} --insecure")).stderr);
        assert!(
            warned.contains("does not require TLS or tokens") && warned.lines().count() == 1,
            "{warned}"
        );
    }
    fails(check("--require-auth"), 2, "would not require TLS or tokens");
    let keys = Keys::make(cluster.dir.path().join("keys"), "test", 2);
    fails(
        check(&format!("--require-auth {}", keys.tls_flags(1).join(" "))),
        2,
        "would not require tokens",
    );
    fails(
        check(&keys.tls_flags(2).join(" ")),
        2,
        "names loggos://test/node/2, not loggos://test/node/1",
    );
    keys.cert(&["node", "1", "--valid-from", "2020-01-01T00:00:00Z", "--days", "1"]);
    fails(
        check(&keys.tls_flags(1).join(" ")),
        2,
        "node-1.pem: the certificate has expired on 2020-01-02",
    );
    std::fs::write(keys.file("root.token"), "password").expect("it is ours");
    fails(check(&format!("--root-token-file {}", keys.file("root.token"))), 2, "at least 32");
    fails(run(&["cert", "ca", "--cluster", "test", "--dir", &keys.file("")]), 2, "exists");

    cluster.start_node_with(0, &["--limit-connections", "1"]);
    wait_for("it listens", || TcpStream::connect(&cluster.nodes[0].address).ok());
    let (_held, first) = harness::handshake(&cluster.nodes[0].address, 0);
    assert!(first.is_ok() && harness::handshake(&cluster.nodes[0].address, 0).1.is_err());
}

/// A node's gateway that asks for tokens, and takes plain text.
struct Gateway {
    cluster: Cluster,
    address: String,
    root: String,
}

impl Gateway {
    fn start() -> Gateway {
        let mut cluster = Cluster::formatted(1);
        let keys = Keys::make(cluster.dir.path().join("keys"), "test", 0);
        let address = free_address();
        cluster.start_node_with(
            0,
            &["--http", &address, "--root-token-file", &keys.file("root.token")],
        );
        let ready =
            || http::open(&address, "GET /readyz", &[], b"").ok().filter(|head| head.status == 200);
        wait_for("it is ready", ready);
        Gateway { cluster, address, root: keys.root().expose().to_owned() }
    }

    fn open(&self, token: &str, request: &str, body: &Value, accept: &str) -> http::Head {
        let bearer = format!("Bearer {token}");
        let headers = [
            ("authorization", &*bearer),
            ("content-type", "application/json"),
            ("accept", accept),
            ("s2-basin", "team-orders"),
        ];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        http::open(&self.address, request, &headers, body.as_bytes()).expect("it answers")
    }

    #[track_caller]
    fn expect(&self, status: u16, token: &str, request: &str, body: Value) -> Value {
        let head = self.open(token, request, &body, "application/json");
        let text = std::io::read_to_string(head.body).expect("it is text");
        assert_eq!(head.status, status, "{request}: {text}");
        serde_json::from_str(&text).unwrap_or(Value::String(text))
    }

    fn run(&self, line: &str) -> String {
        succeeds(command(&self.cluster, Some(&self.root), line))
    }
}

#[test]
fn http_asks_for_the_same_tokens() {
    let gateway = Gateway::start();
    let (root, none) = (&*gateway.root, || Value::Null);
    let shop = &*gateway.run("token create shop --allow append,read,manage --log shop-*");
    let watcher = &*gateway.run("token create watcher");
    for path in
        ["/", "/metrics", "/api/v1/cluster/status", "/api/v1/logs", "/v1/basins", "/nothing"]
    {
        gateway.expect(401, "guess", &format!("GET {path}"), none());
    }
    gateway.expect(200, "guess", "GET /healthz", none());
    let metrics = gateway.expect(200, watcher, "GET /metrics", none()).to_string();
    assert!(metrics.contains("loggos_http_authentication_failures_total 6"), "{metrics}");
    let records = || json!({"records": [{"value": "x"}]});
    gateway.expect(201, shop, "POST /api/v1/logs", json!({"name": "shop-a"}));
    gateway.expect(200, shop, "POST /api/v1/logs/shop-a/records", records());
    gateway.expect(403, watcher, "GET /api/v1/logs/shop-a/records", none());
    gateway.expect(403, shop, "POST /api/v1/logs/default/records", records());
    gateway.expect(403, shop, "GET /api/v1/log/entries", none());
    gateway.expect(403, shop, "POST /api/v1/cluster/remove-node", json!({"node": 1}));
    gateway.expect(403, shop, "PUT /v1/basins/team-orders", json!({}));

    let events = gateway.open(shop, "GET /api/v1/logs/shop-a/follow", &none(), "text/event-stream");
    gateway.run("token revoke shop");
    gateway.expect(
        200,
        root,
        "POST /api/v1/logs/shop-a/records",
        json!({"records": [{"value": "later"}]}),
    );
    let events = std::io::read_to_string(events.body).expect("it ends");
    assert!(events.contains("unauthenticated") && !events.contains("later"), "{events}");
    gateway.expect(401, shop, "GET /api/v1/logs/shop-a/tail", none());
}

#[test]
fn rules_are_granted_and_withdrawn_while_a_token_is_in_use() {
    let gateway = Gateway::start();
    let (root, none) = (&*gateway.root, || Value::Null);
    let shop = &*gateway.run("token create shop --rule append:out");
    let records = |value| json!({"records": [{"value": value}]});
    for log in ["in", "out"] {
        gateway.run(&format!("log create {log}"));
    }
    gateway.expect(200, root, "POST /api/v1/logs/in/records", records("early"));
    gateway.expect(403, shop, "GET /api/v1/logs/in/records", none());
    gateway.run("token grant shop read:in trim:in");
    gateway.expect(200, shop, "GET /api/v1/logs/in/records", none());
    gateway.expect(200, shop, "POST /api/v1/logs/out/records", records("x"));
    gateway.expect(403, shop, "POST /api/v1/logs/in/records", records("x"));
    gateway.expect(403, shop, "GET /api/v1/logs/out/records", none());
    // The right to append to another log does not let a trim raise this one's fence.
    fails(command(&gateway.cluster, Some(shop), "trim --log in --before 0 --fence 9"), 3, "fence");

    let mut follower = loggos();
    follower.env_remove("LOGGOS_TOKEN_FILE").env("LOGGOS_TOKEN", shop);
    let line = format!("read --follow --log in --target {}", gateway.cluster.targets());
    follower.args(line.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut follower = follower.spawn().expect("it starts");
    follower.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it follows");
    let events = gateway.open(shop, "GET /api/v1/logs/in/follow", &none(), "text/event-stream");
    gateway.run("token withdraw shop read:in");
    gateway.expect(200, root, "POST /api/v1/logs/in/records", records("later"));
    let followed = follower.wait_with_output().expect("it ends");
    assert!(!text(&followed.stdout).contains("later"), "{followed:?}");
    fails(followed, 3, "may not read");
    let events = std::io::read_to_string(events.body).expect("it ends");
    assert!(!events.contains("later"), "{events}");
    gateway.expect(200, shop, "POST /api/v1/logs/out/records", records("y"));

    // The session of a client outlasts a time in which its token may not append at all.
    let options = ClientOptions { token: Secret::new(shop), ..ClientOptions::default() };
    let client = Client::connect(gateway.cluster.addresses(), options).expect("it is known");
    let out = client.find_log("out", ReadLevel::ReadIndex).expect("it leads").expect("it exists");
    let append = || client.of_log(LogId(out.log)).append(&["z"]).map(|done| done.first.0);
    assert_eq!(append().ok(), Some(2));
    gateway.run("token withdraw shop append:out");
    assert!(append().is_err_and(|error| error.had_no_effect()));
    gateway.run("token grant shop append:out");
    assert_eq!(append().ok(), Some(3));

    for (token, line, exit, words) in [
        (root, "token withdraw shop read:in", 3, "did not have"),
        (root, "token grant nobody read:in", 3, "token"),
        (root, "token grant shop write:in", 2, "must begin with append"),
        (shop, "token grant shop read:in", 3, "may not"),
    ] {
        fails(command(&gateway.cluster, Some(token), line), exit, words);
    }
    assert!(gateway.run("audit").contains("withdraw  shop"));
}

#[test]
fn a_replica_that_has_missed_a_grant_neither_denies_an_append_nor_ends_its_session() {
    let (mut cluster, keys, _folder) = secure_cluster(3, &[]);
    let shop = succeeds(command(&cluster, None, "token create shop --rule read:default"));
    cluster.store_chosen_watermark();
    cluster.kill_node(2);
    succeeds(command(&cluster, None, "token grant shop append:default"));
    let token = Secret::new(&shop);
    let options = ClientOptions { token, operation_timeout: TEST_TIMEOUT, ..keys.options() };
    let client = Client::connect(cluster.addresses(), options.clone()).expect("it is known");
    let before = client.append(&["before"]).expect("it is permitted").first;

    (0..2).for_each(|node| cluster.kill_node(node));
    cluster.start_node(2);
    let newcomer = wait_for("the stale node knows the token", || {
        Client::connect(cluster.addresses(), options.clone()).ok()
    });
    let mut positions = std::thread::scope(|scope| {
        let appends = [&client, &newcomer].map(|of| scope.spawn(|| of.append(&["during"])));
        // Both clients get time to ask the stale node while it is alone.
        std::thread::sleep(Duration::from_secs(2));
        cluster.start_node(0);
        appends.map(|append| append.join().unwrap().expect("it is permitted").first)
    });
    positions.sort();
    assert_eq!(positions, [before.plus(1), before.plus(2)]);
}

#[test]
fn s2_tokens_have_scopes_and_prefixes() {
    let gateway = Gateway::start();
    let (root, none) = (&*gateway.root, || Value::Null);
    let team = &*gateway.run("token create team --allow manage --basin team-*");
    gateway.expect(201, team, "PUT /v1/basins/team-orders", json!({}));
    gateway.expect(201, team, "PUT /v1/streams/theirs", json!({}));
    gateway.expect(403, team, "PUT /v1/basins/other-orders", json!({}));
    let issue = |status, by: &str, id: &str, prefix: &str, ops: &[&str]| {
        let scope = json!({
            "basins": {"exact": "team-orders"}, "streams": {"prefix": prefix},
            "access_tokens": {"prefix": "ann"}, "ops": ops,
        });
        let body = json!({"id": id, "auto_prefix_streams": true, "scope": scope});
        gateway.expect(status, by, "POST /v1/access-tokens", body)["access_token"]
            .as_str()
            .map(str::to_owned)
    };
    let ops = [
        "create-stream",
        "list-streams",
        "append",
        "read",
        "issue-access-token",
        "revoke-access-token",
    ];
    let ann = &*issue(201, root, "ann", "ann/", &ops).expect("it is issued");
    issue(409, root, "ann", "ann/", &ops);
    issue(403, ann, "ann-wide", "a", &["read"]);
    issue(403, ann, "ann-trims", "ann/", &["trim"]);
    issue(403, ann, "bob", "ann/", &["read"]);
    let reader = &*issue(201, ann, "ann-reads", "ann/", &["read"]).expect("it is issued");

    let records = |body: &str| json!({"records": [{"body": body}]});
    assert_eq!(
        gateway.expect(201, ann, "POST /v1/streams", json!({"stream": "notes"}))["name"],
        "notes"
    );
    gateway.expect(200, ann, "POST /v1/streams/notes/records", records("first"));
    gateway.expect(404, ann, "POST /v1/streams/theirs/records", records("first"));
    gateway.expect(403, reader, "POST /v1/streams/notes/records", records("first"));
    let fence = || json!({"records": [{"headers": [["", "fence"]], "body": "mine"}]});
    gateway.expect(403, ann, "POST /v1/streams/notes/records", fence());
    gateway.expect(200, root, "POST /v1/streams/theirs/records", fence());
    let names = |token| {
        let listed = gateway.expect(200, token, "GET /v1/streams", none());
        Vec::from_iter(
            listed["streams"].as_array().expect("a list").iter().map(|of| of["name"].clone()),
        )
    };
    assert_eq!(
        (names(ann), names(root)),
        (vec![json!("notes")], vec![json!("ann/notes"), json!("theirs")])
    );
    fails(command(&gateway.cluster, Some(ann), "read"), 3, "may not");

    let events = gateway.open(
        reader,
        "GET /v1/streams/notes/records?seq_num=0",
        &none(),
        "text/event-stream",
    );
    gateway.expect(404, root, "DELETE /v1/access-tokens/team", none());
    gateway.expect(204, ann, "DELETE /v1/access-tokens/ann-reads", none());
    gateway.expect(200, ann, "POST /v1/streams/notes/records", records("later"));
    let events = std::io::read_to_string(events.body).expect("it ends");
    assert!(events.contains("authn") && !events.contains("later"), "{events}");
    let all = gateway.run("token create all --allow append,read --log *");
    fails(command(&gateway.cluster, Some(&all), "read --log s2/catalog"), 3, "may not");

    // The header comes before the revocation, and the body behind it.
    let body = json!({"id": "ann-heir", "scope": {"ops": ["read"]}}).to_string();
    let mut slow = TcpStream::connect(&gateway.address).expect("it listens");
    let head = format!(
        "authorization: Bearer {ann}\r\nexpect: 100-continue\r\ncontent-length: {}",
        body.len()
    );
    write!(slow, "POST /v1/access-tokens HTTP/1.1\r\nconnection: close\r\n{head}\r\n\r\n")
        .expect("it reads");
    slow.read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()])
        .expect("the header has passed");
    gateway.run("token revoke ann");
    slow.write_all(body.as_bytes()).expect("it reads");
    assert!(std::io::read_to_string(slow).expect("it answers").starts_with("HTTP/1.1 401"));

    let entries = gateway.run("audit");
    for entry in [
        "create-stream  team-orders/ann/notes",
        "fence  team-orders/theirs",
        "revoke-access-token  ann-reads",
    ] {
        assert!(entries.contains(entry), "{entry}: {entries}");
    }
}

#[test]
fn the_load_generator_speaks_tls_and_shows_tokens() {
    let folder = scratch_dir();
    for flags in [
        "--duration 2 --groups 2 --follow 1",
        "--duration 0.3 --protocol s2 --follow 1",
        "--duration 0.3 --protocol http",
        "--duration 0.3 --protocol kafka --follow 1",
    ] {
        let line = format!(
            "bench --local 1 --local-tls --local-tokens --preallocate-bytes 0 \
             --warmup 0 --connections 2 --inflight 2 --json --data {} {flags}",
            folder.path().display()
        );
        let report: Value =
            serde_json::from_str(&succeeds(run(&Vec::from_iter(line.split(' '))))).expect("JSON");
        let appends = &report["appends"];
        assert!(appends["ok"].as_u64() > Some(0) && appends["failed"] == 0, "{report}");
    }
}
