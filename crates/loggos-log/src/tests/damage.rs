//! Torn tail or damage: bit flips in every region, lost and misdirected writes, stale blocks, files
//! of other nodes. Entries that were acknowledged and attested are never truncated; torn ones are.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE};
use loggos_base::rng::Rng;
use loggos_base::{Ballot, Batch, Checksum, NodeId, Slot};
use loggos_io::{FileOptions, Storage};
use loggos_testkit::disk::{OpFault, OpKind, Region};

use super::fixture::Step::*;
use super::fixture::{Fixture, folder, options};
use super::reading::assert_positions;
use super::toy_machine::{MANY_LOGS, PLAIN};
use crate::format::classify::footer_bytes;
use crate::format::headers::{EntryHeader, EntryKind, get_u32};
use crate::inspect::inspect;
use crate::{DataDir, IdentityError, Log, LogError, LogOptions, TruncationKind};

/// A closed log of several segments, the first ones with a footer. Every entry is acknowledged and
/// attested by a later one; the last one is a sync entry. Startup verifies every entry here;
/// `fast_start.rs` tests the default.
fn filled(seed: u64) -> Fixture {
    filled_with(seed, LogOptions { verify_at_start: true, ..options() })
}

/// Like [`filled`], with one more value that nothing attests, and that may not be chosen.
fn ending_with_a_value(seed: u64) -> Fixture {
    let mut fixture = filled(seed);
    fixture.recover().unwrap();
    fixture.play(&[Append(300), Drain], u32::MAX);
    fixture.kill(&mut Rng::new(seed));
    fixture
}

pub(super) fn filled_with(seed: u64, options: LogOptions) -> Fixture {
    let mut fixture = Fixture::new(seed, options);
    for size in [100, 9000, 0, 3000, 11_700, 15_800, 7000, 15_800, 15_000, 200, 15_800, 300] {
        fixture.append(size);
        if size == 200 {
            fixture.promise();
        }
        while fixture.event() {}
    }
    for _ in 0..9 {
        assert!(fixture.apply());
    }
    fixture.idle(Duration::from_millis(200), u32::MAX);
    let stats = fixture.log().stats();
    assert_eq!(fixture.model.durable, 12);
    assert!(
        stats.segments >= 3 && stats.indexed_segments >= 1 && stats.sync_entries == 1,
        "{stats:?}"
    );
    fixture.kill(&mut Rng::new(seed));
    fixture
}

pub(super) fn all_bytes(fixture: &Fixture) -> Vec<(String, Vec<u8>)> {
    let names = fixture.disk.file_names();
    names.into_iter().map(|n| (n.clone(), fixture.disk.file_bytes(&n).unwrap())).collect()
}

/// Asserts that startup fails, reports damage at this file and offset, and changes nothing.
fn assert_corrupt(fixture: &mut Fixture, file: &str, offset: u64, what: &str) {
    let before = all_bytes(fixture);
    match fixture.recover() {
        Err(LogError::Corrupt(damage)) => {
            assert_eq!((&damage.file[..], damage.offset), (file, offset), "{what}: {damage}");
        }
        other => panic!("{what} in {file} at {offset}: {other:?}"),
    }
    assert!(all_bytes(fixture) == before, "{what}: a refusal changes nothing");
    let found = fixture.inspect().damage;
    assert_eq!((&found[0].file[..], found[0].offset), (file, offset), "{what}: inspect");
}

#[test]
fn flipped_bit_is_located_exactly() {
    flipped_bits();
}

pub(super) fn flipped_bits() {
    for region in [Region::Header, Region::Payload, Region::SegmentHeader] {
        let mut segments = std::collections::BTreeSet::new();
        for seed in 0..40 {
            let mut fixture = filled(seed);
            let mut rng = Rng::new(seed * 7 + region as u64);
            let flipped = fixture.disk.flip_bit(region, &mut rng).expect("the region is there");
            segments.insert(flipped.file.clone());
            assert_corrupt(&mut fixture, &flipped.file, flipped.structure, &format!("{region:?}"));
            // With the bit restored, the log opens.
            fixture.disk.flip_at(&flipped.file, flipped.offset, flipped.bit);
            fixture.recover().unwrap();
        }
        assert!(segments.len() >= 3, "{region:?} was hit in {segments:?} only");
    }
}

