//! Many segments: how many files a log and an inspection keep open, and how much startup reads of
//! the segments past the log's end.

use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_io::{Disk, Storage};
use loggos_testkit::disk::{DiskOptions, OpFault, OpKind, TestDisk, counts};

use super::damage::filled_with;
use super::fixture::Step::*;
use super::fixture::{Fixture, folder, options, request};
use crate::format::headers::is_zero;
use crate::{DataDir, FormatRequest, LogError, LogOptions, RESOURCE_RETRY_INTERVAL};

/// A log for which `format` has created this many segments.
fn preallocated(seed: u64, options: LogOptions, segments: u64) -> Fixture {
    let mut disk = TestDisk::new(seed, DiskOptions::default());
    let preallocate_bytes = segments * options.segment_bytes;
    DataDir::format(&mut disk, &FormatRequest { preallocate_bytes, ..request(&options) }).unwrap();
    let mut fixture = Fixture::found(disk, options);
    fixture.recover().unwrap();
    fixture
}

/// Fills `count` segments, each with four entries of three blocks.
fn fill_segments(fixture: &mut Fixture, count: usize) {
    for _ in 0..4 * count {
        fixture.append(11_700);
        while fixture.event() {}
    }
}

/// The number of writes in flight.
fn writes(fixture: &Fixture) -> usize {
    fixture.disk.in_flight().iter().filter(|(_, kind)| *kind == OpKind::Write).count()
}

/// Puts zeros in place of these blocks of a segment.
fn zero(fixture: &mut Fixture, segment: u64, blocks: std::ops::Range<usize>) {
    let name = Fixture::segment(segment);
    let mut bytes = fixture.disk.file_bytes(&name).unwrap();
    bytes[blocks.start * BLOCK_SIZE..blocks.end * BLOCK_SIZE].fill(0);
    fixture.replace(&name, &bytes);
}

// ---- open files -------------------------------------------------------------------------------

#[test]
fn inspection_opens_one_file_at_a_time() {
    let mut fixture = preallocated(1, options(), 40);
    fill_segments(&mut fixture, 20);
    fixture.play(&[Apply(99), Idle(200)], u32::MAX);
    fixture.kill(&mut Rng::new(1));
    fixture.disk.set_files_max(1);
    let report = fixture.inspect();
    assert!(report.is_sound(), "{report:?}");
    assert_eq!((report.groups[0].segments.len(), report.groups[0].chosen), (40, 80));
    assert_eq!(fixture.disk.open_files(), 0);
}

#[test]
fn unreadable_file_is_not_reported_as_damage() {
    let mut fixture = filled_with(1, options());
    fixture.disk.set_files_max(0);
    let report = fixture.inspect();
    assert!(report.damage.is_empty() && !report.is_sound(), "{report:?}");
    // Neither the identity nor the group could be read.
    assert_eq!(report.not_read.len(), 2);
    assert!(report.not_read.iter().all(|told| told.why.contains("os error 24")), "{report:?}");
    fixture.disk.set_files_max(1024);
    let mut refused = 0;
    for kind in [OpKind::Name, OpKind::Read] {
        for skip in 0.. {
            fixture.disk.inject(kind, skip, OpFault::Error);
            let report = fixture.inspect();
            fixture.disk.forget_injected();
            assert_eq!(report.damage, [], "{kind:?} {skip}");
            // A fault in a checkpoint only makes that checkpoint unusable.
            let useless = report.groups[0].checkpoints.iter().any(|found| found.why.is_some());
            if report.is_sound() && !useless {
                break;
            }
            refused += report.not_read.len();
            assert_eq!(fixture.disk.open_files(), 0);
        }
    }
    assert!(refused >= 15, "{refused}");
    assert!(fixture.inspect().is_sound());
    fixture.recover().unwrap();
}

#[test]
fn start_keeps_next_segments_open() {
    let mut fixture = preallocated(1, options(), 60);
    fixture.kill(&mut Rng::new(1));
    fixture.recover_quietly().unwrap();
    // The promise file, the active segment, and the next two.
    assert_eq!(fixture.disk.open_files(), 4);
    fixture.kill(&mut Rng::new(1));
    fixture.recover().unwrap();
    fill_segments(&mut fixture, 5);
    assert_eq!(fixture.log().stats().spare_segments, 55);
    fixture.play(&[Apply(99), Idle(200)], u32::MAX);
    assert_eq!(fixture.log().stats().indexed_segments, 4);
    fixture.power_loss(&mut Rng::new(1));
    fixture.recover_quietly().unwrap();
    assert_eq!(fixture.disk.open_files(), 4);
}

