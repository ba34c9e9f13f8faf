//! Failed and short writes and flushes stop the log permanently; a full disk does not.

use std::time::Duration;

use Step::*;
use loggos_base::rng::Rng;
use loggos_io::Storage;
use loggos_testkit::disk::{DiskOptions, OpFault, OpKind, TestDisk, counts};

use super::fixture::{Fixture, KIB, SYNCS, Step, folder, options, request};
use crate::{DataDir, FormatRequest, Log, LogOptions};

const SCRIPT: &[Step] = &[
    Append(100),
    Promise,
    Events(2),
    Append(9000),
    Append(5000),
    Promise,
    Drain,
    Append(15_800),
    Apply(9),
    Append(15_800),
    Append(15_800),
    Drain,
    Apply(9),
    Idle(50),
    Append(100),
    Drain,
    Append(15_800),
    Append(15_000),
    Promise,
    Drain,
];

/// Plays the script on a disk where one operation fails.
fn play_with(seed: u64, options: &LogOptions, kind: OpKind, skip: u32, fault: OpFault) -> Fixture {
    let mut fixture = Fixture::new(seed, options.clone());
    fixture.disk.inject(kind, skip, fault);
    fixture.play(SCRIPT, u32::MAX);
    if fixture.failure.is_some() {
        let (durable, promise) = (fixture.model.durable, fixture.model.promise_durable);
        // Whatever else completes or is requested, the log reports nothing any more.
        fixture.submit();
        fixture.append(100);
        fixture.promise();
        while fixture.event() {}
        assert_eq!((durable, promise), (fixture.model.durable, fixture.model.promise_durable));
        assert!(!fixture.log().is_free() && fixture.log().next_deadline().is_none());
    }
    fixture
}

#[test]
fn failed_write_or_flush_ends_the_log() {
    every_failure();
}

pub(super) fn every_failure() {
    for log_sync in SYNCS {
        let options = LogOptions { log_sync, ..options() };
        for (kind, fault) in [
            (OpKind::Write, OpFault::Error),
            (OpKind::Flush, OpFault::Error),
            (OpKind::Write, OpFault::Short(512)),
            (OpKind::Write, OpFault::Short(0)),
            (OpKind::Write, OpFault::Full),
        ] {
            let mut failed = 0;
            let mut unhurt = 0;
            for skip in 0..60 {
                let mut fixture = play_with(u64::from(skip), &options, kind, skip, fault);
                match &fixture.failure {
                    Some(failure) => {
                        failed += 1;
                        assert!(failure.to_string().starts_with("the log has failed"), "{failure}");
                    }
                    None => unhurt += 1,
                }
                let mut rng = Rng::new(u64::from(skip));
                match skip % 2 {
                    0 => fixture.power_loss(&mut rng),
                    _ => fixture.kill(&mut rng),
                }
                fixture.recover().unwrap_or_else(|e| panic!("{kind:?} {fault:?} {skip}: {e}"));
                fixture.play(SCRIPT, u32::MAX);
                assert!(fixture.failure.is_none());
            }
            assert!(failed >= 3, "{kind:?} {fault:?}: {failed} of 60");
            assert!(unhurt > 0, "the script has fewer than 60 of them");
        }
    }
}

#[test]
fn failure_names_file_and_cause() {
    let mut fixture = Fixture::new(1, options());
    fixture.idle(Duration::from_millis(100), u32::MAX);
    fixture.disk.inject(OpKind::Write, 0, OpFault::Error);
    fixture.append(100);
    while fixture.event() {}
    let text = fixture.failure.as_ref().expect("the write has failed").to_string();
    assert!(text.contains("segment-") && text.contains("Input/output error"), "{text}");
    assert_eq!(fixture.model.durable, 0);

    let mut fixture = Fixture::new(1, options());
    fixture.idle(Duration::from_millis(100), u32::MAX);
    fixture.disk.inject(OpKind::Write, 0, OpFault::Short(4096));
    fixture.append(100);
    while fixture.event() {}
    let text = fixture.failure.as_ref().expect("the write was short").to_string();
    assert!(text.contains("4096 of 8192 bytes"), "{text}");

    // The error must give the final name of a segment that was created under a temporary one.
    let mut fixture = Fixture::new(1, options());
    fixture.play(&[Append(15_800), Append(15_800), Append(15_800), Drain, Idle(100)], u32::MAX);
    fixture.disk.inject(OpKind::Write, 0, OpFault::Error);
    fixture.append(15_800);
    while fixture.event() {}
    let text = fixture.failure.as_ref().expect("the write has failed").to_string();
    let at = format!("bytes of {}", Fixture::segment(2));
    assert!(text.contains(&at) && !text.contains(".tmp"), "{text}");
}

