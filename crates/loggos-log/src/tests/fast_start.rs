//! Fast startup, which relies on footers and checkpoints and leaves verification to the scrub.

use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::{Checksum, NodeId, Slot};
use loggos_io::{FileOptions, Storage};
use loggos_testkit::disk::{OpFault, OpKind, Region, counts};

use super::fixture::Step::*;
use super::fixture::{Fixture, folder, options};
use super::reading::assert_positions;
use crate::format::classify::footer_bytes;
use crate::{Log, LogError, LogOptions, RestoreError};

fn checkpoint(number: u64) -> String {
    format!("{}/checkpoint-{}", folder(), number % 2)
}

/// A closed log with several sealed segments and both checkpoints. Every entry is attested but the
/// last one, a sync entry.
pub(super) fn filled(seed: u64) -> Fixture {
    filled_with(seed, options())
}

fn filled_with(seed: u64, options: LogOptions) -> Fixture {
    let mut fixture = Fixture::new(seed, options);
    for size in [100, 9000, 0, 3000, 11_700, 15_800, 7000, 15_800, 15_000, 200, 15_800, 300] {
        fixture.play(&[Append(size), Drain, Apply(1), Idle(5)], u32::MAX);
    }
    fixture.idle(Duration::from_millis(200), u32::MAX);
    let stats = fixture.log().stats();
    assert!(
        stats.segments >= 3 && stats.indexed_segments >= 2 && stats.sync_entries >= 1,
        "{stats:?}"
    );
    fixture.kill(&mut Rng::new(seed));
    let checkpoints = usable_checkpoints(&mut fixture);
    assert_eq!(checkpoints.len(), 2, "{checkpoints:?}");
    fixture
}

/// The slots of the usable checkpoints, the newest last.
fn usable_checkpoints(fixture: &mut Fixture) -> Vec<u64> {
    let report = fixture.inspect();
    let checkpoints = report.groups[0].checkpoints.iter().filter(|found| found.why.is_none());
    let mut slots: Vec<u64> = checkpoints.filter_map(|found| found.slot).collect();
    slots.sort_unstable();
    slots
}

#[test]
fn start_uses_checkpoint_and_footers() {
    let mut fixture = filled(1);
    let newest = *usable_checkpoints(&mut fixture).last().unwrap();
    let before = fixture.disk.counters().get(counts::READS);
    let take = &mut |slot: Slot, _: &[u8]| {
        assert_eq!(slot, Slot(newest));
        Ok(())
    };
    let opened = Log::open_from(&mut fixture.disk, &folder(), options(), take);
    let (log, recovered) = opened.unwrap();
    assert_eq!(recovered.checkpoint, Slot(newest));
    let reads = fixture.disk.counters().get(counts::READS) - before;
    assert!(log.stats().unverified_segments >= 2 && reads < 40, "{reads} reads");
    drop(log);
    fixture.recover().unwrap();
    assert_eq!(fixture.checkpoints_used, 1);
    assert_positions(&mut fixture);
    assert_eq!(fixture.scrub(), None);
    assert!(fixture.log().stats().verified_segments >= 2);
    assert_positions(&mut fixture);
    // The log continues from there, and is opened once more.
    fixture.play(&[Append(9000), Apply(9), Append(9000), Drain, Apply(9), Idle(300)], u32::MAX);
    fixture.power_loss(&mut Rng::new(3));
    fixture.recover().unwrap();
    assert_eq!(fixture.checkpoints_used, 2);
    assert_positions(&mut fixture);
}

#[test]
fn scrub_locates_damage_exactly() {
    damage_in_what_is_not_read();
}

pub(super) fn damage_in_what_is_not_read() {
    let (mut at_start, mut by_scrub) = (0, 0);
    for region in [Region::Header, Region::Payload, Region::SegmentHeader] {
        for seed in 0..30 {
            let mut fixture = filled(seed);
            let mut rng = Rng::new(seed * 7 + region as u64);
            let damaged = match seed % 3 {
                0 => fixture.disk.zero_block(region, &mut rng),
                _ => fixture.disk.flip_bit(region, &mut rng),
            };
            let damaged = damaged.expect("the region is there");
            let refused = fixture.recover_quietly().is_err();
            // `recover` compares the scrub's finding with that of inspect.
            match fixture.recover() {
                Err(LogError::Corrupt(found)) => {
                    // A zeroed header may be reported at the start of its segment or at the end of
                    // the previous one.
                    let either = seed % 3 == 0 && region == Region::SegmentHeader;
                    let place = (&found.file, found.offset);
                    assert!(either || place == (&damaged.file, damaged.structure), "{found}");
                }
                other => panic!("{region:?}, seed {seed}: {other:?}"),
            }
            at_start += u32::from(refused);
            by_scrub += u32::from(!refused);
        }
    }
    assert!(at_start > 10 && by_scrub > 40, "{at_start} at start, {by_scrub} by the scrub");
}

