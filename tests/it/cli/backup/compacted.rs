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

    for (flags, left) in [(&[][..], &[2, 6][..]), (&["--until", &until], &[1, 2, 3])] {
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
    source.command(&format!("log set events {EAGER}")).unwrap();
    source.command("log delete prices").unwrap();
    backup(&source, &set);

    assert_eq!(restore(&target, &set, &["--until", &until]), Some(0));
    write(&open(&target, "prices"), "aaa");
    wait_until_left(&open(&target, "prices"), &[2]);
    assert_eq!(positions(&open(&target, "events")), [0, 1, 2]);
}
