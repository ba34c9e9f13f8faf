//! Backups of logs with open, committed and aborted transactions.

use std::collections::BTreeSet;

use loggos_protocol::transaction::{Claim, Ending, TransactionChange, Transactor};
use loggos_protocol::{ErrorCode, Request, RequestId};

use super::from_tier::{
    ALLOW_TORN, SHARD, files, restored_shard, set_tier, wait_until_stored, with_tiered_shard,
    write_head,
};
use super::trims::{BULK, backup_around, while_repeating};
use super::*;
use crate::apis::compaction::{EAGER, open};
use crate::harness::old_client;

/// A transaction that stays open until the test ends it.
struct Open {
    home: Client,
    id: String,
    user: Transactor,
}

impl Open {
    /// Begins a transaction, and appends a record to each log, with `body` and the key `k`.
    fn with(logs: &[Client], body: &str) -> Open {
        Open::in_home(logs[0].clone(), logs, body)
    }

    /// Like [`Open::with`], with the group of `home` as the transaction's home.
    fn in_home(home: Client, logs: &[Client], body: &str) -> Open {
        let id = format!("test/{body}");
        let nonce = Checksum::of(body.as_bytes()).0.into();
        let claim = Claim { nonce, timeout_ms: 3_600_000, expected: None };
        home.block_on(async |home| home.enable_transactions().await).unwrap();
        let user = change(&home, TransactionChange::Claim(id.clone(), claim));
        let groups = logs.iter().map(|log| log.log().group()).collect();
        change(&home, TransactionChange::Join(id.clone(), user, groups));
        for log in logs {
            let records = [NewRecord::new(body.to_owned()).with_key("k")];
            log.block_on(async |log| {
                log.queue_in_transaction(user, Default::default(), &records).await.await.unwrap();
            });
        }
        Open { home, id, user }
    }

    fn end(self, commits: bool) {
        let ending = Ending { commits, number: None };
        change(&self.home, TransactionChange::End(self.id, self.user, ending));
    }
}

fn change(home: &Client, change: TransactionChange) -> Transactor {
    home.block_on(async |home| home.change_transaction(change).await).unwrap().unwrap().transactor
}

/// Creates a log in each of the cluster's two groups. The first is named `a`.
fn pair(cluster: &Cluster) -> ([&'static str; 2], [Client; 2]) {
    let group = |name| loggos_client::GroupId::of_log_name(name, 2);
    let other = ["b", "c", "d", "e"].into_iter().find(|name| group(name) != group("a")).unwrap();
    let names = ["a", other];
    (names, names.map(|name| create(&cluster.client(), name)))
}

/// The records that a reader gets up to the log's tail.
fn records(cluster: &Cluster, name: &str) -> Vec<Record> {
    let log = open(cluster, name);
    let status = log.find_log(name, ReadLevel::ReadIndex).unwrap().unwrap();
    let (mut all, mut next) = (Vec::new(), Position(status.first));
    while next.0 < status.tail {
        let batch = log.read(next, ReadOptions::default()).unwrap();
        all.extend(batch.iter());
        next = batch.next();
    }
    all
}

/// The log's short records, each as its position and body.
fn listed(cluster: &Cluster, name: &str) -> String {
    let short = records(cluster, name).into_iter().filter(|record| record.bytes.len() < 100);
    let text = |of: Record| format!("{}:{}", of.position, String::from_utf8_lossy(&of.bytes));
    Vec::from_iter(short.map(text)).join(" ")
}

fn restored(set: &str, flags: &[&str]) -> Cluster {
    let target = Cluster::start(1);
    assert_eq!(restore(&target, set, flags), Some(0));
    target
}

/// Asks for the listing of a backup as a version without transactions does.
fn list_as_old_backup(cluster: &Cluster) -> Result<(), ErrorCode> {
    let (request, level) = (RequestId(1), ReadLevel::ReadIndex);
    old_client::ask(cluster, Request::ListLogs { request, after: "", logs_max: u32::MAX, level })
        .map(drop)
}

fn now_ms() -> String {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string()
}

/// A time after all that has happened, and before all that will.
fn a_moment() -> String {
    let moment = now_ms();
    wait_for("the clock advances", || (now_ms() > moment).then_some(()));
    moment
}

#[test]
fn long_read_ends_at_an_open_transaction() {
    let cluster = Cluster::start(1);
    let log = create(&cluster.client(), "a");
    (0..24).for_each(|_| _ = log.append(&vec!["x".repeat(64 << 10); 8]).unwrap());
    let _open = Open::with(&[log], "undecided");
    let output = command(&cluster, &["read", "a", "--timeout", "2"]);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(3), 24 * 8 * ((64 << 10) + 1)));
}