#[test]
fn damaged_checkpoint_only_costs_time() {
    let (mut used, mut unused) = (0, 0);
    for seed in 0..60 {
        let mut fixture = filled(seed);
        let rng = &mut Rng::new(seed);
        match seed % 5 {
            0 => assert!(fixture.disk.flip_bit(Region::Checkpoint, rng).is_some()),
            1 => assert!(fixture.disk.flip_bits(Region::Checkpoint, 100, rng) >= 4),
            2 => assert!(fixture.disk.lose_checkpoint(rng)),
            3 => assert!((0..20).any(|_| fixture.disk.stale_checkpoint(rng))),
            _ => assert!(fixture.disk.make_unreadable(Region::Checkpoint, rng).is_some()),
        }
        let report = fixture.inspect();
        assert_eq!(report.damage, [], "a damaged checkpoint is no damage of the log");
        fixture.recover().unwrap();
        assert_eq!(fixture.scrub(), None);
        assert_positions(&mut fixture);
        used += fixture.checkpoints_used;
        unused += 1 - fixture.checkpoints_used;
        // New checkpoints are written, and are usable.
        for _ in 0..10 {
            fixture.play(&[Append(9000), Drain, Apply(9)], u32::MAX);
        }
        fixture.idle(Duration::from_millis(300), u32::MAX);
        fixture.power_loss(rng);
        fixture.recover().unwrap();
        assert!(fixture.checkpoints_used > 0, "seed {seed}");
        assert_eq!(usable_checkpoints(&mut fixture).len(), 2, "seed {seed}");
    }
    assert!(used >= 30 && unused >= 10, "{used} used, {unused} not");
}

/// The slot of the checkpoint that startup uses, and how many footers it has found damaged.
fn start(fixture: &mut Fixture) -> Result<(u64, u32), LogError> {
    let opened = Log::open_from(&mut fixture.disk, &folder(), options(), &mut |_, _| Ok(()));
    opened.map(|(_, recovered)| (recovered.checkpoint.0, recovered.footers_damaged))
}

fn checkpoints_standing(fixture: &mut Fixture) -> usize {
    let names = fixture.disk.list(&folder()).unwrap();
    names.iter().filter(|name| name.starts_with("checkpoint-")).count()
}

#[test]
fn unreadable_checkpoint_is_kept() {
    let (mut older, mut none) = (0, 0);
    for (faults, skip) in
        [(1, 0), (1, 1), (2, 0), (1, 2)].into_iter().chain((3..40).map(|n| (1, n)))
    {
        let mut fixture = filled(1);
        let newest = *usable_checkpoints(&mut fixture).last().unwrap();
        // The first two reads load the checkpoint headers. The log and the state are read
        // afterwards.
        (0..faults).for_each(|_| fixture.disk.inject(OpKind::Read, skip, OpFault::Error));
        match start(&mut fixture) {
            Ok((_, 1)) => continue,
            Ok((slot, _)) => {
                older += u32::from((1..newest).contains(&slot));
                none += u32::from(slot == 0);
            }
            Err(error) => assert!(matches!(error, LogError::Io { .. }), "{error}"),
        }
        fixture.disk.forget_injected();
        fixture.power_loss(&mut Rng::new(1));
        assert_eq!(checkpoints_standing(&mut fixture), 2, "read {skip} has failed");
        assert_eq!(start(&mut fixture).unwrap(), (newest, 0), "read {skip} had failed");
        fixture.recover().unwrap();
        assert_eq!(fixture.checkpoints_used, 1);
    }
    assert!(older >= 2 && none >= 1, "an older one {older} times, none {none} times");
}

#[test]
fn start_without_files_keeps_checkpoints() {
    let mut of_checkpoints = 0;
    for skip in 0..20 {
        let mut fixture = filled(1);
        let newest = *usable_checkpoints(&mut fixture).last().unwrap();
        fixture.disk.inject(OpKind::Name, skip, OpFault::NoFile);
        if let Err(error) = start(&mut fixture) {
            let text = error.to_string();
            assert!(matches!(error, LogError::Io { .. }), "{text}");
            assert!(text.contains("opening ") && text.contains("os error 24"), "{text}");
            of_checkpoints += u32::from(text.contains("checkpoint-"));
        }
        fixture.disk.forget_injected();
        fixture.power_loss(&mut Rng::new(1));
        assert_eq!(checkpoints_standing(&mut fixture), 2);
        assert_eq!(start(&mut fixture).unwrap(), (newest, 0));
    }
    assert_eq!(of_checkpoints, 3, "both headers, and the state of the newer one");
}