/// A flipped bit in the padding after a value loses no data, and must not stop the node.
#[test]
fn flips_around_a_value_lose_nothing() {
    for verify_at_start in [true, false] {
        for seed in 0..40 {
            let mut fixture = filled_with(seed, LogOptions { verify_at_start, ..options() });
            fixture
                .disk
                .flip_bit(Region::Padding, &mut Rng::new(seed))
                .expect("entries are padded");
            assert_eq!(fixture.inspect().damage, []);
            let found = fixture.recover().unwrap();
            assert_eq!((found.torn_bytes, fixture.model.durable), (0, 12));
            assert_eq!(fixture.scrub(), None);
            while fixture.apply() {}
            assert_positions(&mut fixture);
        }
    }
}

#[test]
fn zeroed_block_is_corruption() {
    for seed in 0..20 {
        for region in [Region::Header, Region::Payload] {
            let mut fixture = filled(seed);
            let zeroed = fixture.disk.zero_block(region, &mut Rng::new(seed)).unwrap();
            assert_corrupt(&mut fixture, &zeroed.file, zeroed.structure, &format!("{region:?}"));
        }
        let mut fixture = filled(seed);
        fixture.disk.zero_block(Region::SegmentHeader, &mut Rng::new(seed)).unwrap();
        // Zeros at the end of one segment, or at the start of the next: either may be reported.
        assert!(matches!(fixture.recover(), Err(LogError::Corrupt(_))));
    }
}

#[test]
fn damaged_footer_is_rebuilt() {
    for seed in 0..20 {
        let mut fixture = filled(seed);
        fixture.disk.flip_bit(Region::Footer, &mut Rng::new(seed)).unwrap();
        let report = fixture.inspect();
        assert_eq!((report.damage.len(), report.mended_at_start.len()), (0, 1));
        let found = fixture.recover().unwrap();
        assert_eq!((found.footers_damaged, found.torn_bytes), (1, 0));
        assert_eq!(fixture.model.durable, 12);
        // Apply the remaining slots, as a node would after learning from its peers that they are
        // chosen.
        while fixture.apply() {}
        fixture.idle(Duration::from_millis(200), u32::MAX);
        fixture.kill(&mut Rng::new(seed));
        assert_eq!(fixture.recover().unwrap().footers_damaged, 0, "it stands again");
    }
}

#[test]
fn unreadable_footer_is_rebuilt() {
    for verify_at_start in [true, false] {
        for seed in 0..20 {
            let mut fixture = filled_with(seed, LogOptions { verify_at_start, ..options() });
            let found = fixture.disk.make_unreadable(Region::Footer, &mut Rng::new(seed)).unwrap();
            let report = fixture.inspect();
            assert_eq!((report.damage.len(), report.mended_at_start.len()), (0, 1), "{report:?}");
            assert_eq!(report.mended_at_start[0].file, found.file);
            let recovered = fixture.recover().unwrap();
            assert_eq!((recovered.footers_damaged, recovered.torn_bytes), (1, 0));
            assert_eq!(fixture.model.durable, 12);
            while fixture.apply() {}
            assert_positions(&mut fixture);
            fixture.idle(Duration::from_millis(200), u32::MAX);
            fixture.kill(&mut Rng::new(seed));
            assert_eq!(fixture.recover().unwrap().footers_damaged, 0, "it stands again");
        }
    }
}

#[test]
fn unreadable_footer_with_damaged_entries_is_refused() {
    for verify_at_start in [true, false] {
        for seed in 0..20 {
            let mut fixture = filled_with(seed, LogOptions { verify_at_start, ..options() });
            let found = fixture.disk.make_unreadable(Region::Footer, &mut Rng::new(seed)).unwrap();
            let entries = entries_in(&fixture, &found.file);
            let at = entries[seed as usize % entries.len()];
            fixture.disk.flip_at(&found.file, at + 20, 1);
            let before = all_bytes(&fixture);
            let error = fixture.recover_quietly().unwrap_err();
            assert!(matches!(error, LogError::Io { .. }), "{error}");
            assert!(error.to_string().contains(&found.file), "{error}");
            assert!(all_bytes(&fixture) == before, "nothing is changed");
            assert_eq!(fixture.inspect().not_read.len(), 1);
        }
    }
    // With no segment after it, an unreadable footer might list more entries than were found.
    let mut fixture = Fixture::new(1, options());
    fixture.play(&[Append(11_700), Append(11_700), Append(11_700), Append(11_700)], u32::MAX);
    fixture.play(&[Drain, Append(15_800), Drain, Apply(9), Idle(200)], u32::MAX);
    assert_eq!(fixture.log().stats().indexed_segments, 1);
    fixture.kill(&mut Rng::new(1));
    let second = fixture.disk.file_bytes(&Fixture::segment(2)).unwrap();
    fixture.replace(&Fixture::segment(2), &vec![0; second.len()]);
    fixture.disk.make_unreadable(Region::Footer, &mut Rng::new(1)).unwrap();
    let error = fixture.recover_quietly().unwrap_err();
    assert!(matches!(error, LogError::Io { .. }), "{error}");
}

