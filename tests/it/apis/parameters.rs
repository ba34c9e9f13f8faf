//! A request's parameters are honoured or refused, and never dropped where that could do harm.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::harness::http::{Gateways, get, open, send, try_request};

/// These have no query parameters and destroy nothing. Programs may send them any query.
const IGNORE_THE_QUERY: [&str; 12] = [
    "GET /healthz",
    "GET /readyz",
    "GET /version",
    "GET /metrics",
    "GET /openapi.json",
    "GET /api/v1/openapi.json",
    "GET /api/v1/cluster/status",
    "GET /api/v1/cluster/events",
    "GET /api/v1/cluster/history",
    "GET /api/v1/consensus/spaces",
    "GET /api/v1/logs/{name}/records/{position}",
    "POST /api/v1/logs",
];

/// One operation of the OpenAPI document.
struct Operation {
    /// The method and the path, as in `GET /api/v1/logs/{name}`.
    name: String,
    /// The schema of each query parameter, by name.
    parameters: Vec<(String, Value)>,
    /// A valid body, or null if the operation has none.
    body: Value,
}

impl Operation {
    /// The request line for the log `a`, with this query.
    fn request(&self, query: &str) -> String {
        let required = if self.takes("id") { "id=native/0/1&" } else { "" };
        format!("{}?{required}{query}", self.name.replace("{name}", "a").replace("{position}", "0"))
    }

    fn takes(&self, parameter: &str) -> bool {
        self.parameters.iter().any(|(name, _)| name == parameter)
    }
}

fn valid_body(operation: &str, node_address: &str) -> Value {
    match operation.rsplit('/').next().expect("a path") {
        "logs" => json!({"name": "new"}),
        "{name}" => json!({"retention": {"records": 1}}),
        "records" => json!({"records": [{"value": "more"}]}),
        "transactions" => json!({"appends": [{"log": "a", "records": [{"value": "more"}]}]}),
        "trim" => json!({"before": 1}),
        "fence" => json!({"token": 9}),
        "add-node" => json!({"node": 1, "address": node_address}),
        "remove-node" => json!({"node": 1}),
        "propose" => json!({"key": "k", "value": "new"}),
        "compare-and-set" => json!({"key": "k", "value": "new", "if_value": "old"}),
        "delete" => json!({"key": "k"}),
        _ => panic!("add a valid body for {operation}"),
    }
}

fn operations(document: &Value, node_address: &str) -> Vec<Operation> {
    let mut operations = Vec::new();
    for (path, methods) in document["paths"].as_object().expect("paths") {
        for (method, described) in methods.as_object().expect("methods") {
            let name = format!("{} {path}", method.to_uppercase());
            let parameters = described["parameters"].as_array().into_iter().flatten();
            let parameters = parameters
                .filter(|of| of["in"] == "query")
                .map(|of| (of["name"].as_str().expect("a name").to_owned(), of["schema"].clone()))
                .collect();
            let body = described.get("requestBody").map(|_| valid_body(&name, node_address));
            operations.push(Operation { name, parameters, body: body.unwrap_or_default() });
        }
    }
    operations
}

/// A node with the log `a`, which has two records, and the key `k`.
fn start() -> Gateways {
    let gateways = Gateways::start(&[]);
    let post = |path: &str, body| send(&gateways.http, &format!("POST /api/v1/{path}"), &body).ok();
    post("logs", json!({"name": "a"}));
    post("logs/a/records", json!({"records": [{"value": "0"}, {"value": "1"}]}));
    post("consensus/propose", json!({"key": "k", "value": "old"}));
    gateways
}

/// The logs and the keys.
fn state(gateways: &Gateways) -> [Value; 2] {
    let keys = get(&gateways.http, "/api/v1/consensus/range").ok()["keys"].take();
    [get(&gateways.http, "/api/v1/logs").ok(), keys]
}

/// Asserts that the request fails with 400, and that the error contains `cause`.
#[track_caller]
fn assert_refused(at: &str, request: &str, headers: &[(&str, &str)], body: &Value, cause: &str) {
    let headers = [&[("content-type", "application/json")], headers].concat();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    // The status comes first: a stream that was wrongly accepted would never end.
    let head = open(at, request, &headers, body.as_bytes()).expect("it answers");
    assert_eq!(head.status, 400, "{request} {headers:?} {body}");
    let error = std::io::read_to_string(head.body).expect("it is text");
    assert!(error.contains(cause), "{request} {body}: {error}");
}

