//! A slip that would erase data is refused in scripts, over HTTP and in the library, and a person
//! at a terminal is asked. A flag states the intent.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use loggos_client::kv::{Delete, KeyRange, KeySpace, Rejection, Txn};
use loggos_client::{Client, Position, Retention, TrimError};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::harness::http::{Gateways, Reply, get, send};
use crate::harness::{loggos, secure, skip, wait_for};

/// A timestamp that is mistaken for a position.
const FAR: u64 = 1_798_291_200_000;

struct Fixture(Gateways);

impl Fixture {
    fn start() -> Fixture {
        let fixture = Fixture(Gateways::start(&[]));
        fixture.fill();
        fixture
    }

    /// Appends three records, and puts two keys.
    fn fill(&self) {
        self.post("logs/default/records", json!({"records": vec![json!({"value": ""}); 3]})).ok();
        for key in ["a", "b"] {
            self.post("consensus/propose", json!({"key": key, "value": ""})).ok();
        }
    }

    fn post(&self, path: &str, body: Value) -> Reply {
        send(&self.0.http, &format!("POST /api/v1/{path}"), &body)
    }

    /// How many records and how many keys there are.
    fn counts(&self) -> (u64, usize) {
        let log = get(&self.0.http, "/api/v1/logs/default").ok();
        let [first, tail] = ["first", "tail"].map(|name| log[name].as_u64().expect("a position"));
        let range = get(&self.0.http, "/api/v1/consensus/range").ok();
        (tail - first, range["keys"].as_array().expect("keys").len())
    }

    /// Runs a command as a script does. `''` stands for an empty argument.
    #[track_caller]
    fn expect(&self, line: &str, exit: i32, stdout: &str, in_stderr: &str) {
        let words = line.split(' ').map(|word| word.trim_matches('\''));
        let mut command = loggos();
        command.args(words).args(["--target", &self.0.cluster.targets()]).stdin(Stdio::null());
        let output = command.output().expect("it starts");
        let [out, err] = [&output.stdout, &output.stderr].map(|of| String::from_utf8_lossy(of));
        assert_eq!((output.status.code(), out.trim()), (Some(exit), stdout), "{line}: {err}");
        assert!(err.contains(in_stderr) && err.is_empty() == in_stderr.is_empty(), "{line}: {err}");
    }

    /// Runs a command on a pseudo-terminal, and types `answer`.
    fn at_terminal(&self, line: &str, answer: &str) -> Output {
        let (program, targets) = (env!("CARGO_BIN_EXE_loggos"), self.0.cluster.targets());
        let line = format!("exec '{program}' {line} --target {targets}");
        let mut script = Command::new("script");
        script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        script.env("SHELL", "/bin/sh").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().expect("it starts");
        child.stdin.take().expect("a pipe").write_all(answer.as_bytes()).expect("it has room");
        child.wait_with_output().expect("it ends")
    }
}

#[test]
fn scripts_are_refused() {
    let fixture = Fixture::start();
    fixture.expect("trim --before 4 --strict", 3, "", "beyond the log's tail, which is 3");
    fixture.expect(&format!("trim --before {FAR}"), 3, "", "use --all");
    fixture.expect("kv del '' --prefix", 3, "", "use --all");
    fixture.expect("trim --before 1 --all", 2, "", "cannot be used with");
    fixture.expect("trim --strict", 2, "", "--before");
    fixture.expect("kv del '' --prefix --strict", 3, "", "an empty prefix");
    fixture.expect("kv del ''", 3, "", "at least one byte");
    fixture.expect("kv del a --all", 2, "", "cannot be used with");
    fixture.expect("kv del --prefix", 2, "", "KEY");
    assert_eq!(fixture.counts(), (3, 2));

    fixture.expect("trim --before 1", 0, "1", "");
    fixture.expect("trim --before 3 --strict", 0, "3", "");
    fixture.expect("trim --before 3", 0, "3", "");
    fixture.expect("kv del a --prefix --strict", 0, "1", "");
    assert_eq!(fixture.counts(), (0, 1));

    fixture.fill();
    fixture.expect("log fence --token 7", 0, "6", "");
    fixture.expect("trim --all", 3, "", "token 7");
    fixture.expect("trim --all --fence 7", 0, "6", "");
    fixture.expect("kv del --all", 0, "2", "");
    assert_eq!(fixture.counts(), (0, 0));
}

