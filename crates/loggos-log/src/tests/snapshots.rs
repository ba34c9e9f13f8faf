//! A received snapshot: every crash leaves the log as it was, or with the snapshot. It never loses
//! a promise, or an acceptance above its slot. The slots that it covers are appended afterwards and
//! can then be read.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use Step::*;
use loggos_base::rng::Rng;
use loggos_base::{Ballot, Slot, SlotLayout};

use super::fixture::{Fixture, Step, folder, options};
use super::reading::{assert_positions, read_slot};
use super::toy_machine::apply_toy;
use crate::{ConfirmedSlots, LateSlots, Log, LogOptions, LogRecovered};

const SNAPSHOT: Slot = Slot(50);
/// The first slot with a kept record.
const KEEP_FROM: Slot = Slot(20);

/// A log with three applied slots, and acceptances below and above the snapshot.
fn lagging(seed: u64) -> Fixture {
    let mut fixture = Fixture::new(seed, options());
    let script = [Append(900), Append(9000), Append(15_000), Append(700), Drain, Apply(3)];
    fixture.play(&script, u32::MAX);
    fixture.promise();
    for slot in [30, 51, 52, 60] {
        fixture.append_slot(Slot(slot), 3000);
    }
    fixture.play(&[Drain], u32::MAX);
    fixture
}

/// Slot 30 is held, and another replica says that this value was chosen.
fn confirmed() -> ConfirmedSlots {
    ConfirmedSlots::from([(Slot(30), Rc::new(SlotLayout::default()))])
}

/// Reopens the log, and also returns the slot of the restored checkpoint.
fn reopen(fixture: &mut Fixture) -> (Log, LogRecovered, Slot) {
    let mut from = Slot::NONE;
    let restore = &mut |slot: Slot, _: &[u8]| {
        from = slot;
        Ok(())
    };
    let opened = Log::open_from(&mut fixture.disk, &folder(), options(), restore);
    let (log, recovered) = opened.expect("a crash is survived");
    (log, recovered, from)
}

#[test]
fn snapshot_in_an_empty_log_survives_a_crash() {
    let mut fixture = Fixture::new(1, options());
    assert!(fixture.log().write_snapshot(SNAPSHOT, vec![7; 9000], &ConfirmedSlots::new()));
    fixture.play(&[Drain], u32::MAX);
    fixture.power_loss(&mut Rng::new(1));
    let (_, recovered, from) = reopen(&mut fixture);
    assert_eq!((from, recovered.chosen), (SNAPSHOT, SNAPSHOT));
}

#[test]
fn interrupted_snapshot_costs_no_acceptance() {
    let (mut without, mut with) = (0, 0);
    for events in 0..30 {
        for seed in 0..3 {
            let mut fixture = lagging(seed);
            assert!(fixture.log().write_snapshot(SNAPSHOT, vec![7; 9000], &confirmed()));
            (0..events).for_each(|_| _ = fixture.event());
            fixture.power_loss(&mut Rng::new(seed * 100 + events));
            let (log, recovered, from) = reopen(&mut fixture);
            let accepted: Vec<u64> = recovered.accepted.iter().map(|(slot, ..)| slot.0).collect();
            assert!(recovered.promised >= fixture.model.promise_durable);
            if from == SNAPSHOT {
                assert_eq!((recovered.chosen, &accepted[..]), (SNAPSHOT, &[51, 52, 60][..]));
                assert_eq!(log.missing_from(Slot(1)), Some((Slot(4), Slot(29))));
                assert_eq!(log.missing_from(Slot(30)), Some((Slot(31), SNAPSHOT)));
                assert_eq!(log.held_from(Slot(30)), Some(Slot(30)), "it may be one of a quorum");
                assert_eq!(log.trimmed(), SNAPSHOT, "it can serve later slots only");
                with += 1;
            } else {
                assert_eq!((recovered.chosen, &accepted[..]), (Slot(3), &[4, 30, 51, 52, 60][..]));
                assert_eq!(log.missing_from(Slot(1)), None);
                without += 1;
            }
            drop(log);
            let report = fixture.inspect();
            assert_eq!(report.damage, [], "event {events}, seed {seed}");
        }
    }
    assert!(without > 10 && with > 10, "{without} without the snapshot, {with} with it");
}

