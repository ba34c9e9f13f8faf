//! A trim beyond the tail and a deletion by an empty prefix erase everything. The lenient forms
//! warn or ask, the strict forms refuse, and `all` does it on purpose.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use loggos_client::kv::{KeyRange, KeySpace, Rejection};
use loggos_client::{Client, Position, TrimError};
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
fn scripts_are_warned_or_refused() {
    let fixture = Fixture::start();
    fixture.expect("trim --before 4 --strict", 3, "", "beyond the log's tail, which is 3");
    fixture.expect("trim --before 1 --all", 2, "", "cannot be used with");
    fixture.expect("trim --strict", 2, "", "--before");
    fixture.expect("kv del '' --prefix --strict", 3, "", "the prefix is empty");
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
    fixture.expect(&format!("trim --before {FAR}"), 0, "6", "warning: position");
    fixture.expect("kv del '' --prefix", 0, "2", "warning: the prefix is empty");
    assert_eq!(fixture.counts(), (0, 0));

    fixture.fill();
    fixture.expect("log fence --token 7", 0, "9", "");
    fixture.expect("trim --all", 3, "", "token 7");
    fixture.expect("trim --all --fence 7", 0, "9", "");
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
fn a_retention_is_spelled_out_with_what_it_deletes() {
    let fixture = Fixture::start();
    let cluster = &fixture.0.cluster;
    let set = |flags: &str| {
        let mut command = loggos();
        command.args(["log", "set", "default", "--target", &cluster.targets()]);
        let output = command.args(flags.split(' ')).stdin(Stdio::null()).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let shown = || cluster.command("log show default").expect("it exists");
    assert!(shown().contains("retention      none"));
    assert!(set("--retention-age 7001").contains("7001 seconds deletes 0 of the 3 records"));
    assert!(set("--retention-age 7d --retention-records 1").contains("deletes 2 of the 3 records"));
    assert!(shown().contains("retention      7 days or 1 record"));
    wait_for("the retention is enforced", || (fixture.counts().0 == 1).then_some(()));
    std::thread::sleep(std::time::Duration::from_millis(1100));
    assert!(set("--retention-age 1").contains("1 second or 1 record deletes 1 of the 1 record "));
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
        ("log set orders --retention-age 7", "n\n", 3, Some(json!(null))),
        ("log set orders --retention-age 7000", "y\n", 0, Some(json!(7000))),
        ("log set orders --retention-age 8000", "", 0, Some(json!(8000))),
        ("log set orders --retention-age 6000 --yes", "", 0, Some(json!(6000))),
        ("log delete orders", "\n", 3, Some(json!(6000))),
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
fn the_json_api_warns_or_refuses() {
    let fixture = Fixture::start();
    let trim = |body| fixture.post("logs/default/trim", body);
    let delete = |body| fixture.post("consensus/delete", body);
    let refused = trim(json!({"before": 4, "strict": true}));
    let error = &refused.json()["error"];
    assert_eq!(refused.status, 412);
    assert_eq!((&error["code"], &error["tail"]), (&json!("beyond_tail"), &json!(3)));
    for refused in [
        trim(json!({})),
        trim(json!({"all": false})),
        trim(json!({"before": 1, "all": true})),
        delete(json!({"prefix": "", "strict": true})),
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
    assert!(trim(json!({"before": FAR})).ok()["warning"].is_string());
    assert!(delete(json!({"prefix": ""})).ok()["warning"].is_string());
    assert_eq!(fixture.counts(), (0, 0));
    fixture.fill();
    assert_eq!(trim(json!({"all": true})).ok(), json!({"first": 9}));
    assert_eq!(delete(json!({"all": true})).ok().get("warning"), None);
    assert_eq!(fixture.counts(), (0, 0));
}

#[test]
fn the_library_has_strict_forms() {
    let fixture = Fixture::start();
    Runtime::new().expect("it starts").block_on(async {
        let client = Client::connect(fixture.0.cluster.addresses(), secure::options()).await;
        let client = client.expect("the node answers");
        let space = KeySpace::open(&client, "default").await.expect("the name is valid");
        let beyond = TrimError::BeyondTail { before: Position(4), tail: Position(3) };
        assert_eq!(client.trim_strict(Position(4), None).await, Err(beyond));
        let empty = Err(Rejection::EmptyKey.into());
        assert_eq!(space.delete_strict(KeyRange::prefix("")).await, empty);
        assert_eq!(fixture.counts(), (3, 2));
        assert_eq!(client.trim_strict(Position(1), None).await, Ok(Position(1)));
        assert_eq!(space.delete_strict(KeyRange::prefix("a")).await, Ok(1));
        assert_eq!(client.trim_all(None).await, Ok(Position(3)));
        assert_eq!(space.delete_all().await, Ok(1));
    });
}