#[test]
fn restore_to_a_time_refuses_what_no_point_has() {
    let source = started(1, "2");
    let set = folder(&source);
    source.client().append(&["older"]).unwrap();
    backup(&source, &set);
    let (names, logs) = pair(&source);
    Open::with(&logs, "both").end(true);
    let until = a_moment();
    // This read waits for the outcome, which may reach its group after `until`.
    assert_eq!(listed(&source, names[1]), "0:both");
    source.command(&format!("log delete {} --yes", names[1])).unwrap();
    backup(&source, &set);
    a_moment();
    create(&source.client(), "brief").append(&["plain"]).unwrap();
    let plain = a_moment();
    source.command("log delete brief --yes").unwrap();
    backup(&source, &set);
    a_moment();

    let (target, brief) = (Cluster::start(1), "created and deleted");
    for (until, why) in [(&until, brief), (&plain, brief), (&a_moment(), "the set ends")] {
        let said = messages(&command(&target, &["restore", "--from", &set, "--until", until]), 3);
        assert!(said.contains(why), "{said}");
    }
    assert_eq!(restore(&target, &set, &["--until", &until, "--allow-gaps"]), Some(0));
    assert_eq!(listed(&target, names[0]), "");
}

#[test]
fn restore_to_a_time_refuses_a_key_space_that_no_point_has() {
    let source = Cluster::start(1);
    let set = folder(&source);
    source.client().append(&["older"]).unwrap();
    backup(&source, &set);
    source.command("kv put key value --space jobs").unwrap();
    let until = a_moment();
    source.command("kv remove-space jobs --force").unwrap();
    backup(&source, &set);
    let line = ["restore", "--from", &set, "--until", &until];
    let said = messages(&command(&Cluster::start(1), &line), 3);
    assert!(said.contains("a key space may have been created and deleted"), "{said}");
}

#[test]
fn restore_to_a_time_refuses_a_lost_log_beside_forgotten_commits() {
    let source = started(1, "2");
    let (set, (names, logs)) = (folder(&source), pair(&source));
    backup(&source, &set);
    Open::with(&logs, "both").end(true);
    let until = a_moment();
    source.command(&format!("log delete {} --yes", names[1])).unwrap();
    backup(&source, &set);
    // As if the nodes had restarted long before the target time.
    let mut point = read_point(&set, 2);
    point["transactions"]["commits"] = json!({"object": null, "forgotten_ms": 1});
    replace_point(&set, 2, &point);
    let line = ["restore", "--from", &set, "--until", &until, "--allow-gaps"];
    assert!(messages(&command(&Cluster::start(1), &line), 3).contains(ALLOW_TORN));
}

#[test]
fn commit_counts_from_its_acknowledgement() {
    let source = started(3, "2");
    let (set, (names, logs)) = (folder(&source), pair(&source));
    backup(&source, &set);
    // The home has none of the records, and the group that has them learns of the commit late.
    for (node, log) in (1..).zip(&logs) {
        let transfer = format!("transfer-leader --to {node} --group {}", log.log().group().0);
        wait_for("the group has its leader", || source.command(&transfer).ok());
    }
    let open = Open::in_home(logs[0].clone(), &logs[1..], "kept");
    let stopped = &source.nodes[1];
    stopped.stop_and_wait();
    open.end(true);
    let until = a_moment();
    stopped.go_on();
    assert_eq!(listed(&source, names[1]), "0:kept");
    backup(&source, &set);
    assert_eq!(listed(&restored(&set, &["--until", &until]), names[1]), "0:kept");
}

#[test]
fn time_during_the_last_copy_is_beyond_the_set() {
    let source = Cluster::start(1);
    let set = folder(&source);
    source.client().append(&vec!["x".repeat(64 << 10); 8]).unwrap();
    messages(&command(&source, &["backup", "--to", &set, "--bytes-per-s", "100000"]), 0);
    let during = (first_point(&set)["ended_ms"].as_u64().unwrap() + 1000).to_string();
    assert!(during < now_ms(), "the point is dated by its cut, which precedes the slow copy");
    let line = ["restore", "--from", &set, "--until", &during];
    assert!(messages(&command(&Cluster::start(1), &line), 3).contains("the set ends"));
}

