//! Reads by slot and by position: from the active segment, from sealed ones in memory, and through
//! index footers on disk; after restarts; with damage and errors.

use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::{LogId, Position, Slot};
use loggos_testkit::disk::{OpFault, OpKind, counts};

use super::fixture::{Fixture, options};
use super::toy_machine::{MANY_LOGS, PLAIN};
use crate::space::resource_retry::OPEN_ATTEMPTS_MAX;
use crate::{
    LogOptions, NotStored, PositionLookup, RESOURCE_RETRY_INTERVAL, ReadEntry, ReadError,
    ReadHandle, ReadLimits,
};

/// A log with `count` entries of up to four blocks, all durable and applied.
fn filled(seed: u64, count: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, options());
    let mut rng = Rng::new(seed);
    for _ in 0..count {
        fixture.append(rng.below(15_800) as usize);
        while fixture.event() {}
        assert!(fixture.apply());
    }
    fixture.idle(Duration::from_millis(100), u32::MAX);
    fixture
}

pub(super) fn finish(fixture: &mut Fixture, handle: u64) -> Result<ReadEntry, ReadError> {
    let mut has_waited = false;
    loop {
        if let Some(at) = fixture.reads.iter().position(|(found, _)| *found == ReadHandle(handle)) {
            return fixture.reads.swap_remove(at).1;
        }
        if !fixture.event() {
            assert!(!std::mem::replace(&mut has_waited, true), "the read ends");
            // Soon after an append, a scan waits for its throttle and not for the disk.
            fixture.idle(Duration::from_millis(2), u32::MAX);
        }
    }
}

pub(super) fn read_slot(fixture: &mut Fixture, slot: Slot) -> Result<ReadEntry, ReadError> {
    let log = fixture.log.as_mut().unwrap();
    log.read_slot(&mut fixture.disk, ReadHandle(slot.0), slot).expect("it is stored");
    finish(fixture, slot.0)
}

pub(super) fn read_position(
    fixture: &mut Fixture,
    id: LogId,
    at: Position,
) -> Result<ReadEntry, ReadError> {
    let log = fixture.log.as_mut().unwrap();
    let started = log.read_position(&mut fixture.disk, ReadHandle(at.0), id, at);
    started.unwrap_or_else(|error| panic!("position {at} of log {id}: {error}"));
    finish(fixture, at.0)
}

/// Every slot and every position has the value that was appended.
fn assert_reads(fixture: &mut Fixture) {
    for entry in fixture.model.appended.clone() {
        let found = read_slot(fixture, entry.slot).unwrap();
        assert_eq!((found.slot, found.ballot), (entry.slot, entry.ballot));
        assert_eq!(found.batch.value(), entry.value);
        let layout = fixture.model.layouts.get(&entry.slot);
        assert_eq!(found.layout.as_deref(), layout, "slot {}", entry.slot);
    }
    assert_positions(fixture);
}

/// Every applied record is found by its log and position, with its slot's value and layout. For
/// slots with many logs, only a sample is checked.
pub(super) fn assert_positions(fixture: &mut Fixture) {
    let many =
        fixture.log().stats().indexed_segments > ReadLimits::default().footers_cached_max as u64;
    for (slot, layout) in fixture.model.layouts.clone() {
        let held = fixture.model.appended.iter().rev().find(|entry| entry.slot == slot);
        let value = held.expect("what is applied was appended").value.clone();
        let step = 1 + layout.spans.len() / 4;
        for span in layout.spans.iter().step_by(step) {
            for at in (0..u64::from(span.records)).map(|at| span.first.plus(at)) {
                let found = read_position(fixture, span.log, at).unwrap();
                assert_eq!((found.slot, found.batch.value()), (slot, &value[..]));
                assert_eq!(found.layout.as_deref(), Some(&layout));
                match fixture.log().slot_at(span.log, at) {
                    PositionLookup::Slot { slot: of, first } => {
                        assert_eq!((of, first), (slot, span.first));
                    }
                    // The lookup first needs a newer segment's footer, which has been evicted
                    // since.
                    PositionLookup::OnDisk if many => {}
                    other => panic!("its footer has just been read: {other:?}"),
                }
            }
        }
    }
    for (log, end) in fixture.model.tails.clone() {
        assert_eq!(fixture.log().slot_at(log, end), PositionLookup::Unknown, "behind log {log}");
    }
}

#[test]
fn reads_find_every_slot_and_position() {
    over_segments_and_restarts();
}

