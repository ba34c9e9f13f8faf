//! Repair on a node with peers: the scrub continues past damaged entries, and their slots become
//! readable once a peer has sent them, despite any crashes in between.

use std::time::Duration;

use Step::*;
use loggos_base::Slot;
use loggos_base::rng::Rng;
use loggos_testkit::disk::{OpFault, OpKind, Region};

use super::fixture::{Fixture, Step, folder, options};
use super::reading::{assert_positions, read_slot};
use crate::{LogError, LogOptions};

/// A closed log of several segments, with two checkpoints that cover most of it.
fn filled(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, LogOptions { has_peers: true, ..options() });
    for size in [100, 9000, 0, 3000, 11_700, 15_800, 7000, 15_800, 15_000, 200, 15_800, 300] {
        fixture.play(&[Append(size), Drain, Apply(1), Idle(5)], u32::MAX);
    }
    fixture.idle(Duration::from_millis(200), u32::MAX);
    fixture.kill(&mut Rng::new(seed));
    // The scrub legitimately overwrites a damaged segment header.
    fixture.disk.set_check_overwrites(false);
    fixture
}

/// Runs the scrub to completion, along with the reads that check its findings.
fn scrub(fixture: &mut Fixture) {
    assert_eq!(fixture.scrub(), None, "the log goes on");
    fixture.idle(Duration::from_millis(50), u32::MAX);
}

#[test]
fn damaged_entries_are_repaired() {
    let (mut repaired, mut refused) = (0, 0);
    for seed in 0..60 {
        let mut fixture = filled(seed);
        let rng = &mut Rng::new(seed);
        let flipped = if seed % 3 == 0 {
            fixture.disk.make_sealed_unreadable(rng)
        } else {
            fixture.disk.flip_sealed(rng)
        };
        let flipped = flipped.expect("some segments are sealed");
        match fixture.reopen() {
            // Startup failed because it had to replay the damaged entry.
            Err(LogError::Corrupt(damage)) => {
                assert_eq!((&damage.file, damage.offset), (&flipped.file, flipped.structure));
                refused += 1;
                continue;
            }
            Err(LogError::Io { .. }) if seed % 3 == 0 => {
                refused += 1;
                continue;
            }
            result => result.unwrap_or_else(|error| panic!("{flipped:?}: {error}")),
        }
        scrub(&mut fixture);
        let stats = fixture.log().stats();
        // A bit flipped in a value's padding or checksum table does not count as damage.
        assert!(stats.damaged_entries <= 1 && stats.unverified_segments == 0, "{flipped:?}");
        let fetched = fixture.fetch_missing();
        assert_eq!(fixture.log().stats().repaired_slots, fetched);
        assert_eq!(fixture.log().unrecorded().repaired, fetched);
        repaired += fetched;
        fixture.play(&[Append(50), Drain, Apply(1)], u32::MAX);
        assert_positions(&mut fixture);
        // The damaged entry is still there after a crash, and perhaps a copy that holds its slot.
        fixture.idle(Duration::from_millis(rng.below(200)), u32::MAX);
        fixture.power_loss(rng);
        fixture.reopen().unwrap_or_else(|error| panic!("{flipped:?}, again: {error}"));
        scrub(&mut fixture);
        fixture.fetch_missing();
        fixture.play(&[Drain], u32::MAX);
        assert_positions(&mut fixture);
        assert_eq!(fixture.log().stats().unrepaired_slots, 0, "{flipped:?}");
    }
    assert!(repaired > 20 && refused < 15, "{repaired} repaired, {refused} refused");
}