#[test]
fn restore_to_a_time_selects_transactions_by_their_commit() {
    let source = started(1, "2");
    let (set, (names, logs)) = (folder(&source), pair(&source));
    let before_the_point = Open::with(&logs, "slow");
    backup(&source, &set);
    Open::with(&logs, "early").end(true);
    let late = Open::with(&logs, "late");
    logs.iter().for_each(|log| _ = log.append(&["plain"]).unwrap());
    let until = a_moment();
    logs[0].block_on(async |log| {
        log.queue_in_transaction(late.user, Default::default(), &["rest"]).await.await.unwrap();
    });
    late.end(true);
    before_the_point.end(true);
    backup(&source, &set);
    let target = restored(&set, &["--until", &until]);
    assert_eq!(names.map(|name| listed(&target, name)), ["1:early 3:plain"; 2]);
    assert_eq!(restore(&target, &set, &["--until", &until, "--resume"]), Some(0));

    // An earlier version saved no commit times.
    let set = format!("{set}-2");
    backup(&source, &set);
    let mut point = first_point(&set);
    point["transactions"]["commits"].take();
    replace_first_point(&set, &point);
    let target = Cluster::start(1);
    let said = messages(&command(&target, &["restore", "--from", &set, "--until", &until]), 3);
    assert!(said.contains(ALLOW_TORN), "{said}");
    assert_eq!(restore(&target, &set, &["--until", &until, ALLOW_TORN]), Some(0));
}

#[test]
fn tier_gives_back_each_transaction_whole_or_not_at_all() {
    let mut source = started(1, "2");
    let ((names, logs), tier) = (pair(&source), set_tier(&source));
    Open::with(&logs, "whole").end(true);
    wait_until_stored(&tier, names[1], [0, 1, 1]);
    source.command(&format!("log set {} --local-retention-age none", names[1])).unwrap();
    Open::with(&logs, "torn").end(true);
    logs[0].append(&["plain"]).unwrap();
    wait_until_stored(&tier, names[0], [0, 3, 3]);
    wait_for("the heads are newer than the commits", || {
        let report = run(&["restore", "--from-tier", &tier, "--check", "--json"]).stdout;
        (serde_json::from_slice::<Value>(&report).ok()?["transactions_left_out"] == 1).then_some(())
    });
    source.kill_node(0);
    let line = format!("restore --from-tier {tier} --allow-skew");
    let said = Cluster::start(1).command(&line).unwrap_err();
    assert!(said.contains("1 transactions are left out"), "{said}");
    for (flag, expected) in
        [("--allow-gaps", "0:whole 2:plain"), (ALLOW_TORN, "0:whole 1:torn 2:plain")]
    {
        let target = Cluster::start(1);
        target.command(&format!("{line} {flag}")).unwrap();
        assert_eq!(names.map(|name| listed(&target, name)), [expected, "0:whole"]);
    }

    std::fs::remove_dir_all(format!("{tier}/commits-0001")).unwrap();
    let said = Cluster::start(1).command(&line).unwrap_err();
    assert!(said.contains("group 1 has not stored") && said.contains(ALLOW_TORN), "{said}");
}

#[test]
fn tier_whose_group_was_described_too_early_is_restored_only_with_a_flag() {
    let mut source = started(1, "2");
    let ((names, logs), tier) = (pair(&source), set_tier(&source));
    wait_until_stored(&tier, names[1], [0, 0, 0]);
    let heads = format!("{tier}/heads-{:04}", logs[1].log().group().0);
    source.kill_node(0);
    let early = files(heads.as_ref());
    source.start_node(0);
    open(&source, names[0]).append(&["later"]).unwrap();
    wait_until_stored(&tier, names[0], [0, 1, 1]);
    source.kill_node(0);
    files(heads.as_ref()).keys().for_each(|path| std::fs::remove_file(path).unwrap());
    early.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());
    let said = messages(&command(&Cluster::start(1), &["restore", "--from-tier", &tier]), 3);
    assert!(said.contains("last described before") && said.contains("--allow-skew"), "{said}");
}

