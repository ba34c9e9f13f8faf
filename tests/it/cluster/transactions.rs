//! Atomic appends to several logs, on real processes.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::transaction::TransactionError;
use loggos_client::{
    AppendError, AppendOptions, ClientOptions, ErrorCode, GroupId, LogConfig, LogId, NodeId,
    Position, ReadLevel, ReadOptions, Secret,
};
use loggos_protocol::transaction::{
    Claim, Ending, FEATURE_LEVEL, GroupSet, Stage, TransactionChange, TransactionReply,
    TransactionRequest, Transactor,
};
use loggos_protocol::{MemberChange, Request, RequestId};
use serde_json::json;

use crate::harness::http::{self, get, send};
use crate::harness::secure::{self, Keys};
use crate::harness::{
    Cluster, TEST_TIMEOUT, free_address, listen_in_place_of, old_client, patient_options,
    scratch_dir, wait_for,
};

const GROUPS: u16 = 3;
const ID: &str = "kafka-transactions/app";

fn start(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, &["--groups", "3"], &[])
}

/// Creates a log in each group.
fn create_logs(client: &Client) -> Vec<LogId> {
    let create = |group| {
        let mut names = (0..).map(|number| format!("log-{number}"));
        let name = names.find(|name| GroupId::of_log_name(name, GROUPS) == GroupId(group));
        client.create_log(&LogConfig::named(&name.unwrap())).unwrap()
    };
    (0..GROUPS).map(create).collect()
}

async fn read_all(log: loggos_client::Client) -> Vec<String> {
    let (mut all, mut next) = (Vec::new(), Position(0));
    loop {
        let batch = log.read(next, ReadOptions::default()).await.unwrap();
        all.extend(batch.iter().map(|record| String::from_utf8(record.bytes.into()).unwrap()));
        if batch.is_empty() {
            return all;
        }
        next = batch.next();
    }
}

fn read(client: &Client, log: LogId) -> Vec<String> {
    client.block_on(async |client| read_all(client.of_log(log)).await)
}

/// Appends "open" to each log in a transaction of [`ID`], and leaves that undecided.
fn leave_open(client: &Client, logs: &[LogId], timeout: Duration) -> Transactor {
    leave_open_at(client, GroupId::of_log_name(ID, GROUPS), logs, timeout)
}

fn leave_open_at(client: &Client, home: GroupId, logs: &[LogId], timeout: Duration) -> Transactor {
    client.block_on(async |client| {
        client.enable_transactions().await.unwrap();
        let home = client.of_group(home);
        let claim = Claim { nonce: 1, timeout_ms: timeout.as_millis() as u64, expected: None };
        let claimed = home.change_transaction(TransactionChange::Claim(ID.into(), claim)).await;
        let user = claimed.unwrap().unwrap().transactor;
        let join =
            TransactionChange::Join(ID.into(), user, logs.iter().map(|log| log.group()).collect());
        home.change_transaction(join).await.unwrap().unwrap();
        for log in logs {
            let log = client.of_log(*log);
            log.queue_in_transaction(user, AppendOptions::default(), &["open"])
                .await
                .await
                .unwrap();
        }
        user
    })
}

#[test]
fn readers_wait_for_an_open_transaction_and_status_shows_it() {
    let cluster = start(1);
    let client = cluster.client();
    let logs = create_logs(&client);
    let user = leave_open(&client, &logs, Duration::from_hours(1));
    let log = client.of_log(logs[1]);
    log.append(&["behind"]).unwrap();

    let local = ReadOptions { level: ReadLevel::Local, ..ReadOptions::default() };
    assert!(log.read(Position(0), local).unwrap().is_empty());
    let options = ClientOptions { operation_timeout: Duration::from_secs(4), ..patient_options() };
    let impatient = Client::connect(cluster.addresses(), options).unwrap().of_log(logs[1]);
    let blocked = impatient.read(Position(1), ReadOptions::default());
    let error = blocked.expect_err("a linearizable read must not report the end").to_string();
    assert!(error.contains("behind an open transaction"), "{error}");
    let name = &client.list_logs(ReadLevel::ReadIndex).unwrap().pop().unwrap().name;
    cluster.command(&format!("log show {name}")).unwrap();
    let status = cluster.command("status").unwrap();
    assert!(status.contains(&format!("oldest transaction: {ID:?}")), "{status}");
    let listed = cluster.command("transactions").unwrap();
    assert_eq!((listed.lines().count(), listed.matches(" at 0").count()), (1, 3), "{listed}");

    client.block_on(async |client| {
        let eager =
            loggos_client::Client::connect_uncommitted(cluster.addresses(), patient_options());
        assert_eq!(read_all(eager.await.unwrap().of_log(logs[1])).await, ["open", "behind"]);
        let mut subscriber = client.of_log(logs[1]).follow(Position(0));
        let early = tokio::time::timeout(Duration::from_millis(300), subscriber.next()).await;
        assert!(early.is_err(), "{early:?}");
        let end = TransactionChange::End(ID.into(), user, Ending { commits: true, number: None });
        let home = client.of_group(GroupId::of_log_name(ID, GROUPS));
        home.change_transaction(end).await.unwrap().unwrap();
        assert_eq!(subscriber.next().await.unwrap().bytes, "open");
    });
    assert_eq!(read(&client, logs[1]), ["open", "behind"]);
    assert_eq!(read(&client, logs[2]), ["open"]);
}