/// The offsets of a segment's entries.
fn entries_in(fixture: &Fixture, file: &str) -> Vec<u64> {
    let bytes = fixture.disk.file_bytes(file).unwrap();
    let blocks = (0_u64..).step_by(BLOCK_SIZE).zip(bytes.chunks(BLOCK_SIZE));
    blocks.filter(|(_, block)| EntryHeader::decode(block).is_ok()).map(|(at, _)| at).collect()
}

/// Sets one byte in the first row of segment 1's footer, and corrects the checksum.
fn forge_footer(fixture: &mut Fixture, at: usize, value: u8) {
    let segment = Fixture::segment(1);
    let bytes = fixture.disk.file_bytes(&segment).unwrap();
    // A footer of few entries is one block, and ends with its checksum.
    let offset = bytes.len() - BLOCK_SIZE;
    let mut block = bytes[offset..].to_vec();
    assert_ne!(block[at], value);
    block[at] = value;
    let checksum = Checksum::of(&block[..BLOCK_SIZE - 4]);
    block[BLOCK_SIZE - 4..].copy_from_slice(&checksum.0.to_le_bytes());
    put_block(fixture, &segment, offset as u64, &block);
}

#[test]
fn forged_footer_is_rebuilt() {
    // Forge the slot, the ballot, the offset, and the lowest and highest bytes of the value's size.
    for at in [0, 8, 24, 28, 31, 36] {
        let mut fixture = filled(1);
        fixture.disk.set_check_overwrites(false);
        forge_footer(&mut fixture, at, 0xee);
        let found = fixture.recover().unwrap();
        assert_eq!((found.footers_damaged, found.torn_bytes), (1, 0), "byte {at}");
        while fixture.apply() {}
    }
}

#[test]
fn damaged_layouts_in_footer_are_rebuilt() {
    for seed in 0..40 {
        let mut fixture = Fixture::new(seed, options());
        for slot in 0..12 {
            let head = if slot % 2 == 0 { [MANY_LOGS + 1, PLAIN] } else { [1, PLAIN] };
            fixture.append_starting(&head, 9000);
            while fixture.event() {}
            assert!(fixture.apply());
        }
        fixture.idle(Duration::from_millis(200), u32::MAX);
        assert_eq!(fixture.model.durable, 12);
        fixture.kill(&mut Rng::new(seed));
        let file = Fixture::segment(1 + seed % 2);
        let bytes = fixture.disk.file_bytes(&file).unwrap();
        let start = bytes.len() - footer_bytes(&bytes[bytes.len() - BLOCK_SIZE..]);
        let trailer = &bytes[bytes.len() - 128..];
        let (rows, section) = (40 * get_u32(trailer, 32) as u64, get_u32(trailer, 36) as u64);
        assert!(section > 5000, "two layouts in many logs: {section} bytes");
        let rng = &mut Rng::new(seed);
        let at = start as u64 + rows + rng.below(section);
        fixture.disk.flip_at(&file, at, rng.below(8) as u32);
        let report = fixture.inspect();
        assert_eq!((report.damage.len(), report.mended_at_start.len()), (0, 1), "byte {at}");
        let found = fixture.recover().unwrap();
        assert_eq!((found.footers_damaged, found.torn_bytes), (1, 0), "byte {at}");
        while fixture.apply() {}
        assert_positions(&mut fixture);
        fixture.idle(Duration::from_millis(200), u32::MAX);
        fixture.kill(rng);
        assert_eq!(fixture.recover().unwrap().footers_damaged, 0, "it stands again");
        assert_positions(&mut fixture);
    }
}

#[test]
fn lost_footer_keeps_the_latest_value() {
    a_lost_footer();
}