#[test]
fn next_segment_is_ready() {
    let mut fixture = preallocated(1, options(), 60);
    for segment in 1..60 {
        for entry in 0..4 {
            fixture.append(11_700);
            fixture.submit();
            assert_eq!(writes(&fixture), 1, "segment {segment}, entry {entry}");
            while fixture.event() {}
        }
    }
    assert_eq!((fixture.log().stats().spare_segments, fixture.model.durable), (1, 4 * 59));
}

#[test]
fn entries_over_many_segments_wait_for_files() {
    for seed in 0..20 {
        let mut fixture = preallocated(seed, options(), 12);
        // Append enough to span open segments, unopened ones, and ones that do not exist yet.
        for _ in 0..4 * 15 {
            fixture.append(11_700);
        }
        let events = seed as u32 * 3;
        fixture.step(Events(events), u32::MAX);
        fixture.submit();
        if seed % 2 == 0 {
            fixture.power_loss(&mut Rng::new(seed));
            fixture.recover().unwrap();
            continue;
        }
        fixture.idle(Duration::from_secs(2), u32::MAX);
        assert_eq!(fixture.model.durable, 60);
        fixture.power_loss(&mut Rng::new(seed));
        assert_eq!(fixture.recover().unwrap().torn_bytes, 0);
    }
}

#[test]
fn lack_of_files_delays_entries() {
    let mut fixture = preallocated(1, options(), 12);
    fill_segments(&mut fixture, 1);
    let open = fixture.disk.open_files();
    fixture.disk.set_files_max(open);
    // Append past the end of the last open segment.
    for _ in 0..4 * 3 {
        fixture.append(11_700);
    }
    fixture.idle(Duration::from_secs(2), u32::MAX);
    assert!(fixture.failure.is_none(), "{:?}", fixture.failure);
    let durable = fixture.model.durable;
    assert!(durable < 4 + 4 * 3, "the last ones wait for a file");
    fixture.disk.set_files_max(1024);
    fixture.idle(RESOURCE_RETRY_INTERVAL, u32::MAX);
    assert_eq!(fixture.model.durable, 4 + 4 * 3);
    fixture.power_loss(&mut Rng::new(1));
    assert_eq!(fixture.recover().unwrap().torn_bytes, 0);
}

#[test]
fn read_files_are_closed_for_the_log() {
    // Allow so few open files that the read cache soon holds all of them.
    for (made, files_max) in [(40, 8), (40, 12), (1, 8), (1, 12)] {
        let mut fixture = preallocated(1, options(), made);
        fixture.disk.set_files_max(files_max);
        for _ in 0..30 {
            fixture.play(&[Append(11_700), Append(11_700), Apply(9), Idle(600)], u32::MAX);
        }
        assert!(fixture.failure.is_none(), "{:?}", fixture.failure);
        fixture.idle(Duration::from_secs(5), u32::MAX);
        let stats = fixture.log().stats();
        assert_eq!(fixture.model.durable, 60, "{made} made, {files_max} files: {stats:?}");
        assert!(stats.indexed_segments >= 12, "{stats:?}");
        assert!(stats.checkpoints >= 10, "{stats:?}");
        fixture.disk.set_files_max(1024);
        fixture.power_loss(&mut Rng::new(1));
        fixture.recover().unwrap();
    }
}

// ---- names ------------------------------------------------------------------------------------

#[test]
fn new_segment_survives_power_loss() {
    names_after_power_loss();
}

/// Segments that were created while the log ran contain acknowledged entries when the power fails,
/// and nothing else has flushed their names meanwhile.
pub(super) fn names_after_power_loss() {
    for seed in 0..20 {
        let options = LogOptions { checkpoint_bytes_min: None, ..options() };
        let mut fixture = Fixture::new(seed, options);
        fixture.idle(100 * MS, u32::MAX);
        for entry in 0..4 * 3 {
            fixture.append(11_700);
            while fixture.model.durable <= entry {
                fixture.idle(MS, u32::MAX);
            }
        }
        fixture.power_loss(&mut Rng::new(seed));
        assert_eq!(fixture.recover().unwrap().entries, 12, "seed {seed}");
    }
}