#[test]
fn log_show_finds_the_newest_record_before_undecided_and_aborted_ones() {
    let cluster = start(1);
    let client = cluster.client();
    let log = client.of_log(LogId(0));
    (0..20).for_each(|_| _ = log.append(&["kept"]).unwrap());
    std::thread::sleep(Duration::from_millis(5));
    let last = log.append(&["newest"]).unwrap().first;
    let newest = log.read(last, ReadOptions::default()).unwrap().iter().next().unwrap();
    let user = leave_open(&client, &[LogId(0); 7], Duration::from_hours(1));
    let shown = || {
        let text = cluster.command("log show default --json").unwrap();
        serde_json::from_str::<serde_json::Value>(&text).unwrap()["newest_ms"].as_u64()
    };
    assert_eq!(shown(), Some(newest.timestamp_ms));
    client.block_on(async |client| {
        let end = TransactionChange::End(ID.into(), user, Ending { commits: false, number: None });
        let home = client.of_group(GroupId::of_log_name(ID, GROUPS));
        home.change_transaction(end).await.unwrap().unwrap();
    });
    assert_eq!(read(&client, LogId(0)).len(), 21);
    assert_eq!(shown(), Some(newest.timestamp_ms));
}

#[test]
fn a_read_since_a_time_skips_the_older_records_of_an_open_transaction() {
    let http::Gateways { cluster, http, .. } = &http::Gateways::start(&[]);
    let client = cluster.client();
    // Its timeout ends it while both reads wait.
    leave_open_at(&client, GroupId(0), &[LogId(0)], Duration::from_secs(3));
    client.append(&["older"]).unwrap();
    std::thread::sleep(Duration::from_millis(5));
    let since_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    std::thread::sleep(Duration::from_millis(5));
    client.append(&["newer"]).unwrap();
    std::thread::scope(|threads| {
        let path = format!("/api/v1/logs/default/records?since_ms={since_ms}&wait_ms=30000");
        let page = threads.spawn(move || get(http, &path).ok());
        assert_eq!(cluster.command(&format!("read --since {since_ms}")).unwrap(), "newer\n");
        let page = page.join().unwrap();
        assert!(page["records"].as_array().unwrap().iter().all(|it| it["position"] == 2), "{page}");
    });
}

#[test]
fn an_abandoned_transaction_times_out_even_after_a_restart() {
    let mut cluster = start(1);
    let logs = create_logs(&cluster.client());
    leave_open(&cluster.client(), &logs, Duration::from_secs(8));
    cluster.kill_and_restart_all();
    let client = cluster.client();
    for log in logs {
        client.of_log(log).append(&["later"]).unwrap();
        assert_eq!(read(&client, log), ["later"]);
    }
}

#[test]
fn a_change_of_leader_does_not_restart_the_timeout() {
    /// Shorter than the timeout, but longer than the time that a change of leader may forget.
    const TERM: Duration = Duration::from_secs(3);
    let cluster = start(3);
    let client = cluster.client();
    let home = client.of_group(GroupId::of_log_name(ID, GROUPS));
    leave_open(&client, &create_logs(&client), 2 * TERM);
    let mut leaders = (1..=3).map(NodeId).cycle();
    wait_for("the transaction times out", || {
        home.transfer_leadership(leaders.next()?).ok()?;
        std::thread::sleep(TERM);
        let report = home.block_on(async |home| home.describe_transaction(ID).await).unwrap();
        (report?.stage == Stage::Aborted).then_some(())
    });
}