pub(super) fn a_lost_footer() {
    for file in [1, 2] {
        let mut fixture = Fixture::new(1, options());
        // Four entries of three blocks fill a segment. Slot 4 is in the first one, and again, with
        // the chosen value, in the second.
        fixture.play(&[Append(11_700), Append(11_700), Append(11_700), Append(11_700)], u32::MAX);
        fixture.play(&[Drain, Again(11_700), Append(11_700), Append(11_700)], u32::MAX);
        fixture.play(&[Append(11_700), Append(11_700), Drain, Apply(9), Idle(200)], u32::MAX);
        assert_eq!((fixture.log().stats().indexed_segments, fixture.model.applied), (2, Slot(8)));
        fixture.kill(&mut Rng::new(1));
        let segment = Fixture::segment(file);
        let length = fixture.disk.file_bytes(&segment).unwrap().len() as u64;
        fixture.disk.flip_at(&segment, length - 1, 0);
        // `recover` compares the replay with the chosen values.
        assert_eq!(fixture.recover().unwrap().footers_damaged, 1);
        fixture.play(&[Apply(9), Append(10), Idle(200)], u32::MAX);
        assert_eq!(fixture.log().stats().indexed_segments, 2, "the footer is made again");
        fixture.power_loss(&mut Rng::new(1));
        assert_eq!(fixture.recover().unwrap().footers_damaged, 0);
    }
}

/// Damage of the last entry, which nothing after it attests. It may have been acknowledged.
#[test]
fn damaged_tail_costs_the_vote() {
    corruption_at_the_end();
}

pub(super) fn corruption_at_the_end() {
    let mut blank = 0;
    for seed in 0..40 {
        let mut fixture = ending_with_a_value(seed);
        let flipped = fixture.disk.flip_bit(Region::Tail, &mut Rng::new(seed)).unwrap();
        let before = all_bytes(&fixture);
        let refused = fixture.recover_quietly().unwrap_err();
        assert!(matches!(refused, LogError::Corrupt(_)), "nobody else has it: {refused}");
        assert!(all_bytes(&fixture) == before, "a refusal changes nothing");

        fixture.options.has_peers = true;
        let found = fixture.recover_quietly().unwrap_or_else(|e| panic!("{flipped:?}: {e}"));
        let cut = found.truncation.expect("it is told");
        assert_eq!(cut.kind, TruncationKind::Damaged, "{flipped:?}: {cut:?}");
        assert_eq!((found.entries, found.torn_bytes), (13, BLOCK_SIZE as u64));
        // The record survives starts that find no damage any more.
        fixture.power_loss(&mut Rng::new(seed));
        let again = fixture.recover_quietly().unwrap();
        assert_eq!((again.truncation, again.torn_bytes), (Some(cut), 0));
        fixture.kill(&mut Rng::new(seed));
        let opened = Log::open(&mut fixture.disk, &folder(), fixture.options.clone());
        let (mut log, _) = opened.unwrap();
        log.clear_truncation(&mut fixture.disk).unwrap();
        drop(log);
        fixture.power_loss(&mut Rng::new(seed));
        assert_eq!(fixture.recover_quietly().unwrap().truncation, None);
    }
    // Damage of blank space is harmless, except where the next header would be.
    for seed in 0..40 {
        let mut fixture = filled(seed);
        fixture.options.has_peers = true;
        fixture.disk.flip_bit(Region::Blank, &mut Rng::new(seed)).unwrap();
        let found = fixture.recover_quietly().unwrap();
        blank += u32::from(found.truncation.is_some_and(|cut| cut.kind == TruncationKind::Torn));
        assert_eq!(found.entries, 13);
    }
    assert!(blank > 10, "{blank}");
}

#[test]
fn torn_footer_behind_entries_is_truncated() {
    // Crash example: the power fails while the footer of a full segment is written, before the next
    // segment is begun. The footer begins where the next entry would.
    for has_peers in [true, false] {
        let mut fixture = Fixture::new(3, options());
        for size in [11_700, 11_700, 11_700, 11_700, 7000] {
            fixture.append(size);
            while fixture.event() {}
        }
        while fixture.apply() {}
        fixture.kill(&mut Rng::new(3));
        fixture.options.has_peers = has_peers;
        let mut bytes = fixture.disk.file_bytes(&Fixture::segment(1)).unwrap();
        let last = bytes.len() - BLOCK_SIZE;
        assert!(bytes[last - BLOCK_SIZE..last].iter().any(|byte| *byte != 0), "entries up to here");
        assert!(bytes[last..].iter().all(|byte| *byte == 0), "no footer yet");
        bytes[last..last + 700].fill(7);
        fixture.replace(&Fixture::segment(1), &bytes);
        let report = fixture.inspect();
        assert_eq!(report.damage, []);
        let found = fixture.recover_quietly().unwrap();
        assert_eq!(found.truncation.map(|cut| cut.kind), Some(TruncationKind::Torn));
        assert_eq!((found.entries, found.torn_bytes), (5, BLOCK_SIZE as u64));
    }
}