#[test]
fn failed_flush_is_not_retried() {
    let options = LogOptions { log_sync: crate::LogSync::WriteThenFsync, ..options() };
    let mut fixture = Fixture::new(1, options);
    fixture.idle(Duration::from_millis(100), u32::MAX);
    fixture.disk.inject(OpKind::Flush, 0, OpFault::Error);
    fixture.append(100);
    while fixture.event() {}
    let before = fixture.disk.counters().get(counts::FLUSHES);
    assert!(fixture.failure.is_some());
    fixture.append(100);
    fixture.promise();
    while fixture.event() {}
    fixture.idle(Duration::from_secs(2), u32::MAX);
    assert_eq!(fixture.disk.counters().get(counts::FLUSHES), before);
}

#[test]
fn short_fill_continues() {
    let mut fixture = Fixture::new(1, options());
    // The filling of the first spare segment is the first write of an idle log.
    fixture.disk.inject(OpKind::Write, 0, OpFault::Short(24 * KIB as u32 + 512));
    fixture.idle(Duration::from_millis(100), u32::MAX);
    assert_eq!(fixture.disk.counters().get(counts::SHORT_WRITE), 1);
    assert!(fixture.failure.is_none());
    assert_eq!(fixture.log().stats().spare_segments, 1);
    assert_eq!(fixture.disk.file_bytes(&Fixture::segment(2)).unwrap().len(), 64 * KIB);
}

#[test]
fn large_writes_stop_the_zero_filling() {
    let pause = Duration::from_millis(100);
    for (fill_write_bytes_max, pause) in [(usize::MAX, pause), (8 * KIB, Duration::ZERO)] {
        let options =
            LogOptions { fill_write_bytes_max, segment_bytes: 1024 * KIB as u64, ..options() };
        let mut fixture = Fixture::new(1, options);
        fixture.idle(pause, u32::MAX);
        for _ in 0..400 {
            fixture.append(11_700);
            while fixture.model.durable < fixture.model.appended.len() {
                assert!(fixture.event(), "a write is in flight");
            }
            fixture.idle(pause, u32::MAX);
        }
        let stats = fixture.log().stats();
        assert!(stats.segments >= 6, "{stats:?}");
        if pause.is_zero() {
            // The filling falls behind at once.
            assert!(stats.unfilled_bytes >= 2 * 1024 * KIB as u64, "{stats:?}");
        } else {
            assert_eq!(stats.unfilled_bytes, 0, "{stats:?}");
        }
        let sync_entries = stats.sync_entries;
        // Blocks that were never filled are as durable, and read as zeros.
        fixture.power_loss(&mut Rng::new(1));
        let recovered = fixture.recover().unwrap();
        assert_eq!((recovered.entries - sync_entries, recovered.torn_bytes), (400, 0));
    }
}

#[test]
fn preallocated_segments_are_used() {
    let options = options();
    let mut disk = TestDisk::new(1, DiskOptions::default());
    let preallocate_bytes = 2 * options.segment_bytes + 1;
    DataDir::format(&mut disk, &FormatRequest { preallocate_bytes, ..request(&options) }).unwrap();
    let segments =
        disk.list(&folder()).unwrap().into_iter().filter(|name| name.contains("segment"));
    assert_eq!(segments.count(), 3);
    let before = disk.counters().get(counts::WRITES);
    let (log, recovered) = Log::open(&mut disk, &folder(), options).unwrap();
    assert_eq!((recovered.entries, log.stats().spare_segments), (0, 2));
    assert_eq!(disk.counters().get(counts::WRITES), before, "nothing is to be made");
}

