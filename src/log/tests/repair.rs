//! Damaged entries of a node with peers: the scrub goes on behind them, and what they held is found
//! again once a peer has sent it, whatever crashes in between.

use std::time::Duration;

use super::fixture::{Fixture, Step, options};
use super::reading::assert_positions;
use crate::base::rng::Rng;
use crate::log::{LogError, LogOptions};
use crate::sim::disk::{OpFault, OpKind};

use Step::*;

/// A closed log of several segments, with two checkpoints that cover most of it.
fn filled(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, LogOptions { has_peers: true, ..options() });
    for size in [100, 9000, 0, 3000, 11_700, 15_800, 7000, 15_800, 15_000, 200, 15_800, 300] {
        fixture.play(&[Append(size), Drain, Apply(1), Idle(5)], u32::MAX);
    }
    fixture.idle(Duration::from_millis(200), u32::MAX);
    fixture.kill(&mut Rng::new(seed));
    // To write a damaged header again is no mistake.
    fixture.disk.set_check_overwrites(false);
    fixture
}

/// Lets the scrub and the reads of what it has found come to an end.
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
            // The start had to apply the entry.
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
        // A flipped bit around a value loses nothing.
        assert!(stats.damaged_entries <= 1 && stats.unverified_segments == 0, "{flipped:?}");
        let fetched = fixture.fetch_missing();
        assert_eq!(fixture.log().stats().repaired_slots, fetched);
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

/// No footer lists these entries yet, and they cannot be cut, since a checkpoint covers them.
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

/// Without peers nobody has the entry, and the log ends.
#[test]
fn damage_without_peers_ends_the_log() {
    let mut ended = 0;
    for seed in 0..20 {
        let mut fixture = filled(seed);
        fixture.options.has_peers = false;
        fixture.disk.flip_sealed(&mut Rng::new(seed)).expect("some segments are sealed");
        // A flipped bit around a value loses nothing.
        ended += u32::from(fixture.reopen().is_err() || fixture.scrub().is_some());
    }
    assert!(ended > 10, "{ended}");
}

/// A start that verifies everything does not refuse what the scrub repairs.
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
