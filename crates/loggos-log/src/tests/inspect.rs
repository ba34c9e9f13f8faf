//! The report of inspect on intact and damaged logs.

use std::time::Duration;

use Step::*;
use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::{LogId, Slot, SlotLayout};
use loggos_testkit::disk::{Region, counts};

use super::fixture::{Fixture, Step, folder, options};
use super::toy_machine::{MANY_LOGS, PLAIN};
use crate::inspect::{FooterReport, LogReport, inspect};

const SCRIPT: &[Step] = &[
    Append(100),
    Drain,
    Promise,
    Append(9000),
    Drain,
    Again(500),
    Drain,
    Apply(2),
    Append(15_800),
    Drain,
    Repeat,
    Drain,
    Append(15_800),
    Drain,
    Append(15_800),
    Drain,
    Apply(9),
    Append(10),
    Drain,
    Idle(200),
];

fn played() -> Fixture {
    let mut fixture = Fixture::new(1, options());
    fixture.play(SCRIPT, u32::MAX);
    fixture.kill(&mut Rng::new(1));
    fixture
}

#[test]
fn reports_an_intact_log() {
    let mut fixture = played();
    let mut slots = Vec::new();
    let report = inspect(&mut fixture.disk, &mut |slot| {
        slots.push((slot.slot, slot.chosen, slot.value.to_vec()));
    })
    .unwrap();
    assert_eq!((report.damage.len(), report.mended_at_start.len()), (0, 0), "{report:?}");
    let identity = report.identity.as_ref().unwrap();
    assert_eq!((&identity.cluster[..], identity.node), ("demo", 1));
    let group = &report.groups[0];
    assert_eq!(group.folder, folder());
    assert_eq!(group.promised, fixture.model.ballot.into());
    assert_eq!(group.promise[0], group.promise[1]);
    assert_eq!((group.chosen, group.accepted), (5, 6));
    assert_eq!((group.entries, group.sync_entries, group.superseded), (9, 1, 2));
    assert_eq!((group.entries_lost, group.torn_bytes), (0, 0));
    assert_eq!(group.value_bytes, 100 + 9000 + 500 + 15_800 + 500 + 2 * 15_800 + 10);
    let sum = |get: fn(&crate::inspect::SegmentReport) -> u64| -> u64 {
        group.segments.iter().map(get).sum()
    };
    assert_eq!((sum(|s| s.entries), sum(|s| s.entry_bytes)), (9, group.entry_bytes));
    let first = &group.segments[0];
    assert_eq!((first.slot_first, first.footer), (Some(1), FooterReport::Valid));
    assert_eq!(first.file, Fixture::segment(1));
    assert!(first.ballot_lowest.unwrap().round < first.ballot_highest.unwrap().round);
    // The slots: the chosen ones in order, then the others, each with its latest value.
    let expected: Vec<_> = (1..=6)
        .map(|slot| {
            let entries = fixture.model.appended.iter().rev();
            let held = entries.clone().find(|entry| entry.slot == Slot(slot)).unwrap();
            (Slot(slot), slot <= 5, held.value.clone())
        })
        .collect();
    assert_eq!(slots, expected);
}

#[test]
fn inspection_writes_nothing() {
    let mut fixture = played();
    fixture.disk.flip_bit(Region::Tail, &mut Rng::new(2)).unwrap();
    fixture.disk.flip_bit(Region::Promise, &mut Rng::new(2)).unwrap();
    let names = fixture.disk.file_names();
    let bytes = |fixture: &Fixture| -> Vec<Vec<u8>> {
        names.iter().map(|name| fixture.disk.file_bytes(name).unwrap()).collect()
    };
    let before = bytes(&fixture);
    let counted = [counts::WRITES, counts::FLUSHES].map(|name| fixture.disk.counters().get(name));
    let report = fixture.inspect();
    assert_eq!((report.damage.len(), report.mended_at_start.len()), (1, 1), "{report:?}");
    assert_eq!(report.groups[0].torn_bytes, 0);
    assert!(bytes(&fixture) == before && fixture.disk.file_names() == names);
    let after = [counts::WRITES, counts::FLUSHES].map(|name| fixture.disk.counters().get(name));
    assert_eq!(counted, after);
}

