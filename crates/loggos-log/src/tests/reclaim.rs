//! Unneeded segments are removed without losing data, even after a crash or damage to one
//! checkpoint.

use std::time::Duration;

use Step::*;
use loggos_base::rng::Rng;
use loggos_base::{Ballot, Batch, NodeId, Slot};
use loggos_io::Storage;
use loggos_testkit::disk::{OpFault, OpKind, Region};

use super::fixture::{Fixture, Step, encode_tails, folder, options};
use super::reading::{assert_positions, read_slot};
use crate::format::block_header::Owner;
use crate::format::checkpoint::{self, CheckpointHeader};
use crate::format::headers::segment_numbers;
use crate::write::checkpointer::Checkpointer;
use crate::{Entry, Log, LogError, LogOptions, layout_bytes_worst};

/// A script that makes the log remove its first segments, one after another.
const SCRIPT: &[Step] = &[
    Append(15_000),
    Append(15_800),
    Drain,
    Apply(2),
    Promise,
    Append(15_800),
    Append(9000),
    Drain,
    Apply(2),
    Trim(1),
    Append(15_800),
    Append(100),
    Drain,
    Apply(2),
    Idle(150),
    Append(15_800),
    Append(15_800),
    Drain,
    Apply(1),
    Trim(0),
    Idle(150),
    Append(700),
    Promise,
    Drain,
    Idle(150),
];

fn segments(fixture: &mut Fixture) -> Vec<u64> {
    segment_numbers(&fixture.disk.list(&folder()).unwrap())
}

/// A log with this many large entries, all of them applied.
fn filled(seed: u64, count: usize) -> Fixture {
    let mut fixture = Fixture::new(seed, options());
    for _ in 0..count {
        fixture.play(&[Append(15_000), Drain, Apply(1)], u32::MAX);
    }
    fixture.idle(Duration::from_millis(100), u32::MAX);
    fixture
}

/// Lets the log remove what it can.
fn reclaim(fixture: &mut Fixture) {
    for _ in 0..4 {
        fixture.idle(Duration::from_millis(150), u32::MAX);
    }
}

#[test]
fn dead_segments_are_removed() {
    let mut fixture = filled(1, 24);
    let (before, used) = (segments(&mut fixture), fixture.disk.used_bytes());
    assert!(before.len() >= 9 && before[0] == 1, "{before:?}");
    reclaim(&mut fixture);
    assert_eq!(segments(&mut fixture), before, "every record is kept");
    fixture.trim(5);
    reclaim(&mut fixture);
    let after = segments(&mut fixture);
    assert!(after[0] >= 6 && after.last() == before.last(), "{before:?}, then {after:?}");
    let freed = after[0] - 1;
    assert_eq!(fixture.log().stats().removed_segments, freed);
    assert!(used - fixture.disk.used_bytes() >= (freed - 1) * options().segment_bytes);
    assert_positions(&mut fixture);
    for seed in 0..4 {
        fixture.power_loss(&mut Rng::new(seed));
        fixture.recover().unwrap();
        assert_positions(&mut fixture);
        assert_eq!(fixture.scrub(), None);
        fixture.play(&[Append(15_000), Append(15_000), Drain, Apply(2), Trim(3)], u32::MAX);
        reclaim(&mut fixture);
    }
    assert!(segments(&mut fixture)[0] > after[0], "it goes on after a restart");
    assert!(segments(&mut fixture).len() <= after.len(), "space stays within a bound");
}

#[test]
fn segments_stay_until_the_slot_that_frees_them_is_durable() {
    let mut fixture = filled(1, 24);
    reclaim(&mut fixture);
    fixture.play(&[Append(100), Apply(1), Trim(1)], u32::MAX);
    while fixture.log().durable_slot() < fixture.model.applied {
        fixture.submit();
        assert!(!fixture.log().promises.is_moving_start());
        assert!(fixture.event());
    }
    fixture.submit();
    assert!(fixture.log().promises.is_moving_start(), "it waits no longer than it must");
}