/// Startup must not mistake a torn footer plus a damaged next header for a torn write, or the node
/// would vote while lacking an acknowledged entry.
#[test]
fn torn_footer_hides_no_damaged_segment_header() {
    let mut fixture = Fixture::new(3, LogOptions { sync_entry_after: None, ..options() });
    for size in [11_700, 11_700, 11_700, 11_700, 7000, 100] {
        fixture.append(size);
        while fixture.event() {}
    }
    fixture.kill(&mut Rng::new(3));
    let footer = fixture.options.segment_bytes - BLOCK_SIZE as u64;
    fixture.disk.flip_at(&Fixture::segment(1), footer, 1);
    fixture.disk.flip_at(&Fixture::segment(2), 20, 1);
    assert_corrupt(&mut fixture, &Fixture::segment(2), 0, "a header");
    fixture.options.has_peers = true;
    let found = fixture.recover_quietly().unwrap();
    assert_eq!(found.truncation.map(|cut| cut.kind), Some(TruncationKind::Damaged));
}

#[test]
fn damaged_sync_entry_costs_no_vote() {
    for seed in 0..10 {
        let mut fixture = filled(seed);
        fixture.options.has_peers = true;
        fixture.disk.flip_bit(Region::Tail, &mut Rng::new(seed)).unwrap();
        assert_eq!(fixture.recover_quietly().unwrap().truncation, None, "seed {seed}");
    }
}

#[test]
fn truncation_record_survives_interrupted_start() {
    // Wherever the first startup is interrupted, the next one finds either the truncation record or
    // the original damage.
    let mut cut_short = 0;
    for seed in 0..60 {
        let mut fixture = ending_with_a_value(seed);
        fixture.options.has_peers = true;
        fixture.disk.flip_bit(Region::Tail, &mut Rng::new(seed)).unwrap();
        fixture.disk.inject(OpKind::Write, (seed % 4) as u32, OpFault::Error);
        fixture.disk.inject(OpKind::Flush, (seed % 7) as u32, OpFault::Error);
        cut_short += u32::from(fixture.recover_quietly().is_err());
        fixture.disk.forget_injected();
        fixture.power_loss(&mut Rng::new(seed));
        let found = fixture.recover_quietly().unwrap();
        assert_eq!(
            found.truncation.map(|cut| cut.kind),
            Some(TruncationKind::Damaged),
            "seed {seed}"
        );
    }
    assert!(cut_short > 10, "{cut_short}");
}

#[test]
fn unreadable_tail_costs_the_vote() {
    for seed in 0..10 {
        let mut fixture = filled(seed);
        fixture.options.has_peers = true;
        fixture.disk.make_unreadable(Region::Tail, &mut Rng::new(seed)).unwrap();
        let found = fixture.recover_quietly().unwrap();
        assert_eq!(
            found.truncation.map(|cut| cut.kind),
            Some(TruncationKind::Damaged),
            "seed {seed}"
        );
        assert_eq!(found.entries, 12);
    }
}

/// Whichever segments are sealed, and wherever the log ends, one flipped bit does not keep a node
/// with peers from starting. If it loses entries, it loses its vote too.
#[test]
fn no_single_flip_prevents_a_start() {
    let (mut cut, mut whole) = (0, 0);
    for (seed, shape) in (0..).zip([Shape::InOrder, Shape::FirstUnsealed, Shape::EndsSealed]) {
        let usual = options().checkpoint_bytes_min;
        for (checkpoint_bytes_min, peers_have_chosen_slots) in
            [(None, false), (None, true), (usual, false), (usual, true)]
        {
            let options = LogOptions {
                has_peers: true,
                peers_have_chosen_slots,
                checkpoint_bytes_min,
                ..options()
            };
            if checkpoint_bytes_min.is_some() && shape == Shape::EndsSealed {
                // The checkpoints would prove that the second segment was begun.
                continue;
            }
            let intact = || shape.log(seed, options.clone());
            let entries = intact().recover_quietly().unwrap().entries;
            let file = Fixture::segment(1);
            let headers = entries_in(&intact(), &file);
            let values = headers.iter().map(|at| at + ENTRY_HEADER_SIZE as u64);
            for at in [0, 1200].into_iter().chain(headers.iter().map(|at| at + 20)).chain(values) {
                let place = format!("{shape:?}, checkpoints {checkpoint_bytes_min:?}, at {at}");
                let mut fixture = intact();
                fixture.disk.flip_at(&file, at, 1);
                let found = fixture.recover_quietly().unwrap_or_else(|e| panic!("{place}: {e}"));
                let kind = found.truncation.map(|cut| cut.kind);
                let expected = (found.entries < entries).then_some(TruncationKind::Damaged);
                assert_eq!(kind, expected, "{place}");
                *if kind.is_some() { &mut cut } else { &mut whole } += 1;
                fixture.power_loss(&mut Rng::new(at));
                let again = fixture.recover_quietly().unwrap_or_else(|e| panic!("{place}: {e}"));
                assert_eq!((again.entries, again.torn_bytes), (found.entries, 0), "{place}");
            }
        }
    }
    assert!(cut > 10 && whole > 10, "{cut} cut, {whole} whole");
}

