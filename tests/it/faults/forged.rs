//! Replicas that exit rather than continue incorrectly: one whose state differs from its peers'
//! (exit 9), and one whose log requires a newer version (exit 10).
//!
//! Both cases need a bad entry that passes its checksums, so the test modifies an entry and
//! recomputes every checksum that depends on it.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;

use loggos::base::Checksum;
use loggos::base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE};
use loggos::base::sectors::{CHECKSUMS_AT, CHECKSUMS_END, entry_size, seal};
use loggos::state_machine::BATCH_HEADER_SIZE;

use crate::harness::{Cluster, read_all, wait_for};

/// Where a header has the sizes and checksums that change (`docs/formats.md`).
const VALUE_SIZE_AT: usize = 80;
const VALUE_CHECKSUM_AT: usize = 84;
const PREVIOUS_AT: usize = 88;
/// The kind of a batch's first command.
const FIRST_KIND_AT: usize = BATCH_HEADER_SIZE;

/// Slots between two comparisons of the replicas' states.
const COMPARED_EVERY: u64 = 1024;

/// Changes the value that holds `record`, in the first segment of a node that does not run.
fn forge(data: &Path, record: &[u8], change: impl Fn(&mut [u8])) {
    let path = data.join("group-0000/segment-0000000000000001.log");
    let file = OpenOptions::new().read(true).write(true).open(path).expect("the node has a log");
    let (mut at, mut previous, mut forged) = (BLOCK_SIZE, None, 0);
    loop {
        let mut header = [0; ENTRY_HEADER_SIZE];
        file.read_exact_at(&mut header, at as u64).expect("a segment has its whole length");
        if header[..4] != *b"LgE1" {
            break;
        }
        let number = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four"));
        let value_size = number(VALUE_SIZE_AT) as usize;
        let mut entry = vec![0; entry_size(value_size)];
        file.read_exact_at(&mut entry, at as u64).expect("the entry is there");
        let value = &mut entry[ENTRY_HEADER_SIZE..ENTRY_HEADER_SIZE + value_size];
        if value.windows(record.len()).any(|window| window == record) {
            change(value);
            let value_checksum = seal(&mut entry, value_size);
            entry[..CHECKSUMS_AT].copy_from_slice(&header[..CHECKSUMS_AT]);
            entry[VALUE_CHECKSUM_AT..][..4].copy_from_slice(&value_checksum.0.to_le_bytes());
            forged += 1;
        }
        if let Some(Checksum(previous)) = previous {
            entry[PREVIOUS_AT..][..4].copy_from_slice(&u32::to_le_bytes(previous));
        }
        if forged > 0 {
            let checksum = Checksum::of(&entry[..CHECKSUMS_END]);
            entry[CHECKSUMS_END..][..4].copy_from_slice(&checksum.0.to_le_bytes());
            previous = Some(checksum);
            file.write_all_at(&entry, at as u64).expect("the log can be written");
        }
        at += entry.len();
    }
    file.sync_all().expect("the log can be flushed");
    assert_eq!(forged, 1, "one value holds {:?}", String::from_utf8_lossy(record));
}

#[test]
fn unknown_command_in_log_is_exit_10() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client();
    for record in ["before", "of a newer version", "behind"] {
        client.append(&[record]).expect("one is a quorum");
    }
    cluster.kill_node(0);
    forge(&cluster.nodes[0].data, b"of a newer version", |value| value[FIRST_KIND_AT] = 200);
    // As often as a supervisor starts it.
    for _ in 0..2 {
        cluster.start_node(0);
        let status = cluster.nodes[0].wait();
        assert_eq!(status.code(), Some(10), "{}", cluster.nodes[0].log());
    }
    let log = cluster.nodes[0].log();
    assert!(log.contains("newer version"), "{log}");
}

#[test]
fn replica_that_differs_is_exit_9() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let follower = (leader + 1) % 3;
    let client = cluster.client();
    for record in ["one", "this was acknowledged", "three"] {
        client.append(&[record]).expect("three are a quorum");
    }
    cluster.store_chosen_watermark();
    cluster.kill_node(follower);
    forge(&cluster.nodes[follower].data, b"this was acknowledged", |value| {
        let at = value.windows(4).position(|word| word == b"this").expect("it is there");
        value[at..at + 4].copy_from_slice(b"that");
    });
    cluster.start_node(follower);
    wait_for("it follows", || cluster.nodes[follower].status()?.leader);
    let chosen = || cluster.nodes[leader].status().expect("it runs").chosen;
    while chosen() < COMPARED_EVERY {
        for _ in 0..100 {
            client.append(&["more"]).expect("the others are a quorum");
        }
    }
    let status = cluster.nodes[follower].wait();
    assert_eq!(status.code(), Some(9), "{}", cluster.nodes[follower].log());
    // The others go on, and a new start does not help.
    client.append(&["after"]).expect("two of three are a quorum");
    cluster.start_node(follower);
    let status = cluster.nodes[follower].wait();
    assert_eq!(status.code(), Some(9), "{}", cluster.nodes[follower].log());
    let records = read_all(&cluster.nodes[leader].address);
    assert_eq!(records[1], b"this was acknowledged");
}