pub(super) fn over_segments_and_restarts() {
    let mut fixture = filled(1, 40);
    let stats = fixture.log().stats();
    assert!(stats.indexed_segments >= 4 && stats.entries_in_memory > 0, "{stats:?}");
    let layouts = fixture.model.layouts.values();
    let others = layouts.clone().filter(|p| p.spans.iter().any(|span| span.log != LogId(0)));
    let refused = layouts.clone().filter(|p| !p.refused.is_empty());
    assert!(others.count() >= 5 && refused.count() >= 5, "all kinds of slots are there");
    assert_reads(&mut fixture);
    fixture.power_loss(&mut Rng::new(1));
    fixture.recover().unwrap();
    // The log knows the chosen watermark of its last entry. The rest is learnt again.
    while fixture.apply() {}
    fixture.idle(Duration::from_millis(100), u32::MAX);
    assert_reads(&mut fixture);
}

#[test]
fn rare_log_needs_two_reads() {
    let mut fixture = Fixture::new(3, options());
    let segments = ReadLimits::default().files_cached_max as u64 + 20;
    for slot in 0..segments * 3 {
        // Every slot has two records in log 0, and only one early slot has records in other logs.
        let head = if slot == 4 { [MANY_LOGS + 2, PLAIN] } else { [2, PLAIN] };
        fixture.append_starting(&head, 15_000);
        while fixture.event() {}
        assert!(fixture.apply());
    }
    fixture.idle(Duration::from_millis(100), u32::MAX);
    for restarts in 0..2 {
        fixture.scrub();
        let layout = fixture.model.layouts[&Slot(5)].clone();
        let span = *layout.spans.last().unwrap();
        assert!(
            fixture.log().stats().indexed_segments as usize
                > ReadLimits::default().files_cached_max
        );
        assert_ne!(span.log, LogId(0));
        assert_eq!(fixture.log().slot_at(span.log, span.first), PositionLookup::OnDisk);
        assert_eq!(fixture.log().slot_at(LogId(500), Position(0)), PositionLookup::Unknown);
        let before = fixture.disk.counters().get(counts::READS);
        let found = read_position(&mut fixture, span.log, span.first).unwrap();
        assert_eq!((found.slot, found.layout.as_deref()), (Slot(5), Some(&layout)));
        let reads = fixture.disk.counters().get(counts::READS) - before;
        assert_eq!(reads, 2, "a footer and an entry, after {restarts} restarts");
        fixture.power_loss(&mut Rng::new(1));
        fixture.recover().unwrap();
    }
}

#[test]
fn evicted_footers_are_read_again() {
    let segments = ReadLimits::default().files_cached_max as u64 + 20;
    let mut fixture = Fixture::new(3, options());
    for _ in 0..segments * 3 {
        fixture.append(15_000);
        while fixture.event() {}
        assert!(fixture.apply());
    }
    fixture.idle(Duration::from_millis(100), u32::MAX);
    let stats = fixture.log().stats();
    assert!(stats.indexed_segments as usize > ReadLimits::default().files_cached_max, "{stats:?}");
    assert!(stats.indexed_segments as usize > ReadLimits::default().footers_cached_max);
    assert!(stats.entries_in_memory < 10, "{stats:?}");
    assert_eq!(fixture.log().slot_at(LogId(0), Position(0)), PositionLookup::OnDisk);
    let mut rng = Rng::new(5);
    let last = fixture.model.slot_max.0;
    for _ in 0..300 {
        let slot = Slot(1 + rng.below(last));
        let found = read_slot(&mut fixture, slot).unwrap();
        assert_eq!(found.batch.value(), fixture.model.appended[slot.0 as usize - 1].value);
    }
}

#[test]
fn reads_latest_value_of_a_slot() {
    use super::fixture::Step::*;
    let mut fixture = Fixture::new(1, options());
    fixture.play(&[Append(100), Append(200), Drain, Again(300), Drain], u32::MAX);
    let latest = fixture.model.appended[2].clone();
    let found = read_slot(&mut fixture, Slot(2)).unwrap();
    assert_eq!((found.ballot, found.batch.value()), (latest.ballot, &latest.value[..]));
    assert_eq!(found.layout, None, "not applied yet");
    fixture.play(&[Apply(2), Repeat, Drain], u32::MAX);
    let found = read_slot(&mut fixture, Slot(2)).unwrap();
    assert_eq!(found.batch.value(), &latest.value[..]);
    assert_eq!(found.layout.as_deref(), Some(&fixture.model.layouts[&Slot(2)]));
}