/// Which segments of a log are sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    InOrder,
    /// A later segment is sealed before the first, as when a member catches up.
    FirstUnsealed,
    /// The first segment is sealed, and the second was never begun.
    EndsSealed,
}

impl Shape {
    fn log(self, seed: u64, options: LogOptions) -> Fixture {
        let mut fixture = Fixture::new(seed, options);
        for size in [100, 9000, 3000, 11_700, 15_800, 7000, 15_800, 15_000, 15_800, 15_800, 300] {
            fixture.play(&[Append(size), Drain, Apply(1), Idle(5)], u32::MAX);
        }
        fixture.idle(Duration::from_millis(200), u32::MAX);
        let stats = fixture.log().stats();
        assert!(stats.indexed_segments >= 2, "{stats:?}");
        fixture.kill(&mut Rng::new(seed));
        fixture.disk.set_check_overwrites(false);
        let zeros = vec![0; fixture.options.segment_bytes as usize];
        match self {
            Shape::InOrder => {}
            Shape::FirstUnsealed => {
                let footer = zeros.len() - BLOCK_SIZE;
                put_block(&mut fixture, &Fixture::segment(1), footer as u64, &zeros[footer..]);
            }
            Shape::EndsSealed => {
                for name in fixture.disk.file_names() {
                    if name.ends_with(".log") && name != Fixture::segment(1) {
                        fixture.replace(&name, &zeros);
                    }
                }
            }
        }
        fixture
    }
}

#[test]
fn idle_log_attests_its_last_entry() {
    // Four entries of three blocks fill a segment, so the fifth begins another one.
    for (count, file) in [(3, 1), (4, 1), (5, 2)] {
        let mut fixture = Fixture::new(1, options());
        for _ in 0..count {
            fixture.append(11_700);
        }
        while fixture.event() {}
        fixture.kill(&mut Rng::new(1));
        fixture.recover().unwrap();
        assert_eq!(fixture.log().stats().sync_entries, 0);
        fixture.idle(Duration::from_millis(200), u32::MAX);
        assert_eq!(fixture.log().stats().sync_entries, 1, "{count} entries");
        fixture.kill(&mut Rng::new(1));
        fixture.recover().unwrap();
        fixture.idle(Duration::from_millis(200), u32::MAX);
        assert_eq!(fixture.log().stats().sync_entries, 0, "no sync entry follows a sync entry");
        fixture.kill(&mut Rng::new(1));
        let last = BLOCK_SIZE as u64 * [1 + 3 * 2, 1 + 3 * 3, 1][count - 3];
        fixture.disk.flip_at(&Fixture::segment(file), last + 999, 1);
        assert_corrupt(&mut fixture, &Fixture::segment(file), last, "the last entry");
    }
}

#[test]
fn unreadable_block_is_no_torn_tail() {
    for region in [Region::Header, Region::Payload, Region::SegmentHeader, Region::Tail] {
        let mut fixture = filled(3);
        let before = all_bytes(&fixture);
        fixture.disk.make_unreadable(region, &mut Rng::new(5)).unwrap();
        let error = fixture.recover_quietly().unwrap_err();
        assert!(matches!(error, LogError::Io { .. }), "{error}");
        assert!(error.to_string().contains("segment-"), "{error}");
        assert!(all_bytes(&fixture) == before, "nothing is changed");
        let report = fixture.inspect();
        assert_eq!((report.damage.len(), report.not_read.len()), (0, 1), "{report:?}");
        let told = report.not_read[0].to_string();
        assert!(told.contains("segment-") && told.contains("os error 5"), "{told}");
    }
}