#[test]
fn a_participant_that_an_upgrade_has_missed_is_raised() {
    secure::choose(None);
    let cluster = start(1);
    let client = cluster.client();
    let level = |group| client.of_group(GroupId(group)).status().unwrap().feature_level;
    let change = &MemberChange::RaiseFeatureLevel(FEATURE_LEVEL).encode();
    wait_for("group 0 has the level", || {
        let raise = Request::ChangeMembers { request: RequestId(1), if_epoch: None, change };
        old_client::ask(&cluster, raise).ok().filter(|_| level(0) == FEATURE_LEVEL)
    });
    assert!(level(1) < FEATURE_LEVEL);
    client.block_on(async |home| {
        let claim = Claim { nonce: 1, timeout_ms: 3_600_000, expected: None };
        let claimed = home.change_transaction(TransactionChange::Claim(ID.into(), claim)).await;
        let join = TransactionChange::Join(
            ID.into(),
            claimed.unwrap().unwrap().transactor,
            GroupSet(0b10),
        );
        home.change_transaction(join).await.unwrap().unwrap();
    });
    assert_eq!(level(1), FEATURE_LEVEL);
}

#[test]
fn a_token_sees_only_its_own_native_ids() {
    const OWN: &str = "native/0/1";
    let folder = scratch_dir();
    secure::choose(Some(&Keys::make(folder.path().join("keys"), "test", 1)));
    let cluster = Cluster::start(1);
    let root = cluster.client();
    root.block_on(async |root| root.enable_transactions().await).unwrap();
    let [owner, other] = ["owner", "other"].map(|name| {
        let secret = cluster.command(&format!("token create {name} --allow append --log *"));
        let options = ClientOptions { token: Secret::new(&secret.unwrap()), ..patient_options() };
        Client::connect(cluster.addresses(), options).unwrap()
    });
    let user = owner.block_on(async |home| {
        let claim = Claim { nonce: 1, timeout_ms: 3_600_000, expected: None };
        let claimed = home.change_transaction(TransactionChange::Claim(OWN.into(), claim)).await;
        let user = claimed.unwrap().unwrap().transactor;
        let join = TransactionChange::Join(OWN.into(), user, GroupSet(1));
        home.change_transaction(join).await.unwrap().unwrap();
        user
    });
    let found = |client: &Client, asked: &TransactionRequest| match client
        .block_on(async |home| home.ask_transactions(asked.clone()).await)
        .unwrap()
    {
        TransactionReply::Ids(ids) => Vec::from_iter(ids.into_iter().map(|of| of.id)),
        TransactionReply::Open(open) => Vec::from_iter(open.into_iter().map(|of| of.id)),
        reply => panic!("{reply:?}"),
    };
    for asked in [TransactionRequest::Describe(OWN.into()), TransactionRequest::List(String::new())]
    {
        let seen = [&root, &owner, &other].map(|client| found(client, &asked));
        assert_eq!(seen, [vec![OWN], vec![OWN], vec![]], "{asked:?}");
    }
    let open = TransactionRequest::ListOpen(None);
    assert!(found(&other, &open).is_empty());
    owner.block_on(async |log| {
        log.queue_in_transaction(user, AppendOptions::default(), &["open"]).await.await.unwrap();
    });
    assert_eq!([&root, &other].map(|client| found(client, &open)), [[OWN], ["hidden/0/1"]]);
}

#[test]
fn a_backup_has_the_transactions_of_an_added_group_whole() {
    let (cluster, folder) = (super::added_groups::start(3), scratch_dir());
    super::added_groups::add_group(&cluster);
    let (client, set, names) = (cluster.client(), folder.path().display(), ["a", "b", "c"]);
    let logs = names.map(|name| client.create_log(&LogConfig::named(name)).unwrap());
    assert_eq!(BTreeSet::from_iter(logs.map(LogId::group)).len(), 2);
    let user = leave_open_at(&client, GroupId(0), &logs, Duration::from_hours(1));
    // The added group decides this one.
    let added_first = BTreeSet::from(logs).into_iter().rev();
    client.block_on(async |client| {
        let all = added_first.fold(client.transaction(), |all, log| all.append(log, &["behind"]));
        all.commit().await.unwrap();
    });
    cluster.command(&format!("backup --to {set}")).unwrap();
    let end = TransactionChange::End(ID.into(), user, Ending { commits: true, number: None });
    client.block_on(async |home| home.change_transaction(end).await).unwrap().unwrap();
    cluster.command(&format!("backup --to {set}")).unwrap();
    drop(cluster);

    for (point, expected) in [(1, &["behind"][..]), (2, &["open", "behind"])] {
        let target = Cluster::start(1);
        target.command(&format!("restore --from {set} --point {point}")).unwrap();
        let client = target.client();
        for name in names {
            let log = client.find_log(name, ReadLevel::ReadIndex).unwrap().unwrap().log;
            assert_eq!(read(&client, LogId(log)), expected, "point {point}");
        }
    }
}