#[test]
fn every_route_honours_or_refuses_each_parameter() {
    let gateways = start();
    let (at, before) = (&*gateways.http, state(&gateways));
    let operations = operations(&get(at, "/openapi.json").ok(), &gateways.cluster.targets());
    // Users try on one route what they know from another, or from its body.
    let mut names = BTreeSet::from(["if_epoch", "dry_run"]);
    for operation in &operations {
        names.extend(operation.parameters.iter().map(|(name, _)| name.as_str()));
        names.extend(operation.body.as_object().into_iter().flatten().map(|(name, _)| &**name));
    }
    assert!(names.contains("if_tail") && names.contains("before"), "{names:?}");

    for operation in operations.iter().filter(|of| !IGNORE_THE_QUERY.contains(&&*of.name)) {
        let Operation { name, parameters, body } = operation;
        for unknown in names.iter().filter(|name| !operation.takes(name)) {
            let request = operation.request(&format!("{unknown}=1"));
            assert_refused(at, &request, &[], body, &format!("`{unknown}`"));
        }
        // A parameter that is documented but never parsed would take any value.
        let is_text = |schema: &Value| schema["type"] == "string" && schema["enum"].is_null();
        for (known, _) in parameters.iter().filter(|(_, schema)| !is_text(schema)) {
            assert_refused(at, &operation.request(&format!("{known}=wrong")), &[], body, known);
        }
        if name.starts_with("GET ") {
            continue;
        }
        let mut with_unknown_field = body.clone();
        with_unknown_field["if_tail"] = 999.into();
        assert_refused(at, &operation.request(""), &[], &with_unknown_field, "`if_tail`");
        for header in ["if-match", "if-none-match", "if-unmodified-since"] {
            assert_refused(at, &operation.request(""), &[(header, "\"7\"")], body, header);
        }
    }
    let create = json!({"name": "new"});
    for setting in ["record_bytes_max", "retention.age_s"] {
        assert_refused(at, &format!("POST /api/v1/logs?{setting}=5"), &[], &create, setting);
    }
    let conditional = json!({"prefix": "k", "if_value": "other"});
    assert_refused(at, "POST /api/v1/consensus/delete", &[], &conditional, "needs a `key`");
    assert_eq!(state(&gateways), before);
}

#[test]
fn harmless_extras_are_still_accepted() {
    let gateways = start();
    let at = &*gateways.http;
    let operations = operations(&get(at, "/openapi.json").ok(), &gateways.cluster.targets());
    for name in IGNORE_THE_QUERY {
        let operation = operations.iter().find(|of| of.name == name).expect(name);
        let body =
            if operation.body.is_null() { String::new() } else { operation.body.to_string() };
        let request = operation.request("_=1798291200000&verbose");
        let head = open(at, &request, &[], body.as_bytes()).expect("it answers");
        assert!((200..300).contains(&head.status), "{request}: {}", head.status);
    }
    assert_eq!(get(at, "/?_=1798291200000").status, 200);
    let cached = try_request(at, "GET /api/v1/logs/a", &[("if-none-match", "\"7\"")], &[]);
    assert_eq!(cached.expect("it answers").status, 200);
    for body in ["", "{}", "null"] {
        send(at, "POST /api/v1/logs", &json!({"name": "a"})).ok();
        let deleted = try_request(at, "DELETE /api/v1/logs/a?", &[], body.as_bytes());
        assert_eq!(deleted.expect("it answers").status, 204, "{body}");
    }
}

#[test]
fn s2_changes_refuse_query_parameters() {
    let gateways = Gateways::start(&[]);
    let (at, basin) = (&*gateways.http, [("s2-basin", "my-basin")]);
    send(at, "PUT /v1/basins/my-basin", &json!({})).ok();
    try_request(at, "PUT /v1/streams/s", &basin, b"{}").expect("it answers").ok();
    for (request, body) in [
        ("POST /v1/streams/s/records", json!({"records": [{"body": "x"}]})),
        ("PUT /v1/streams/s", json!({})),
        ("PATCH /v1/streams/s", json!({})),
        ("DELETE /v1/streams/s", Value::Null),
        ("DELETE /v1/basins/my-basin", Value::Null),
    ] {
        assert_refused(at, &format!("{request}?match_seq_num=9"), &basin, &body, "bad_query");
    }
    let tail = try_request(at, "GET /v1/streams/s/records/tail?_=1", &basin, &[]);
    assert_eq!(tail.expect("it answers").ok()["tail"]["seq_num"], 0);
}

/// etcd 3.4.23 gives the same error for each of these requests.
#[test]
fn etcd_refuses_an_empty_key() {
    let gateways = start();
    let before = state(&gateways);
    let from_nothing = json!({"range_end": "AA=="});
    let deletion = json!([{"request_delete_range": from_nothing}]);
    for (method, body) in [
        ("deleterange", from_nothing.clone()),
        ("deleterange", json!({"range_end": "eg=="})),
        ("range", from_nothing.clone()),
        ("put", json!({"value": "AA==", "ignore_value": true})),
        ("txn", json!({"success": deletion})),
        ("txn", json!({"failure": deletion})),
        ("txn", json!({"success": [{"request_txn": {"success": deletion}}]})),
        ("txn", json!({"success": [{"request_range": from_nothing}]})),
        ("txn", json!({"compare": [from_nothing]})),
    ] {
        let request = format!("POST /v3/kv/{method}");
        assert_refused(&gateways.etcd, &request, &[], &body, "etcdserver: key is not provided");
    }
    assert_eq!(state(&gateways), before);
    let every_key = json!({"key": "AA==", "range_end": "AA=="});
    assert_eq!(send(&gateways.etcd, "POST /v3/kv/deleterange", &every_key).ok()["deleted"], "1");
}
