//! Dead segments are recycled. Their old contents are never mistaken for entries or damage, and
//! damage is never mistaken for old contents.

use std::time::Duration;

use Step::*;
use loggos_base::Checksum;
use loggos_base::limits::{KIB, MIB, SECTOR_SIZE};
use loggos_base::rng::Rng;
use loggos_io::Storage;
use loggos_testkit::disk::{OpFault, OpKind, Region};

use super::fixture::{Fixture, Step, folder, options};
use super::reading::assert_positions;
use super::toy_machine::PLAIN;
use crate::format::headers::segment_numbers;
use crate::{LogError, LogOptions};

/// A log for values of up to `size` bytes, in segments that hold three of the largest ones.
fn recycling(seed: u64, size: usize) -> Fixture {
    let (entry_bytes_max, segment_bytes) = (size + 4 * KIB, 4 * (size + 4 * KIB) as u64);
    let options = LogOptions { entry_bytes_max, segment_bytes, ..options() };
    Fixture::new(seed, LogOptions { recycle_bytes_max: 4 * MIB as u64, ..options })
}

/// Appends values of several sizes, so that new entries begin where old ones did, and within them.
fn churn(fixture: &mut Fixture, size: usize, rounds: usize, events_max: u32) {
    for round in 0..rounds {
        let (large, small) = (Append(size - round % 3 * size / 5), Append(100 + round % 2 * 5000));
        fixture.play(&[large, small, Drain, Apply(2), Trim(1), Idle(110)], events_max);
    }
}

/// A log whose segments have all been used before.
fn recycled(seed: u64, size: usize) -> Fixture {
    let mut fixture = recycling(seed, size);
    churn(&mut fixture, size, 20, u32::MAX);
    let stats = fixture.log().stats();
    assert!(stats.recycled_segments > stats.segments, "{stats:?}");
    fixture
}

/// Two value sizes. The larger one is skipped rather than read when its segment is recycled.
const SIZES: [usize; 2] = [12 * KIB, 96 * KIB];

#[test]
pub(super) fn old_sectors_are_blank() {
    for size in SIZES {
        let mut fixture = recycled(1, size);
        let report = fixture.inspect();
        assert_eq!((&report.damage[..], report.groups[0].torn_bytes), (&[][..], 0));
        fixture.power_loss(&mut Rng::new(1));
        assert_eq!(fixture.recover().unwrap().torn_bytes, 0);
        assert_eq!(fixture.scrub(), None);
    }
}

/// The log has no peers, so startup would fail if it mistook a torn write for damage.
#[test]
fn power_loss_after_every_completion() {
    for size in SIZES {
        let mut torn = 0;
        for events in 0..120 {
            let mut fixture = recycled(events.into(), size);
            let until = fixture.events + events;
            churn(&mut fixture, size, 10, until);
            fixture.append(size / 2);
            fixture.submit();
            fixture.power_loss(&mut Rng::new(events.into()));
            let recovered = fixture.recover().unwrap_or_else(|e| panic!("event {events}: {e}"));
            torn += u32::from(recovered.torn_bytes > 0);
            assert_positions(&mut fixture);
        }
        assert!(torn > 10, "{torn}");
    }
}

#[test]
pub(super) fn damage_of_the_last_entry_is_no_tear() {
    for seed in 0..20 {
        let size = SIZES[seed as usize % 2];
        let (mut fixture, mut rng) = (recycled(seed, size), Rng::new(seed));
        fixture.play(&[Append(size), Drain], u32::MAX);
        fixture.power_loss(&mut rng);
        let flipped = fixture.disk.flip_bit(Region::Tail, &mut rng).unwrap();
        assert!(matches!(fixture.recover(), Err(LogError::Corrupt(_))), "{flipped:?}");
    }
}

/// Bytes that end in their own CRC-32 all have the same CRC-32.
#[test]
pub(super) fn sectors_with_equal_checksums_are_not_mixed() {
    let value = |number: u8| {
        let fields = [&[PLAIN][..], &[number; SECTOR_SIZE - 5]].concat();
        [&fields[..], &Checksum::of(&fields).0.to_le_bytes()].concat().repeat(23)
    };
    for seed in 0..40 {
        let mut fixture = recycling(seed, SIZES[0]);
        for number in 0..30 {
            fixture.play(&[Drain, Apply(1), Trim(1), Idle(110)], u32::MAX);
            fixture.append_starting(&value(number), 23 * SECTOR_SIZE);
        }
        fixture.submit();
        fixture.power_loss(&mut Rng::new(seed));
        for (slot, _, batch) in fixture.recover().unwrap().accepted {
            assert!(batch.value() == value(slot.0 as u8 - 1), "seed {seed}");
        }
    }
}

#[test]
fn unreadable_file_makes_way_for_a_new_one() {
    let mut fixture = recycled(1, SIZES[0]);
    let before = fixture.log().stats().recycled_segments;
    (0..100).for_each(|_| fixture.disk.inject(OpKind::Read, 0, OpFault::Error));
    churn(&mut fixture, SIZES[0], 10, u32::MAX);
    assert_eq!(fixture.log().stats().recycled_segments, before);
    fixture.disk.forget_injected();
    fixture.power_loss(&mut Rng::new(1));
    assert_eq!(fixture.recover().unwrap().chosen.0, 60);
}

#[test]
fn idle_log_keeps_no_dead_segment() {
    let mut fixture = recycling(1, SIZES[0]);
    (0..30).for_each(|_| fixture.play(&[Append(SIZES[0]), Drain, Apply(1)], u32::MAX));
    churn(&mut fixture, SIZES[0], 3, u32::MAX);
    assert!(fixture.log().stats().dead_segments > 2);
    fixture.idle(Duration::from_secs(3), u32::MAX);
    let files = segment_numbers(&fixture.disk.list(&folder()).unwrap());
    assert_eq!(files.len() as u64, fixture.log().stats().segments);
}

#[test]
fn dead_segment_is_kept_although_its_table_has_no_room() {
    let mut fixture = recycling(1, SIZES[0]);
    while fixture.log().stats().dead_segments == 0 {
        churn(&mut fixture, SIZES[0], 1, u32::MAX);
    }
    // Another program has taken every free block, and takes each one that is freed.
    fixture.disk.set_capacity(0);
    let before = fixture.log().stats().recycled_segments;
    for _ in 0..4 {
        fixture.play(&[Append(SIZES[0]), Drain, Apply(1), Idle(110)], u32::MAX);
    }
    assert!(fixture.log().stats().recycled_segments > before);
    fixture.disk.set_capacity(u64::MAX);
    fixture.power_loss(&mut Rng::new(1));
    assert_eq!(fixture.recover().unwrap().torn_bytes, 0);
    assert_eq!(fixture.scrub(), None);
}