#[test]
fn missing_or_undurable_reads_are_rejected() {
    let mut fixture = filled(1, 3);
    let slot = fixture.append(5).0 + 1;
    let log = fixture.log.as_mut().unwrap();
    let disk = &mut fixture.disk;
    let handle = ReadHandle(1);
    assert_eq!(log.read_slot(disk, handle, Slot(99)), Err(NotStored::Missing));
    assert_eq!(log.read_slot(disk, handle, Slot(0)), Err(NotStored::Missing));
    assert_eq!(log.read_slot(disk, handle, Slot(slot - 1)), Err(NotStored::NotDurable));
    for id in [LogId(0), LogId(7), LogId(u32::MAX)] {
        let far = Position(1 << 40);
        assert_eq!(log.read_position(disk, handle, id, far), Err(NotStored::Missing));
        assert_eq!(log.slot_at(id, far), PositionLookup::Unknown);
    }
    for handle in 0..ReadLimits::default().reads_max as u64 {
        log.read_slot(disk, ReadHandle(handle), Slot(1 + handle % 3)).unwrap();
    }
    let more = log.read_slot(disk, ReadHandle(1 << 20), Slot(1));
    assert_eq!(more, Err(NotStored::Busy));
    while fixture.event() {}
    assert_eq!(fixture.reads.len(), ReadLimits::default().reads_max);
    assert!(fixture.reads.iter().all(|(_, result)| result.is_ok()));
}

#[test]
fn read_error_is_not_fatal() {
    for fault in [OpFault::Error] {
        let mut fixture = filled(1, 10);
        fixture.disk.inject(OpKind::Read, 0, fault);
        let error = read_slot(&mut fixture, Slot(9)).unwrap_err();
        assert!(matches!(&error, ReadError::Io(why) if why.contains("reading")), "{error}");
        assert!(read_slot(&mut fixture, Slot(9)).is_ok(), "the next one may succeed");
        fixture.append(10);
        while fixture.event() {}
        assert_eq!(fixture.model.durable, fixture.model.appended.len());
    }
}

#[test]
fn read_waits_for_a_free_file() {
    let mut fixture = filled(1, 20);
    fixture.power_loss(&mut Rng::new(1));
    fixture.recover().unwrap();
    assert_eq!(fixture.scrub(), None);
    let ask = |fixture: &mut Fixture, slot: u64| {
        let log = fixture.log.as_mut().unwrap();
        log.read_slot(&mut fixture.disk, ReadHandle(slot), Slot(slot)).unwrap();
    };
    let none = |fixture: &mut Fixture, times: u32| {
        (0..times).for_each(|_| fixture.disk.inject(OpKind::Name, 0, OpFault::NoFile));
    };
    // With no cached file to close, the read must wait, along with another read of the same
    // segment.
    none(&mut fixture, OPEN_ATTEMPTS_MAX - 1);
    (1..=2).for_each(|slot| ask(&mut fixture, slot));
    fixture.idle(RESOURCE_RETRY_INTERVAL / 2, u32::MAX);
    assert!(fixture.reads.is_empty(), "they wait");
    fixture.idle(RESOURCE_RETRY_INTERVAL * OPEN_ATTEMPTS_MAX, u32::MAX);
    assert!((1..=2).all(|slot| finish(&mut fixture, slot).is_ok()));
    // Now there is a file that can be closed at once.
    none(&mut fixture, 1);
    let slot = fixture.model.appended.len() as u64 / 2;
    assert!(read_slot(&mut fixture, Slot(slot)).is_ok());
    // If the shortage persists, the read eventually fails.
    none(&mut fixture, 2 * OPEN_ATTEMPTS_MAX);
    ask(&mut fixture, 1);
    fixture.idle(RESOURCE_RETRY_INTERVAL * OPEN_ATTEMPTS_MAX, u32::MAX);
    assert!(matches!(finish(&mut fixture, 1), Err(ReadError::Io(_))));
    fixture.disk.forget_injected();
    assert!(read_slot(&mut fixture, Slot(1)).is_ok());
    assert!(fixture.failure.is_none());
}

#[test]
fn read_reports_damage() {
    let mut fixture = filled(2, 30);
    let report = fixture.inspect();
    let segment = report.groups[0].segments[0].file.clone();
    // The first entry of the first segment, which has a footer.
    fixture.disk.flip_at(&segment, BLOCK_SIZE as u64 + 5, 3);
    let Err(ReadError::Damaged(damage)) = read_slot(&mut fixture, Slot(1)) else {
        panic!("the damage is found")
    };
    assert_eq!((damage.file, damage.offset), (segment.clone(), BLOCK_SIZE as u64));
    assert_eq!(damage.slot, Some(1));
    fixture.disk.flip_at(&segment, BLOCK_SIZE as u64 + 5, 3);
    assert!(read_slot(&mut fixture, Slot(1)).is_ok());
}