#[test]
fn a_person_at_a_terminal_is_asked_first() {
    if !Command::new("script").arg("--version").output().is_ok_and(|of| of.status.success()) {
        return skip("it needs `script` from util-linux");
    }
    let fixture = Fixture::start();
    let trim = &*format!("trim --before {FAR}");
    for (line, answer, exit, counts) in [
        (trim, "n\n", 3, (3, 2)),
        (trim, "\n", 3, (3, 2)),
        ("kv del '' --prefix", "no\n", 3, (3, 2)),
        ("trim --before 1", "", 0, (2, 2)),
        (trim, "y\n", 0, (0, 2)),
        ("kv del '' --prefix", "yes\n", 0, (0, 0)),
        ("trim --all", "", 0, (0, 0)),
        ("kv del --all", "", 0, (0, 0)),
    ] {
        let output = fixture.at_terminal(line, answer);
        let screen = String::from_utf8_lossy(&output.stdout);
        assert_eq!(screen.contains("[y/N]"), !answer.is_empty(), "{line}: {screen}");
        assert_eq!((output.status.code(), fixture.counts()), (Some(exit), counts), "{line}");
    }
}

#[test]
fn settings_that_delete_records_need_a_flag_in_scripts() {
    let fixture = Fixture::start();
    let run = |line: &str| fixture.0.cluster.command(line);
    run("log create orders").unwrap();
    fixture.post("logs/orders/records", json!({"records": [{"value": "a"}]})).ok();
    for (line, why) in [
        ("log create new --retention-age 7", "7d or 7s"),
        ("log create new --retention-bytes 10", "10G or 10B"),
        ("log create orders --retention-age 7d", "already exists with --retention-age none"),
        ("log set default --retention-age 7s", "deletes 3 of the 3 records"),
        ("log set default --retention-records 1", "deletes 2 of the 3 records"),
        ("log set orders --retention-bytes 1B", "add --yes"),
        ("log set default --compact", "add --yes"),
        ("log delete orders", "with its 1 record; add --yes"),
    ] {
        assert!(run(line).is_err_and(|said| said.contains(why)), "{line}: {:?}", run(line));
    }
    assert!(run("log show default").unwrap().ends_with("retention      none\n"));

    run("log set default --retention-age 604800 --retention-records 3").unwrap();
    run("log set default --retention-records 1 --yes").unwrap();
    assert!(run("log show default").unwrap().contains("retention      7 days or 1 record"));
    wait_for("the retention is enforced", || (fixture.counts().0 == 1).then_some(()));
    run("log delete orders --yes").unwrap();
}

#[test]
fn a_lower_retention_and_a_deletion_need_confirmation_at_a_terminal() {
    if !Command::new("script").arg("--version").output().is_ok_and(|of| of.status.success()) {
        return skip("it needs `script` from util-linux");
    }
    let fixture = Fixture::start();
    fixture.post("logs", json!({"name": "orders"})).ok();
    fixture.post("logs/orders/records", json!({"records": [{"value": ""}]})).ok();
    for (line, answer, exit, age_s) in [
        ("log set orders --retention-age 7s", "n\n", 3, Some(json!(null))),
        ("log set orders --retention-age 3000s", "y\n", 0, Some(json!(3000))),
        ("log set orders --retention-age 3500s", "", 0, Some(json!(3500))),
        ("log set orders --retention-age 2000s --yes", "", 0, Some(json!(2000))),
        ("log delete orders", "\n", 3, Some(json!(2000))),
        ("log delete orders", "y\n", 0, None),
    ] {
        let output = fixture.at_terminal(line, answer);
        let screen = String::from_utf8_lossy(&output.stdout);
        assert_eq!(screen.contains("[y/N]"), !answer.is_empty(), "{line}: {screen}");
        let log = get(&fixture.0.http, "/api/v1/logs/orders");
        let found = (log.status == 200).then(|| log.json()["retention"]["age_s"].clone());
        assert_eq!((output.status.code(), found), (Some(exit), age_s), "{line}");
    }
}

