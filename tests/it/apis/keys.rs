//! Key spaces on real nodes, through the client library (while leaders are killed), HTTP and the
//! command line.
//!
//! `LOGGOS_KEYS_KILLS` sets how many leaders are killed. etcd's own clients are under
//! `tools/conformance/`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use loggos_client::kv::{
    Event, KeyRange, KeySpace, KeyValue, KvError, LeaseId, Put, Range, Revision, SortBy, Txn,
};
use loggos_client::recipes::{Barrier, Election, Lease, Lock};
use loggos_client::{AppendError, AppendOptions, Client, Position, ReadOptions};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use crate::harness;
use crate::harness::http::{get, open, send, start_cluster};
use crate::harness::secure::{self, Keys};
use crate::harness::{Cluster, loggos, patient_options, scratch_dir, wait_for};

const KILL_INTERVAL: Duration = Duration::from_secs(5);
const TTL: Duration = Duration::from_secs(2);

fn connect(runtime: &Runtime, cluster: &Cluster) -> KeySpace {
    let options = patient_options();
    let client = runtime.block_on(Client::connect(cluster.addresses(), options)).unwrap();
    runtime.block_on(KeySpace::open(&client, "default")).unwrap()
}

/// A put or a get of one key, with the version that it has written or seen.
#[derive(Debug)]
struct Call {
    invoked: Instant,
    returned: Instant,
    key: Bytes,
    is_put: bool,
    found: Option<(Revision, Bytes)>,
}

async fn use_keys(space: KeySpace, worker: u64, goes_on: Arc<AtomicBool>) -> Vec<Call> {
    let mut calls = Vec::new();
    for number in (0_u64..).take_while(|_| goes_on.load(Ordering::Relaxed)) {
        let (key, is_put) =
            (Bytes::from(format!("k{}", number % 3)), (number + worker).is_multiple_of(2));
        let (value, invoked) = (Bytes::from(format!("{worker}-{number}")), Instant::now());
        let found = if is_put {
            Some((space.put(key.clone(), value.clone()).await.unwrap(), value))
        } else {
            space.get(key.clone()).await.unwrap().map(|kv| (kv.mod_revision, kv.value))
        };
        calls.push(Call { invoked, returned: Instant::now(), key, is_put, found });
    }
    calls
}

/// The revisions give an order of each key's calls. It must keep real time and explain every read,
/// and the watch must have seen exactly the puts, in that order.
fn check_calls(mut calls: Vec<Call>, watched: &[Event]) {
    let revision = |call: &Call| call.found.as_ref().map_or(Revision::NONE, |found| found.0);
    calls.sort_by_key(|call| (revision(call), !call.is_put, call.invoked));
    let mut by_key = BTreeMap::new();
    for call in &calls {
        let (written, invoked) = by_key.entry(&call.key).or_insert((&None, call.invoked));
        assert!(*invoked <= call.returned, "{call:?} ended before an earlier call began");
        assert!(call.is_put || call.found == **written, "{call:?} does not see {written:?}");
        (*written, *invoked) = (&call.found, call.invoked.max(*invoked));
    }
    let puts = calls.iter().filter(|call| call.is_put).map(|call| call.found.clone().unwrap());
    let events = watched.iter().map(|event| (event.kv.mod_revision, event.kv.value.clone()));
    assert!(puts.eq(events), "a put is missing, or has taken effect twice");
}

async fn watch_until_end(space: KeySpace) -> Vec<Event> {
    let (mut watch, mut events) = (space.watch(KeyRange::prefix("k"), Revision(1)), Vec::new());
    loop {
        events.extend(watch.next().await.unwrap());
        if events.pop_if(|event: &mut Event| event.kv.key == "k-end").is_some() {
            return events;
        }
    }
}

/// Grants leases that nobody renews, and returns how long each has lasted.
async fn outlive_leases(space: KeySpace, goes_on: Arc<AtomicBool>) -> Vec<Duration> {
    let mut lasted = Vec::new();
    while goes_on.load(Ordering::Relaxed) {
        let asked_at = Instant::now();
        let lease = space.grant(LeaseId::NONE, TTL).await.unwrap().value.id;
        if let Ok(put) = space.txn(Txn::of(Put::new("leased", "").with_lease(lease))).await {
            let mut watch = space.watch(KeyRange::key("leased"), put.header.revision.next());
            assert!(watch.next().await.unwrap()[0].kv.is_tombstone());
        }
        lasted.push(asked_at.elapsed());
    }
    lasted
}