/// No footer lists these entries yet, and they cannot be truncated, since a checkpoint covers them.
#[test]
fn flipped_headers_below_a_checkpoint_are_passed() {
    for (seed, block) in (0..20).map(|seed| (seed, seed % 2)) {
        let mut fixture = Fixture::new(seed, LogOptions { has_peers: true, ..options() });
        for size in [15_000, 15_000, 100] {
            fixture.play(&[Append(size), Drain, Apply(1), Idle(50)], u32::MAX);
        }
        let rng = &mut Rng::new(seed);
        fixture.kill(rng);
        fixture.disk.flip_at(&Fixture::segment(1), block * 4096 + rng.below(512), 2);
        fixture.reopen().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        scrub(&mut fixture);
        assert_eq!((fixture.log().stats().damaged_entries, fixture.fetch_missing()), (1, block));
        fixture.play(&[Drain], u32::MAX);
        assert_positions(&mut fixture);
    }
}

#[test]
fn failed_read_of_a_footer_is_repeated() {
    for skip in 0..8 {
        let mut fixture = filled(1);
        fixture.disk.flip_at(&Fixture::segment(1), 4096 + 40, 0);
        fixture.reopen().unwrap();
        fixture.disk.inject(OpKind::Read, skip, OpFault::Error);
        scrub(&mut fixture);
    }
}

#[test]
fn damage_before_a_damaged_segment_header_is_repaired() {
    let mut fixture = filled(1);
    fixture.disk.flip_at(&Fixture::segment(1), 4096 + 40, 0);
    fixture.disk.flip_at(&Fixture::segment(1), 4096 + 41, 0);
    fixture.disk.flip_at(&Fixture::segment(2), 40, 0);
    fixture.reopen().unwrap();
    scrub(&mut fixture);
    assert_eq!(fixture.fetch_missing(), 1);
}

#[test]
fn damage_without_peers_ends_the_log() {
    let mut ended = 0;
    for seed in 0..20 {
        let mut fixture = filled(seed);
        fixture.options.has_peers = false;
        fixture.disk.flip_sealed(&mut Rng::new(seed)).expect("some segments are sealed");
        // A bit flipped in a value's padding or checksum table does not count as damage.
        ended += u32::from(fixture.reopen().is_err() || fixture.scrub().is_some());
    }
    assert!(ended > 10, "{ended}");
}

/// Even with `verify_at_start`, startup tolerates damage that the scrub can repair.
#[test]
fn verifying_start_leaves_damage_to_the_scrub() {
    let mut opened = 0;
    for seed in 0..20 {
        let mut fixture = filled(seed);
        fixture.options.verify_at_start = true;
        fixture.disk.flip_sealed(&mut Rng::new(seed)).expect("some segments are sealed");
        if fixture.reopen().is_ok() {
            scrub(&mut fixture);
            fixture.fetch_missing();
            fixture.play(&[Drain], u32::MAX);
            assert_positions(&mut fixture);
            opened += 1;
        }
    }
    assert!(opened > 10, "{opened}");
}

const SCRUB_INTERVAL: Duration = Duration::from_secs(1);

/// Like [`filled`], but the log is open and scrubs periodically.
fn running(seed: u64) -> Fixture {
    let mut fixture = filled(seed);
    fixture.options.scrub_interval = Some(SCRUB_INTERVAL);
    fixture.reopen().unwrap();
    scrub(&mut fixture);
    fixture
}

fn flip_footer(fixture: &mut Fixture, segment: u64) {
    fixture.disk.flip_at(&Fixture::segment(segment), fixture.options.segment_bytes - 20, 0);
}

fn assert_slots(fixture: &mut Fixture) {
    fixture.play(&[Drain, Idle(5)], u32::MAX);
    for slot in (1..=fixture.model.applied.0).map(Slot) {
        assert_eq!(read_slot(fixture, slot).map(|entry| entry.slot), Ok(slot));
    }
}