#[test]
fn outdated_checkpoint_is_dismissed() {
    let mut fixture = Fixture::new(1, options());
    let play = [Append(11_700), Append(11_700), Append(11_700), Drain, Apply(9), Idle(50)];
    fixture.play(&play, u32::MAX);
    assert_eq!(usable_checkpoints(&mut fixture), [3]);
    fixture.options.checkpoint_bytes_min = None;
    fixture.kill(&mut Rng::new(1));
    fixture.recover().unwrap();
    assert_eq!(fixture.checkpoints_used, 1);
    // Slot 4 fills segment 1. Slot 3 is repeated in segment 2.
    fixture.play(&[Append(11_700), Repeat, Drain], u32::MAX);
    assert_eq!((fixture.log().stats().segments, fixture.model.applied), (3, Slot(3)));
    fixture.kill(&mut Rng::new(1));
    fixture.fault_at_open = Some((OpKind::Read, OpFault::Error));
    fixture.recover().unwrap();
    assert_eq!(fixture.checkpoints_used, 1, "it could not be read");
    // From now on segment 2 holds slot 3, according to the footer of segment 1.
    fixture.play(&[Apply(1), Drain], u32::MAX);
    assert_eq!(fixture.log().stats().indexed_segments, 1);
    fixture.kill(&mut Rng::new(1));
    assert_eq!(usable_checkpoints(&mut fixture), [3], "it stands");
    fixture.recover().unwrap();
    assert_positions(&mut fixture);
    assert_eq!((fixture.checkpoints_used, checkpoints_standing(&mut fixture)), (1, 0));
}

#[test]
fn foreign_checkpoint_is_dismissed() {
    for other_node in [true, false] {
        let mut fixture = filled(1);
        let other = if other_node {
            filled_with(1, LogOptions { node: NodeId(2), ..options() })
        } else {
            // The same slots, with other values.
            filled_with(2, LogOptions { second_write_bytes_min: 1, ..options() })
        };
        let theirs = other.disk.file_bytes(&checkpoint(0)).unwrap();
        let mut theirs = theirs;
        if !other_node {
            // Change the chain checksum, so that the checkpoint seems to come from another log.
            theirs[64] ^= 1;
            let checksum = Checksum::of(&theirs[..BLOCK_SIZE - 4]);
            theirs[BLOCK_SIZE - 4..BLOCK_SIZE].copy_from_slice(&checksum.0.to_le_bytes());
        }
        for number in 0..2 {
            fixture.replace(&checkpoint(number), &theirs);
        }
        let report = fixture.inspect();
        let why: Vec<_> = report.groups[0].checkpoints.iter().map(|c| c.why.is_some()).collect();
        assert_eq!(why, [true, true]);
        let taken = &mut |_: Slot, _: &[u8]| -> Result<(), RestoreError> { panic!("it is taken") };
        let opened = Log::open_from(&mut fixture.disk, &folder(), options(), taken);
        assert_eq!(opened.unwrap().1.checkpoint, Slot::NONE);
        assert!(fixture.inspect().groups[0].checkpoints.is_empty(), "it can never count again");
        fixture.recover().unwrap();
        assert_eq!(fixture.checkpoints_used, 0);
    }
}

#[test]
fn refused_state_falls_back_to_older_checkpoint() {
    let mut fixture = filled(1);
    let slots = usable_checkpoints(&mut fixture);
    let mut asked = Vec::new();
    let take = &mut |slot: Slot, _: &[u8]| {
        asked.push(slot.0);
        match asked.len() {
            1 => Err(RestoreError::Wrong("of no use".to_owned())),
            _ => Ok(()),
        }
    };
    let opened = Log::open_from(&mut fixture.disk, &folder(), options(), take).unwrap();
    assert_eq!(opened.1.checkpoint, Slot(slots[0]));
    assert_eq!(asked, [slots[1], slots[0]]);
}