#[test]
fn records_without_their_head_do_not_tear_a_transaction() {
    let mut source = Cluster::start(1);
    let (logs, tier) = (["a", "b"].map(|name| create(&source.client(), name)), set_tier(&source));
    Open::with(&logs, "whole").end(true);
    wait_until_stored(&tier, "b", [0, 1, 1]);
    source.command("log set b --local-retention-age none").unwrap();
    source.kill_node(0);
    let early = files(tier.as_ref());
    source.start_node(0);
    Open::with(&["a", "b"].map(|name| open(&source, name)), "torn").end(true);
    wait_until_stored(&tier, "a", [0, 2, 2]);
    source.kill_node(0);
    let later = files(tier.as_ref()).into_keys();
    let later = later.filter(|path| !path.parent().unwrap().ends_with("group-0000"));
    later.for_each(|path| std::fs::remove_file(path).unwrap());
    early.iter().for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());
    let said = messages(&command(&Cluster::start(1), &["restore", "--from-tier", &tier]), 3);
    assert!(said.contains(ALLOW_TORN) && said.contains("--allow-skew"), "{said}");
}

#[test]
fn restored_transactions_are_not_taken_for_plain_records() {
    let source = started(1, "2");
    let (set, (_, logs)) = (folder(&source), pair(&source));
    let torn = Open::with(&logs, "slow");
    let until = a_moment();
    torn.end(true);
    backup(&source, &set);
    let (second, set) = (restored(&set, &[]), format!("{set}-2"));
    backup(&second, &set);
    let line = ["restore", "--from", &set, "--until", &until, "--allow-gaps"];
    let said = messages(&command(&Cluster::start(1), &line), 3);
    assert!(said.contains(ALLOW_TORN), "{said}");
}

#[test]
fn restore_to_a_time_leaves_out_a_transaction_that_a_new_log_has_lost() {
    let source = started(1, "2");
    let set = folder(&source);
    source.client().append(&["older"]).unwrap();
    backup(&source, &set);
    let (names, logs) = pair(&source);
    for body in ["trimmed", "kept"] {
        Open::with(&logs, body).end(true);
    }
    let until = a_moment();
    assert_eq!(listed(&source, names[1]), "0:trimmed 1:kept");
    logs[1].trim(Position(1), None).unwrap();
    backup(&source, &set);
    let target = restored(&set, &["--until", &until, "--allow-gaps"]);
    assert_eq!(names.map(|name| listed(&target, name)), ["1:kept"; 2]);
}

#[test]
fn tier_with_offsets_in_transactions_is_restored_only_with_a_flag() {
    let source = Cluster::start(1);
    let (logs, tier) = ([SHARD, "a"].map(|name| create(&source.client(), name)), set_tier(&source));
    Open::with(&logs, "both").end(true);
    wait_until_stored(&tier, "a", [0, 1, 1]);
    let said = messages(&command(&Cluster::start(1), &["restore", "--from-tier", &tier]), 3);
    assert!(said.contains("Kafka offsets") && said.contains(ALLOW_TORN), "{said}");
}

#[test]
fn open_transaction_is_left_out_of_one_point_and_whole_in_the_next() {
    secure::choose(None);
    let source = started(1, "2");
    let (set, (names, logs)) = (folder(&source), pair(&source));
    logs.iter().for_each(|log| _ = log.append(&["plain"]).unwrap());
    assert_eq!(list_as_old_backup(&source), Ok(()));
    let slow = Open::with(&logs, "slow");
    Open::with(&logs, "quick").end(true);
    Open::with(&logs, "aborted").end(false);
    let doomed = Open::with(&logs, "doomed");
    logs.iter().for_each(|log| _ = log.append(&["behind"]).unwrap());
    assert_eq!(list_as_old_backup(&source), Err(ErrorCode::Unsupported));
    assert_eq!(backup(&source, &set)["records"], 6);
    assert_eq!(first_point(&set)["format"], 7, "older versions refuse it");
    let again = command(&source, &["backup", "--to", &set]);
    assert!(!messages(&again, 0).contains("could not read"), "the comparison does not wait");

    slow.end(true);
    doomed.end(false);
    // A read waits for the outcomes.
    names.iter().for_each(|name| _ = records(&source, name));
    let until = a_moment();
    logs.iter().for_each(|log| _ = log.append(&["late"]).unwrap());
    assert_eq!(backup(&source, &set)["records"], 8, "from the stable positions on");
    assert_eq!(backup(&source, &set)["records"], 0);

    for (flags, expected) in [
        (&["--point", "1"][..], "0:plain 2:quick 5:behind"),
        (&["--point", "2"], "0:plain 2:quick 5:behind"),
        (&["--until", &until], "0:plain 1:slow 2:quick 5:behind"),
    ] {
        let target = restored(&set, flags);
        assert_eq!(names.map(|name| listed(&target, name)), [expected; 2], "{flags:?}");
    }
    let mut target = restored(&set, &[]);
    assert_eq!(restore(&target, &set, &["--resume"]), Some(0));
    target.kill_and_restart_all();
    for name in names {
        assert_eq!(listed(&target, name), "0:plain 1:slow 2:quick 5:behind 6:late");
        assert_eq!(records(&target, name), records(&source, name));
    }
    assert_eq!(list_as_old_backup(&target), Err(ErrorCode::Unsupported));
}

