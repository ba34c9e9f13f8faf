//! Backups of logs that are compacted by key.

use super::*;
use crate::apis::compaction::{EAGER, open, positions, wait_until_left, write};

#[test]
fn key_whose_tombstone_expired_between_two_points_stays_deleted() {
    let source = Cluster::start(1);
    source.command(&format!("log create prices {EAGER} --tombstone-retention 0")).unwrap();
    let (set, log) = (folder(&source), open(&source, "prices"));
    write(&log, "aabc");
    wait_until_left(&log, &[1, 2, 3]);
    backup(&source, &set);
    write(&log, "Acc");
    let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string();
    wait_until_left(&log, &[2, 6]);
    backup(&source, &set);

    for (flags, left) in
        [(&[][..], &[2, 6][..]), (&["--until", &until, "--allow-gaps"], &[1, 2, 3])]
    {
        let target = Cluster::start(1);
        assert_eq!(restore(&target, &set, flags), Some(0));
        assert_eq!(restore(&target, &set, &[flags, &["--resume"]].concat()), Some(0));
        let log = open(&target, "prices");
        assert_eq!(positions(&log), left);
        write(&log, "abc");
        let last = left[left.len() - 1];
        wait_until_left(&log, &[last + 1, last + 2, last + 3]);
    }
}

#[test]
fn restore_to_a_time_undoes_compaction_and_deletion() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    source.command("log create events").unwrap();
    source.command(&format!("log create prices {EAGER}")).unwrap();
    let (set, events) = (folder(&source), open(&source, "events"));
    write(&events, "aaa");
    backup(&source, &set);
    let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string();
    source.command(&format!("log set events --yes {EAGER}")).unwrap();
    source.command("log delete prices --yes").unwrap();
    backup(&source, &set);

    assert_eq!(restore(&target, &set, &["--until", &until, "--allow-gaps"]), Some(0));
    write(&open(&target, "prices"), "aaa");
    wait_until_left(&open(&target, "prices"), &[2]);
    assert_eq!(positions(&open(&target, "events")), [0, 1, 2]);
}

#[test]
fn restore_is_resumed_with_the_point_at_which_it_began() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    source.command(&format!("log create prices {EAGER} --tombstone-retention 0")).unwrap();
    let (set, log) = (folder(&source), open(&source, "prices"));
    write(&log, "ab");
    create(&source.client(), "last").append(&["x"]).unwrap();
    backup(&source, &set);
    // This log rejects its record, which interrupts the restore.
    let obstacle = create(&target.client(), "last");
    obstacle.fence(FenceToken(1)).unwrap();
    create(&target.client(), "loggos/restore-in-progress");
    assert_eq!(restore(&target, &set, &["--resume"]), Some(4));
    obstacle.delete_log(obstacle.log()).unwrap();

    write(&log, "Ac");
    wait_until_left(&log, &[1, 3]);
    backup(&source, &set);
    let other = command(&target, &["restore", "--from", &set, "--resume", "--point", "2"]);
    assert!(messages(&other, 3).contains("with --point 1"));
    let same = command(&target, &["restore", "--from", &set, "--resume"]);
    assert!(messages(&same, 0).contains("as of point 1"));
    assert_eq!(positions(&open(&target, "prices")), [0, 1]);
}

#[test]
fn restore_to_a_time_keeps_the_higher_limit_of_a_cleaned_log() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    source.command(&format!("log create prices {EAGER} --retention-age 1h")).unwrap();
    let (set, log) = (folder(&source), open(&source, "prices"));
    write(&log, "a");
    backup(&source, &set);
    source.command("log set prices --retention-age 2h").unwrap();
    let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string();
    write(&log, "bb");
    wait_until_left(&log, &[0, 2]);
    backup(&source, &set);
    let refusal = messages(&command(&target, &["restore", "--from", &set, "--until", &until]), 3);
    assert!(refusal.contains("older values and deleted keys may then return"), "{refusal}");
    assert_eq!(restore(&target, &set, &["--until", &until, "--allow-gaps"]), Some(0));
    let restored = target.client().find_log("prices", ReadLevel::ReadIndex).unwrap().unwrap();
    assert_eq!(restored.retention.age_s, Some(7200));
}

#[test]
fn target_cleans_no_record_that_the_source_has_kept() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    write(&create(&source.client(), "events"), "aaa");
    backup(&source, &folder(&source));
    target.command(&format!("log create events {EAGER}")).unwrap();
    assert_eq!(restore(&target, &folder(&source), &[]), Some(0));
    let log = open(&target, "events");
    assert_eq!(log.block_on(async |log| log.compaction(ReadLevel::ReadIndex).await).unwrap(), None);
    assert_eq!(positions(&log), [0, 1, 2]);
}

#[test]
fn size_limit_grows_for_a_log_that_was_compacted_only_between_two_points() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    source.command("log create prices --retention-bytes 1M").unwrap();
    let (set, log) = (folder(&source), open(&source, "prices"));
    write(&log, "aaa");
    backup(&source, &set);
    source.command(&format!("log set prices --yes {EAGER}")).unwrap();
    wait_until_left(&log, &[2]);
    source.command("log set prices --no-compact").unwrap();
    backup(&source, &set);
    assert_eq!(restore(&target, &set, &[]), Some(0));
    let limit = |cluster: &Cluster| {
        cluster.client().find_log("prices", ReadLevel::ReadIndex).unwrap().unwrap().retention.bytes
    };
    assert!(limit(&target) > limit(&source));
}

#[test]
fn set_restores_a_bounded_number_of_replaced_versions() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    source.command(&format!("log create prices {EAGER}")).unwrap();
    let (set, log) = (folder(&source), open(&source, "prices"));
    for position in 0..12 {
        log.append(&[NewRecord::new(vec![7; 900_000]).with_key("key")]).unwrap();
        wait_until_left(&log, &[position]);
        // This record confirms the group's history, so that the next backup can be incremental.
        source.client().append(&["newer"]).unwrap();
        backup(&source, &set);
    }
    assert_eq!(restore(&target, &set, &["--without-retention"]), Some(0));
    let restored = target.client().find_log("prices", ReadLevel::ReadIndex).unwrap().unwrap();
    assert!(
        restored.tail == 12 && (2_000_000..7_000_000).contains(&restored.bytes),
        "{restored:?}"
    );
}

#[test]
fn restore_without_retention_stops_the_cleaning_of_topics() {
    let (source, target, plain) = (Cluster::start(1), Cluster::start(1), Cluster::start(1));
    source.command("kafka topics create t cleanup.policy=compact").unwrap();
    let set = folder(&source);
    write(&open(&source, "kafka/t/0"), "a");
    backup(&source, &set);
    assert_eq!(restore(&target, &set, &["--without-retention"]), Some(0));
    // This applies all of the topic's settings to its log.
    target.command("kafka topics set t delete.retention.ms=5000").unwrap();
    let log = open(&target, "kafka/t/0");
    let found = log.block_on(async |log| log.compaction(ReadLevel::ReadIndex).await).unwrap();
    assert_eq!(found.unwrap().settings.lag_ms_min, i64::MAX as u64);

    assert_eq!(restore(&plain, &set, &[]), Some(0));
    assert_eq!(restore(&plain, &set, &["--resume", "--without-retention"]), Some(4));
}