#[test]
fn full_disk_heals() {
    let options = options();
    // Room for both identity copies, the promise file, two segments, and a little for checkpoints.
    let capacity = (8 + 8 + 2 * 64 + 12) * KIB as u64;
    let disk_options = DiskOptions { capacity_bytes: capacity, ..DiskOptions::default() };
    let mut fixture = Fixture::on(TestDisk::new(1, disk_options), options.clone());
    let mut appended = 0;
    while fixture.log().has_room() {
        fixture.append(11_700);
        appended += 1;
        fixture.idle(Duration::from_millis(100), u32::MAX);
        assert!(appended < 100, "the disk is full some time");
    }
    assert!(fixture.failure.is_none(), "full is no failure");
    assert_eq!(fixture.model.durable, appended, "what was placed is durable");
    assert!((4..=8).contains(&appended), "{appended}");
    assert!(fixture.log().stats().disk_full >= 1);
    // A promise needs no free space.
    fixture.promise();
    while fixture.event() {}
    assert_eq!(fixture.model.promise_durable, fixture.model.promise_asked);
    // The disk stays full, across a restart too, and the log does not retry all the time.
    let before = fixture.log().stats().disk_full;
    fixture.idle(Duration::from_secs(5), u32::MAX);
    assert!(fixture.log().stats().disk_full - before <= 10, "it is tried twice a second");
    fixture.power_loss(&mut Rng::new(3));
    fixture.recover().unwrap();
    fixture.idle(Duration::from_secs(1), u32::MAX);
    assert!(!fixture.log().has_room());
    // There is free space again.
    fixture.disk.set_capacity(10 * capacity);
    fixture.idle(Duration::from_secs(1), u32::MAX);
    assert!(fixture.log().has_room());
    let durable = fixture.model.durable;
    for _ in 0..10 {
        fixture.append(11_700);
        fixture.idle(Duration::from_millis(100), u32::MAX);
    }
    assert_eq!(fixture.model.durable, durable + 10);
}

#[test]
fn background_work_retries_on_shortage() {
    for (fault, count) in [(OpFault::NoFile, counts::NO_FILE), (OpFault::Full, counts::FULL)] {
        let (mut struck, mut checkpoints) = (0, 0);
        for skip in 0..24 {
            let mut fixture = Fixture::new(u64::from(skip), options());
            // Three operations fail, one after the other.
            for _ in 0..3 {
                fixture.disk.inject(OpKind::Name, skip, fault);
            }
            fixture.play(SCRIPT, u32::MAX);
            fixture.idle(Duration::from_secs(5), u32::MAX);
            let failure = &fixture.failure;
            assert!(failure.is_none(), "{fault:?} after {skip}: {failure:?}");
            assert_eq!(fixture.model.durable, fixture.model.appended.len());
            assert_eq!(fixture.log().stats().spare_segments, 1);
            assert!(fixture.log().has_room());
            struck += fixture.disk.counters().get(count);
            checkpoints += fixture.log().stats().checkpoints;
            fixture.kill(&mut Rng::new(u64::from(skip)));
            fixture.disk.forget_injected();
            fixture.recover().unwrap();
            // Now inject the faults into the scrub, and any other work that opens files.
            for _ in 0..3 {
                fixture.disk.inject(OpKind::Name, skip % 3, fault);
            }
            fixture.idle(Duration::from_secs(5), u32::MAX);
            assert!(fixture.failure.is_none() && fixture.log().stats().unverified_segments == 0);
            assert!(fixture.log().stats().verified_segments > 0);
            struck += fixture.disk.counters().get(count);
        }
        assert!(struck > 40 && checkpoints > 20, "{fault:?}: {struck}, {checkpoints} checkpoints");
    }
}

#[test]
fn entries_wait_for_their_segment() {
    let options = options();
    let capacity = (8 + 8 + 64 + 4) * KIB as u64;
    let disk_options = DiskOptions { capacity_bytes: capacity, ..DiskOptions::default() };
    let mut fixture = Fixture::on(TestDisk::new(1, disk_options), options);
    for _ in 0..6 {
        fixture.append(11_700);
    }
    fixture.idle(Duration::from_secs(2), u32::MAX);
    assert!(!fixture.log().has_room() && fixture.failure.is_none());
    let waiting = fixture.model.appended.len() - fixture.model.durable;
    assert!(waiting > 0 && fixture.model.durable > 0, "{waiting} wait");
    fixture.disk.set_capacity(u64::MAX);
    fixture.idle(Duration::from_secs(2), u32::MAX);
    assert_eq!(fixture.model.durable, 6);
}