// ---- overlapping writes -----------------------------------------------------------------------

#[test]
fn second_write_needs_equal_size() {
    let mut fixture = Fixture::new(1, LogOptions { segment_bytes: 1 << 20, ..options() });
    fixture.idle(100 * MS, u32::MAX);
    let mut in_flight_after = |size: usize| {
        fixture.append(size);
        fixture.submit();
        writes(&fixture)
    };
    assert_eq!([1000, 600, 500, 4000].map(&mut in_flight_after), [1, 1, 2, 2]);
    assert!(!fixture.log().is_free_for(1 << 20), "there are no more than two");
    fixture.idle(300 * MS, u32::MAX);
    assert_eq!(fixture.model.durable, 4);

    // While a large write is in flight, the log keeps batching instead of starting a second one.
    for _ in 0..6 {
        fixture.append(11_700);
    }
    fixture.submit();
    for _ in 0..12 {
        fixture.append(11_700);
    }
    fixture.submit();
    assert_eq!(writes(&fixture), 1);
    fixture.idle(300 * MS, u32::MAX);
    assert_eq!(fixture.model.durable, 4 + 18);
    fixture.power_loss(&mut Rng::new(1));
    fixture.recover().unwrap();
}

// ---- preallocation ----------------------------------------------------------------------------

/// While the log is idle, six segments are preallocated after the active one; otherwise one is.
fn ahead() -> LogOptions {
    let options = LogOptions { sync_entry_after: None, ..options() };
    LogOptions { preallocate_bytes: 7 * options.segment_bytes + 1, ..options }
}

const MS: Duration = Duration::from_millis(1);

#[test]
fn idle_log_preallocates() {
    let mut fixture = Fixture::new(1, ahead());
    for _ in 0..3 {
        fixture.append(11_700);
        fixture.idle(200 * MS, u32::MAX);
        fixture.append(11_700);
        fixture.idle(240 * MS, u32::MAX);
        let before = fixture.log().stats().spare_segments;
        fixture.idle(2000 * MS, u32::MAX);
        let stats = fixture.log().stats();
        assert_eq!((stats.spare_segments, stats.unfilled_bytes), (6, 0), "{before} before");
        let filled = fixture.disk.counters().get(counts::WRITES);
        fixture.idle(2000 * MS, u32::MAX);
        assert_eq!(fixture.disk.counters().get(counts::WRITES), filled, "there is no more to fill");
        fill_segments(&mut fixture, 5);
        assert!(
            (1..=2).contains(&fixture.log().stats().spare_segments),
            "{:?}",
            fixture.log().stats()
        );
    }
    fixture.power_loss(&mut Rng::new(1));
    fixture.recover().unwrap();
}

#[test]
fn busy_log_does_not_preallocate() {
    let mut fixture = Fixture::new(1, ahead());
    for _ in 0..100 {
        fixture.append(100);
        fixture.idle(200 * MS, u32::MAX);
        assert_eq!(fixture.log().stats().spare_segments, 1);
    }
    // With `preallocate_bytes` at 0, even an idle log keeps only its one spare.
    let mut fixture = Fixture::new(1, LogOptions { preallocate_bytes: 0, ..ahead() });
    fixture.idle(5000 * MS, u32::MAX);
    assert_eq!(fixture.log().stats().spare_segments, 1);
}

#[test]
fn append_stops_the_preallocation() {
    let options = LogOptions { segment_bytes: 16 << 20, ..ahead() };
    let mut fixture = Fixture::new(1, LogOptions { preallocate_bytes: 7 * (16 << 20), ..options });
    // Idle until preallocation is partway through the third segment.
    fixture.idle(1200 * MS, u32::MAX);
    let made = fixture.log().stats().spare_segments;
    assert!((1..5).contains(&made), "{made}");
    fixture.append(100);
    while fixture.event() {}
    let before = fixture.disk.counters().get(counts::WRITES);
    fixture.idle(240 * MS, u32::MAX);
    assert_eq!(fixture.disk.counters().get(counts::WRITES), before);
    fixture.idle(5000 * MS, u32::MAX);
    assert_eq!(fixture.log().stats().spare_segments, 6);
}