/// A clean shutdown relies on `has_unfinished_checkpoint` to wait for its checkpoint.
#[test]
fn checkpoint_that_a_full_disk_drops_is_unfinished_until_it_is_replaced() {
    let mut fixture = filled(1, 24);
    fixture.log().set_state_bytes(1000);
    fixture.play(&[Append(100), Drain, Apply(1), Idle(150)], u32::MAX);
    let used = fixture.disk.used_bytes();
    fixture.disk.set_capacity(used);
    let (applied, state) = (fixture.model.applied, encode_tails(&fixture.model.tails));
    let written = fixture.log().checkpointer.written();
    fixture.log().begin_checkpoint(applied);
    fixture.log().write_checkpoint(state);
    // Now a newer checkpoint would free segments.
    fixture.log().checkpointer.note_damaged(0);
    fixture.trim(0);
    let (mut was_dropped, deadline) = (false, fixture.disk.now() + Duration::from_millis(500));
    while fixture.log().has_unfinished_checkpoint() {
        if !fixture.log().is_writing_checkpoint() {
            was_dropped = true;
            assert!(fixture.log().checkpoint_overdue() && fixture.log().checkpoint_frees_space());
        }
        if !fixture.event() {
            let later = fixture.disk.now() + Duration::from_millis(10);
            assert!(later < deadline && fixture.disk.pop_until(later).is_none());
        }
    }
    assert!(was_dropped);
    assert_eq!(fixture.log().checkpointer.written(), written + 1);
}

#[test]
fn segment_that_ends_early_counts_as_full() {
    let (segment_bytes, entry_bytes_max) = (16 << 20, 1 << 20);
    let mut fixture = Fixture::new(1, LogOptions { segment_bytes, entry_bytes_max, ..options() });
    let (ballot, batch) = (Ballot { round: 1, node: NodeId(1) }, &Batch::noop());
    let layout_bytes_max = layout_bytes_worst(entry_bytes_max);
    // These entries take only 4 MB in total.
    for slot in (1..=1000).map(Slot) {
        fixture.log().append(Entry { slot, ballot, chosen: Slot::NONE, batch, layout_bytes_max });
    }
    assert!(fixture.log().last_slot_beyond(segment_bytes / 2) > Slot::NONE);
}

/// Crashes between any two steps of a removal.
#[test]
fn interrupted_removals_lose_nothing() {
    let mut all = Fixture::new(1, options());
    all.play(SCRIPT, u32::MAX);
    assert!(all.log().stats().removed_segments >= 2, "{:?}", all.log().stats());
    let (mut trimmed, mut leftovers) = (0, 0);
    for events in 0..=all.events {
        for seed in 0..4 {
            let mut fixture = Fixture::new(seed, options());
            fixture.play(SCRIPT, events);
            fixture.submit();
            let mut rng = Rng::new(seed * 1000 + u64::from(events));
            if seed == 3 {
                fixture.kill(&mut rng)
            } else {
                fixture.power_loss(&mut rng)
            }
            let report = fixture.inspect();
            let interrupted = "will be removed";
            leftovers +=
                u32::from(report.mended_at_start.iter().any(|what| what.why.contains(interrupted)));
            fixture.recover().unwrap_or_else(|e| panic!("event {events}, seed {seed}: {e}"));
            trimmed += u32::from(fixture.log().trimmed() > Slot::NONE);
            assert_positions(&mut fixture);
            fixture.play(&[Append(15_800), Drain, Apply(9), Trim(1), Idle(200)], u32::MAX);
            fixture.power_loss(&mut rng);
            fixture.recover().unwrap_or_else(|e| panic!("event {events}, second time: {e}"));
            assert_positions(&mut fixture);
        }
    }
    assert!(trimmed > 50 && leftovers > 10, "{trimmed} trimmed, {leftovers} with leftovers");
}

