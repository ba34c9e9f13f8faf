//! A point is a consistent cut of all groups and key spaces.

use std::time::Duration;

use loggos_client::GroupId;
use loggos_client::kv::{KeySpace, LeaseId, Put, Txn};
use loggos_protocol::cut::{CutReply, CutRequest, Take};
use loggos_protocol::transaction::{TransactionReply, TransactionRequest};

use super::trims::{BULK, backup_around, while_repeating};
use super::*;
use crate::apis::compaction::{EAGER, open, positions, wait_until_left, write};

fn ask(client: &Client, asked: CutRequest) -> CutReply {
    let asked = TransactionRequest::Cut(asked);
    match client.block_on(async |client| client.ask_transactions(asked).await).unwrap() {
        TransactionReply::Cut(reply) => reply,
        other => panic!("{other:?}"),
    }
}

#[test]
fn point_has_every_write_that_was_acknowledged_before_one_of_its_own() {
    const GROUPS: u16 = 4;
    let source = started(1, &GROUPS.to_string());
    let (set, client) = (folder(&source), source.client());
    let names = Vec::from_iter((0..GROUPS).map(|of| GroupId(of).own_log_name("log-", GROUPS)));
    let logs = Vec::from_iter(names.iter().map(|name| create(&client, name)));
    let space = client.block_on(async |client| KeySpace::open(client, "default").await).unwrap();
    let round = |_| {
        logs.iter().for_each(|log| _ = log.append(&["x"]).unwrap());
        client.block_on(async |_| space.put("key", "x").await).unwrap();
    };
    round(0);
    while_repeating(round, || (0..5).for_each(|_| _ = backup(&source, &set)));
    for point in 1..=5 {
        let args = ["restore", "--from", &set, "--check", "--json", "--point", &point.to_string()];
        let report = harness::json_output(&run(&args));
        let logs = report["logs"].as_array().unwrap();
        let tail =
            |name: &str| logs.iter().find(|log| log["name"] == name).unwrap()["tail"].as_u64();
        let mut counts = Vec::from_iter(names.iter().map(|name| tail(name).unwrap()));
        counts.push(report["key_spaces"][0]["revision"].as_u64().unwrap() - 1);
        let is_prefix = counts.is_sorted_by(|a, b| a >= b) && counts[0] <= counts[4] + 1;
        assert!(is_prefix, "point {point} has {counts:?}");
    }
}

#[test]
fn keys_and_leases_that_change_during_the_copy_are_saved_as_of_the_cut() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let client = source.client();
    append(&source, BULK);
    let (space, lease) = client.block_on(async |client| {
        let space = KeySpace::open(client, "default").await.unwrap();
        let lease = space.grant(LeaseId::NONE, Duration::from_hours(1)).await.unwrap().value.id;
        space.txn(Txn::of(Put { lease: Some(lease), ..Put::new("lock", "held") })).await.unwrap();
        (space, lease)
    });
    let change = || {
        client.block_on(async |_| {
            space.revoke(lease).await.unwrap();
            space.compact(space.put("later", "x").await.unwrap()).await.unwrap();
        });
    };
    messages(&backup_around(&source, &[], change), 0);
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    assert_eq!(target.command("kv get lock").unwrap(), "held\n");
    target.command("kv get later").unwrap_err();
}

#[test]
fn abandoned_hold_ends_by_itself_and_spoils_its_cut() {
    let cluster = Cluster::start(1);
    let (backup, writer) = (cluster.client(), cluster.client());
    for (cut, writes, expected) in [(1, true, CutReply::Lapsed), (2, false, CutReply::Done)] {
        let CutReply::Prepared(tenure) = ask(&backup, CutRequest::Prepare) else { panic!() };
        assert_eq!(ask(&backup, CutRequest::Hold(cut)), CutReply::Done);
        if writes {
            writer.append(&["after the hold"]).unwrap();
        }
        let take = Take { cut, tenure, is_held: true, commits_after: 0 };
        assert_eq!(ask(&backup, CutRequest::Take(take)), expected);
    }
}

#[test]
fn cleaning_waits_for_a_backup_unless_a_size_limit_would_delete_keys() {
    let cluster = Cluster::start(1);
    cluster.command(&format!("log create waits {EAGER}")).unwrap();
    cluster.command(&format!("log create limited {EAGER} --retention-bytes 1G")).unwrap();
    let [waits, limited] = ["waits", "limited"].map(|name| open(&cluster, name));
    let postpone = |is_on| ask(&waits, CutRequest::PostponeCleaning(is_on));
    postpone(true);
    write(&waits, "aa");
    for last in [1, 3] {
        write(&limited, "aa");
        wait_for("the other log is cleaned", || {
            postpone(true);
            (positions(&limited) == [last]).then_some(())
        });
    }
    assert_eq!(positions(&waits), [0, 1]);
    postpone(false);
    wait_until_left(&waits, &[1]);
}

#[test]
fn token_that_may_not_read_every_log_cannot_pause_appends() {
    let dir = scratch_dir();
    secure::choose(Some(&Keys::make(dir.path().join("keys"), "test", 1)));
    let source = Cluster::start(1);
    let secret = source.command("token create some --allow read --log default").unwrap();
    let options = loggos_client::ClientOptions {
        token: loggos_client::Secret::new(secret.trim()),
        ..secure::options()
    };
    let client = Client::connect([source.targets()], options).unwrap();
    let hold = TransactionRequest::Cut(CutRequest::Hold(1));
    let refusal = client.block_on(async |client| client.ask_transactions(hold).await).unwrap_err();
    assert!(refusal.to_string().contains("read every log"), "{refusal}");
}