#[test]
fn preallocation_leaves_free_space() {
    let mut fixture = Fixture::new(1, ahead());
    // The disk has space for nineteen segments. Two exist, and one more fits beside the sixteen
    // that stay free.
    fixture.disk.set_capacity(64 * 1024 * 19);
    fixture.idle(5000 * MS, u32::MAX);
    let stats = fixture.log().stats();
    assert!((2..=3).contains(&stats.spare_segments) && stats.disk_full == 0, "{stats:?}");
    assert!(fixture.disk.free_bytes().unwrap() >= 64 * 1024 * 15);
    fixture.disk.set_capacity(u64::MAX);
    fixture.idle(20_000 * MS, u32::MAX);
    assert_eq!(fixture.log().stats().spare_segments, stats.spare_segments);
    fixture.idle(30_000 * MS, u32::MAX);
    assert_eq!(fixture.log().stats().spare_segments, 6);
}

#[test]
fn failed_preallocation_rejects_no_append() {
    for is_full in [true, false] {
        let mut fixture = Fixture::new(1, ahead());
        fixture.idle(100 * MS, u32::MAX);
        assert_eq!(fixture.log().stats().spare_segments, 1);
        // Fail the allocation after the free space check has passed.
        if is_full {
            fixture.disk.inject(OpKind::Allocate, 0, OpFault::Full);
        } else {
            fixture.disk.inject(OpKind::Name, 0, OpFault::NoFile);
        }
        fixture.idle(400 * MS, u32::MAX);
        let stats = fixture.log().stats();
        assert_eq!((stats.spare_segments, stats.disk_full), (1, 0), "{stats:?}");
        // Meanwhile the log moves on to its last segment.
        fill_segments(&mut fixture, 1);
        fixture.append(100);
        while fixture.event() {}
        assert!(fixture.log().has_room() && fixture.failure.is_none());
        assert_eq!(fixture.model.durable, 5);
        fixture.idle(5000 * MS, u32::MAX);
        assert_eq!(fixture.log().stats().spare_segments, 6);
    }
}

#[test]
fn slow_write_is_not_idle_time() {
    let mut fixture = Fixture::new(1, ahead());
    fixture.idle(100 * MS, u32::MAX);
    let until = fixture.disk.now() + 3000 * MS;
    fixture.disk.stand_still(until);
    fixture.append(100);
    fixture.idle(3200 * MS, u32::MAX);
    assert_eq!((fixture.model.durable, fixture.log().stats().spare_segments), (1, 1));
    fixture.idle(2000 * MS, u32::MAX);
    assert_eq!(fixture.log().stats().spare_segments, 6);
}

// ---- reading past the end of the log ----------------------------------------------------------

#[test]
fn remains_of_writes_in_flight_are_truncated() {
    writes_in_flight_over_segments();
}

/// Two writes, of a whole segment each, are in flight when the power fails.
pub(super) fn writes_in_flight_over_segments() {
    let options = LogOptions { second_write_bytes_min: 0, ..options() };
    let mut headless = 0;
    for seed in 0..120 {
        let mut fixture = preallocated(seed, options.clone(), 8);
        fill_segments(&mut fixture, 1);
        for _ in 0..8 {
            fixture.append(11_700);
        }
        fixture.submit();
        assert_eq!(writes(&fixture), 2, "one for each segment");
        fixture.power_loss(&mut Rng::new(seed));
        if seed % 2 == 0 {
            // Force a rare case: the first write is lost entirely, and the second loses only its
            // header.
            zero(&mut fixture, 2, 0..16);
            zero(&mut fixture, 3, 0..1);
        }
        let bytes = |fixture: &Fixture, segment| {
            fixture.disk.file_bytes(&Fixture::segment(segment)).unwrap()
        };
        let (second, third) = (bytes(&fixture, 2), bytes(&fixture, 3));
        headless += u32::from(
            is_zero(&second) && is_zero(&third[..BLOCK_SIZE]) && !is_zero(&third[BLOCK_SIZE..]),
        );
        let entries = fixture.recover().unwrap().entries;
        for segment in 1..=8 {
            let bytes = bytes(&fixture, segment);
            let behind = entries.saturating_sub(4 * (segment - 1)).min(4) as usize;
            // The header of the next segment may have reached the disk.
            let next = entries >= 4 * (segment - 1);
            let from = if next { (1 + 3 * behind) * BLOCK_SIZE } else { 0 };
            assert!(is_zero(&bytes[from..]), "seed {seed}: segment {segment} is cut at {from}");
        }
        fill_segments(&mut fixture, 3);
        fixture.power_loss(&mut Rng::new(seed));
        fixture.recover().unwrap();
    }
    assert!(headless >= 20, "the second write stands alone, without its header, in {headless}");
}