#[test]
fn failed_start_of_a_trimmed_log_is_repeated() {
    let mut interrupted = 0;
    for kind in [OpKind::Write, OpKind::Flush, OpKind::Name, OpKind::Read] {
        for skip in 0..30 {
            let mut fixture = Fixture::new(skip.into(), options());
            fixture.play(SCRIPT, u32::MAX);
            fixture.power_loss(&mut Rng::new(skip.into()));
            fixture.disk.inject(kind, skip, OpFault::Error);
            let take = &mut |_: Slot, _: &[u8]| Ok(());
            let opened = Log::open_from(&mut fixture.disk, &folder(), options(), take).map(drop);
            let is_interrupted = matches!(opened, Err(LogError::Io { .. }));
            assert!(opened.is_ok() || is_interrupted, "{kind:?} {skip}: {opened:?}");
            interrupted += u32::from(is_interrupted);
            fixture.disk.forget_injected();
            fixture.power_loss(&mut Rng::new(skip.into()));
            fixture.recover().unwrap_or_else(|e| panic!("{kind:?} {skip}: {e}"));
            assert_positions(&mut fixture);
        }
    }
    assert!(interrupted > 10, "{interrupted}");
}

#[test]
fn slots_that_a_member_lacks_stay() {
    let mut fixture = filled(1, 24);
    fixture.model.peers_cover = Slot(10);
    fixture.trim(0);
    reclaim(&mut fixture);
    let trimmed = fixture.log().trimmed();
    assert!((Slot(5)..=Slot(10)).contains(&trimmed), "{trimmed}");
    assert!(fixture.log().stats().held_segments >= 3);
    for slot in trimmed.0 + 1..=24 {
        read_slot(&mut fixture, Slot(slot)).unwrap();
    }
    fixture.model.peers_cover = Slot(20);
    reclaim(&mut fixture);
    let trimmed = fixture.log().trimmed();
    assert!((Slot(15)..=Slot(20)).contains(&trimmed), "{trimmed}");
}

#[test]
fn either_checkpoint_is_enough() {
    one_damaged_checkpoint();
}

pub(super) fn one_damaged_checkpoint() {
    let mut starts = 0;
    for events in (0..2000).step_by(2) {
        let mut fixture = Fixture::new(events.into(), options());
        fixture.play(SCRIPT, events);
        let is_over = fixture.events < events;
        let mut rng = Rng::new(events.into());
        fixture.power_loss(&mut rng);
        if fixture.inspect().groups[0].trimmed > 0 {
            fixture.disk.flip_bit(Region::Checkpoint, &mut rng).expect("there are checkpoints");
            fixture.recover().unwrap_or_else(|e| panic!("event {events}: {e}"));
            assert_positions(&mut fixture);
            starts += 1;
        }
        if is_over {
            break;
        }
    }
    assert!(starts > 8, "{starts}");
}

/// After startup only the restored checkpoint is known to be intact, which is not enough to remove
/// segments.
#[test]
fn one_checkpoint_frees_nothing() {
    one_intact_checkpoint();
}

pub(super) fn one_intact_checkpoint() {
    let header = CheckpointHeader { owner: Owner::of(&options()), ..checkpoint::tests::header() };
    assert_eq!(Checkpointer::new(Some(&header), true).coverage(), None);
}

#[test]
fn start_without_needed_checkpoints_is_refused() {
    let mut fixture = Fixture::new(1, options());
    fixture.play(SCRIPT, u32::MAX);
    fixture.power_loss(&mut Rng::new(1));
    let before = fixture.disk.list(&folder()).unwrap();
    let refuse = &mut |_: Slot, _: &[u8]| Err(crate::RestoreError::Wrong("not now".into()));
    for _ in 0..2 {
        let opened = Log::open_from(&mut fixture.disk, &folder(), options(), refuse).map(drop);
        let Err(LogError::Corrupt(damage)) = opened else { panic!("{opened:?}") };
        assert!(damage.why.contains("only in checkpoints"), "{damage}");
    }
    assert_eq!(fixture.disk.list(&folder()).unwrap(), before, "nothing was removed");
    fixture.recover().expect("they are intact");
}

