//! A node remembers the damage that the scrub or a read has found: the next startup verifies
//! everything, and opens the log only when everything is intact.

use std::time::Duration;

use loggos_base::Slot;
use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_io::{FileOptions, Storage};
use loggos_testkit::disk::{Flipped, OpFault, OpKind, Region};

use super::fast_start::filled;
use super::fixture::Step::*;
use super::fixture::{Fixture, folder, options};
use super::reading::read_slot;
use crate::format::block_header::Owner;
use crate::repair::corruption_flag::{self, CORRUPTION_FLAG_FILE};
use crate::{Damage, LogError, LogOptions, ReadError};

fn corruption_flag() -> String {
    format!("{}/{CORRUPTION_FLAG_FILE}", folder())
}

fn is_flagged(fixture: &mut Fixture) -> bool {
    fixture.disk.list(&folder()).unwrap().iter().any(|name| name == CORRUPTION_FLAG_FILE)
}

fn refused(result: Result<crate::LogRecovered, LogError>) -> Damage {
    match result {
        Err(LogError::Corrupt(damage)) => damage,
        other => panic!("it is damaged: {other:?}"),
    }
}

/// A closed log with a flipped bit in an entry that startup does not read.
fn damaged(seed: u64) -> (Fixture, Flipped) {
    for seed in seed * 100.. {
        let mut fixture = filled(seed);
        let flipped = fixture.disk.flip_bit(Region::Payload, &mut Rng::new(seed)).unwrap();
        if fixture.recover_quietly().is_ok() {
            fixture.kill(&mut Rng::new(seed));
            return (fixture, flipped);
        }
    }
    unreachable!("some entries are not read")
}

#[test]
fn scrub_finding_survives_restarts() {
    damage_is_remembered();
}

pub(super) fn damage_is_remembered() {
    for seed in 0..8 {
        let (mut fixture, flipped) = damaged(seed);
        let found = refused(fixture.recover());
        assert!(is_flagged(&mut fixture));
        for _ in 0..2 {
            fixture.power_loss(&mut Rng::new(seed));
            let again = refused(fixture.recover_quietly());
            assert_eq!((&again.file, again.offset), (&found.file, found.offset), "{again}");
            assert!(is_flagged(&mut fixture), "as long as it is damaged");
        }
        fixture.disk.flip_at(&flipped.file, flipped.offset, flipped.bit);
        let names = fixture.disk.list(&folder()).unwrap();
        let (owner, pool) = (Owner::of(&fixture.options), fixture.options.pool.clone());
        let told =
            corruption_flag::find(&mut fixture.disk, &folder(), &names, &owner, &pool).unwrap();
        assert_eq!(told.what, found.to_string());
        assert!(
            told.durable >= fixture.model.durable as u64,
            "sync entries are counted too: {told:?}"
        );
        let recovered = fixture.recover().unwrap();
        assert!(recovered.corruption_flagged && !is_flagged(&mut fixture));
        fixture.power_loss(&mut Rng::new(seed));
        assert!(!is_flagged(&mut fixture), "it is gone for good");
        assert!(!fixture.recover().unwrap().corruption_flagged);
        assert!(fixture.log().stats().unverified_segments > 0, "and starts are fast again");
        assert_eq!(fixture.scrub(), None);
    }
}

#[test]
fn flag_stays_until_replay_is_complete() {
    let mut fixture = filled(1);
    let options = fixture.options.clone();
    corruption_flag::write(&mut fixture.disk, &folder(), &options, "something", 0).unwrap();
    assert!(fixture.recover_quietly().unwrap().corruption_flagged);
    fixture.power_loss(&mut Rng::new(1));
    assert!(is_flagged(&mut fixture));
    assert!(fixture.recover().unwrap().corruption_flagged && !is_flagged(&mut fixture));
}

#[test]
fn damage_survives_a_failed_flag_write() {
    let (mut stood, mut lost) = (0, 0);
    for (kind, skip, fault) in [
        (OpKind::Name, 0, OpFault::Error),
        (OpKind::Name, 0, OpFault::Full),
        (OpKind::Name, 0, OpFault::NoFile),
        (OpKind::Write, 0, OpFault::Error),
        (OpKind::Write, 0, OpFault::Full),
        (OpKind::Write, 0, OpFault::Short(512)),
        (OpKind::Write, 0, OpFault::Lost),
        (OpKind::Flush, 0, OpFault::Error),
        (OpKind::Flush, 1, OpFault::Error),
        (OpKind::Allocate, 0, OpFault::Error),
    ] {
        for seed in 0..6 {
            let (mut fixture, _) = damaged(1);
            let options = fixture.options.clone();
            fixture.disk.inject(kind, skip, fault);
            let written =
                corruption_flag::write(&mut fixture.disk, &folder(), &options, "damage", 0);
            fixture.disk.forget_injected();
            // Even an empty file works as the flag.
            let named = kind != OpKind::Name && skip == 0;
            assert_eq!(written.is_ok(), named, "{kind:?} {fault:?}: {written:?}");
            fixture.power_loss(&mut Rng::new(seed));
            let flagged = is_flagged(&mut fixture);
            assert!(flagged || !named, "{kind:?} {fault:?}: what was said to stand does");
            if flagged {
                drop(refused(fixture.recover_quietly()));
            } else {
                // The scrub finds the damage again and has the flag written.
                assert!(fixture.recover_quietly().is_ok());
            }
            refused(fixture.recover());
            assert!(is_flagged(&mut fixture));
            stood += u32::from(flagged);
            lost += u32::from(!flagged);
        }
    }
    assert!(stood > 30 && lost > 15, "{stood} stood, {lost} did not");
}

