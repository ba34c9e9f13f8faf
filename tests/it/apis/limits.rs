//! Limits that ordinary use can reach are reported in the status, the metrics and error messages.

use loggos_client::kv::{Change, KeySpace, Once, Put, Settings, Txn};
use serde_json::{Value, json};

use crate::harness::http::{Gateways, Reply, get, send};
use crate::harness::{Cluster, wait_for};

fn post(gateways: &Gateways, path: &str, body: Value) -> Reply {
    send(&gateways.http, &format!("POST /api/v1/consensus/{path}"), &body)
}

fn propose(client: &str, sequence: u64) -> Value {
    json!({"key": "a", "value": "1", "client_id": client, "sequence": sequence})
}

/// The limit is in the status, and the metrics have it at 80% or more.
fn check_reported(gateways: &Gateways, limit: &str) {
    let status = gateways.cluster.command("status").expect("it leads");
    assert!(status.contains(&format!("limit `{limit}` of the key space \"default\"")), "{status}");
    let labels = format!("limit=\"{limit}\",key_space=\"default\"");
    wait_for("the metrics show it", || {
        let metrics = String::from_utf8(get(&gateways.http, "/metrics").body).ok()?;
        let value = |name: &str| {
            let mut lines = metrics.lines();
            let line = lines.find(|line| line.starts_with(name) && line.contains(&labels))?;
            line.rsplit(' ').next()?.parse::<f64>().ok()
        };
        (value("loggos_limit_used")? >= 0.8 * value("loggos_limit_max")?).then_some(())
    });
}

#[test]
fn fresh_client_ids_do_not_lock_a_key_space() {
    let gateways = Gateways::start(&[]);
    post(&gateways, "propose", propose("steady", 1)).ok();
    // Replies that hold a large previous value fill the table soon.
    let refusal = gateways.cluster.client().block_on(async |client| {
        let space = KeySpace::open(client, "default").await.expect("it leads");
        let settings = Settings { history_revisions: 1, ..Settings::default() };
        space.change(Change::Configure(settings)).await.expect("it leads");
        for number in 0..1000 {
            let client = format!("fresh-{number}").into();
            let once = Once { client, sequence: 1, sequence_min: 0, keep_s: Once::KEEP_S_MAX };
            let put = Put { returns_previous: true, ..Put::new("large", vec![7; 500_000]) };
            if let Err(error) = space.change_as(Some(once), Change::Txn(Txn::of(put))).await {
                return error.to_string();
            }
        }
        panic!("the table has no limit");
    });
    assert!(refusal.contains("`key_replies`"), "{refusal}");
    let refused = post(&gateways, "propose", propose("one more", 1)).json().to_string();
    assert!(refused.contains("`key_replies`"), "{refused}");
    check_reported(&gateways, "key_replies");

    post(&gateways, "propose", propose("steady", 2)).ok();
    let mut brief = propose("one more", 1);
    brief["keep_s"] = 60.into();
    post(&gateways, "propose", brief).ok();
    post(&gateways, "delete", json!({"key": "large"})).ok();
    gateways.cluster.command("kv put b 2").expect("the client library has room");
}

#[test]
fn full_key_space_names_its_quota() {
    let gateways = Gateways::start(&[]);
    gateways.cluster.command("kv space --quota-bytes 100000").expect("it leads");
    let put = |key: u32| {
        post(&gateways, "propose", json!({"key": key.to_string(), "value": "v".repeat(5000)}))
    };
    let refused = (0..100).map(put).find(|reply| reply.status != 200).expect("there is a quota");
    assert!(refused.json().to_string().contains("`key_space_quota`"), "{}", refused.json());
    check_reported(&gateways, "key_space_quota");
}

#[test]
fn number_of_key_spaces_is_named() {
    let gateways = Gateways::start(&[]);
    gateways.cluster.client().block_on(async |client| {
        for number in 0..1024 {
            let space = KeySpace::open(client, &format!("space-{number}")).await.expect("it leads");
            space.put("a", "1").await.expect("there is room");
        }
    });
    let refusal = gateways.cluster.command("kv put a 1 --space one-more").expect_err("it is full");
    assert!(refusal.contains("`key_spaces`"), "{refusal}");
    let status = gateways.cluster.command("status").expect("it leads");
    assert!(status.contains("limit `key_spaces`"), "{status}");
    gateways.cluster.command("kv put a 2 --space space-0").expect("it exists");
}

#[test]
fn key_spaces_stay_within_the_memory_budget() {
    let cluster = Cluster::start_with(1, &[], &["--memory-bytes", "64M"]);
    let (stored, refusal) = cluster.client().block_on(async |client| {
        for number in 0..40 {
            let space = KeySpace::open(client, &format!("s{number}")).await.expect("it leads");
            let put = Change::Txn(Txn::of(Put::new("large", vec![7; 1_000_000])));
            if let Err(error) = space.change(put).await {
                return (number, error.to_string());
            }
        }
        panic!("the keys have no limit");
    });
    assert!(stored >= 20 && refusal.contains("`key_memory`"), "{stored}: {refusal}");
    assert!(cluster.command("status").expect("it leads").contains("`key_memory`"));
    cluster.command("kv del large --space s0").expect("deletions go on");
}
