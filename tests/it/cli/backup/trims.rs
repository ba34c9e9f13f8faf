//! Backups of logs that are trimmed or deleted while they are being copied.

use std::collections::BTreeSet;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use loggos_client::{LogConfig, ReadLevel, Record, Replica, Retention, StateMachine};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{command, contents, create, folder, messages, restore, started};
use crate::harness::http::{try_request, wait_until_ready};
use crate::harness::segments::{append, record};
use crate::harness::{self, Cluster, free_ports, loggos, run, secure, wait_for};

/// Records in `default` that fill an object, and keep a backup busy for a second after that.
pub(super) const BULK: std::ops::Range<u64> = 0..12;

/// Takes a slow backup, and pauses it after its first object while `meanwhile` runs.
pub(super) fn backup_around(cluster: &Cluster, flags: &[&str], meanwhile: impl FnOnce()) -> Output {
    let set = folder(cluster);
    let mut backup = loggos();
    backup.args(["backup", "--to", &set, "--bytes-per-s", "4000000"]).args(flags);
    backup.args(["--target", &cluster.targets()]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = backup.spawn().expect("it starts");
    wait_for("the first object", || std::fs::read_dir(&set).ok()?.next()?.ok());
    let signal = |signal| kill_process(Pid::from_child(&child), signal).expect("it is our child");
    signal(Signal::STOP);
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(meanwhile));
    signal(Signal::CONT);
    let output = child.wait_with_output().expect("it is our child");
    outcome.map_or_else(|panic| std::panic::resume_unwind(panic), |()| output)
}

/// Runs `work` while another thread repeats `step`.
pub(super) fn while_repeating<T>(mut step: impl FnMut(u64) + Send, work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        scope.spawn(harness::inherit(|| {
            (0..).take_while(|_| !stopped.load(Ordering::Relaxed)).for_each(&mut step);
        }));
        work()
    })
}

fn with_gateway(groups: &str) -> (Cluster, String) {
    let mut cluster = Cluster::formatted_with(1, &["--groups", groups]);
    let http = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.start_node_with(0, &["--http", &http]);
    wait_until_ready(&http);
    (cluster, http)
}

fn s2(http: &str, request: &str, body: Option<Value>) -> Value {
    let headers = [("content-type", "application/json"), ("s2-basin", "of-tests")];
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let reply = try_request(http, request, &headers, body.as_bytes()).expect("it answers");
    if reply.status == 202 { Value::Null } else { reply.ok() }
}

#[test]
fn s2_streams_survive_a_catalog_that_rewrites_itself() {
    secure::choose(None);
    let (source, http) = with_gateway("2");
    let create = |name: &str| s2(&http, &format!("PUT /v1/streams/{name}"), Some(json!({})));
    let delete = |name: &str| s2(&http, &format!("DELETE /v1/streams/{name}"), None);
    let fill = |name: &str| {
        let records = json!({"records": [{"body": name}]});
        s2(&http, &format!("POST /v1/streams/{name}/records"), Some(records));
    };
    append(&source, BULK);
    s2(&http, "PUT /v1/basins/of-tests", Some(json!({})));
    let kept: Vec<_> = (0..20).map(|number| format!("kept-{number}")).collect();
    for name in &kept {
        create(name);
        fill(name);
    }
    let client = source.client();
    let catalog = || client.find_log("s2/catalog", ReadLevel::ReadIndex).unwrap().unwrap();
    let churn = |number| {
        let name = format!("busy-{number}");
        create(&name);
        fill(&name);
        delete(&name);
    };
    let backup = while_repeating(churn, || {
        backup_around(&source, &[], || {
            let listed = catalog().tail;
            delete(&kept[0]);
            while catalog().first < listed {
                create("temporary");
                delete("temporary");
            }
        })
    });
    messages(&backup, 0);

    let mut target = started(1, "3");
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    let http = format!("127.0.0.1:{}", free_ports(1)[0]);
    target.kill_node(0);
    target.start_node_with(0, &["--http", &http]);
    wait_until_ready(&http);
    let streams = wait_for("interrupted deletions are finished", || {
        let listed = s2(&http, "GET /v1/streams", None)["streams"].as_array()?.clone();
        let name = |stream: &Value| stream["name"].as_str().expect("a name").to_owned();
        let is_settled = listed.iter().all(|stream| stream["deleted_at"].is_null());
        is_settled.then(|| listed.iter().map(name).collect::<BTreeSet<_>>())
    });
    assert!(kept[1..].iter().all(|name| streams.contains(name)), "{streams:?}");
    for name in kept.iter().filter(|name| streams.contains(*name)) {
        let read = s2(&http, &format!("GET /v1/streams/{name}/records?seq_num=0"), None);
        assert_eq!(read["records"][0]["body"], **name);
    }
    for log in contents(&target).keys().filter_map(|log| log.strip_prefix("s2/of-tests/")) {
        let (stream, _id) = log.split_once('.').expect("it has an id");
        assert!(streams.contains(stream), "{log} belongs to no stream");
    }
}