#[test]
fn lost_or_misdirected_write_is_found() {
    for fault in [OpFault::Lost, OpFault::Misdirected] {
        let mut met = 0;
        for seed in 0..30 {
            let mut fixture = Fixture::new(seed, options());
            for size in [100, 5000, 300] {
                fixture.append(size);
                while fixture.event() {}
            }
            // The header has one block, and the entries have 1, 2 and 1: the next entry begins
            // here.
            let offset = 5 * BLOCK_SIZE as u64;
            fixture.disk.inject(OpKind::Write, 0, fault);
            fixture.append(700);
            while fixture.event() {}
            for _ in 0..3 {
                fixture.append(4500);
                while fixture.event() {}
            }
            fixture.kill(&mut Rng::new(seed));
            match fixture.recover() {
                Err(LogError::Corrupt(damage)) => {
                    assert_eq!(damage.file, Fixture::segment(1), "{damage}");
                    // A misdirected write may have overwritten an earlier entry, which is then
                    // reported instead.
                    assert!(damage.offset == offset || fault == OpFault::Misdirected, "{damage}");
                    assert!(damage.offset <= offset, "{damage}");
                    met += 1;
                }
                // The misdirected write happened to land in the right place.
                Ok(_) => assert_eq!(fault, OpFault::Misdirected),
                Err(error) => panic!("{error}"),
            }
        }
        assert!(met >= 25, "{fault:?}: {met}");
    }
}

/// Writes a block into a file, durably, behind the log's back.
fn put_block(fixture: &mut Fixture, file: &str, offset: u64, bytes: &[u8]) {
    let mut buffer = fixture.options.pool.take(BLOCK_SIZE);
    buffer.fill(0);
    buffer[..bytes.len()].copy_from_slice(bytes);
    let file = fixture.disk.open(file, FileOptions::ReadWrite).unwrap();
    fixture.disk.write_at(file, offset, &buffer, BLOCK_SIZE).unwrap();
    fixture.disk.sync(file).unwrap();
    fixture.disk.close(file);
}

/// The valid next header for a log with one entry, modified by `change`.
fn next_header(fixture: &Fixture, change: impl Fn(&mut EntryHeader)) -> EntryHeader {
    let bytes = fixture.disk.file_bytes(&Fixture::segment(1)).unwrap();
    let (first, checksum) = EntryHeader::decode(&bytes[BLOCK_SIZE..]).unwrap();
    let mut header = EntryHeader {
        kind: EntryKind::Value,
        offset: 2 * BLOCK_SIZE as u64,
        sequence: 2,
        durable_sequence: 1,
        slot: Slot(2),
        ballot: Ballot { round: 9, node: NodeId(3) },
        value_size: 0,
        value_checksum: Checksum::default(),
        previous: checksum,
        ..first
    };
    change(&mut header);
    header
}

/// Encodes the header sector of an entry with an empty value.
fn bytes_of(header: &EntryHeader) -> [u8; ENTRY_HEADER_SIZE] {
    let mut bytes = [0; ENTRY_HEADER_SIZE];
    header.encode(&mut bytes);
    bytes
}

#[test]
fn entry_of_older_generation_is_ignored() {
    stale_blocks();
}

pub(super) fn stale_blocks() {
    type Change = fn(&mut EntryHeader);
    let stale: [(&str, Change, bool); 7] = [
        ("right", |_| {}, true),
        ("an older generation", |header| header.location.generation -= 1, false),
        ("another segment", |header| header.location.segment += 1, false),
        ("another group", |header| header.location.group.0 += 1, false),
        ("another directory", |header| header.location.incarnation.0 += 1, false),
        ("another offset", |header| header.offset += BLOCK_SIZE as u64, false),
        ("another chain", |header| header.previous.0 ^= 1, false),
    ];
    for (what, change, taken) in stale {
        let mut fixture = Fixture::new(1, options());
        fixture.append(50);
        while fixture.event() {}
        fixture.kill(&mut Rng::new(1));
        let header = next_header(&fixture, change);
        put_block(&mut fixture, &Fixture::segment(1), header.offset.min(8192), &bytes_of(&header));
        let found = fixture.recover_quietly();
        if what != "right" && what != "an older generation" {
            // No generation of this log could have written such a header, so it counts as damage.
            assert!(matches!(found, Err(LogError::Corrupt(_))), "{what}: {found:?}");
            continue;
        }
        let found = found.unwrap();
        assert_eq!(found.accepted.len(), if taken { 2 } else { 1 }, "{what}");
        assert_eq!(found.torn_bytes > 0, !taken, "{what}: it is cut");
    }
}