#[test]
fn checkpoint_of_newer_version_refuses_the_start() {
    let mut fixture = filled(1);
    let both = usable_checkpoints(&mut fixture);
    let refused = |opened: Result<_, LogError>| match opened {
        Err(LogError::NewerVersion { file, .. }) => file,
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("it opens"),
    };
    // The state has a newer version.
    for _ in 0..2 {
        let take = &mut |_: Slot, _: &[u8]| Err(RestoreError::Newer("version 9".to_owned()));
        let opened = Log::open_from(&mut fixture.disk, &folder(), options(), take);
        assert!(refused(opened.map(drop)).contains("checkpoint-"));
        assert_eq!(usable_checkpoints(&mut fixture), both, "they stay");
    }
    // The checkpoint file itself has a newer format version.
    let mut newer = fixture.disk.file_bytes(&checkpoint(0)).unwrap();
    newer[4] = 200;
    let checksum = Checksum::of(&newer[..BLOCK_SIZE - 4]);
    newer[BLOCK_SIZE - 4..BLOCK_SIZE].copy_from_slice(&checksum.0.to_le_bytes());
    fixture.replace(&checkpoint(0), &newer);
    for _ in 0..2 {
        let opened = Log::open_from(&mut fixture.disk, &folder(), options(), &mut |_, _| {
            panic!("not asked")
        });
        assert_eq!(refused(opened.map(drop)), checkpoint(0));
        assert_eq!(fixture.disk.file_bytes(&checkpoint(0)).unwrap(), newer, "it stays");
    }
}

#[test]
fn checkpoints_of_an_older_version_stay() {
    let mut fixture = filled(1);
    let both = usable_checkpoints(&mut fixture);
    // The states have an older version.
    let take = &mut |_: Slot, _: &[u8]| Err(RestoreError::Older("version 1".to_owned()));
    let opened = Log::open_from(&mut fixture.disk, &folder(), options(), take).unwrap();
    assert_eq!(opened.1.checkpoint, Slot::NONE);
    drop(opened);
    assert_eq!(usable_checkpoints(&mut fixture), both, "they stay");
    // One checkpoint file has an older format version.
    let mut older = fixture.disk.file_bytes(&checkpoint(0)).unwrap();
    older[4] = 1;
    let checksum = Checksum::of(&older[..BLOCK_SIZE - 4]);
    older[BLOCK_SIZE - 4..BLOCK_SIZE].copy_from_slice(&checksum.0.to_le_bytes());
    fixture.replace(&checkpoint(0), &older);
    fixture.recover().unwrap();
    assert_eq!(fixture.disk.file_bytes(&checkpoint(0)).unwrap(), older, "it stays");
    // New checkpoints eventually replace the old file.
    for _ in 0..20 {
        fixture.play(&[Append(9000), Drain, Apply(1), Idle(5)], u32::MAX);
    }
    fixture.kill(&mut Rng::new(1));
    assert_eq!(usable_checkpoints(&mut fixture).len(), 2);
}

#[test]
fn checkpoint_proves_lost_entries() {
    a_log_that_lost_what_a_checkpoint_counts_on();
}