#[test]
fn damaged_footer_fails_only_its_reads() {
    let mut fixture = filled(2, 60);
    let report = fixture.inspect();
    let segments = &report.groups[0].segments;
    assert!(segments.len() > ReadLimits::default().footers_cached_max + 3, "{}", segments.len());
    let first = segments[0].clone();
    let length = fixture.disk.file_bytes(&first.file).unwrap().len() as u64;
    fixture.disk.flip_at(&first.file, length - 10, 0);
    let (low, high) = (first.slot_first.unwrap(), first.slot_last.unwrap());
    // The footer of the oldest segment has left memory.
    let Err(ReadError::Damaged(damage)) = read_slot(&mut fixture, Slot(low)) else {
        panic!("the damage is found")
    };
    assert_eq!((damage.file, damage.offset), (first.file, length - BLOCK_SIZE as u64));
    assert!(read_slot(&mut fixture, Slot(high + 1)).is_ok());
}

/// Interleaves distant slots, so that each segment's slot range overlaps more segments than the
/// footer cache can hold.
#[test]
fn finds_slots_in_overlapping_segments() {
    let mut fixture = Fixture::new(7, options());
    let count = 3 * ReadLimits::default().footers_cached_max as u64;
    for slot in 1..=count {
        fixture.append_slot(Slot(slot), 15_800);
        fixture.append_slot(Slot(count + slot), 15_800);
        while fixture.event() {}
    }
    while fixture.apply() {}
    fixture.idle(Duration::from_millis(100), u32::MAX);
    assert!(fixture.log().stats().indexed_segments > count / 2, "{:?}", fixture.log().stats());
    for restarts in 0..2 {
        for entry in fixture.model.appended.clone() {
            let found = read_slot(&mut fixture, entry.slot).unwrap();
            assert_eq!(found.batch.value(), entry.value, "{} after {restarts}", entry.slot);
            let Some(layout) = found.layout else { continue };
            assert_eq!(fixture.model.layouts.get(&entry.slot), Some(&*layout));
            for span in &layout.spans {
                let found = read_position(&mut fixture, span.log, span.first).unwrap();
                assert_eq!(found.slot, entry.slot);
            }
        }
        fixture.power_loss(&mut Rng::new(7));
        fixture.recover().unwrap();
    }
}

/// A log with full segments of about 250 entries, of one block each.
fn scannable() -> Fixture {
    let reads = ReadLimits { chunk_bytes: 16 * BLOCK_SIZE, ..ReadLimits::default() };
    let segment_bytes = 256 * BLOCK_SIZE as u64;
    let mut fixture = Fixture::new(1, LogOptions { segment_bytes, reads, ..options() });
    for _ in 0..600 {
        fixture.append_starting(&[PLAIN], 1000);
        while fixture.event() {}
        assert!(fixture.apply());
    }
    fixture.idle(Duration::from_millis(500), u32::MAX);
    fixture
}

#[test]
fn only_scans_read_ahead() {
    let mut fixture = scannable();
    for slot in (1..400).step_by(20) {
        read_slot(&mut fixture, Slot(slot)).unwrap();
    }
    assert_eq!(fixture.log().stats().chunks_read_ahead, 0);
    let before = fixture.events;
    for entry in fixture.model.appended.clone().iter().take(400) {
        assert_eq!(read_slot(&mut fixture, entry.slot).unwrap().batch.value(), entry.value);
    }
    let reads = fixture.events - before;
    assert!(reads < 50, "{reads} reads of the disk for 400 entries");
}

#[test]
fn scans_yield_to_commands_but_not_to_no_ops() {
    let [beside_no_ops, beside_commands] = [0, 100].map(|value_size| {
        let (mut fixture, mut waits) = (scannable(), 0);
        for slot in 1..240 {
            if slot % 40 == 1 {
                fixture.append(value_size);
            }
            let log = fixture.log.as_mut().unwrap();
            log.read_slot(&mut fixture.disk, ReadHandle(slot), Slot(slot)).unwrap();
            while fixture.event() {}
            waits += u32::from(fixture.reads.is_empty());
            finish(&mut fixture, slot).unwrap();
        }
        waits
    });
    assert!(beside_no_ops == 0 && beside_commands > 0, "{beside_no_ops}, {beside_commands}");
}

#[test]
fn scan_fails_for_the_damaged_entry_alone() {
    let mut fixture = scannable();
    fixture.disk.flip_at(&Fixture::segment(1), 100 * BLOCK_SIZE as u64 + 600, 3);
    let failed = (1..=200).filter(|slot| read_slot(&mut fixture, Slot(*slot)).is_err());
    assert_eq!(failed.count(), 1);
}
