//! The promise file: of its two copies, at least one is intact at any moment.

use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_testkit::disk::{OpFault, OpKind, Region};

use super::fixture::{Fixture, SYNCS, folder, options};
use crate::{LogError, LogOptions};

fn promise_file() -> String {
    format!("{}/vote", folder())
}

/// An idle log after a few durable promises.
fn promised(seed: u64, options: &LogOptions) -> Fixture {
    let mut fixture = Fixture::new(seed, options.clone());
    fixture.idle(Duration::from_millis(100), u32::MAX);
    for _ in 0..3 {
        fixture.promise();
        while fixture.event() {}
    }
    assert_eq!(fixture.model.promise_durable, fixture.model.promise_asked);
    fixture
}

#[test]
fn promise_needs_both_copies() {
    for log_sync in SYNCS {
        let mut fixture = promised(1, &LogOptions { log_sync, ..options() });
        let before = fixture.model.promise_durable;
        fixture.promise();
        let steps = if log_sync == crate::LogSync::Dsync { 2 } else { 4 };
        for step in 1..=steps {
            assert_eq!(fixture.model.promise_durable, before, "before step {step}");
            assert!(fixture.event());
        }
        assert_eq!(fixture.model.promise_durable, fixture.model.promise_asked);
        let bytes = fixture.disk.file_bytes(&promise_file()).unwrap();
        assert_eq!(bytes.len(), 2 * BLOCK_SIZE);
        assert_eq!(bytes[..BLOCK_SIZE], bytes[BLOCK_SIZE..], "the copies are alike");
    }
}

#[test]
fn promise_never_goes_down_in_a_crash() {
    every_crash_point();
}

pub(super) fn every_crash_point() {
    let (mut old, mut new, mut repaired) = (0, 0, 0);
    for log_sync in SYNCS {
        for events in 0..=5 {
            for seed in 0..60 {
                let mut fixture = promised(seed, &LogOptions { log_sync, ..options() });
                let before = fixture.model.promise_durable;
                fixture.promise();
                for _ in 0..events {
                    fixture.event();
                }
                fixture.submit();
                fixture.power_loss(&mut Rng::new(seed));
                let found = fixture.recover().unwrap();
                old += u32::from(found.promised == before);
                new += u32::from(found.promised > before);
                repaired += u32::from(found.promise_repaired);
                // Recovery has made both copies agree, so another power loss leaves nothing to
                // repair.
                fixture.power_loss(&mut Rng::new(seed + 1));
                assert!(!fixture.recover().unwrap().promise_repaired);
            }
        }
    }
    assert!(old > 50 && new > 50 && repaired > 50, "{old} old, {new} new, {repaired} repaired");
}

#[test]
fn one_damaged_copy_is_repaired() {
    for seed in 0..40 {
        let mut fixture = promised(seed, &options());
        fixture.kill(&mut Rng::new(seed));
        fixture.disk.flip_bit(Region::Promise, &mut Rng::new(seed)).unwrap();
        let report = fixture.inspect();
        assert_eq!((report.damage.len(), report.mended_at_start.len()), (0, 1), "{report:?}");
        let found = fixture.recover().unwrap();
        assert!(found.promise_repaired);
        fixture.power_loss(&mut Rng::new(seed));
        assert!(!fixture.recover().unwrap().promise_repaired, "the repair is durable");
        // After the repair, damage to either copy is survivable again.
        fixture.kill(&mut Rng::new(seed));
        fixture.disk.flip_bit(Region::Promise, &mut Rng::new(seed + 100)).unwrap();
        fixture.recover().unwrap();
    }
}

#[test]
fn two_damaged_copies_are_refused() {
    both_copies_damaged();
}

pub(super) fn both_copies_damaged() {
    let mut fixture = promised(1, &options());
    fixture.kill(&mut Rng::new(1));
    fixture.disk.flip_at(&promise_file(), 33, 1);
    fixture.disk.flip_at(&promise_file(), BLOCK_SIZE as u64 + 4000, 1);
    match fixture.recover() {
        Err(LogError::Corrupt(damage)) => assert_eq!(damage.file, promise_file()),
        other => panic!("{other:?}"),
    }
    assert_eq!(fixture.inspect().damage[0].file, promise_file());
}

#[test]
fn torn_and_damaged_copies_are_refused() {
    let (mut refused, mut opened) = (0, 0);
    for seed in 0..400 {
        let mut fixture = promised(seed, &options());
        fixture.promise();
        for _ in 0..seed % 3 {
            fixture.event();
        }
        fixture.submit();
        fixture.power_loss(&mut Rng::new(seed));
        fixture.disk.flip_bit(Region::Promise, &mut Rng::new(seed)).unwrap();
        // `recover` asserts that the promise has not gone down.
        match fixture.recover() {
            Ok(_) => opened += 1,
            Err(LogError::Corrupt(_)) => refused += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(refused > 10 && opened > 50, "{refused} refused, {opened} opened");
}

#[test]
fn interrupted_repair_keeps_one_copy() {
    for seed in 0..40 {
        for kind in [OpKind::Write, OpKind::Flush] {
            for skip in 0..6 {
                let mut fixture = promised(seed, &options());
                fixture.kill(&mut Rng::new(seed));
                fixture.disk.flip_bit(Region::Promise, &mut Rng::new(seed)).unwrap();
                fixture.disk.inject(kind, skip, OpFault::Error);
                let cut = fixture.recover_quietly().is_err();
                fixture.power_loss(&mut Rng::new(seed * 10 + u64::from(skip)));
                fixture.recover().unwrap_or_else(|e| panic!("{kind:?} {skip}: {e}"));
                if !cut {
                    break;
                }
            }
        }
    }
}

#[test]
fn queued_promises_share_a_write() {
    let mut fixture = promised(1, &options());
    let before = fixture.log().stats().promises;
    for _ in 0..10 {
        fixture.promise();
        fixture.submit();
    }
    let mut events = 0;
    while fixture.event() {
        events += 1;
    }
    assert_eq!(events, 4, "two promises, two copies each");
    assert_eq!(fixture.model.promise_durable, fixture.model.promise_asked);
    assert_eq!(fixture.log().stats().promises, before + 10);
}

#[test]
#[should_panic(expected = "a promise never goes down")]
fn panics_on_lower_promise() {
    let mut fixture = promised(1, &options());
    let lower = loggos_base::Ballot { round: 1, node: loggos_base::NodeId(1) };
    fixture.log().promise(lower);
}

#[test]
fn a_repair_that_changes_the_record_writes_the_damaged_copy_first() {
    for damaged in 0..2 {
        let mut fixture = promised(1, &options());
        fixture.kill(&mut Rng::new(1));
        let (disk, options) = (&mut fixture.disk, &fixture.options);
        disk.flip_at(&promise_file(), (damaged * BLOCK_SIZE + 33) as u64, 1);
        let before = disk.file_bytes(&promise_file()).unwrap();
        let found = crate::write::promise::read(disk, &folder(), options).unwrap();
        disk.inject(OpKind::Write, 1, OpFault::Error);
        assert!(found.repair(disk, options, loggos_base::Ballot::NONE, true).is_err());
        let after = disk.durable_bytes(&promise_file()).unwrap();
        let [before, after] =
            [&before, &after].map(|file| &file[damaged * BLOCK_SIZE..][..BLOCK_SIZE]);
        assert!(before != after, "copy {damaged} is still damaged");
    }
}
