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