pub(super) fn a_log_that_lost_what_a_checkpoint_counts_on() {
    let mut fixture = Fixture::new(1, LogOptions { sync_entry_after: None, ..options() });
    // Append until a checkpoint covers the last entry, which no later one attests.
    let is_covered = |fixture: &mut Fixture| {
        let report = fixture.inspect();
        let sequences = report.groups[0].checkpoints.iter().filter_map(|found| found.sequence);
        sequences.max() == Some(report.groups[0].entries)
    };
    for _ in 0..20 {
        fixture.play(&[Append(7000), Drain, Apply(1), Idle(100)], u32::MAX);
        if is_covered(&mut fixture) {
            break;
        }
    }
    assert!(is_covered(&mut fixture));
    fixture.kill(&mut Rng::new(1));
    let damaged = fixture.disk.zero_block(Region::Tail, &mut Rng::new(1)).unwrap();
    match fixture.recover() {
        Err(LogError::Corrupt(damage)) => {
            assert_eq!((&damage.file, damage.offset), (&damaged.file, damaged.structure));
            assert!(damage.why.contains("checkpoint"), "{damage}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn foreign_checkpoint_proves_nothing() {
    let mut fixture = filled(1);
    let mut theirs = fixture.disk.file_bytes(&checkpoint(0)).unwrap();
    // Make the checkpoint belong to another chain, and cover far more entries than exist.
    theirs[40..48].copy_from_slice(&1000_u64.to_le_bytes());
    theirs[64] ^= 1;
    let seal = |bytes: &mut Vec<u8>| {
        let checksum = Checksum::of(&bytes[..BLOCK_SIZE - 4]);
        bytes[BLOCK_SIZE - 4..BLOCK_SIZE].copy_from_slice(&checksum.0.to_le_bytes());
    };
    seal(&mut theirs);
    fixture.replace(&checkpoint(0), &theirs);
    assert_eq!(fixture.inspect().damage, []);
    fixture.recover().unwrap();
    assert_eq!((fixture.checkpoints_used, checkpoints_standing(&mut fixture)), (1, 1));
    fixture.kill(&mut Rng::new(1));
    // If the named segment does not exist, the checkpoint may be of this log.
    theirs[48..56].copy_from_slice(&77_u64.to_le_bytes());
    seal(&mut theirs);
    fixture.disk.open(&checkpoint(0), FileOptions::CreateNew).unwrap();
    fixture.replace(&checkpoint(0), &theirs);
    match fixture.recover() {
        Err(LogError::Corrupt(damage)) => assert!(damage.why.contains("checkpoint-0"), "{damage}"),
        other => panic!("{other:?}"),
    }
}

/// Puts `bytes` at the end of a file, behind the log's back.
fn put_end(fixture: &mut Fixture, file: &str, bytes: &[u8]) {
    let mut whole = fixture.disk.file_bytes(file).unwrap();
    let at = whole.len() - bytes.len();
    whole[at..].copy_from_slice(bytes);
    fixture.replace(file, &whole);
}

fn footer_of(fixture: &Fixture, file: &str) -> Vec<u8> {
    let bytes = fixture.disk.file_bytes(file).unwrap();
    let size = footer_bytes(&bytes[bytes.len() - BLOCK_SIZE..]);
    assert!(size > 0, "{file} has a footer");
    bytes[bytes.len() - size..].to_vec()
}

#[test]
fn foreign_footer_is_rebuilt() {
    a_footer_of_another_life();
}

pub(super) fn a_footer_of_another_life() {
    let play = [Append(11_700), Append(11_700), Append(11_700), Drain, Apply(9)];
    let mut fixture = Fixture::new(1, options());
    let mut other = Fixture::new(1, options());
    // A different history of the same log, with the same number of entries but other sizes.
    other.play(&[Append(7000), Append(15_000), Append(11_700), Drain, Apply(9)], u32::MAX);
    for _ in 0..3 {
        fixture.play(&play, u32::MAX);
        other.play(&play, u32::MAX);
    }
    fixture.idle(Duration::from_millis(300), u32::MAX);
    other.idle(Duration::from_millis(300), u32::MAX);
    fixture.kill(&mut Rng::new(1));
    other.kill(&mut Rng::new(1));
    let footer = footer_of(&other, &Fixture::segment(1));
    assert_ne!(footer, footer_of(&fixture, &Fixture::segment(1)));
    put_end(&mut fixture, &Fixture::segment(1), &footer);
    let found = fixture.recover().unwrap();
    assert_eq!(found.footers_damaged, 1, "it is read, and its footer made again");
    assert_positions(&mut fixture);
}

#[test]
fn opens_directories_of_older_builds() {
    let mut fixture = filled(1);
    for number in 0..2 {
        fixture.disk.remove(&checkpoint(number)).unwrap();
    }
    // Older footers do not record the chosen watermark of their entries.
    for number in 1..=2 {
        let mut footer = footer_of(&fixture, &Fixture::segment(number));
        let end = footer.len();
        footer[end - 128 + 64..end - 128 + 72].fill(0);
        let checksum = Checksum::of(&footer[..end - 4]);
        footer[end - 4..].copy_from_slice(&checksum.0.to_le_bytes());
        put_end(&mut fixture, &Fixture::segment(number), &footer);
    }
    let found = fixture.recover().unwrap();
    assert_eq!(found.footers_damaged, 0);
    assert!(fixture.log().stats().unverified_segments >= 2);
    assert_eq!(fixture.scrub(), None);
    assert_positions(&mut fixture);
}

#[test]
fn verify_at_start_leaves_nothing_to_scrub() {
    let mut fixture = filled(1);
    fixture.options.verify_at_start = true;
    fixture.recover().unwrap();
    assert_eq!(fixture.log().stats().unverified_segments, 0);
    assert_eq!(fixture.checkpoints_used, 1);
}

#[test]
fn scrub_survives_damaged_footer() {
    for flip_entry in [false, true] {
        let mut fixture = filled(4);
        fixture.recover().unwrap();
        let file = Fixture::segment(1);
        let length = fixture.disk.file_bytes(&file).unwrap().len() as u64;
        fixture.disk.flip_at(&file, length - 1, 0);
        if flip_entry {
            fixture.disk.flip_at(&file, BLOCK_SIZE as u64 + 20, 0);
        }
        let found = fixture.scrub();
        assert_eq!(found.map(|damage| damage.offset), flip_entry.then_some(BLOCK_SIZE as u64));
    }
}