#[test]
fn later_segment_proves_damage() {
    for lost in 1..=5_u64 {
        let mut fixture = preallocated(1, options(), 12);
        fill_segments(&mut fixture, 8);
        fixture.kill(&mut Rng::new(1));
        fixture.disk.set_check_overwrites(false);
        for segment in 2..2 + lost {
            zero(&mut fixture, segment, 0..16);
        }
        assert_damaged(&mut fixture, 1, lost);
        // A later segment still has its header.
        for segment in 2 + lost..8 {
            zero(&mut fixture, segment, 0..16);
        }
        zero(&mut fixture, 8, 1..16);
        assert_damaged(&mut fixture, 1, lost);
    }
}

#[test]
fn later_footer_proves_damage() {
    let mut fixture = preallocated(1, options(), 12);
    fill_segments(&mut fixture, 9);
    fixture.play(&[Apply(99), Idle(200)], u32::MAX);
    fixture.kill(&mut Rng::new(1));
    fixture.disk.set_check_overwrites(false);
    // A footer needs the next segment's confirmation, so the chain is scanned up to the end of
    // segment 1.
    for segment in 2..=9 {
        zero(&mut fixture, segment, 0..if segment == 7 { 15 } else { 16 });
    }
    fixture.disk.remove(&format!("{}/checkpoint-0", folder())).ok();
    fixture.disk.remove(&format!("{}/checkpoint-1", folder())).ok();
    assert_damaged(&mut fixture, 1, 0);
}

fn assert_damaged(fixture: &mut Fixture, segment: u64, lost: u64) {
    match fixture.recover() {
        Err(LogError::Corrupt(damage)) => {
            assert_eq!(damage.file, Fixture::segment(segment), "{lost} lost: {damage}");
        }
        other => panic!("{lost} segments lost: {other:?}"),
    }
}

#[test]
fn damaged_blank_space_is_truncated_late() {
    for seed in 0..10 {
        let mut fixture = preallocated(seed, options(), 12);
        let block = 2 + seed % 12;
        fixture.disk.flip_at(&Fixture::segment(10), block * BLOCK_SIZE as u64 + seed, 3);
        fill_segments(&mut fixture, 2);
        fixture.power_loss(&mut Rng::new(seed));
        assert_eq!(fixture.recover().unwrap().torn_bytes, 0, "it is not read");
        let mut torn = 0;
        for _ in 0..8 {
            fill_segments(&mut fixture, 1);
            fixture.power_loss(&mut Rng::new(seed));
            torn += fixture.recover().unwrap().torn_bytes;
        }
        assert_eq!(torn, BLOCK_SIZE as u64, "it is cut once");
        fill_segments(&mut fixture, 2);
        assert_eq!(fixture.model.durable, 4 * 12);
    }
}

#[test]
fn first_and_last_blocks_of_segments_are_read() {
    for block in [0, 15] {
        let mut fixture = preallocated(1, options(), 12);
        fixture.kill(&mut Rng::new(1));
        fixture.disk.flip_at(&Fixture::segment(9), block * BLOCK_SIZE as u64 + 9, 3);
        fixture.disk.flip_at(&Fixture::segment(9), 7 * BLOCK_SIZE as u64 + 9, 3);
        let found = fixture.recover().unwrap();
        assert_eq!(found.torn_bytes, 2 * BLOCK_SIZE as u64, "then all of it is read");
    }
}