#[test]
fn unreadable_flag_counts() {
    for content in [vec![], vec![0; BLOCK_SIZE], vec![0x5a; 3 * BLOCK_SIZE]] {
        let mut fixture = filled(1);
        let file = fixture.disk.open(&corruption_flag(), FileOptions::CreateNew).unwrap();
        fixture.disk.close(file);
        fixture.replace(&corruption_flag(), &content);
        fixture.disk.sync_folder(&folder()).unwrap();
        assert!(fixture.recover_quietly().unwrap().corruption_flagged);
        assert!(is_flagged(&mut fixture), "nothing was replayed");
        fixture.disk.inject(OpKind::Read, 0, OpFault::Error);
        assert!(fixture.recover_quietly().unwrap().corruption_flagged);
        assert!(fixture.recover().unwrap().corruption_flagged);
        assert!(!is_flagged(&mut fixture));
    }
}

#[test]
fn flag_proves_durability() {
    for told in [3, 2] {
        let mut fixture = Fixture::new(1, LogOptions { sync_entry_after: None, ..options() });
        for _ in 0..3 {
            fixture.play(&[Append(500), Drain], u32::MAX);
        }
        assert_eq!(fixture.model.durable, 3);
        fixture.kill(&mut Rng::new(1));
        // Corrupt the last entry, which no later one attests.
        let flipped = fixture.disk.flip_bit(Region::Tail, &mut Rng::new(1)).unwrap();
        let options = fixture.options.clone();
        corruption_flag::write(&mut fixture.disk, &folder(), &options, "something", told).unwrap();
        if told == 3 {
            let damage = refused(fixture.recover());
            assert_eq!((&damage.file, damage.offset), (&flipped.file, flipped.structure));
            assert!(damage.why.contains(&corruption_flag()), "{damage}");
            assert!(is_flagged(&mut fixture));
        } else {
            // The flag does not cover the third entry, but that entry is damaged.
            let damage = refused(fixture.recover());
            assert!(!damage.why.contains(&corruption_flag()), "{damage}");
        }
    }
}

/// The offset of the log's first entry, which is in a segment with a footer.
const FIRST: u64 = BLOCK_SIZE as u64;

/// An open log whose first entry was corrupted after the scrub had verified everything.
fn with_latent_corruption() -> Fixture {
    let mut fixture = filled(1);
    fixture.recover().unwrap();
    assert_eq!(fixture.scrub(), None);
    fixture.disk.flip_at(&Fixture::segment(1), FIRST + 20, 1);
    fixture
}

fn read_damaged(fixture: &mut Fixture, slot: Slot) -> Damage {
    match read_slot(fixture, slot) {
        Err(ReadError::Damaged(damage)) => damage,
        other => panic!("slot {slot} is damaged: {other:?}"),
    }
}

#[test]
fn damaged_read_writes_the_flag() {
    damaged_read_leaves_a_flag();
}

pub(super) fn damaged_read_leaves_a_flag() {
    let mut fixture = with_latent_corruption();
    let found = read_damaged(&mut fixture, Slot(1));
    assert_eq!((&found.file, found.offset), (&Fixture::segment(1), FIRST));
    let durable = fixture.model.durable;
    fixture.play(&[Append(500), Drain, Apply(1)], u32::MAX);
    assert_eq!((fixture.model.durable, &fixture.failure), (durable + 1, &None));
    read_damaged(&mut fixture, Slot(1));
    assert!(read_slot(&mut fixture, Slot(2)).is_ok());
    fixture.power_loss(&mut Rng::new(1));
    assert!(is_flagged(&mut fixture), "durably");
    let again = refused(fixture.recover_quietly());
    assert_eq!((&again.file, again.offset), (&found.file, found.offset), "{again}");
    fixture.disk.flip_at(&Fixture::segment(1), FIRST + 20, 1);
    assert!(fixture.recover().unwrap().corruption_flagged && !is_flagged(&mut fixture));
}

#[test]
fn damaged_last_entry_is_not_truncated() {
    let mut fixture = Fixture::new(1, LogOptions { sync_entry_after: None, ..options() });
    fixture.play(&[Append(500), Drain, Append(700), Drain, Apply(2)], u32::MAX);
    let flipped = fixture.disk.flip_bit(Region::Tail, &mut Rng::new(1)).unwrap();
    read_damaged(&mut fixture, Slot(2));
    while fixture.event() {}
    fixture.power_loss(&mut Rng::new(1));
    let damage = refused(fixture.recover());
    assert_eq!((&damage.file, damage.offset), (&flipped.file, flipped.structure), "{damage}");
}