/// Appends its token twice under the lock; every third time the second one after it has lost that.
/// Returns how many appends were fenced.
async fn contend(space: KeySpace, goes_on: Arc<AtomicBool>) -> usize {
    let mut fenced = 0;
    for round in (0..).take_while(|_| goes_on.load(Ordering::Relaxed)) {
        let mut lease = Some(Lease::grant(&space, TTL).await.unwrap());
        let lock = match Lock::acquire(&space, "lock", lease.as_ref().unwrap().id()).await {
            Err(KvError::Rejected(_)) => continue,
            lock => lock.unwrap(),
        };
        let options = AppendOptions { fence: Some(lock.token()), if_tail: None };
        for is_late in [false, round % 3 == 2] {
            if is_late {
                lease.take();
                lock.lost().await.unwrap();
            }
            match space.client().append_if(options, &[lock.token().to_string()]).await {
                Err(AppendError::Fenced { .. }) => fenced += 1,
                appended => drop(appended.unwrap()),
            }
        }
        lock.release().await.unwrap();
    }
    fenced
}

#[test]
fn keys_leases_and_locks_hold_while_leaders_die() {
    let kills = harness::scaled("LOGGOS_KEYS_KILLS", 3);
    let (mut cluster, runtime) = (Cluster::start(3), Runtime::new().unwrap());
    let space = connect(&runtime, &cluster);
    // The feature level rises while all members run.
    runtime.block_on(space.put("first", "")).unwrap();
    let (_entered, goes_on) = (runtime.enter(), Arc::new(AtomicBool::new(true)));
    let own = || connect(&runtime, &cluster);
    let users: JoinSet<_> = (0..4).map(|worker| use_keys(own(), worker, goes_on.clone())).collect();
    let contenders: JoinSet<_> = (0..3).map(|_| contend(own(), goes_on.clone())).collect();
    let leases = tokio::spawn(outlive_leases(own(), goes_on.clone()));
    let watch = tokio::spawn(watch_until_end(own()));
    for _ in 0..kills {
        std::thread::sleep(KILL_INTERVAL);
        let leader = cluster.wait_for_leader();
        cluster.kill_node(leader);
        cluster.start_node(leader);
    }
    goes_on.store(false, Ordering::Relaxed);
    runtime.block_on(async {
        let calls: Vec<Call> = users.join_all().await.into_iter().flatten().collect();
        space.put("k-end", "").await.unwrap();
        let (count, fenced) = (calls.len(), contenders.join_all().await.iter().sum::<usize>());
        check_calls(calls, &watch.await.unwrap());
        let lasted = leases.await.unwrap();
        assert!(lasted.iter().all(|lasted| *lasted >= TTL), "{lasted:?}");
        let records = space.client().read(Position(0), ReadOptions::default()).await.unwrap();
        let token = |bytes: &[u8]| str::from_utf8(bytes).unwrap().parse::<u64>().unwrap();
        let tokens: Vec<u64> = records.iter().map(|record| token(&record.bytes)).collect();
        assert!(tokens.len() > 2 && tokens.is_sorted(), "{tokens:?}");
        println!(
            "{count} calls; {} tokens taken, {fenced} fenced; leases {lasted:?}",
            records.count()
        );
    });
}

#[test]
fn large_ranges_come_whole_and_outlive_a_restart() {
    let (mut cluster, runtime) = (Cluster::start(1), Runtime::new().unwrap());
    let space = connect(&runtime, &cluster);
    // Five pages, and enough for a checkpoint at the stop.
    for number in 0..20_u8 {
        runtime.block_on(space.put(vec![b'k', number], vec![20 - number; 500_000])).unwrap();
    }
    cluster.restart_from_a_checkpoint(0);
    let read = |range| {
        let found = runtime.block_on(space.range(range)).unwrap().value;
        let numbers = found.kvs.iter().map(|kv: &KeyValue| kv.key[1]);
        (numbers.collect::<Vec<u8>>(), found.count, found.has_more)
    };
    let all = Range::new(KeyRange::prefix("k"));
    assert_eq!(read(all.clone()), ((0..20).collect(), 20, false));
    assert!(!cluster.nodes[0].log().contains("a checkpoint is unusable"));
    assert_eq!(read(Range { limit: 6, ..all.clone() }), ((0..6).collect(), 20, true));
    assert_eq!(read(Range { revision: Revision(4), ..all.clone() }), (vec![0, 1, 2], 3, false));
    let lowest = Range { sort_by: SortBy::Value, keys_only: true, limit: 2, ..all };
    assert_eq!(read(lowest), (vec![19, 18], 20, true));
}