#[test]
fn a_client_cannot_choose_the_producer_id_of_another() {
    let cluster = start(1);
    let client = cluster.client();
    let victim = leave_open(&client, &create_logs(&client), Duration::from_hours(1));
    for nonce in [1, victim.producer] {
        let claim = Claim { nonce, timeout_ms: 1000, expected: None };
        let claim = TransactionChange::Claim(format!("native/{nonce}"), claim);
        let claimed = client.block_on(async |client| client.change_transaction(claim).await);
        assert_ne!(claimed.unwrap().unwrap().transactor.producer, victim.producer);
    }
}

#[test]
fn delayed_requests_do_not_change_a_reported_outcome() {
    let cluster = start(1);
    cluster.client().block_on(async |client| {
        client.enable_transactions().await.unwrap();
        let (id, home) = ("native/0/1", client.of_group(GroupId(0)));
        let change = async |change| home.change_transaction(change).await.unwrap();
        let claim = Claim { nonce: 1, timeout_ms: 3_600_000, expected: None };
        let user = change(TransactionChange::Claim(id.into(), claim)).await.unwrap().transactor;
        let join = TransactionChange::Join(id.into(), user, [GroupId(0)].into_iter().collect());
        change(join.clone()).await.unwrap();
        assert_eq!(client.transaction_outcome(id).await.unwrap(), Some(false));

        let end = TransactionChange::End(id.into(), user, Ending { commits: true, number: None });
        for delayed in [join, end] {
            change(delayed).await.expect_err("its sender has been fenced");
        }
        assert_eq!(client.transaction_outcome(id).await.unwrap(), Some(false));
    });
}

#[test]
fn an_operator_aborts_a_transaction() {
    let cluster = start(1);
    let client = cluster.client();
    let logs = create_logs(&client);
    leave_open(&client, &logs, Duration::from_hours(1));
    cluster.command("transactions --abort app").unwrap();
    assert!(logs.iter().all(|log| read(&client, *log).is_empty()));
    let again = cluster.command("transactions --abort app").unwrap_err();
    assert!(again.contains("no undecided transaction"), "{again}");
}

#[test]
fn a_copy_of_the_cluster_sends_no_mail_to_the_original() {
    let mut cluster = start(3);
    let logs = create_logs(&cluster.client());
    (0..3).for_each(|index| cluster.kill_node(index));
    let original = listen_in_place_of(&cluster.nodes[2]);
    // The third member never answers at its new address, so that address is never recorded.
    let moved = format!("3={}", free_address());
    (0..2).for_each(|index| cluster.start_node_with(index, &["--addresses", &moved]));

    let targets = cluster.nodes[..2].iter().map(|node| node.address.clone());
    let client = Client::connect(targets, patient_options()).unwrap();
    let commit = || {
        client.block_on(async |client| {
            let all = logs.iter().fold(client.transaction(), |all, log| all.append(*log, &["a"]));
            all.commit().await.ok()
        })
    };
    // A courier that gets no reply asks every member that it knows for the leader.
    for node in &cluster.nodes[..2] {
        wait_for("a transaction commits", commit);
        node.stop_and_wait();
        std::thread::sleep(Duration::from_secs(1));
        node.go_on();
    }
    assert!(original.accept().is_err(), "the copy has connected to the original");
}

#[test]
fn a_denied_append_aborts_the_others_over_tls() {
    let folder = scratch_dir();
    secure::choose(Some(&Keys::make(folder.path().join("keys"), "test", 3)));
    let cluster = start(3);
    let root = cluster.client();
    let (logs, hidden) =
        (create_logs(&root), root.create_log(&LogConfig::named("hidden")).unwrap());
    root.block_on(async |root| root.enable_transactions().await).unwrap();
    let token = Secret::new(&cluster.command("token create a --allow append --log log-*").unwrap());
    let options = ClientOptions { token, operation_timeout: TEST_TIMEOUT, ..secure::options() };
    Client::connect(cluster.addresses(), options).unwrap().block_on(async |client| {
        let to_all =
            |text| logs.iter().fold(client.transaction(), |all, log| all.append(*log, &[text]));
        let denied = to_all("aborted").append(hidden, &["denied"]).commit().await.unwrap_err();
        let TransactionError::Append { index: 3, source, .. } = denied else { panic!("{denied}") };
        assert!(
            matches!(source, AppendError::Rejected { code: ErrorCode::Denied, .. }),
            "{source}"
        );
        let appended = to_all("committed").commit().await.unwrap();
        assert!(appended.iter().all(|appended| appended.first == Position(1)), "{appended:?}");
    });
    assert!(logs.iter().all(|log| read(&root, *log) == ["committed"]));
}