#[test]
fn failed_flag_write_is_fatal_or_retried() {
    // Each case gives the fault, whether it is fatal, and whether the flag exists afterwards.
    for (kind, fault, fatal, stands) in [
        (OpKind::Name, OpFault::NoFile, false, false),
        (OpKind::Name, OpFault::Full, false, false),
        (OpKind::Name, OpFault::Error, true, false),
        (OpKind::Write, OpFault::Full, false, true),
        (OpKind::Write, OpFault::Short(512), false, true),
        (OpKind::Write, OpFault::Error, true, false),
        (OpKind::Flush, OpFault::Error, true, false),
    ] {
        let mut fixture = with_latent_corruption();
        // This read opens the segment's file.
        assert!(read_slot(&mut fixture, Slot(2)).is_ok());
        fixture.disk.inject(kind, 0, fault);
        read_damaged(&mut fixture, Slot(1));
        while fixture.event() {}
        assert_eq!(fixture.failure.is_some(), fatal, "{kind:?} {fault:?}");
        if !fatal && !stands {
            assert!(!is_flagged(&mut fixture), "{kind:?} {fault:?}");
            read_damaged(&mut fixture, Slot(1));
            while fixture.event() {}
        }
        fixture.power_loss(&mut Rng::new(1));
        assert!(is_flagged(&mut fixture) || fatal, "{kind:?} {fault:?}");
    }
}

#[test]
fn failed_scrub_read_writes_the_flag() {
    let mut fixture = filled(1);
    fixture.recover().unwrap();
    // Let the footer read succeed, and fail the next one.
    fixture.disk.inject(OpKind::Read, 1, OpFault::Error);
    fixture.idle(Duration::from_secs(1), u32::MAX);
    let failure = fixture.failure.take().expect("a failed read is fatal");
    assert!(failure.to_string().contains("verifying"), "{failure}");
    assert!(is_flagged(&mut fixture));
    fixture.kill(&mut Rng::new(1));
    // The data is intact, so the restart clears the flag.
    assert!(fixture.recover().unwrap().corruption_flagged && !is_flagged(&mut fixture));
}

#[test]
fn scrub_begins_with_newest_segments() {
    let mut fixture = filled(1);
    fixture.recover().unwrap();
    let unread = fixture.log().stats().unverified_segments;
    assert!(unread >= 2);
    for number in 1..=unread {
        fixture.disk.flip_at(&Fixture::segment(number), BLOCK_SIZE as u64 + 20, 0);
    }
    assert_eq!(fixture.scrub().map(|damage| damage.file), Some(Fixture::segment(unread)));
}

#[test]
fn scrub_respects_its_rate() {
    let took = |scrub_bytes_per_s: u64| {
        let mut fixture = filled(1);
        fixture.options.scrub_bytes_per_s = scrub_bytes_per_s;
        fixture.recover().unwrap();
        let started = fixture.disk.now();
        assert_eq!(fixture.scrub(), None);
        (fixture.disk.now().since(started).as_secs_f64(), fixture.log().stats().verified_segments)
    };
    let (slow, segments) = took(32 * 1024);
    // Each segment has more than 32 KiB. There is no pause after the last read.
    assert!(slow >= (segments - 1) as f64, "{segments} in {slow} s");
    assert!(slow <= 3.0 * segments as f64, "{segments} in {slow} s");
    let (fast_start, _) = took(320 * 1024);
    assert!((8.0..12.0).contains(&(slow / fast_start)), "{slow} s and {fast_start} s");
}

/// Damage that comes after a segment was verified is found by a later round, within the interval.
#[test]
fn scrub_goes_round_for_ever() {
    let interval = Duration::from_secs(10);
    for number in [1, 2] {
        let mut fixture = filled(1);
        fixture.options.scrub_interval = Some(interval);
        fixture.recover().unwrap();
        assert_eq!(fixture.scrub(), None);
        let segments = fixture.log().stats().verified_segments;
        fixture.idle(interval * 3, u32::MAX);
        let verified = fixture.log().stats().verified_segments - segments;
        assert!((2 * segments..=4 * segments).contains(&verified), "{verified} of {segments}");
        fixture.disk.flip_at(&Fixture::segment(number), BLOCK_SIZE as u64 + 20, 0);
        fixture.idle(interval + interval / 2, u32::MAX);
        assert_eq!(fixture.scrub().map(|damage| damage.file), Some(Fixture::segment(number)));
    }
}

/// If the next round is due during the pause after a read, the log must not spin on a past
/// deadline.
#[test]
fn scrub_waits_without_turns() {
    let mut fixture = filled(1);
    fixture.options.scrub_interval = Some(Duration::from_millis(50));
    fixture.options.scrub_bytes_per_s = 1024 * 1024;
    fixture.recover().unwrap();
    assert_eq!(fixture.scrub(), None);
    for _ in 0..300 {
        fixture.idle(Duration::from_millis(1), u32::MAX);
        let (now, next) = (fixture.disk.now(), fixture.log().next_deadline());
        assert!(next.is_none_or(|next| next >= now), "{next:?} at {now:?}");
    }
}