#[test]
fn a_proposal_takes_effect_once_over_a_failover() {
    let (mut cluster, http) = start_cluster();
    let post = |at: &str, path: &str, body: Value| {
        send(at, &format!("POST /api/v1/consensus/{path}"), &body)
    };
    let proposal = |value| json!({"key": "a", "value": value, "client_id": "me", "sequence": 1});
    let first = post(&http[0], "propose", proposal("one")).ok();
    assert_eq!((&first["status"], &first["revision"]), (&json!("ok"), &json!(2)));
    let leader = cluster.wait_for_leader();
    let other = &http[(leader + 1) % 3];
    let events = open(other, "GET /api/v1/consensus/watch?prefix=&from=2", &[], &[]).unwrap();
    cluster.kill_node(leader);
    let again = wait_for("another node leads", || {
        Some(post(other, "propose", proposal("one"))).filter(|reply| reply.status < 500)
    });
    let again = again.ok();
    assert_eq!((&again["index"], &again["revision"]), (&first["index"], &first["revision"]));
    assert!(again["term"].as_u64() > first["term"].as_u64() && again["leader"] != first["leader"]);
    assert_eq!(post(other, "propose", proposal("two")).status, 409);

    let swap = |from| {
        post(other, "compare-and-set", json!({"key": "a", "value": "two", "if_value": from}))
    };
    let refused = swap("none");
    assert_eq!((refused.status, &refused.json()["error"]["mod_revision"]), (412, &json!(2)));
    swap("one").ok();
    post(other, "propose", json!({"key": "b", "value_base64": "/w==", "if_revision": 0})).ok();
    let read = |query: &str| get(other, &format!("/api/v1/consensus/{query}"));
    assert_eq!(read("query?key=a&level=lease").ok()["value"], "two");
    assert_eq!(read("query?key=a&revision=2").ok()["value"], "one");
    assert_eq!(read("query?key=a&space=other").status, 404);
    assert_eq!(read("range?limit=1").ok()["next"], "b");
    assert_eq!(read("range?from=b").ok()["keys"][0]["value_base64"], "/w==");
    assert_eq!(post(other, "delete", json!({"all": true})).ok()["deleted"], 2);
    let lines = events.body.lines().map(Result::unwrap);
    let data = lines
        .filter_map(|line| serde_json::from_str::<Vec<Value>>(line.strip_prefix("data: ")?).ok());
    let revisions =
        data.take(4).map(|changes| (changes[0]["mod_revision"].as_u64().unwrap(), changes.len()));
    assert_eq!(revisions.collect::<Vec<_>>(), [(2, 1), (3, 1), (4, 1), (5, 2)]);
}

/// A command whose words are between commas, with this token or else the root token.
fn command(cluster: &Cluster, token: Option<&str>, line: &str) -> std::process::Command {
    let mut command = loggos();
    if let Some(token) = token {
        command.env_remove("LOGGOS_TOKEN_FILE").env("LOGGOS_TOKEN", token);
    }
    let (own, run) = line.split_once(",--,").map_or((line, None), |(own, run)| (own, Some(run)));
    command.args(own.split(',')).args(["--target", &cluster.targets()]).stdin(Stdio::null());
    command.args(run.iter().flat_map(|run| ["--", "sh", "-c", run]));
    command
}

fn ended(output: Output) -> (i32, String) {
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap().trim().to_owned())
}