#[test]
fn stale_entry_proves_nothing() {
    // A header of an older generation claims a much higher durable sequence, which must be ignored.
    let mut fixture = Fixture::new(1, options());
    fixture.append(50);
    while fixture.event() {}
    fixture.kill(&mut Rng::new(1));
    let header = next_header(&fixture, |header| {
        header.location.generation -= 1;
        header.offset = 5 * BLOCK_SIZE as u64;
        header.sequence = 70;
        header.durable_sequence = 69;
    });
    put_block(&mut fixture, &Fixture::segment(1), header.offset, &bytes_of(&header));
    let found = fixture.recover_quietly().unwrap();
    assert_eq!((found.accepted.len(), found.torn_bytes), (1, BLOCK_SIZE as u64));
}

#[test]
fn missing_files_are_damage() {
    let mut fixture = filled(1);
    fixture.disk.remove(&Fixture::segment(2)).unwrap();
    assert_corrupt(&mut fixture, &Fixture::segment(2), 0, "a segment in the middle");

    let mut fixture = filled(1);
    let last = fixture.disk.file_names().len();
    for number in (1..=last as u64).rev() {
        // Ignore errors, since not all of these segments exist.
        drop(fixture.disk.remove(&Fixture::segment(number)));
    }
    assert_corrupt(&mut fixture, &Fixture::segment(1), 0, "all segments");

    let mut fixture = filled(1);
    fixture.disk.remove(&format!("{}/vote", folder())).unwrap();
    assert!(matches!(fixture.recover_quietly(), Err(LogError::Unformatted(_))));
    assert_eq!(fixture.inspect().damage.len(), 1);
}

#[test]
fn rejects_older_format() {
    let mut fixture = filled(1);
    let text = String::from_utf8(fixture.disk.file_bytes("identity.toml").unwrap()).unwrap();
    let (_, body) = text.trim_end_matches('\n').split_once('\n').unwrap();
    let older = format!("{body}\n").replace("format = 4\n", "format = 3\n");
    let older = format!("# checksum {}\n{older}", Checksum::of(older.as_bytes()));
    assert_eq!(older.len(), text.trim_end_matches('\n').len() + 1);
    let padded = format!("{older:\n<BLOCK_SIZE$}");
    put_block(&mut fixture, "identity.toml", 0, padded.as_bytes());
    let before = all_bytes(&fixture);
    let loaded = DataDir::load(&mut fixture.disk);
    assert!(matches!(loaded, Err(IdentityError::OlderVersion { found: 3 })), "{loaded:?}");
    let inspect = inspect(&mut fixture.disk, &mut |_| {});
    assert!(matches!(inspect, Err(IdentityError::OlderVersion { found: 3 })), "{inspect:?}");
    assert!(all_bytes(&fixture) == before, "a refusal changes nothing");
}

#[test]
fn rejects_disk_of_another_node() {
    let mut other = Fixture::new(1, LogOptions { node: NodeId(2), ..options() });
    other.append(10);
    while other.event() {}
    other.kill(&mut Rng::new(1));
    let mut fixture = filled(1);
    fixture.disk.restore_copy(&other.disk.save_copy());
    let opened = Log::open(&mut fixture.disk, &folder(), options());
    match opened.map(|(_, recovered)| recovered) {
        Err(LogError::Foreign { file, why }) => {
            assert!(file.ends_with("vote") && why.contains("node 2"), "{file}: {why}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn damaged_header_of_empty_value() {
    let mut fixture = Fixture::new(1, options());
    fixture.append(0);
    fixture.append(10);
    while fixture.event() {}
    fixture.kill(&mut Rng::new(1));
    assert_eq!(Batch::noop().entry_size(), BLOCK_SIZE);
    fixture.disk.flip_at(&Fixture::segment(1), BLOCK_SIZE as u64 + 130, 0);
    // Nothing attests the write of these two entries. It is still damage, because a torn write
    // would leave the header blank.
    assert!(matches!(fixture.recover_quietly(), Err(LogError::Corrupt(_))));
    fixture.options.has_peers = true;
    let found = fixture.recover_quietly().unwrap();
    assert_eq!((found.entries, found.torn_bytes), (0, 2 * BLOCK_SIZE as u64));
}