#[test]
fn points_have_whole_transactions_while_others_commit() {
    check_points(6, |_| {});
}

#[test]
fn point_has_whole_transactions_while_an_older_backup_pauses_the_commits() {
    check_points(1, |client| {
        change(&client.of_group(loggos_client::GroupId(1)), TransactionChange::Pause(7));
    });
}

/// Takes backups while transactions commit in two groups, and calls `prepare` before each.
fn check_points(points: usize, prepare: impl Fn(&Client)) {
    let source = started(1, "2");
    let (set, (names, logs)) = (folder(&source), pair(&source));
    let writer = |name: &'static str, [first, second]: [usize; 2]| {
        let (client, logs) = (source.client(), [logs[first].log(), logs[second].log()]);
        move |number: u64| {
            client.block_on(async |client| {
                let mut commits = tokio::task::JoinSet::new();
                for index in 0..8 {
                    let body = [format!("{name}-{number}-{index}")];
                    let both = client.transaction().append(logs[0], &body).append(logs[1], &body);
                    commits.spawn(both.commit());
                }
                while let Some(committed) = commits.join_next().await {
                    committed.unwrap().unwrap();
                }
            });
        }
    };
    writer("first", [0, 1])(0);
    while_repeating(writer("one", [0, 1]), || {
        while_repeating(writer("other", [1, 0]), || {
            for _ in 0..points {
                prepare(&logs[0]);
                backup(&source, &set);
            }
        });
    });
    let mut previous = BTreeSet::new();
    for point in 1..=points {
        let target = restored(&set, &["--point", &point.to_string()]);
        let bodies = |name| records(&target, name).into_iter().map(|record| record.bytes);
        let [one, other] = names.map(|name| BTreeSet::from_iter(bodies(name)));
        assert_eq!(Vec::from_iter(one.symmetric_difference(&other)), [&""; 0], "point {point}");
        assert!(one.is_superset(&previous));
        previous = one;
    }
    assert!(previous.len() > 8, "transactions have committed between the points");
}

#[test]
fn transaction_that_commits_during_the_copy_is_not_torn() {
    for compacts in [false, true] {
        let source = Cluster::start(1);
        append(&source, BULK);
        // Only the small log is read right after the listing.
        let logs = ["large", "small"].map(|name| create(&source.client(), name));
        (0..4).for_each(|at| _ = logs[0].append(&[record(at)]).unwrap());
        logs[0].append(&[NewRecord::new("old").with_key("k")]).unwrap();
        let open = Open::with(&logs, "new");
        let output = backup_around(&source, &[], || {
            open.end(true);
            if compacts {
                source.command(&format!("log set large --yes {EAGER}")).unwrap();
                wait_for("the sweep", || (listed(&source, "large") == "5:new").then_some(()));
            }
        });
        messages(&output, 0);
        let target = restored(&folder(&source), &[]);
        let expected = if compacts { ["5:new", "0:new"] } else { ["4:old", ""] };
        assert_eq!(["large", "small"].map(|name| listed(&target, name)), expected);
    }
}

#[test]
fn restore_to_a_time_undoes_a_trim_beyond_the_stable_position() {
    let source = Cluster::start(1);
    let (set, logs) = (folder(&source), [create(&source.client(), "a")]);
    logs[0].append(&["plain"]).unwrap();
    let open = Open::with(&logs, "slow");
    logs[0].append(&["behind"]).unwrap();
    backup(&source, &set);
    let until = now_ms();
    open.end(true);
    logs[0].trim(Position(2), None).unwrap();
    backup(&source, &set);
    assert_eq!(
        listed(&restored(&set, &["--until", &until, "--allow-gaps"]), "a"),
        "0:plain 2:behind"
    );
    assert_eq!(listed(&restored(&set, &[]), "a"), "2:behind");
}

