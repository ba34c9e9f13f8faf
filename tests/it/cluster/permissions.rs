//! Every permission against every change of state that a request can cause, over each API.
//!
//! Each request is sent with each of a set of access tokens, and the root token looks at the state
//! before and after it. A permitted request must change exactly what its row says. Any other must
//! be denied, and change nothing.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use loggos_client::Action::{Admin, Append, Manage, Read, Trim};
use loggos_client::kv::{
    Change, Compare, Field, KeyRange, KeySpace, LeaseId, Put, Revision, Settings, Txn,
};
use loggos_client::{
    Action, AppendOptions, ChangeOptions, Client, ClientOptions, FenceToken, LogConfig, LogId,
    MemberChange, NodeId, Position, ReadLevel, Retention, Secret, Token, blocking,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::harness::http::{Gateways, Reply, try_request};
use crate::harness::secure::{self, Keys};
use crate::harness::{Cluster, loggos, scratch_dir};

/// The fence of each log that a request is tried on.
const FENCE: FenceToken = FenceToken(5);
const HIGHER: FenceToken = FenceToken(u64::MAX);
const LEASE: LeaseId = LeaseId(7);

/// One kind of request.
struct Row {
    /// It is permitted to a token that has all actions of one of these sets.
    needs: &'static [&'static [Action]],
    /// The parts of the state that it then changes, in alphabetical order.
    changes: &'static [&'static str],
    /// Sends it, about the log, key space or basin of this name.
    send: fn(&Holder, &str) -> Verdict,
    line: u32,
}

#[track_caller]
fn row(
    needs: &'static [&'static [Action]],
    changes: &'static [&'static str],
    send: fn(&Holder, &str) -> Verdict,
) -> Row {
    Row { needs, changes, send, line: std::panic::Location::caller().line() }
}

#[derive(Debug)]
struct Verdict {
    is_denied: bool,
    text: String,
}

impl From<Reply> for Verdict {
    fn from(reply: Reply) -> Verdict {
        Verdict {
            is_denied: reply.status == 403,
            text: String::from_utf8_lossy(&reply.body).into(),
        }
    }
}

/// The holder of an access token, with a way to each API.
struct Holder<'w> {
    gateways: &'w Gateways,
    runtime: &'w Runtime,
    token: Token,
    secret: Secret,
    client: Client,
    /// For look-ups, so that the request under test is the one that is denied.
    root: Client,
}

impl Holder<'_> {
    fn native<T, E: Debug>(&self, call: impl Future<Output = Result<T, E>>) -> Verdict {
        let text = format!("{:?}", self.runtime.block_on(call).map(drop));
        Verdict { is_denied: text.contains("code: Denied"), text }
    }

    #[track_caller]
    fn must<T, E: Debug>(&self, call: impl Future<Output = Result<T, E>>) -> T {
        self.runtime.block_on(call).expect("the root token may do everything")
    }

    fn log(&self, name: &str) -> Client {
        let found = self.must(self.root.find_log(name, ReadLevel::ReadIndex));
        self.client.of_log(LogId(found.expect("it was prepared").log))
    }

    fn space(&self, name: &str) -> KeySpace {
        self.must(KeySpace::open(&self.client, name))
    }

    fn http(&self, at: &str, request: &str, headers: &[(&str, &str)], body: Value) -> Reply {
        let bearer = format!("Bearer {}", self.secret.expose());
        let common = [("authorization", &*bearer), ("content-type", "application/json")];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        try_request(at, request, &[&common, headers].concat(), body.as_bytes()).expect("it answers")
    }

    fn json(&self, method: &str, path: &str, body: Value) -> Verdict {
        self.http(&self.gateways.http, &format!("{method} /api/v1/{path}"), &[], body).into()
    }

    fn etcd(&self, space: &str, path: &str, body: Value) -> Verdict {
        let request = format!("POST /v3/{path}");
        self.http(&self.gateways.etcd, &request, &[("loggos-space", space)], body).into()
    }

    fn s2(&self, basin: &str, request: &str, body: Value) -> Reply {
        self.http(&self.gateways.http, request, &[("s2-basin", basin)], body)
    }

    /// Appends an ordinary record to an S2 stream, or else the command `trim` or `fence`.
    fn s2_append(&self, basin: &str, stream: &str, command: Option<&str>) -> Reply {
        let record = match command {
            None => json!({"body": "x"}),
            Some(name) => json!({"headers": [["", name]], "body": "\0\0\0\0\0\0\0\u{1}"}),
        };
        self.s2(basin, &format!("POST /v1/streams/{stream}/records"), json!({"records": [record]}))
    }

    fn command(&self, line: &str) -> Verdict {
        let mut command = loggos();
        command.args(line.split(' ')).args(["--target", &self.gateways.cluster.targets()]);
        let output = command.env("LOGGOS_TOKEN", self.secret.expose()).output().expect("it starts");
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        Verdict { is_denied: text.contains("the token"), text }
    }

    fn has(&self, actions: &[Action]) -> bool {
        let is_in_scope = self.token.has(Admin) || self.token.sees("subject-");
        is_in_scope && actions.iter().all(|action| self.token.has(*action))
    }
}