#[derive(Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Output = ();

    fn apply(&mut self, _: &Record, _: &mut Vec<Bytes>) {
        self.0 += 1;
    }

    fn snapshot(&self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    fn restore(snapshot: &[u8]) -> Option<Counter> {
        Some(Counter(u64::from_le_bytes(snapshot.try_into().ok()?)))
    }
}

/// Returns the number of commands, and compacts them if asked to.
fn count_commands(cluster: &Cluster, compacts: bool) -> u64 {
    create(&cluster.client(), "commands").block_on(async |commands| {
        let mut replica = Replica::<Counter>::new(commands.clone(), None);
        let count = replica.sync().await.expect("it has a snapshot or all commands").0;
        if compacts {
            replica.compact().await.expect("it leads");
        }
        count
    })
}

/// A cluster whose log `commands` is too large to be read ahead, and is copied last.
fn with_commands() -> Cluster {
    let source = Cluster::start(1);
    append(&source, BULK);
    let commands = create(&source.client(), "commands");
    (0..4).for_each(|number| _ = commands.append(&[record(number)]).expect("it leads"));
    source
}

#[test]
fn replica_that_compacts_during_a_backup_keeps_its_state() {
    let (source, target) = (with_commands(), Cluster::start(1));
    let backup = backup_around(&source, &["--json"], || _ = count_commands(&source, true));
    messages(&backup, 0);
    let report: Value = serde_json::from_slice(&backup.stdout).expect("it is JSON");
    assert!(report["records"].as_u64() < Some(2 * BULK.end), "nothing is copied twice: {report}");
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    assert_eq!(count_commands(&target, false), 4);
    assert!(contents(&target) == contents(&source));
}

#[test]
fn backup_that_runs_out_of_attempts_fails_and_writes_no_point() {
    let source = with_commands();
    let backup = backup_around(&source, &["--attempts", "1"], || {
        messages(&command(&source, &["log", "delete", "commands", "--yes"]), 0);
    });
    let said = messages(&backup, 3);
    assert!(said.contains("trimmed or deleted") && said.contains("\"commands\""), "{said}");
    let checked = messages(&run(&["restore", "--check", "--from", &folder(&source)]), 3);
    assert!(checked.contains("no such point"), "{checked}");
}

#[test]
fn log_whose_retention_trims_all_the_time_is_backed_up_whole() {
    const KEPT: u64 = 32;
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    append(&source, BULK);
    let retention = Retention { records: Some(KEPT), ..Retention::default() };
    let client = source.client();
    let log = client.create_log(&LogConfig { retention, ..LogConfig::named("busy") });
    let (busy, value) = (source.client().of_log(log.expect("there is room")), vec![7; 40_000]);
    let status = || client.find_log("busy", ReadLevel::ReadIndex).unwrap().unwrap();
    let write = |_| {
        busy.append(&[&value[..]]).expect("it leads");
        std::thread::sleep(std::time::Duration::from_millis(20));
    };
    let backup = while_repeating(write, || {
        wait_for("the first trim", || (status().first > 0).then_some(()));
        backup_around(&source, &[], || {
            let listed = status().tail;
            wait_for("the listed records are gone", || (status().first > listed).then_some(()));
        })
    });
    messages(&backup, 0);
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    let restored = target.client().find_log("busy", ReadLevel::ReadIndex).unwrap().unwrap();
    assert!(restored.tail - restored.first >= KEPT, "{restored:?}");
}