/// The slots of a lost footer must be fetched from peers, because the state machine cannot apply
/// them again to recompute their layouts.
#[test]
fn lost_footer_of_a_trimmed_log_is_made_good_by_peers() {
    let mut fixture = filled(1, 16);
    fixture.trim(8);
    reclaim(&mut fixture);
    for _ in 0..16 {
        fixture.play(&[Append(15_000), Drain, Apply(1)], u32::MAX);
    }
    fixture.idle(Duration::from_millis(300), u32::MAX);
    let keep_from = fixture.model.keep_from;
    assert!(fixture.log().trimmed() > Slot::NONE);
    // This segment was sealed before both checkpoints, and all of its records are kept.
    let segment = Fixture::segment(segments(&mut fixture)[2]);
    fixture.power_loss(&mut Rng::new(1));
    let length = fixture.disk.file_bytes(&segment).unwrap().len() as u64;
    fixture.disk.flip_at(&segment, length - 1, 0);
    let take = &mut |_: Slot, _: &[u8]| Ok(());
    let alone = Log::open_from(&mut fixture.disk, &folder(), options(), take).map(drop);
    assert!(matches!(alone, Err(LogError::Corrupt(_))), "nobody else has them: {alone:?}");

    fixture.options.has_peers = true;
    fixture.reopen().expect("peers have them");
    let lost = fixture.log().missing_from(keep_from).expect("the footer had some");
    assert_eq!(fixture.log().trimmed(), lost.1, "it can serve later slots only");
    assert!(fixture.fetch_missing() >= 2);
    // Slots fetched since the last checkpoint are fetched again after a crash.
    fixture.play(&[Drain, Idle(150)], u32::MAX);
    fixture.power_loss(&mut Rng::new(2));
    fixture.reopen().expect("peers have them");
    fixture.fetch_missing();
    fixture.play(&[Drain], u32::MAX);
    assert_positions(&mut fixture);
}

#[test]
fn promise_outlives_removed_entries() {
    promise_only_in_entries();
}

/// Removing an entry whose ballot is above the promise file's must not lower the recovered promise.
/// (In production, the core also writes a promise for each ballot.)
pub(super) fn promise_only_in_entries() {
    let mut fixture = Fixture::new(1, options());
    let high = Ballot { round: 50, node: NodeId(2) };
    fixture.model.ballot = high;
    fixture.play(&[Append(15_000), Drain, Apply(1)], u32::MAX);
    fixture.model.ballot = Ballot { round: 1, node: NodeId(1) };
    for _ in 0..12 {
        fixture.play(&[Append(15_000), Drain, Apply(1)], u32::MAX);
    }
    fixture.trim(0);
    reclaim(&mut fixture);
    assert!(fixture.log().trimmed() > Slot(1));
    fixture.power_loss(&mut Rng::new(1));
    let take = &mut |_: Slot, _: &[u8]| Ok(());
    let (_, recovered) = Log::open_from(&mut fixture.disk, &folder(), options(), take).unwrap();
    assert_eq!(recovered.promised, high);
}

/// A segment is not removed until the reads that use it have finished.
#[test]
fn segment_in_use_stays() {
    let mut fixture = filled(1, 24);
    fixture.trim(0);
    let mut read = 0;
    for _ in 0..400 {
        let log = fixture.log.as_mut().unwrap();
        let oldest = log.trimmed().next();
        let handle = crate::ReadHandle(1000 + read);
        if log.read_slot(&mut fixture.disk, handle, oldest).is_ok() {
            read += 1;
        }
        if !fixture.event() {
            fixture.idle(Duration::from_millis(20), u32::MAX);
        }
    }
    reclaim(&mut fixture);
    assert!(fixture.log().stats().removed_segments >= 5);
    assert_eq!(fixture.reads.len() as u64, read, "every read has ended");
    assert!(fixture.reads.iter().all(|(_, result)| result.is_ok()));
}