#[test]
fn the_json_api_refuses() {
    let fixture = Fixture::start();
    let trim = |body| fixture.post("logs/default/trim", body);
    let delete = |body| fixture.post("consensus/delete", body);
    let refused = trim(json!({"before": FAR}));
    let error = &refused.json()["error"];
    assert_eq!(refused.status, 412);
    assert_eq!((&error["code"], &error["tail"]), (&json!("beyond_tail"), &json!(3)));
    for refused in [
        trim(json!({})),
        trim(json!({"all": false})),
        trim(json!({"before": 1, "all": true})),
        delete(json!({"prefix": ""})),
        delete(json!({"all": false})),
        delete(json!({"prefix": "a", "all": true})),
        delete(json!({"all": true, "if_revision": 7})),
        fixture.post("consensus/propose", json!({"key": "c", "value": "", "all": true})),
    ] {
        assert_eq!(refused.status, 400, "{}", refused.json());
    }
    assert_eq!(fixture.counts(), (3, 2));

    assert_eq!(trim(json!({"before": 3, "strict": true})).ok(), json!({"first": 3}));
    assert_eq!(delete(json!({"prefix": "a", "strict": true})).ok()["deleted"], 1);
    fixture.fill();
    assert_eq!(trim(json!({"all": true})).ok(), json!({"first": 6}));
    assert_eq!(delete(json!({"all": true})).ok()["deleted"], 2);
    assert_eq!(fixture.counts(), (0, 0));
}

#[test]
fn the_json_api_refuses_settings_that_delete_records_or_would_be_ignored() {
    let fixture = Fixture::start();
    let patch = |body| send(&fixture.0.http, "PATCH /api/v1/logs/default", &body);
    let create =
        |retention| fixture.post("logs", json!({"name": "default", "retention": retention}));
    for (refused, code) in [
        (patch(json!({"retention": {"age_s": 7}})), "deletes_records"),
        (patch(json!({"retention": {"records": 2}})), "deletes_records"),
        (patch(json!({"compaction": {}})), "deletes_records"),
        (create(json!({"age_s": 604_800})), "log_exists"),
    ] {
        assert_eq!((refused.status, &refused.json()["error"]["code"]), (409, &json!(code)));
    }
    assert!(create(json!({})).ok()["retention"]["age_s"].is_null());
    patch(json!({"retention": {"age_s": 604_800}})).ok();
    create(json!({"age_s": 604_800})).ok();
    patch(json!({"retention": {"records": 2}, "force": true})).ok();
    wait_for("the retention is enforced", || (fixture.counts().0 == 2).then_some(()));
}

#[test]
fn the_library_refuses() {
    let fixture = Fixture::start();
    Runtime::new().expect("it starts").block_on(async {
        let client = Client::connect(fixture.0.cluster.addresses(), secure::options()).await;
        let client = client.expect("the node answers");
        let space = KeySpace::open(&client, "default").await.expect("the name is valid");
        let beyond = TrimError::BeyondTail { before: Position(4), tail: Position(3) };
        assert_eq!(client.trim_strict(Position(4), None).await, Err(beyond));
        let empty = Err(Rejection::EmptyKey.into());
        assert_eq!(space.delete_strict(KeyRange::prefix("")).await, empty);
        assert_eq!(space.delete(KeyRange::prefix("")).await, empty);
        let in_txn = space.txn(Txn::of(Delete::new(KeyRange::prefix("")))).await;
        assert_eq!(in_txn.err(), empty.err());
        assert!(client.trim(Position(FAR), None).await.is_err());
        let age = |age_s| Retention { age_s: Some(age_s), ..Retention::default() };
        assert!(client.set_retention(age(7)).await.is_err());
        client.set_retention(age(604_800)).await.unwrap();
        client.force_retention(age(3000)).await.unwrap();
        client.set_retention(age(3000)).await.expect("nothing is lowered");
        assert_eq!(fixture.counts(), (3, 2));
        assert_eq!(client.trim_strict(Position(1), None).await, Ok(Position(1)));
        assert_eq!(space.delete_strict(KeyRange::prefix("a")).await, Ok(1));
        assert_eq!(client.trim_all(None).await, Ok(Position(3)));
        assert_eq!(space.delete_all().await, Ok(1));
    });
}
