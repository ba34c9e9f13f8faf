//! Bits flip on the disks of members that run under load, with real processes: no member stops, and
//! each flip is repaired before the next.
//!
//! `LOGGOS_SCRUB_FLIPS` sets the number of flips, which cycle through the regions.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use loggos::base::rng::Rng;
use loggos_client::{ClientError, LogId, Position};

use crate::harness;
use crate::harness::segments::{
    entry_offsets, flip, flip_file, read_own, segment_numbers, segment_path,
};
use crate::harness::{Cluster, NodeProcess, SetOnDrop, wait_for};

const SEGMENT_BYTES: usize = 4 << 20;
const BLOCK_BYTES: usize = 4096;
const SECTOR_BYTES: u64 = 512;
const RECORD_BYTES: usize = 8000;
/// About three segments.
const KEPT_RECORDS: u64 = 1000;
/// The size of what ends an index footer.
const TRAILER_BYTES: usize = 128;

#[derive(Clone, Copy, Debug)]
enum Region {
    SegmentHeader,
    EntryHeader,
    Value,
    Footer,
    Checkpoint,
    Promise,
}

use Region::*;

const REGIONS: [Region; 6] = [SegmentHeader, EntryHeader, Value, Footer, Checkpoint, Promise];

fn record(position: u64) -> Vec<u8> {
    position.to_le_bytes().repeat(RECORD_BYTES / 8)
}

/// The newest segment with an index footer, and its bytes, once that is another one than `last`.
fn full_segment_after(data: &Path, last: u64) -> (u64, Vec<u8>) {
    wait_for("another segment is full", || {
        let mut numbers = segment_numbers(data);
        numbers.sort_unstable();
        numbers.into_iter().rev().take_while(|number| *number > last).find_map(|number| {
            let bytes = std::fs::read(segment_path(data, number)).ok()?;
            let trailer = bytes.get(SEGMENT_BYTES - TRAILER_BYTES..)?;
            trailer.starts_with(b"LgF1").then_some((number, bytes))
        })
    })
}

/// Flips a bit in a segment behind `last`, and waits until the node has found it. Returns the
/// segment. (A node stops if the footer and an entry of the same segment are damaged.)
fn damage_segment(node: &NodeProcess, region: Region, last: u64, rng: &mut Rng) -> u64 {
    let (number, bytes) = full_segment_after(&node.data, last);
    let entries = entry_offsets(&bytes[..SEGMENT_BYTES / 2]);
    let is_record = |pair: &&[u64]| pair[1] - pair[0] > RECORD_BYTES as u64;
    let records: Vec<u64> = entries.windows(2).filter(is_record).map(|pair| pair[0]).collect();
    let entry = records[rng.below(records.len() as u64) as usize];
    let offset = match region {
        SegmentHeader => rng.below(SECTOR_BYTES),
        EntryHeader => entry + rng.below(SECTOR_BYTES),
        Value => entry + SECTOR_BYTES + rng.below(RECORD_BYTES as u64),
        _ => (SEGMENT_BYTES - 1) as u64 - rng.below(BLOCK_BYTES as u64),
    };
    flip(&node.data, number, offset);
    let name = format!("segment-{number:016x}.log");
    let reports = |line: &str| line.contains("damaged") && line.contains(&name);
    wait_for("the node finds it", || node.log().lines().any(reports).then_some(()));
    number
}

/// Flips a bit in a file, and waits until the node has written it again.
fn damage_copy(node: &NodeProcess, name: &str, rng: &mut Rng) {
    let path = node.data.join("group-0000").join(name);
    let length = wait_for("the file exists", || Some(path.metadata().ok()?.len()));
    // A checkpoint's last block ends with zeros that nobody reads.
    let checked = if name == "vote" { length } else { length - BLOCK_BYTES as u64 };
    flip_file(&path, rng.below(checked));
    wait_for("the copy is whole again", || {
        let bytes = std::fs::read(&path).expect("it is never removed");
        is_whole(name, &bytes).then_some(())
    });
}

