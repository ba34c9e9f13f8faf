//! Process crashes and power losses after every completion, followed by recovery; and crashes
//! within recovery and within `format`.

use std::time::Duration;

use Step::*;
use loggos_base::rng::Rng;
use loggos_testkit::disk::{DiskOptions, OpFault, OpKind, TestDisk, counts};

use super::fixture::{Fixture, SYNCS, Step, encode_tails, options, request};
use super::reading::assert_positions;
use super::toy_machine::{MANY_LOGS, PLAIN};
use crate::{DataDir, IdentityError, LogError, LogOptions};

/// Covers small and multi-block appends across segments, repeated slots, promises between and
/// during appends, sync entries and footers.
const SCRIPT: &[Step] = &[
    Append(100),
    Events(2),
    Promise,
    Append(9000),
    Append(0),
    Events(3),
    Again(500),
    Apply(2),
    Append(11_700),
    Drain,
    Promise,
    Append(1),
    Apply(9),
    Repeat,
    Events(1),
    Append(15_800),
    Append(15_000),
    Events(4),
    Promise,
    Promise,
    Append(15_800),
    Apply(9),
    Drain,
    Idle(50),
    Append(14_000),
    Again(14_000),
    Promise,
    Events(2),
    Again(300),
    Apply(9),
    Append(3000),
    Drain,
    Apply(9),
    Append(15_800),
    Drain,
];

/// How many completions the whole script has.
fn script_events(options: &LogOptions) -> u32 {
    let mut fixture = Fixture::new(1, options.clone());
    fixture.play(SCRIPT, u32::MAX);
    let stats = fixture.log().stats();
    assert!(
        stats.segments >= 3 && stats.indexed_segments >= 1 && stats.sync_entries >= 1,
        "{stats:?}"
    );
    assert_eq!(fixture.model.durable, fixture.model.appended.len(), "everything became durable");
    fixture.events
}

#[test]
fn power_loss_after_every_completion_loses_nothing() {
    power_loss_after_every_completion();
}

pub(super) fn power_loss_after_every_completion() {
    let (mut torn, mut from_checkpoints) = (0, 0);
    for (log_sync, second_write_bytes_min) in
        [(SYNCS[0], usize::MAX), (SYNCS[1], usize::MAX), (SYNCS[0], 0), (SYNCS[1], 0)]
    {
        let options = LogOptions { log_sync, second_write_bytes_min, ..options() };
        let all = script_events(&options);
        for events in 0..=all {
            for seed in 0..3 {
                let mut fixture = Fixture::new(seed, options.clone());
                fixture.play(SCRIPT, events);
                // Submit the last requests, so that they are in flight at the power loss.
                fixture.submit();
                fixture.power_loss(&mut Rng::new(seed * 1000 + u64::from(events)));
                let found = fixture.recover().unwrap_or_else(|e| panic!("event {events}: {e}"));
                torn += u64::from(found.torn_bytes > 0);
                // The log continues from there, through another crash.
                fixture.play(&[Append(700), Promise, Drain, Append(100)], u32::MAX);
                fixture.submit();
                fixture.power_loss(&mut Rng::new(seed));
                fixture.recover().unwrap_or_else(|e| panic!("event {events}, second time: {e}"));
                from_checkpoints += fixture.checkpoints_used;
            }
        }
    }
    assert!(torn > 50, "torn tails are met often ({torn})");
    assert!(from_checkpoints > 50, "and checkpoints are used ({from_checkpoints})");
}

#[test]
fn checkpoint_waits_for_the_entries_that_it_covers() {
    checkpoint_behind_a_late_write();
}

/// Holds back an entry's write while a checkpoint covers it. Random schedules rarely do this,
/// because a checkpoint takes several steps.
pub(super) fn checkpoint_behind_a_late_write() {
    let mut fixture = Fixture::new(1, options());
    fixture.play(&[Append(100), Drain, Append(100), Apply(2)], u32::MAX);
    fixture.submit();
    let late = fixture.disk.pop_next().expect("the entry is being written");
    let (applied, state) = (fixture.model.applied, encode_tails(&fixture.model.tails));
    fixture.log().begin_checkpoint(applied);
    fixture.log().write_checkpoint(state);
    fixture.play(&[Drain], u32::MAX);
    assert_eq!((fixture.model.durable, fixture.log().stats().checkpoints), (1, 0));
    fixture.complete(late);
    fixture.play(&[Drain], u32::MAX);
    assert_eq!((fixture.model.durable, fixture.log().stats().checkpoints), (2, 1));
}

#[test]
fn recovered_entries_survive_power_loss() {
    kill_then_power_loss();
}

pub(super) fn kill_then_power_loss() {
    let options = options();
    for events in 0..=script_events(&options) {
        let mut fixture = Fixture::new(9, options.clone());
        fixture.play(SCRIPT, events);
        fixture.submit();
        fixture.kill(&mut Rng::new(u64::from(events)));
        fixture.recover().unwrap_or_else(|e| panic!("event {events}: {e}"));
        // Everything that recovery has found counts as durable from now on.
        fixture.power_loss(&mut Rng::new(u64::from(events) + 7));
        fixture.recover().unwrap_or_else(|e| panic!("event {events}, after the power loss: {e}"));
    }
}

