//! The routes behind the console. `.ci/run console` tests the console itself in a browser.

use serde_json::{Value, json};

use crate::harness::http::{Gateways, get, send, try_request, wait_until_ready};
use crate::harness::secure::{self, Keys};
use crate::harness::{Cluster, free_address, scratch_dir, wait_for};

#[test]
fn logs_are_found_by_prefix_and_by_substring() {
    let gateways = Gateways::start(&[]);
    let longest = "z".repeat(255);
    for name in ["order", "orders", "orders/eu", "orders/us", "users/eu", &longest] {
        send(&gateways.http, "POST /api/v1/logs", &json!({ "name": name })).ok();
    }
    for (query, names, next_after) in [
        ("prefix=orders&limit=2", &["orders", "orders/eu"][..], Some("orders/eu")),
        ("prefix=orders&limit=2&after=orders/eu", &["orders/us"], None),
        ("prefix=orders&after=p", &[], None),
        ("contains=/eu", &["orders/eu", "users/eu"], None),
        ("contains=/eu&limit=1", &["orders/eu"], Some("orders/eu")),
        ("contains=us&prefix=o", &["orders/us"], None),
        ("prefix=%C3%A9", &[], None),
        (&format!("prefix={longest}"), &[longest.as_str()], None),
    ] {
        let page = get(&gateways.http, &format!("/api/v1/logs?{query}")).ok();
        let found = page["logs"].as_array().expect("logs").iter().map(|log| log["name"].clone());
        assert_eq!(Value::from_iter(found), json!(names), "{query}");
        assert_eq!(page["next_after"].as_str(), next_after, "{query}");
    }
}

#[test]
fn key_spaces_are_listed() {
    let gateways = Gateways::start(&[]);
    let spaces = || get(&gateways.http, "/api/v1/consensus/spaces").ok();
    assert_eq!(spaces(), json!({"spaces": []}));
    for space in ["locks", "config"] {
        let request = format!("POST /api/v1/consensus/propose?space={space}");
        send(&gateways.http, &request, &json!({"key": "k", "value": "v"})).ok();
    }
    assert_eq!(spaces(), json!({"spaces": ["config", "locks"]}));
}

#[test]
fn the_history_records_appends() {
    let gateways = Gateways::start(&[]);
    let sample = wait_for("a sample with commits", || {
        let records = json!({"records": [{"value": "x"}]});
        send(&gateways.http, "POST /api/v1/logs/default/records", &records).ok();
        let history = get(&gateways.http, "/api/v1/cluster/history").ok();
        history["samples"].as_array()?.iter().find(|of| !of["commit_us_p50"].is_null()).cloned()
    });
    for field in ["/records_per_s", "/nodes/0/log_bytes", "/nodes/0/written_bytes_per_s"] {
        assert!(sample.pointer(field).and_then(Value::as_f64) > Some(0.0), "{field}: {sample}");
    }
}

/// Starts one node with these additional flags, and returns its HTTP address.
fn start_node(flags: &[&str]) -> (Cluster, String) {
    let mut cluster = Cluster::formatted(1);
    let http = free_address();
    cluster.start_node_with(0, &[&["--http", &http], flags].concat());
    wait_until_ready(&http);
    (cluster, http)
}

#[test]
fn only_the_static_files_need_no_token() {
    secure::choose(None);
    let folder = scratch_dir();
    let keys = Keys::make(folder.path().join("keys"), "test", 0);
    let (_cluster, http) = start_node(&["--root-token-file", &keys.file("root.token")]);
    let get_with = |path: &str, name: &str, value: &str| {
        try_request(&http, &format!("GET {path}"), &[(name, value)], &[]).expect("it responds")
    };
    assert_eq!(get(&http, "/console/main.js").status, 200);
    assert_eq!(get(&http, "/console/missing.js").status, 404);
    assert_eq!(get(&http, "/").json()["error"]["code"], "unauthenticated");
    let prompt = get_with("/", "accept", "text/html");
    assert_eq!(prompt.status, 401);
    assert_eq!(prompt.header("content-type"), Some("text/html; charset=utf-8"));

    let root = format!("Bearer {}", keys.root().expose());
    let scope = json!({"id": "narrow", "scope": {"ops": ["list-basins"]}}).to_string();
    let headers = [("authorization", &*root)];
    let issued = try_request(&http, "POST /v1/access-tokens", &headers, scope.as_bytes());
    let issued = issued.expect("it responds").ok();
    let narrow = format!("Bearer {}", issued["access_token"].as_str().expect("a token"));
    for (path, status) in [("/api/v1/cluster/history", 200), ("/api/v1/consensus/spaces", 403)] {
        assert_eq!(get_with(path, "x-requested-with", "loggos-console").status, 401, "{path}");
        assert_eq!(get_with(path, "authorization", &narrow).status, status, "{path}");
        assert_eq!(get_with(path, "authorization", &root).status, 200, "{path}");
    }
    let search = |token| get_with("/api/v1/logs?contains=fault", "authorization", token).ok();
    assert_eq!(search(&root)["logs"][0]["name"], "default");
    assert_eq!(search(&narrow), json!({"logs": [], "next_after": null}));
}

/// A prompt that loaded in plain text would invite the user to send a token in plain text.
#[test]
fn the_console_is_not_served_in_plain_text_where_tls_is_required() {
    let folder = scratch_dir();
    secure::choose(Some(&Keys::make(folder.path().join("keys"), "test", 1)));
    let (_cluster, http) = start_node(&[]);
    for request in ["GET /", "GET /console/main.js"] {
        let reply = try_request(&http, request, &[("accept", "text/html")], &[]);
        assert_eq!(reply.expect("it responds").json()["error"]["code"], "tls_required");
    }
}