#[test]
fn commands_keep_to_their_tokens() {
    let folder = scratch_dir();
    secure::choose(Some(&Keys::make(folder.path().join("keys"), "test", 1)));
    let cluster = Cluster::start_with(1, &["--groups", "3"], &[]);
    cluster.wait_for_leader();
    let run = |token, line| ended(command(&cluster, token, line).output().unwrap());
    let (_, reader) = run(None, "token,create,reader,--allow,read,--log,kv/shop");
    let (_, writer) = run(None, "token,create,writer,--allow,append,--log,kv/*");
    let (reader, writer) = (Some(&*reader), Some(&*writer));
    let session = [
        (None, "kv,put,a,1", 0, "2"),
        (None, "kv,txn,--if,value(a)=1,--then,put b two words,--then,get a", 0, "then 3\na=1"),
        (None, "kv,txn,--if,version(a)>1,--then,del a", 3, ""),
        (None, "kv,txn,--if,colour(a)=1", 2, ""),
        (None, "kv,get,,--prefix", 0, "a=1\nb=two words"),
        (None, "kv,del,a", 0, "1"),
        (None, "kv,get,a", 3, ""),
        (None, "kv,get,a,--revision,2", 0, "1"),
        (None, "kv,compact", 0, "4"),
        (None, "kv,watch,a,--from,2", 3, ""),
        (None, "lock,job,--,echo $LOGGOS_FENCING_TOKEN; exit 7", 7, "5"),
        (writer, "kv,put,c,3,--space,shop", 0, "2"),
        (writer, "kv,get,c,--space,shop", 3, ""),
        (writer, "kv,txn,--if,value(c)=3,--then,put c 4,--space,shop", 3, ""),
        (writer, "kv,space,--quota-bytes,1K,--space,shop", 3, ""),
        (reader, "kv,get,c,--space,shop", 0, "3"),
        (reader, "kv,get,b", 3, ""),
        (reader, "kv,del,c,--space,shop", 3, ""),
    ];
    for (token, line, exit, printed) in session {
        assert_eq!(run(token, line), (exit, printed.to_owned()), "{line}");
    }
}

#[test]
fn a_command_that_loses_its_lock_is_killed() {
    let cluster = Cluster::start_with_leader(1);
    let start = |line| {
        let mut child = command(&cluster, None, line).stdout(Stdio::piped()).spawn().unwrap();
        let first = BufReader::new(child.stdout.take().unwrap()).lines().next();
        (first.unwrap().unwrap(), child)
    };
    let (_, mut holder) = start("lock,job,--,echo runs; exec sleep 600");
    let (token, mut leader) = start("elect,chief,me");
    let (observed, mut observer) = start("elect,chief");
    observer.kill().and_then(|()| observer.wait()).unwrap();
    let deleted = ended(command(&cluster, None, "kv,del,--all").output().unwrap());
    let exits = [holder.wait(), leader.wait()].map(|status| status.unwrap().code());
    assert_eq!((observed, deleted.1, exits), (format!("{token} me"), "2".to_owned(), [Some(4); 2]));
}

#[test]
fn barrier_neither_counts_nor_deletes_other_keys_below_its_name() {
    let (cluster, runtime) = (Cluster::start(1), Runtime::new().unwrap());
    let space = connect(&runtime, &cluster);
    runtime.block_on(async {
        space.put("job/config", "kept").await.unwrap();
        let barrier = Barrier::new(&space, "job", 2);
        let lease = async || space.grant(LeaseId::NONE, 30 * TTL).await.unwrap().value.id;
        let alone = tokio::time::timeout(Duration::from_millis(500), barrier.wait(lease().await));
        assert!(alone.await.is_err(), "one process has passed alone");
        barrier.wait(lease().await).await.unwrap();
        barrier.reset().await.unwrap();
        let left = space.range(Range::new(KeyRange::prefix("job/"))).await.unwrap().value.kvs;
        assert_eq!(Vec::from_iter(left.into_iter().map(|kv| kv.key)), ["job/config"]);
    });
}

#[test]
fn an_election_ignores_one_with_a_nested_name() {
    let (cluster, runtime) = (Cluster::start(1), Runtime::new().unwrap());
    let space = connect(&runtime, &cluster);
    runtime.block_on(async {
        let lease = space.grant(LeaseId::NONE, 30 * TTL).await.unwrap().value.id;
        let [outer, inner] = ["a", "a/b"].map(|name| Election::new(&space, name));
        let _inner = inner.campaign(lease, "inner").await.unwrap();
        assert_eq!(outer.leader().await.unwrap().value, None);
        let _outer = outer.campaign(lease, "outer").await.unwrap();
        assert_eq!(outer.leader().await.unwrap().value.unwrap().value, "outer");
    });
}