/// No action, each one alone, all but each one, all of them here and elsewhere, and `admin`.
fn tokens() -> Vec<Token> {
    let all = [Append, Read, Trim, Manage];
    let alone = all.map(|action| vec![action]);
    let all_but = all.map(|action| all.into_iter().filter(|other| *other != action).collect());
    let here = [vec![], all.to_vec(), vec![Admin]].into_iter().chain(alone).chain(all_but);
    let scopes = here.map(|actions| (actions, "subject-*")).chain([(all.to_vec(), "other-*")]);
    let token = |(actions, pattern): (Vec<Action>, &str)| Token {
        name: format!("{actions:?} on {pattern}"),
        actions,
        logs: vec![pattern.to_owned(), format!("kv/{pattern}")],
        basins: vec![pattern.to_owned()],
        ..Token::default()
    };
    scopes.map(token).collect()
}

/// Tries each row with each token. `prepare` makes a new subject, and `observe` returns an object
/// with the parts of its state.
fn check(prepare: fn(&Holder, &str), observe: fn(&Holder, &str) -> Value, rows: &[Row]) {
    let folder = scratch_dir();
    let keys = Keys::make(folder.path().join("keys"), "test", 0);
    let gateways = &Gateways::start(&["--root-token-file", &keys.file("root.token")]);
    let runtime = &Runtime::new().expect("it starts");
    let connect = |secret: &Secret| {
        let options = ClientOptions { token: Some(secret.clone()), ..ClientOptions::default() };
        runtime.block_on(Client::connect(gateways.cluster.addresses(), options)).expect("it serves")
    };
    let root = connect(&keys.root());
    let holder = |token, secret: Secret| {
        let (client, root) = (connect(&secret), root.clone());
        Holder { gateways, runtime, token, secret, client, root }
    };
    let root = holder(Token::root(), keys.root());
    let create = |token: Token| holder(token.clone(), root.must(root.client.create_token(&token)));
    let holders: Vec<Holder> = tokens().into_iter().map(create).collect();

    let mut names = (0..).map(|number| format!("subject-{number}"));
    let mut new_subject = || {
        let name = names.next().expect("there is no last one");
        prepare(&root, &name);
        (observe(&root, &name), name)
    };
    let ((mut before, mut name), mut faults) = (new_subject(), Vec::new());
    for row in rows {
        for holder in &holders {
            let verdict = (row.send)(holder, &name);
            let after = observe(&root, &name);
            let parts = after.as_object().expect("an object").keys().map(String::as_str);
            let changed: Vec<&str> = parts.filter(|part| before[part] != after[part]).collect();
            let is_permitted = row.needs.iter().any(|actions| holder.has(actions));
            let expected = if is_permitted { row.changes } else { &[] };
            if verdict.is_denied == is_permitted || changed != expected {
                let (line, token, text) = (row.line, &holder.token.name, verdict.text);
                faults.push(format!("line {line}, {token}: changed {changed:?}, answered {text}"));
            }
            if !changed.is_empty() {
                (before, name) = new_subject();
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

// ---- logs ---------------------------------------------------------------------------------------

fn prepare_log(root: &Holder, name: &str) {
    let log = root.client.of_log(root.must(root.client.create_log(&LogConfig::named(name))));
    root.must(log.append_if(fenced(FENCE), &["0", "1"]));
}

fn observe_log(root: &Holder, name: &str) -> Value {
    let find = |name: &str| json!(root.must(root.client.find_log(name, ReadLevel::ReadIndex)));
    let log = find(name);
    json!({
        "first": log["first"], "tail": log["tail"], "fence": log["fence"],
        "retention": log["retention"], "new log": find(&format!("{name}-new")),
    })
}

const WHOLE_LOG: &[&str] = &["fence", "first", "retention", "tail"];

fn fenced(token: FenceToken) -> AppendOptions {
    AppendOptions { fence: Some(token), if_tail: None }
}

#[test]
fn native_requests_on_logs() {
    let rows = [
        row(&[&[Append]], &["tail"], |by, log| {
            by.native(by.log(log).append_if(fenced(FENCE), &["2"]))
        }),
        row(&[&[Append]], &["fence", "tail"], |by, log| {
            by.native(by.log(log).append_if(fenced(HIGHER), &["2"]))
        }),
        row(&[&[Append]], &["fence"], |by, log| by.native(by.log(log).fence(HIGHER))),
        row(&[&[Read]], &[], |by, log| {
            by.native(by.log(log).read(Position(0), Default::default()))
        }),
        // The fence stops this one.
        row(&[&[Trim]], &[], |by, log| by.native(by.log(log).trim(Position(1), None))),
        row(&[&[Trim]], &["first"], |by, log| {
            by.native(by.log(log).trim_strict(Position(1), Some(FENCE)))
        }),
        row(&[&[Trim]], &["first"], |by, log| by.native(by.log(log).trim_all(Some(FENCE)))),
        row(&[&[Trim, Append]], &["fence"], |by, log| {
            by.native(by.log(log).trim(Position(0), Some(HIGHER)))
        }),
        row(&[&[Trim, Append]], &["fence", "first"], |by, log| {
            by.native(by.log(log).trim(Position(1), Some(FenceToken(FENCE.0 + 1))))
        }),
        row(&[&[Manage]], &["new log"], |by, log| {
            by.native(by.client.create_log(&LogConfig::named(&format!("{log}-new"))))
        }),
        row(&[&[Manage]], &["retention"], |by, log| {
            let retention = Retention { records: Some(99), ..Retention::default() };
            by.native(by.log(log).set_retention(retention))
        }),
        row(&[&[Manage]], WHOLE_LOG, |by, log| by.native(by.client.delete_log(by.log(log).log()))),
    ];
    check(prepare_log, observe_log, &rows);
}

#[test]
fn json_requests_on_logs() {
    fn append(by: &Holder, log: &str, fence: FenceToken) -> Verdict {
        let path = format!("logs/{log}/records?fence={fence}");
        by.json("POST", &path, json!({"records": [{"value": "2"}]}))
    }
    fn trim(by: &Holder, log: &str, body: Value) -> Verdict {
        by.json("POST", &format!("logs/{log}/trim"), body)
    }
    let rows = [
        row(&[&[Append]], &["tail"], |by, log| append(by, log, FENCE)),
        row(&[&[Append]], &["fence", "tail"], |by, log| append(by, log, HIGHER)),
        row(&[&[Append]], &["fence"], |by, log| {
            by.json("POST", &format!("logs/{log}/fence"), json!({"token": HIGHER.0}))
        }),
        row(&[&[Read]], &[], |by, log| by.json("GET", &format!("logs/{log}/records"), Value::Null)),
        row(&[&[Trim]], &["first"], |by, log| {
            trim(by, log, json!({"before": 1, "strict": true, "fence": FENCE.0}))
        }),
        row(&[&[Trim, Append]], &["fence"], |by, log| {
            trim(by, log, json!({"before": 0, "fence": HIGHER.0}))
        }),
        row(&[&[Trim, Append]], &["fence", "first"], |by, log| {
            trim(by, log, json!({"all": true, "fence": HIGHER.0}))
        }),
        row(&[&[Manage]], &["new log"], |by, log| {
            by.json("POST", "logs", json!({"name": format!("{log}-new")}))
        }),
        row(&[&[Manage]], &["retention"], |by, log| {
            by.json("PATCH", &format!("logs/{log}"), json!({"retention": {"records": 99}}))
        }),
        row(&[&[Manage]], WHOLE_LOG, |by, log| {
            by.json("DELETE", &format!("logs/{log}"), Value::Null)
        }),
    ];
    check(prepare_log, observe_log, &rows);
}

/// A follower learns of a new fence a moment after the writer does. It must not take that fence
/// for one that the trim would raise.
#[test]
fn a_replica_that_is_behind_does_not_deny_the_current_fence() {
    secure::choose(None);
    let mut cluster = Cluster::formatted(3);
    let keys = Keys::make(cluster.dir.path().join("keys"), "test", 0);
    let flags = ["--root-token-file", &keys.file("root.token")];
    (0..3).for_each(|index| cluster.start_node_with(index, &flags));
    let connect = |targets: &[String], secret, pin_to_targets| {
        let options = ClientOptions { token: Some(secret), pin_to_targets, ..Default::default() };
        blocking::Client::connect(targets.to_vec(), options).expect("it serves")
    };
    let root = connect(&cluster.addresses(), keys.root(), false);
    let (name, logs) = ("trimmer".to_owned(), vec!["default".to_owned()]);
    let token = Token { name, logs, actions: vec![Trim], ..Token::default() };
    let secret = root.create_token(&token).expect("all members verdict");
    let mut targets = cluster.addresses();
    for round in 1..=12 {
        // Being pinned, it sends the trim to its first target before it looks for the leader.
        targets.rotate_left(1);
        let trimmer = connect(&targets, secret.clone(), true);
        root.append_if(fenced(FenceToken(round)), &["x"]).expect("the cluster commits");
        assert_eq!(trimmer.trim(Position(round), Some(FenceToken(round))), Ok(Position(round)));
    }
}

// ---- keys ---------------------------------------------------------------------------------------

fn prepare_space(root: &Holder, name: &str) {
    let space = root.space(name);
    root.must(space.grant(LEASE, Duration::from_mins(10)));
    root.must(space.txn(Txn::of(Put::new("k", "old").with_lease(LEASE))));
}

fn observe_space(root: &Holder, name: &str) -> Value {
    let status = root.must(root.space(name).status());
    let unused = root.must(root.space(&format!("{name}-new")).status());
    json!({
        "keys": status.header.revision.0, "leases": status.value.leases,
        "history": status.value.compacted.0, "settings": format!("{:?}", status.value.settings),
        "new space": format!("{:?}", unused.value),
    })
}

#[test]
fn native_requests_on_keys() {
    let rows = [
        row(&[&[Read]], &[], |by, space| by.native(by.space(space).get("k"))),
        row(&[&[Append]], &["keys"], |by, space| by.native(by.space(space).put("k", "new"))),
        row(&[&[Append]], &["keys"], |by, space| {
            by.native(by.space(space).delete(KeyRange::key("k")))
        }),
        row(&[&[Append, Read]], &["keys"], |by, space| {
            let compares = vec![Compare::equal("k", Field::Value("old".into()))];
            by.native(by.space(space).txn(Txn { compares, ..Txn::of(Put::new("k", "new")) }))
        }),
        row(&[&[Append]], &["leases"], |by, space| {
            by.native(by.space(space).grant(LeaseId::NONE, Duration::from_mins(10)))
        }),
        row(&[&[Append]], &[], |by, space| by.native(by.space(space).keep_alive(LEASE))),
        row(&[&[Append]], &["keys", "leases"], |by, space| {
            by.native(by.space(space).revoke(LEASE))
        }),
        row(&[&[Trim]], &["history"], |by, space| {
            by.command(&format!("kv compact 2 --space {space}"))
        }),
        row(&[&[Trim, Append], &[Trim, Manage]], &["new space"], |by, space| {
            by.native(by.space(&format!("{space}-new")).compact(Revision(1)))
        }),
        row(&[&[Manage]], &["settings"], |by, space| {
            by.native(by.space(space).configure(Settings { quota_bytes: 1, history_revisions: 0 }))
        }),
        row(&[&[Manage]], &[], |by, space| by.native(by.space(space).change(Change::ClearAlarm))),
    ];
    check(prepare_space, observe_space, &rows);
}

#[test]
fn json_and_etcd_requests_on_keys() {
    fn post(by: &Holder, space: &str, path: &str, body: Value) -> Verdict {
        by.json("POST", &format!("consensus/{path}?space={space}"), body)
    }
    /// The key `k` in base64.
    const K: &str = "aw==";
    let rows = [
        row(&[&[Append]], &["keys"], |by, space| {
            post(by, space, "propose", json!({"key": "k", "value": ""}))
        }),
        row(&[&[Append, Read]], &["keys"], |by, space| {
            post(by, space, "compare-and-set", json!({"key": "k", "value": "", "if_value": "old"}))
        }),
        row(&[&[Append]], &["keys"], |by, space| post(by, space, "delete", json!({"all": true}))),
        row(&[&[Append]], &["keys"], |by, space| by.etcd(space, "kv/put", json!({"key": K}))),
        row(&[&[Append, Read]], &["keys"], |by, space| {
            by.etcd(space, "kv/deleterange", json!({"key": K, "prev_kv": true}))
        }),
        row(&[&[Append]], &["keys"], |by, space| {
            let nested = json!({"success": [{"request_delete_range": {"key": K}}]});
            by.etcd(space, "kv/txn", json!({"success": [{"request_txn": nested}]}))
        }),
        row(&[&[Trim]], &["history"], |by, space| {
            by.etcd(space, "kv/compaction", json!({"revision": 2}))
        }),
        row(&[&[Trim, Append], &[Trim, Manage]], &["new space"], |by, space| {
            by.etcd(&format!("{space}-new"), "kv/compaction", json!({"revision": 1}))
        }),
        row(&[&[Append]], &["leases"], |by, space| {
            by.etcd(space, "lease/grant", json!({"TTL": 600}))
        }),
        row(&[&[Append]], &["keys", "leases"], |by, space| {
            by.etcd(space, "lease/revoke", json!({"ID": LEASE.0}))
        }),
        row(&[&[Append, Read]], &["keys"], |by, space| {
            by.etcd(space, "lock/lock", json!({"name": K, "lease": LEASE.0}))
        }),
        row(&[&[Append]], &["keys"], |by, space| by.etcd(space, "lock/unlock", json!({"key": K}))),
    ];
    check(prepare_space, observe_space, &rows);
}

// ---- S2 -----------------------------------------------------------------------------------------

fn prepare_basin(root: &Holder, basin: &str) {
    let config = json!({"create_stream_on_append": true, "create_stream_on_read": true});
    root.s2(basin, &format!("PUT /v1/basins/{basin}"), json!({"config": config})).ok();
    root.s2_append(basin, "s", None).ok();
}

/// The stream `s`, and whether there is a stream `new`.
fn observe_stream(root: &Holder, basin: &str) -> Value {
    let get = |path: &str| root.s2(basin, &format!("GET /v1/streams/{path}"), Value::Null);
    let records = get("s/records?seq_num=0").ok()["records"].take();
    let last = records.as_array().and_then(|records| records.last()).expect("a record");
    // An append with a wrong fencing token is told the right one.
    let probe = json!({"records": [{"body": ""}], "fencing_token": "wrong"});
    json!({
        "first": records[0]["seq_num"], "tail": last["seq_num"], "new stream": get("new").status,
        "fence": root.s2(basin, "POST /v1/streams/s/records", probe).json(),
    })
}

const ANY_ACTION: &[&[Action]] = &[&[Append], &[Read], &[Trim], &[Manage]];

#[test]
fn s2_requests_on_records() {
    let rows = [
        row(&[&[Append]], &["tail"], |by, basin| by.s2_append(basin, "s", None).into()),
        row(&[&[Append]], &["fence", "tail"], |by, basin| {
            by.s2_append(basin, "s", Some("fence")).into()
        }),
        row(&[&[Trim]], &["first", "tail"], |by, basin| {
            by.s2_append(basin, "s", Some("trim")).into()
        }),
        row(&[&[Append]], &["new stream"], |by, basin| by.s2_append(basin, "new", None).into()),
        row(&[&[Trim, Append], &[Trim, Manage]], &["new stream"], |by, basin| {
            by.s2_append(basin, "new", Some("trim")).into()
        }),
        // The basin's manager has asked for this.
        row(ANY_ACTION, &["new stream"], |by, basin| {
            by.s2(basin, "GET /v1/streams/new/records/tail", Value::Null).into()
        }),
        row(&[&[Read, Append], &[Read, Manage]], &["new stream"], |by, basin| {
            let short = r#"{"retention_policy":{"age":1}}"#;
            let headers = [("s2-basin", basin), ("s2-stream-config", short)];
            by.http(&by.gateways.http, "GET /v1/streams/new/records", &headers, Value::Null).into()
        }),
    ];
    check(prepare_basin, observe_stream, &rows);
}

fn observe_basin(root: &Holder, basin: &str) -> Value {
    let get = |path: &str| root.s2(basin, &format!("GET /v1/{path}"), Value::Null);
    // A basin that is being deleted is still listed for a while, with the time of its deletion.
    let listed = get(&format!("basins?prefix={basin}&limit=1")).ok()["basins"][0].clone();
    let is_live = listed["name"] == basin && listed["deleted_at"].is_null();
    let settings = |path: &str| Some(get(path)).filter(|reply| is_live && reply.status == 200);
    let settings = |path: &str| settings(path).map(|reply| reply.json());
    json!({
        "basin": settings(&format!("basins/{basin}")), "stream": settings("streams/s"),
        "new basin": settings(&format!("basins/{basin}-new")),
        "new stream": settings("streams/new"),
    })
}

#[test]
fn s2_requests_on_basins_and_streams() {
    let rows = [
        row(&[&[Manage]], &["new basin"], |by, basin| {
            by.s2(basin, "POST /v1/basins", json!({"basin": format!("{basin}-new")})).into()
        }),
        row(&[&[Manage]], &["basin"], |by, basin| {
            by.s2(basin, &format!("PUT /v1/basins/{basin}"), json!({})).into()
        }),
        row(&[&[Manage]], &["basin"], |by, basin| {
            let patch = json!({"create_stream_on_read": false});
            by.s2(basin, &format!("PATCH /v1/basins/{basin}"), patch).into()
        }),
        row(&[&[Manage]], &["basin", "stream"], |by, basin| {
            by.s2(basin, &format!("DELETE /v1/basins/{basin}"), Value::Null).into()
        }),
        row(&[&[Manage]], &["new stream"], |by, basin| {
            by.s2(basin, "POST /v1/streams", json!({"stream": "new"})).into()
        }),
        row(&[&[Manage]], &["stream"], |by, basin| {
            by.s2(basin, "PUT /v1/streams/s", json!({"retention_policy": {"age": 99}})).into()
        }),
        row(&[&[Manage]], &["stream"], |by, basin| {
            by.s2(basin, "PATCH /v1/streams/s", json!({"retention_policy": {"age": 99}})).into()
        }),
        row(&[&[Manage]], &["stream"], |by, basin| {
            by.s2(basin, "DELETE /v1/streams/s", Value::Null).into()
        }),
    ];
    check(prepare_basin, observe_basin, &rows);
}

// ---- the cluster --------------------------------------------------------------------------------

fn issue_s2_token(by: &Holder, id: &str) -> Reply {
    by.s2("no-basin", "POST /v1/access-tokens", json!({"id": id, "scope": {"ops": ["read"]}}))
}

fn observe_cluster(root: &Holder, _: &str) -> Value {
    let tokens = root.must(root.client.list_tokens());
    json!({"epoch": root.must(root.client.status()).epoch, "tokens": tokens})
}

/// In a cluster of one, most changes of the members have nothing to do, or are refused for a reason
/// other than the token.
#[test]
fn requests_that_administer_the_cluster() {
    const ADMIN: &[&[Action]] = &[&[Admin]];
    let rows = [
        row(ADMIN, &["tokens"], |by, name| {
            by.native(
                by.client.create_token(&Token { name: format!("{name}-new"), ..Token::root() }),
            )
        }),
        row(ADMIN, &["tokens"], |by, name| by.native(by.client.revoke_token(name))),
        row(ADMIN, &["tokens"], |by, name| issue_s2_token(by, &format!("{name}-new")).into()),
        row(ADMIN, &["tokens"], |by, name| {
            by.s2(name, &format!("DELETE /v1/access-tokens/{name}"), Value::Null).into()
        }),
        row(ADMIN, &["epoch"], |by, _| {
            let steps = [MemberChange::SetLease(40)];
            by.native(by.client.change_members(&steps, ChangeOptions::default(), |_, _| {}))
        }),
        row(ADMIN, &[], |by, name| by.native(by.client.audit("somebody", "trim", name))),
        row(ADMIN, &[], |by, _| by.native(by.client.transfer_leadership(NodeId(1)))),
        row(ADMIN, &[], |by, _| by.native(by.client.abandon(1))),
        row(ADMIN, &[], |by, _| by.native(by.client.confirm_clock())),
        row(ADMIN, &[], |by, _| by.native(by.client.export_tokens())),
        row(ADMIN, &[], |by, _| by.native(by.client.restore(Bytes::from_static(b"no batch")))),
        row(ADMIN, &[], |by, _| by.native(by.log("loggos/audit/0").trim(Position(0), None))),
        row(ADMIN, &[], |by, _| {
            let own = json!({"node": 1, "address": by.gateways.cluster.targets()});
            by.json("POST", "cluster/add-node", own)
        }),
        row(ADMIN, &[], |by, _| by.json("POST", "cluster/remove-node", json!({"node": 1}))),
        row(ADMIN, &[], |by, space| {
            let own = json!({"peerURLs": [by.gateways.cluster.targets()]});
            by.etcd(space, "cluster/member/add", own)
        }),
        row(ADMIN, &[], |by, space| {
            let own = json!({"ID": 1, "peerURLs": [by.gateways.cluster.targets()]});
            by.etcd(space, "cluster/member/update", own)
        }),
        row(ADMIN, &[], |by, space| by.etcd(space, "cluster/member/promote", json!({"ID": 1}))),
        row(ADMIN, &[], |by, space| by.etcd(space, "cluster/member/remove", json!({"ID": 1}))),
    ];
    check(|root, name| drop(issue_s2_token(root, name).ok()), observe_cluster, &rows);
}