/// The slots that a snapshot covers are backfilled later, and some must be fetched again after each
/// crash.
#[test]
fn covered_slots_are_found_after_crashes() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut fixture = lagging(seed);
        assert!(fixture.log().write_snapshot(SNAPSHOT, vec![7; 100], &confirmed()));
        while fixture.snapshot.is_none() {
            assert!(fixture.event(), "the snapshot is being written");
        }
        fixture.log().skip_through(SNAPSHOT, &confirmed());
        fixture.model.applied = SNAPSHOT;
        fixture.model.keep_from = KEEP_FROM;
        let mut tails = BTreeMap::new();
        let mut covered: BTreeMap<Slot, (Vec<u8>, SlotLayout)> = (KEEP_FROM.0..=SNAPSHOT.0)
            .map(|slot| {
                let value: Vec<u8> =
                    (0..8 + rng.below(9000)).map(|_| rng.next_u64() as u8 % 99).collect();
                let layout = apply_toy(&value, &mut tails);
                (Slot(slot), (value, layout))
            })
            .collect();
        let mut crashes = 0;
        while let Some((slot, last)) = fixture.log().missing_from(KEEP_FROM) {
            assert!(slot >= KEEP_FROM && last <= SNAPSHOT);
            let (value, layout) = &covered[&slot];
            fixture.append_missing(slot, value, layout);
            (0..rng.below(6)).for_each(|_| _ = fixture.event());
            if rng.below(12) == 0 && crashes < 4 {
                crashes += 1;
                fixture.power_loss(&mut rng);
                let (log, recovered, from) = reopen(&mut fixture);
                assert_eq!((from, recovered.chosen), (SNAPSHOT, SNAPSHOT));
                fixture.adopt(log);
            }
        }
        fixture.idle(Duration::from_millis(300), u32::MAX);
        covered.remove(&Slot(30));
        read_slot(&mut fixture, Slot(30)).expect("it was there before");
        for (slot, (value, layout)) in &covered {
            let read = read_slot(&mut fixture, *slot).expect("it is in the log");
            assert_eq!((read.batch.value(), read.layout.as_deref()), (&value[..], Some(layout)));
            for span in &layout.spans {
                let found = fixture.log().slot_at(span.log, span.first);
                assert_ne!(found, crate::PositionLookup::Unknown, "seed {seed}, {slot}");
            }
        }
        assert_eq!(fixture.log().trimmed(), Slot(KEEP_FROM.0 - 1));
    }
}

/// The first segment has an entry for the missing slot 80, so its footer waits while later ones are
/// written. The index forgets positions 64 slots at a time.
#[test]
fn records_from_before_a_snapshot_are_found_while_their_footer_waits() {
    let snapshot = Slot(100);
    let mut fixture = Fixture::new(1, LogOptions { segment_bytes: 1 << 20, ..options() });
    (0..64).for_each(|_| fixture.play(&[Append(900), Drain, Apply(1)], u32::MAX));
    fixture.append_slot(Slot(80), 900);
    fixture.play(&[Drain], u32::MAX);
    assert!(fixture.log().write_snapshot(snapshot, vec![7; 100], &ConfirmedSlots::new()));
    fixture.play(&[Drain], u32::MAX);
    fixture.log().skip_through(snapshot, &ConfirmedSlots::new());
    (fixture.model.applied, fixture.model.slot_max) = (snapshot, snapshot);
    (0..150).for_each(|_| fixture.play(&[Append(15_000), Drain, Apply(1)], u32::MAX));
    assert_eq!(fixture.log().stats().indexed_segments, 1, "only the second has its footer");
    assert_positions(&mut fixture);
}