#[test]
fn recovery_can_be_interrupted() {
    let options = options();
    let (mut interrupted, mut torn) = (0, 0);
    for events in (0..=script_events(&options)).step_by(2) {
        for kind in [OpKind::Write, OpKind::Flush, OpKind::Name, OpKind::Read] {
            for skip in 0..12 {
                let mut fixture = Fixture::new(events.into(), options.clone());
                fixture.play(SCRIPT, events);
                fixture.submit();
                let mut rng = Rng::new(u64::from(events) * 31 + u64::from(skip));
                fixture.power_loss(&mut rng);
                // Interrupt the recovery by failing one of its operations.
                fixture.disk.inject(kind, skip, OpFault::Error);
                let opened = fixture.recover_quietly();
                let cut = matches!(opened, Err(LogError::Io { .. }));
                assert!(opened.is_ok() || cut, "{opened:?}");
                interrupted += u32::from(cut);
                fixture.power_loss(&mut rng);
                let found = fixture.recover().unwrap_or_else(|e| panic!("event {events}: {e}"));
                torn += u64::from(found.torn_bytes > 0);
                if !cut {
                    break;
                }
            }
        }
    }
    assert!(interrupted > 200 && torn > 10, "{interrupted} interrupted, {torn} torn");
}

#[test]
fn interrupted_format_makes_no_member() {
    let options = options();
    let mut complete = 0;
    for seed in 0..30 {
        for kind in [OpKind::Write, OpKind::Flush, OpKind::Name] {
            for skip in 0..10 {
                let mut disk = TestDisk::new(seed, DiskOptions::default());
                disk.inject(kind, skip, OpFault::Error);
                let made = DataDir::format(&mut disk, &request(&options));
                let cut = made.is_err();
                disk.power_loss(&mut Rng::new(seed));
                match DataDir::load(&mut disk) {
                    Ok(_) => {
                        complete += 1;
                        let mut fixture = Fixture::found(disk, options.clone());
                        fixture.recover().expect("an identity stands only beside whole logs");
                    }
                    Err(IdentityError::Unformatted) => assert!(cut, "it was formatted"),
                    Err(error) => panic!("half an identity: {error}"),
                }
                if !cut {
                    break;
                }
            }
        }
    }
    assert!(complete > 50, "some were complete ({complete})");
}

#[test]
fn overtaking_write_is_not_acknowledged() {
    a_write_that_overtakes_another();
}

pub(super) fn a_write_that_overtakes_another() {
    let big = 192 * 1024;
    let options = LogOptions { segment_bytes: 2 << 20, entry_bytes_max: 256 * 1024, ..options() };
    let mut recovered_both = 0;
    for seed in 0..60 {
        let mut fixture = Fixture::new(seed, options.clone());
        fixture.append(100);
        // Let preallocation finish, so that the writes below are the only ones in flight.
        fixture.idle(Duration::from_millis(300), u32::MAX);
        assert_eq!((fixture.model.durable, fixture.disk.in_flight().len()), (1, 0));
        let base = fixture.model.durable;
        fixture.append(big);
        fixture.submit();
        fixture.append(big);
        fixture.append(big);
        fixture.submit();
        let writes = fixture.disk.in_flight();
        assert_eq!(writes.len(), 2, "a large second write starts beside the first");
        let event = fixture.disk.complete_now(writes[1].0);
        fixture.complete(event);
        assert_eq!(fixture.model.durable, base, "nothing is acknowledged beyond the hole");
        if seed % 3 == 0 {
            let event = fixture.disk.complete_now(writes[0].0);
            fixture.complete(event);
            assert_eq!(fixture.model.durable, base + 3, "the hole is filled");
        }
        fixture.power_loss(&mut Rng::new(seed));
        let found = fixture.recover().unwrap();
        recovered_both += u32::from(found.accepted.len() == 4);
    }
    assert!(recovered_both >= 20, "{recovered_both}");
}

#[test]
fn restart_keeps_layout_reservations() {
    room_for_layouts();
}

pub(super) fn room_for_layouts() {
    for seed in 0..10 {
        let mut fixture = Fixture::new(seed, options());
        // Each entry takes one block in the segment, and reserves about one more in the footer.
        for _ in 0..5 {
            fixture.append_starting(&[MANY_LOGS, PLAIN], 1000);
        }
        while fixture.event() {}
        fixture.power_loss(&mut Rng::new(seed));
        fixture.recover().unwrap();
        for _ in 0..20 {
            fixture.append_starting(&[1, PLAIN, 0], 1000);
        }
        while fixture.event() {}
        while fixture.apply() {}
        fixture.idle(Duration::from_millis(200), u32::MAX);
        assert!(fixture.log().stats().indexed_segments >= 1, "{:?}", fixture.log().stats());
        assert_positions(&mut fixture);
        fixture.kill(&mut Rng::new(seed));
        fixture.recover().unwrap();
        assert_positions(&mut fixture);
    }
}

#[test]
fn injected_faults_occur() {
    let mut seen = [0; 5];
    let names = [
        counts::BLOCKS_LOST,
        counts::BLOCKS_KEPT,
        counts::BLOCKS_TORN,
        counts::NAMES_LOST,
        counts::REORDERED,
    ];
    let options = options();
    for events in (0..script_events(&options)).step_by(3) {
        let mut fixture = Fixture::new(u64::from(events), options.clone());
        fixture.play(SCRIPT, events);
        fixture.submit();
        fixture.power_loss(&mut Rng::new(u64::from(events)));
        for (count, name) in seen.iter_mut().zip(names) {
            *count += fixture.disk.counters().get(name);
        }
    }
    assert!(seen.iter().all(|count| *count > 0), "{names:?}: {seen:?}");
}