#[test]
fn lists_all_damage() {
    let mut fixture = Fixture::new(1, options());
    for _ in 0..20 {
        fixture.append(5000);
        while fixture.event() {}
    }
    fixture.idle(Duration::from_millis(100), u32::MAX);
    fixture.kill(&mut Rng::new(1));
    let block = BLOCK_SIZE as u64;
    // Each entry takes two blocks. Corrupt the 2nd, the 4th, and the header of the second segment.
    fixture.disk.flip_at(&Fixture::segment(1), 3 * block + 20, 0);
    fixture.disk.flip_at(&Fixture::segment(1), 8 * block + 7, 0);
    fixture.disk.flip_at(&Fixture::segment(2), 100, 0);
    let report = fixture.inspect();
    let places: Vec<_> = report.damage.iter().map(|d| (d.file.clone(), d.offset)).collect();
    let expected = [
        (Fixture::segment(1), 3 * block),
        (Fixture::segment(1), 7 * block),
        (Fixture::segment(2), 0),
    ];
    assert_eq!(places, expected, "{:?}", report.damage);
    assert_eq!((report.damage[1].slot, report.groups[0].entries_lost), (Some(4), 2));
    assert_eq!(report.groups[0].entries, 21 - 2);
    assert!(fixture.recover().is_err());
}

#[test]
fn reports_logs_and_rejections_of_footers() {
    let mut fixture = Fixture::new(1, options());
    // A second byte of 6 gives a value rejected commands; see `toy_machine.rs`.
    for head in [[2, PLAIN], [MANY_LOGS + 1, PLAIN], [1, 6], [0, PLAIN], [3, PLAIN]] {
        fixture.append_starting(&head, 11_700);
        while fixture.event() {}
    }
    while fixture.apply() {}
    fixture.idle(Duration::from_millis(200), u32::MAX);
    fixture.kill(&mut Rng::new(1));
    let mut told: Vec<(Slot, Option<SlotLayout>)> = Vec::new();
    let report = inspect(&mut fixture.disk, &mut |slot| {
        told.push((slot.slot, slot.layout.cloned()));
    })
    .unwrap();
    assert_eq!((report.damage.len(), report.mended_at_start.len()), (0, 0), "{report:?}");
    let segments = &report.groups[0].segments;
    assert_eq!((segments[0].footer, segments[0].slot_last), (FooterReport::Valid, Some(4)));
    let in_first = |log: LogId| {
        let spans = fixture.model.layouts.range(..=Slot(4)).filter_map(move |(_, p)| p.span(log));
        spans.map(|span| u64::from(span.records)).sum::<u64>()
    };
    let (logs, many) = (&segments[0].logs, &fixture.model.layouts[&Slot(2)]);
    assert_eq!(logs.len(), many.spans.len());
    assert_eq!(logs[0], LogReport { log: 0, first: 0, end: 4, records: 4 });
    assert!(logs.iter().all(|log| log.records == in_first(LogId(log.log)) && log.records > 0));
    let refused = &fixture.model.layouts[&Slot(3)].refused;
    let bits = refused.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>();
    assert!(bits > 0 && segments[0].refused == bits, "{refused:?}");
    assert_eq!((&segments[1].logs[..], segments[1].refused), (&[][..], 0), "no footer yet");
    for (slot, layout) in told {
        let known = fixture.model.layouts.get(&slot).filter(|_| slot <= Slot(4));
        assert_eq!(layout.as_ref(), known, "slot {slot}");
    }
}

#[test]
fn reports_truncated_segment_files() {
    for blocks in [0, 1, 3] {
        let mut fixture = played();
        let segment = Fixture::segment(1);
        let bytes = fixture.disk.file_bytes(&segment).unwrap();
        fixture.replace(&segment, &bytes[..blocks * BLOCK_SIZE]);
        let report = fixture.inspect();
        let cut = &report.damage[0];
        assert_eq!((&cut.file, cut.offset), (&segment, (blocks * BLOCK_SIZE) as u64), "{report:?}");
        assert!(fixture.recover().is_err(), "{blocks} blocks are no segment");
    }
}