#[test]
fn damaged_footer_is_repaired_while_the_log_runs() {
    for seed in 0..20 {
        let mut fixture = running(seed);
        flip_footer(&mut fixture, 1 + seed % 2);
        fixture.idle(SCRUB_INTERVAL * 3, u32::MAX);
        let waiting = fixture.log().stats().unrepaired_slots;
        assert!(waiting > 1, "seed {seed}");
        assert_eq!(fixture.fetch_missing(), waiting);
        fixture.play(&[Append(50), Drain, Apply(1)], u32::MAX);
        fixture.idle(SCRUB_INTERVAL * 3, u32::MAX);
        assert_positions(&mut fixture);
        let stats = fixture.log().stats();
        assert_eq!((stats.damaged_footers, stats.unrepaired_slots), (1, 0), "seed {seed}");
        fixture.power_loss(&mut Rng::new(seed));
        fixture.reopen().unwrap();
        assert_eq!(fixture.fetch_missing(), 0, "seed {seed}");
        assert_positions(&mut fixture);
    }
}

/// A later segment holds a copy of slot 1, so a lookup of any older slot meets its footer.
#[test]
fn damaged_footer_hides_no_older_segment() {
    let mut fixture = filled(1);
    fixture.disk.flip_at(&Fixture::segment(1), 4096 + 40, 0);
    fixture.options.scrub_interval = Some(SCRUB_INTERVAL);
    fixture.options.reads.footers_cached_max = 1;
    fixture.reopen().unwrap();
    scrub(&mut fixture);
    assert_eq!(fixture.fetch_missing(), 1);
    let with_copy = fixture.log().stats().indexed_segments + 1;
    for _ in 0..8 {
        fixture.play(&[Append(15_000), Drain, Apply(1), Idle(5)], u32::MAX);
    }
    flip_footer(&mut fixture, with_copy);
    fixture.idle(SCRUB_INTERVAL * 3, u32::MAX);
    assert!(fixture.fetch_missing() > 1);
    assert_slots(&mut fixture);
}

#[test]
fn read_that_meets_a_damaged_footer_begins_its_repair() {
    let mut fixture = filled(1);
    fixture.options.reads.footers_cached_max = 1;
    fixture.reopen().unwrap();
    scrub(&mut fixture);
    read_slot(&mut fixture, Slot(8)).unwrap();
    flip_footer(&mut fixture, 1);
    read_slot(&mut fixture, Slot(2)).unwrap_err();
    fixture.idle(Duration::from_millis(50), u32::MAX);
    assert!(fixture.fetch_missing() > 1, "not only the slot that was read");
    assert_slots(&mut fixture);
}

#[test]
fn damaged_copies_are_written_again_while_the_log_runs() {
    for seed in 0..40 {
        let (mut fixture, rng) = (running(seed), &mut Rng::new(seed));
        let checkpoint = format!("{}/checkpoint-{}", folder(), rng.below(2));
        match seed % 5 {
            0 => drop(fixture.disk.make_unreadable(Region::Promise, rng).unwrap()),
            1 => drop(fixture.disk.flip_bit(Region::Promise, rng).unwrap()),
            2 => drop(fixture.disk.make_unreadable(Region::Checkpoint, rng).unwrap()),
            3 => assert!(fixture.disk.lose_checkpoint(rng)),
            // Corrupt a checkpoint's header or the beginning of its body.
            _ => fixture.disk.flip_at(&checkpoint, rng.below(2) * 4096 + rng.below(8), 0),
        }
        fixture.idle(SCRUB_INTERVAL * 4, u32::MAX);
        assert_eq!(fixture.log().stats().damaged_copies, 1, "seed {seed}");
        fixture.power_loss(rng);
        assert_eq!(fixture.inspect().damage, [], "seed {seed}");
    }
}

/// Were the good copy written first, a power loss could tear it.
#[test]
fn damaged_promise_is_repaired_before_the_good_copy_is_touched() {
    for seed in 0..120 {
        let mut fixture = running(seed);
        fixture.disk.flip_at(&format!("{}/vote", folder()), seed % 2 * 4096 + 30, 0);
        fixture.log().promises.note_damaged(seed as usize % 2);
        fixture.idle(SCRUB_INTERVAL, fixture.events + seed as u32 % 3);
        fixture.power_loss(&mut Rng::new(seed));
        fixture.reopen().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}