#[test]
fn gaps_of_aborted_records_pass_through_tiers() {
    const EXPECTED: &str = "0:plain 2:slow 3:behind";
    let source = started(1, "2");
    let (set, (names, logs), tier) = (folder(&source), pair(&source), set_tier(&source));
    logs.iter().for_each(|log| _ = log.append(&["plain"]).unwrap());
    Open::with(&logs, "first").end(false);
    names.iter().for_each(|name| source.wait_until_all_tiered(name));
    let slow = Open::with(&logs, "slow");
    logs.iter().for_each(|log| _ = log.append(&["behind"]).unwrap());
    let back_up = || {
        let output = command(&source, &["backup", "--json", "--to", &set]);
        assert!(!messages(&output, 0).contains("through the nodes"));
        harness::json_output(&output)["records"].clone()
    };
    assert_eq!(back_up(), 4);
    assert!(first_point(&set)["tiered"].is_array());

    slow.end(true);
    Open::with(&logs, "last").end(false);
    names.iter().for_each(|name| source.wait_until_all_tiered(name));
    assert_eq!(back_up(), 4);
    assert_eq!(back_up(), 0, "a gap at the end is not compared");
    assert_eq!(listed(&restored(&set, &["--point", "1"]), "a"), "0:plain 3:behind");

    let through_nodes = format!("{set}-2");
    messages(&command(&source, &["backup", "--through-nodes", "--to", &through_nodes]), 0);
    names.iter().for_each(|name| wait_until_stored(&tier, name, [0, 5, 5]));
    for source_flags in [["--from", &set], ["--from", &through_nodes], ["--from-tier", &tier]] {
        let target = Cluster::start(1);
        set_tier(&target);
        messages(&command(&target, &[&["restore", ALLOW_TORN][..], &source_flags].concat()), 0);
        for name in names {
            target.wait_until_all_tiered(name);
            assert_eq!(listed(&target, name), EXPECTED);
            assert_eq!(records(&target, name), records(&source, name));
        }
    }
}

#[test]
fn copy_of_a_catalog_gets_the_records_that_were_undecided_when_it_was_made() {
    secure::choose(None);
    let source = Cluster::start(1);
    let (logs, tier) = ([create(&source.client(), SHARD)], set_tier(&source));
    // The tail shows that the copy is newer than everything before this append.
    let append_and_restore = |body: &str| {
        let tail = logs[0].append(&[body]).unwrap().first.0 + 1;
        wait_until_stored(&tier, SHARD, [0, tail, tail]);
        let target = Cluster::start(1);
        messages(&command(&target, &["restore", "--from-tier", &tier, ALLOW_TORN]), 0);
        listed(&target, SHARD)
    };
    logs[0].append(&["plain"]).unwrap();
    let [first, doomed, last] = ["first", "doomed", "last"].map(|body| Open::with(&logs, body));
    assert_eq!(append_and_restore("a"), "0:plain 4:a");

    first.end(true);
    doomed.end(false);
    assert_eq!(append_and_restore("b"), "0:plain 1:first 4:a 5:b");

    last.end(true);
    assert_eq!(append_and_restore("c"), "0:plain 1:first 3:last 4:a 5:b 6:c");
}

#[test]
fn gap_in_the_copy_of_a_catalog_does_not_hide_a_tiered_record() {
    let (mut source, tier) = with_tiered_shard();
    let slow = Open::with(&[open(&source, SHARD)], "slow");
    // A new catalog causes a refresh of all copies.
    create(&source.client(), "loggos/kafka/groups/1");
    write_head(&source);
    let heads =
        || files(tier.as_ref()).into_keys().filter(|of| of.extension() == Some("head".as_ref()));
    let earlier = BTreeSet::from_iter(heads());
    slow.end(true);
    source.wait_until_all_tiered(SHARD);
    source.kill_node(0);
    assert_eq!(restored_shard(&tier), "first\nslow\n");

    heads().filter(|of| !earlier.contains(of)).for_each(|of| std::fs::remove_file(of).unwrap());
    assert_eq!(restored_shard(&tier), "first\nslow\n", "even if the last head was never written");
}