/// The room for reordering grows with each fetched segment, and must not stop the next fetch.
#[test]
fn covered_slots_are_fetched_after_appends_have_filled_the_disk() {
    let mut fixture = Fixture::new(1, options());
    fixture.disk.set_capacity(32 * options().segment_bytes);
    fixture.log().set_has_compacted_logs(true);
    assert!(fixture.log().write_snapshot(SNAPSHOT, vec![7; 100], &ConfirmedSlots::new()));
    fixture.play(&[Drain], u32::MAX);
    fixture.log().skip_through(SNAPSHOT, &ConfirmedSlots::new());
    (fixture.model.applied, fixture.model.keep_from) = (SNAPSHOT, Slot(10));
    fixture.append_slot(SNAPSHOT.next(), 100);

    // Four of these fill a segment.
    let (value, mut tails) = (vec![7; 11_700], BTreeMap::new());
    let mut fetch = |fixture: &mut Fixture, slot| {
        assert!(fixture.log().takes_missing_entry(), "slot {slot}");
        fixture.append_missing(Slot(slot), &value, &apply_toy(&value, &mut tails));
        fixture.idle(Duration::from_secs(1), u32::MAX);
    };
    (10..40).for_each(|slot| fetch(&mut fixture, slot));
    let mut next = SNAPSHOT.next();
    while fixture.log().has_room() {
        next = next.next();
        fixture.append_slot(next, value.len());
        fixture.idle(Duration::from_secs(1), u32::MAX);
    }
    (40..=SNAPSHOT.0).for_each(|slot| fetch(&mut fixture, slot));
}

/// A log that has installed the snapshot, and has fetched slot 20 durably.
fn with_fetched_slot() -> (Fixture, Vec<u8>, SlotLayout) {
    let mut fixture = lagging(1);
    assert!(fixture.log().write_snapshot(SNAPSHOT, vec![7; 100], &ConfirmedSlots::new()));
    fixture.play(&[Drain], u32::MAX);
    fixture.log().skip_through(SNAPSHOT, &ConfirmedSlots::new());
    (fixture.model.applied, fixture.model.keep_from) = (SNAPSHOT, KEEP_FROM);
    let value = vec![1; 500];
    let layout = apply_toy(&value, &mut BTreeMap::new());
    fixture.append_missing(KEEP_FROM, &value, &layout);
    fixture.play(&[Drain], u32::MAX);
    (fixture, value, layout)
}

#[test]
fn fetched_slot_is_unrecorded_until_both_checkpoints_list_it() {
    let (mut fixture, ..) = with_fetched_slot();
    for _ in 0..2 {
        assert_eq!(fixture.log().unrecorded(), LateSlots { fetched: 1, repaired: 0 });
        assert!(fixture.log().checkpoint_records_slots());
        fixture.log().begin_checkpoint(SNAPSHOT);
        fixture.log().write_checkpoint(vec![7; 100]);
        fixture.play(&[Drain], u32::MAX);
    }
    assert!(fixture.log().unrecorded().is_empty() && !fixture.log().checkpoint_records_slots());
    fixture.power_loss(&mut Rng::new(1));
    assert!(!reopen(&mut fixture).0.lacks(KEEP_FROM));
}

/// Slot 20 was fetched as chosen. Slot 30 was only accepted, so its ballot must prove its value.
#[test]
fn start_takes_back_only_entries_that_are_proven_to_be_chosen() {
    let highest = Ballot { round: u64::MAX, ..Ballot::NONE };
    for (chosen_at, is_proven) in [(highest, false), (Ballot::NONE, true)] {
        let (mut fixture, value, layout) = with_fetched_slot();
        fixture.power_loss(&mut Rng::new(1));
        let (mut log, ..) = reopen(&mut fixture);
        assert!(log.lacks(KEEP_FROM) && log.lacks(Slot(30)));
        let located = log.locate_missing(|slot| match slot {
            KEEP_FROM => Some((chosen_at, Rc::new(layout.clone()))),
            Slot(30) => Some((chosen_at, Rc::default())),
            _ => None,
        });
        assert_eq!((located, log.lacks(Slot(30))), (1 + u64::from(is_proven), !is_proven));
        assert!(log.lacks(Slot(4)), "nothing says where its records are");
        fixture.adopt(log);
        let read = read_slot(&mut fixture, KEEP_FROM).expect("it is in the log");
        assert_eq!((read.batch.value(), read.layout.as_deref()), (&value[..], Some(&layout)));
    }
}
