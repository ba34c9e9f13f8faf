//! What works while members are down, and how scripts find out about it.

use loggos_client::{Compression, LogConfig, ReadLevel};
use loggos_protocol::FEATURE_LEVEL_MAX;

use crate::harness::{Cluster, free_address, http, run, secure, wait_for};

#[test]
fn new_cluster_takes_keys_with_a_member_down_and_status_checks_its_quorum() {
    let mut cluster = Cluster::start(3);
    let targets = cluster.targets();
    let check = |flag| run(&["status", flag, "--target", &targets]).status.code();
    wait_for("it is healthy", || cluster.command("status --check healthy").ok());
    assert_eq!(cluster.client().status().unwrap().epoch, secure::first_epoch());

    // The running processes have never seen node 3.
    (0..3).for_each(|index| cluster.kill_node(index));
    (0..2).for_each(|index| cluster.start_node(index));
    cluster.command("kv put colour blue").unwrap();
    assert_eq!(cluster.client().status().unwrap().feature_level, FEATURE_LEVEL_MAX);
    wait_for("it is available", || cluster.command("status --check").ok());
    assert_eq!(check("--check=healthy"), Some(1));

    cluster.kill_node(1);
    assert_eq!((check("--check"), check("--json")), (Some(1), Some(0)));
    assert!(cluster.command("status --check").unwrap_err().contains("quorum lost"));
}

#[test]
fn level_that_init_has_set_rises_only_as_far_as_needed() {
    let mut cluster = Cluster::blank(1);
    cluster.start_node(0);
    wait_for("it is founded", || cluster.command("init --feature-level-max 1").ok());
    let client = cluster.client();
    assert_eq!(client.status().unwrap().feature_level, 1);
    client.set_compression(Compression::Lz4).unwrap();
    assert_eq!(client.status().unwrap().feature_level, Compression::FEATURE_LEVEL);
}

#[test]
fn level_of_a_used_cluster_rises_only_on_request_and_with_every_member() {
    let mut cluster = Cluster::start_at_level_0(3);
    cluster.client().append(&["used"]).unwrap();
    cluster.command("init").unwrap();
    assert_eq!(cluster.client().status().unwrap().feature_level, 0);

    cluster.kill_node(2);
    let error = cluster.command("kv put colour blue").unwrap_err();
    assert!(error.contains("node 3 does not answer") && !error.contains("upgrade it"), "{error}");
    cluster.start_node(2);
    wait_for("the first key raises the level", || cluster.command("kv put colour blue").ok());
    assert_eq!(cluster.client().status().unwrap().feature_level, 1);
}

#[test]
fn node_and_gateway_that_start_without_a_quorum_serve_local_reads() {
    secure::choose(None);
    let mut cluster = Cluster::start_with(2, &["--groups", "2"], &[]);
    let token = cluster.command("token create reader --allow read --log *").unwrap();
    cluster.command("kv put colour blue").unwrap();
    let client = cluster.client();
    let orders = client.of_log(client.create_log(&LogConfig::named("orders")).unwrap());
    orders.append(&["first", "second"]).unwrap();
    assert_eq!(orders.tail(ReadLevel::ReadIndex).unwrap().0, 2);
    // After a crash, a node knows a slot to be chosen only from a later one.
    cluster.command("token create later").unwrap();
    (0..2).for_each(|index| cluster.kill_node(index));

    let [root, reader] = [("root", &"r".repeat(32)), ("reader", &token)].map(|(name, secret)| {
        let path = cluster.dir.path().join(name);
        std::fs::write(&path, secret).unwrap();
        path.display().to_string()
    });
    let address = free_address();
    cluster.start_node_with(0, &["--root-token-file", &root, "--http", &address]);
    let local = |line| cluster.command(&format!("{line} --level local --token-file {reader}"));
    for (line, printed) in [
        ("read --log orders", "first\nsecond\n"),
        ("read --log orders --since 1h", "first\nsecond\n"),
        ("tail --log orders", "2\n"),
        ("kv get colour", "blue\n"),
    ] {
        assert_eq!(local(line).as_deref(), Ok(printed), "{line}");
    }
    assert!(local("read --log other").unwrap_err().contains("there is no log"));

    let bearer = format!("Bearer {}", token.trim());
    for (path, status, part) in [
        ("logs/other/tail?", 404, "no_such_log"),
        ("logs/other/records?", 404, "no_such_log"),
        ("logs/orders/records?since_ms=1&", 200, r#""position":1"#),
        ("logs/orders/tail?", 200, r#""tail":2"#),
        ("logs/orders?", 200, r#""tail":2"#),
        ("logs?", 200, "orders"),
        ("consensus/query?key=colour&", 200, "blue"),
    ] {
        let request = format!("GET /api/v1/{path}level=local");
        let reply =
            http::try_request(&address, &request, &[("authorization", &bearer)], &[]).unwrap();
        let body = reply.json().to_string();
        assert!(reply.status == status && body.contains(part), "{path}: {body}");
    }
}

#[test]
fn a_gateway_that_started_before_init_reports_only_the_stopped_member() {
    secure::choose(None);
    let (mut cluster, web) = (Cluster::blank(3), free_address());
    cluster.start_node_with(0, &["--http", &web]);
    (1..3).for_each(|index| cluster.start_node(index));
    let quorum = || {
        let reply = http::try_request(&web, "GET /api/v1/cluster/status", &[], &[]).ok()?;
        Some(reply.json()["quorum"].take())
    };
    wait_for("a blank cluster", || quorum().filter(|quorum| quorum["state"] == "blank"));
    cluster.found();
    assert_ne!(quorum().unwrap()["state"], "blank");
    for node in &cluster.nodes[1..] {
        node.stop();
        let silent = serde_json::json!([node.id]);
        wait_for("one silent member", || quorum().filter(|of| of["to_start"] == silent));
        node.go_on();
    }
}