/// By the checksums, as `docs/formats.md` has them.
fn is_whole(name: &str, bytes: &[u8]) -> bool {
    let number = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let has_checksum =
        |at: usize, size, sum_at| crc32fast::hash(&bytes[at..][..size]) == number(sum_at);
    let is_block_whole = |at| has_checksum(at, BLOCK_BYTES - 4, at + BLOCK_BYTES - 4);
    match name {
        "vote" => is_block_whole(0) && is_block_whole(BLOCK_BYTES),
        _ => is_block_whole(0) && has_checksum(BLOCK_BYTES, (number(72) + number(80)) as usize, 68),
    }
}

/// The node serves these records from its own log.
fn check_records(cluster: &Cluster, index: usize, mut next: u64, end: u64) {
    while next < end {
        let read = || read_own(cluster, index, LogId(0), next).ok().filter(|read| !read.is_empty());
        for found in wait_for("it serves the record", read).iter() {
            assert!(found.position == Position(next) && found.bytes == record(next), "{next}");
            next += 1;
        }
    }
}

/// Returns the position of the first record that is kept.
fn flip_bits(cluster: &Cluster, flips: usize, tail: &AtomicU64) -> u64 {
    let (client, rng) = (cluster.client(), &mut Rng::new(flips as u64));
    let (mut first, mut last_segments) = (0, [0; 3]);
    for region in REGIONS.into_iter().cycle().take(flips) {
        let index = rng.below(3) as usize;
        let node = &cluster.nodes[index];
        match region {
            Promise => damage_copy(node, "vote", rng),
            Checkpoint => damage_copy(node, &format!("checkpoint-{}", rng.below(2)), rng),
            _ => last_segments[index] = damage_segment(node, region, last_segments[index], rng),
        }
        let is_repaired = || node.status().filter(|status| status.damage.unrepaired_slots == 0);
        assert!(!wait_for("it is repaired", is_repaired).vote_lost, "{region:?}");
        check_records(cluster, index, first, tail.load(Relaxed));
        // A trim has the checkpoints and the promise written, so it comes long before their flips.
        if let SegmentHeader = region {
            first = tail.load(Relaxed).saturating_sub(KEPT_RECORDS).max(1);
            client.trim(Position(first), None).expect("a quorum runs");
        }
    }
    first
}

#[test]
fn flipped_bits_stop_nobody() {
    let flips: usize = harness::scaled("LOGGOS_SCRUB_FLIPS", REGIONS.len() as u64);
    let mut cluster = Cluster::formatted_with(3, &["--segment-bytes", &SEGMENT_BYTES.to_string()]);
    (0..3).for_each(|index| cluster.start_node_with(index, &["--scrub-days", "0.00001"]));
    let (client, tail, is_over) = (cluster.client(), AtomicU64::new(0), AtomicBool::new(false));
    let first = std::thread::scope(|scope| {
        scope.spawn(harness::inherit(|| {
            for position in (0..).take_while(|_| !is_over.load(Relaxed)) {
                let appended = client.append(&[record(position)]).expect("nobody stops");
                assert_eq!(appended.first, Position(position));
                tail.store(position + 1, Relaxed);
            }
        }));
        let _guard = SetOnDrop(&is_over);
        flip_bits(&cluster, flips, &tail)
    });
    let tail = cluster.wait_until_equal();
    let statuses = cluster.nodes.iter().map(|node| node.status().expect("it has never stopped"));
    let hashes: Vec<String> = statuses.map(|status| status.state.hash).collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    for index in 0..3 {
        let trimmed = ClientError::Trimmed { first: Position(first) };
        assert_eq!(read_own(&cluster, index, LogId(0), first - 1).err(), Some(trimmed));
        check_records(&cluster, index, first, tail);
    }
    let logged: String = cluster.nodes.iter().map(NodeProcess::log).collect();
    let events = ["slots of a damaged index footer", "one of two copies is damaged"];
    let counts = events.map(|event| (event, logged.matches(event).count()));
    println!("{flips} flips, {tail} appends: {counts:?}");
}