#[test]
fn transactions_stay_whole_while_each_node_is_killed() {
    let mut cluster = start(3);
    let (client, stop, commits) = (cluster.client(), AtomicBool::new(false), AtomicUsize::new(0));
    let logs = create_logs(&client);
    // Each writer returns its committed records. Every third transaction fails a condition.
    let write = |writer: usize| {
        let numbers = (0..).take_while(|_| !stop.load(Ordering::Relaxed));
        BTreeSet::from_iter(numbers.filter_map(|number: usize| {
            let record = format!("{writer}-{number}");
            let if_tail = number.is_multiple_of(3).then_some(Position(u64::MAX / 4));
            let options = AppendOptions { if_tail, fence: None };
            let is_committed = client.block_on(async |client| {
                let [first, second, third] = [0, 1, 2].map(|at| logs[(writer + at) % 3]);
                let whole =
                    client.transaction().append(first, &[&record]).append(second, &[&record]);
                match whole.append_if(third, options, &[&record]).commit().await {
                    Err(TransactionError::OutcomeUnknown { id, .. }) => {
                        client.transaction_outcome(&id).await.unwrap().unwrap()
                    }
                    result => result.is_ok(),
                }
            });
            commits.fetch_add(is_committed.into(), Ordering::Relaxed);
            is_committed.then_some(record)
        }))
    };
    let committed = std::thread::scope(|scope| {
        /// Ends the writers, also if the test fails.
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (stop, writers) =
            (Stop(&stop), [0, 1, 2].map(|writer| scope.spawn(move || write(writer))));
        let wait_for_commits = || {
            let wanted = commits.load(Ordering::Relaxed) + 20;
            wait_for("more commits", || (commits.load(Ordering::Relaxed) >= wanted).then_some(()));
        };
        for node in 0..3 {
            wait_for_commits();
            cluster.kill_node(node);
            wait_for_commits();
            cluster.start_node(node);
        }
        drop(stop);
        Vec::from_iter(writers.into_iter().flat_map(|writer| writer.join().unwrap()))
    });
    for log in &logs {
        let mut found = read(&client, *log);
        found.sort();
        assert_eq!(found, committed);
    }
}

#[test]
fn the_json_api_appends_to_several_logs_or_to_none() {
    secure::choose(None);
    let (cluster, gateways) = http::start_cluster();
    let (client, address) = (cluster.client(), &gateways[0]);
    let logs = ["a", "b"].map(|name| client.create_log(&LogConfig::named(name)).unwrap());
    let commit = |second_log: &str, if_tail: u64| {
        let appends = json!([
            {"log": "a", "records": [{"value": "one"}, {"value": "two"}]},
            {"log": second_log, "if_tail": if_tail, "records": [{"value": "three"}]},
        ]);
        send(address, "POST /api/v1/transactions", &json!({"appends": appends}))
    };
    let moved = commit("b", 5);
    assert_eq!(moved.status, 412, "{}", moved.json());
    assert!(moved.json().to_string().contains("appends[1]"));
    assert_eq!(commit("missing", 0).status, 404);
    let positions = json!([{"first": 2, "count": 2}, {"first": 0, "count": 1}]);
    assert_eq!(commit("b", 0).ok(), json!({"appends": positions}));
    assert_eq!(logs.map(|log| read(&client, log)), [vec!["one", "two"], vec!["three"]]);
    // A stale condition leaves the other log's tail where it was.
    assert_eq!(commit("b", 0).status, 412);
    assert_eq!(client.of_log(logs[0]).tail(ReadLevel::ReadIndex), Ok(Position(4)));
    assert_eq!(get(address, "/api/v1/transactions").ok(), json!({"transactions": []}));
    let outcome = send(address, "POST /api/v1/transactions/outcome?id=native/0/1", &json!({}));
    assert_eq!(outcome.ok(), json!({"committed": null}));

    leave_open_at(&client, GroupId(0), &logs, Duration::from_hours(1));
    let waited = get(address, "/api/v1/logs/b/records?from=1&wait_ms=20").ok();
    assert_eq!((&waited["records"], &waited["next"]), (&json!([]), &json!(1)));
}
