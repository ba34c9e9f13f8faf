//! Summary files: the memory and the reads that they save, and their damage, loss and removal.

use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::rng::Rng;
use loggos_base::{LogId, Position, Slot, Span};
use loggos_io::Storage;
use loggos_testkit::disk::{OpFault, OpKind, Region, counts};

use super::fixture::Step::*;
use super::fixture::{Fixture, KIB, folder, options};
use super::random::drawn_step;
use super::reading::{finish, read_position, read_slot};
use super::toy_machine::{MANY_LOGS, PLAIN, TEN_THOUSAND_LOGS};
use crate::format::summary_file::{Directory, FOOTER_FLAG_FILE, SummaryId};
use crate::options::SUMMARY_FEATURE_LEVEL;
use crate::{LogOptions, PositionLookup, ReadError, ReadHandle, ReadLimits};

/// An empty log that writes summary files, and caches next to nothing.
pub(super) fn paged(seed: u64) -> Fixture {
    let reads = ReadLimits { footers_cached_max: 1, ..ReadLimits::default() };
    let mut fixture = Fixture::new(seed, LogOptions { reads, ..options() });
    fixture.feature_level = SUMMARY_FEATURE_LEVEL;
    fixture
}

fn append(fixture: &mut Fixture, head: &[u8]) {
    fixture.append_starting(head, 12_000);
    assert!(fixture.apply());
}

/// Appends values that begin with `head` until the segment with this number has begun.
pub(super) fn fill(fixture: &mut Fixture, head: &[u8], segment: u64) {
    while fixture.log().shared.index.active().number < segment {
        append(fixture, head);
        while fixture.event() {}
    }
    settle(fixture);
}

pub(super) fn settle(fixture: &mut Fixture) {
    fixture.idle(Duration::from_secs(3), u32::MAX);
}

pub(super) fn restart(fixture: &mut Fixture) {
    fixture.kill(&mut Rng::new(1));
    fixture.reopen().unwrap();
}

pub(super) fn summary_files(fixture: &Fixture) -> Vec<String> {
    fixture.disk.file_names().into_iter().filter(|name| name.contains("summary")).collect()
}

fn count_reads(fixture: &mut Fixture, work: impl FnOnce(&mut Fixture)) -> u64 {
    let before = fixture.disk.counters().get(counts::READS);
    work(fixture);
    fixture.disk.counters().get(counts::READS) - before
}

/// Reads a record of every kept slot, many of them at once.
fn assert_found(fixture: &mut Fixture) {
    let wanted = fixture.model.layouts.iter().filter_map(|(slot, layout)| {
        Some((*slot, layout.spans[(slot.0 as usize * 37).checked_rem(layout.spans.len())?]))
    });
    for wanted in wanted.collect::<Vec<(Slot, Span)>>().chunks(32) {
        for (slot, span) in wanted {
            let (log, last) = (fixture.log.as_mut().unwrap(), Position(span.end().0 - 1));
            log.read_position(&mut fixture.disk, ReadHandle(slot.0), span.log, last).unwrap();
        }
        for (slot, _) in wanted {
            assert_eq!(finish(fixture, slot.0).unwrap().slot, *slot);
        }
    }
}

#[test]
fn memory_and_startup_do_not_grow_with_ten_times_the_data() {
    let mut fixture = paged(1);
    let [small, large] = [20, 204].map(|segment| {
        fill(&mut fixture, &[TEN_THOUSAND_LOGS], segment);
        let running_bytes = fixture.log().index_bytes() as u64;
        let reads = count_reads(&mut fixture, restart);
        (running_bytes, fixture.log().index_bytes() as u64, reads)
    });
    // A segment's position ranges take 20 KiB and must be paged out. Only its fixed-size metadata
    // may stay in memory.
    let fixed_bytes = (204 - 20) * 320;
    assert!(large.0 <= small.0 + fixed_bytes, "{small:?}, {large:?}");
    assert!(large.1 <= small.1 + fixed_bytes, "{small:?}, {large:?}");
    assert!(large.2 * 10 <= small.2 * 12, "{small:?}, {large:?}");
    assert_found(&mut fixture);
}

#[test]
fn caches_obey_their_limit() {
    let mut fixture = Fixture::new(1, options());
    fixture.feature_level = SUMMARY_FEATURE_LEVEL;
    fill(&mut fixture, &[TEN_THOUSAND_LOGS], 25);
    let limit = 200 * KIB;
    assert!(fixture.log().index_bytes() > 3 * limit);
    fixture.log().set_index_cache_bytes(limit);
    for (slot, layout) in fixture.model.layouts.clone() {
        let span = layout.spans[slot.0 as usize];
        assert_eq!(read_position(&mut fixture, span.log, span.first).unwrap().slot, slot);
        assert!(fixture.log().index_bytes() <= limit, "slot {slot}");
    }
}

#[test]
fn rare_log_is_found_with_few_reads() {
    let mut fixture = paged(1);
    append(&mut fixture, &[MANY_LOGS]);
    fill(&mut fixture, &[2, PLAIN], 130);
    let span = fixture.model.layouts[&Slot(1)].spans[9];
    let reads = count_reads(&mut fixture, |fixture| {
        assert_eq!(read_position(fixture, span.log, span.first).unwrap().slot, Slot(1));
    });
    assert_eq!(reads, 7, "three directories, two pages of rows, a footer and an entry");
    assert_eq!(fixture.log().slot_at(span.log, span.end()), PositionLookup::Unknown);
}

#[test]
fn directory_of_a_large_file_names_the_right_group() {
    for pages in [1, 1013, 1014, 5000] {
        let last_logs: Vec<LogId> = (0..pages).map(|page| LogId(page / 3 * 2)).collect();
        let bytes = Directory::encode(pages + 2, &last_logs);
        for log in (0..pages).map(LogId) {
            let group = Directory(&bytes).group_of(log);
            let page = last_logs.partition_point(|last| *last < log) as u32;
            assert!(if page < pages { group.contains(&(page + 2)) } else { group.is_empty() });
        }
    }
}

#[test]
fn files_are_written_only_from_their_feature_level_on() {
    let mut fixture = paged(1);
    fixture.feature_level -= 1;
    fill(&mut fixture, &[MANY_LOGS], 18);
    restart(&mut fixture);
    assert_found(&mut fixture);
    assert_eq!(summary_files(&fixture).len(), 0);
    fixture.feature_level += 1;
    settle(&mut fixture);
    assert_eq!(summary_files(&fixture).len(), 2);
    assert_found(&mut fixture);
}

#[test]
fn files_are_removed_with_their_segments() {
    let mut fixture = paged(1);
    for segment in (10..=80).step_by(10) {
        fixture.trim(10);
        fill(&mut fixture, &[MANY_LOGS], segment);
        restart(&mut fixture);
        assert_found(&mut fixture);
    }
    let kept = format!("{}/{}", folder(), SummaryId::of(72, 1).name());
    assert_eq!(summary_files(&fixture), [kept]);
}

#[test]
fn damaged_files_are_bypassed_and_written_again() {
    let mut fixture = paged(1);
    fill(&mut fixture, &[MANY_LOGS], 66);
    let names = summary_files(&fixture);
    let intact: Vec<_> = names.iter().map(|name| fixture.disk.file_bytes(name).unwrap()).collect();
    // The last file is the parent of the others.
    for (round, at) in [0, 8, 8, 3, 8, 5, 7, 8].into_iter().enumerate() {
        match round % 4 {
            0 => fixture.disk.flip_at(&names[at], 40, 1),
            1 => fixture.disk.remove(&names[at]).unwrap(),
            2 => fixture.replace(&names[at], &intact[at][..3 * BLOCK_SIZE]),
            _ => fixture.replace(&names[at], &intact[1]),
        }
        if round >= 4 {
            restart(&mut fixture);
        }
        assert_found(&mut fixture);
        settle(&mut fixture);
        assert!(fixture.disk.file_bytes(&names[at]).unwrap() == intact[at], "round {round}");
    }
}

#[test]
fn merge_replaces_a_damaged_child() {
    let mut fixture = paged(1);
    fill(&mut fixture, &[MANY_LOGS], 10);
    let child = summary_files(&fixture).remove(0);
    fixture.disk.flip_at(&child, 3 * BLOCK_SIZE as u64 + 99, 1);
    fill(&mut fixture, &[2, PLAIN], 66);
    assert_eq!(summary_files(&fixture).len(), 9);
    assert_found(&mut fixture);
}

#[test]
fn skipped_footer_is_rebuilt_by_the_start_after_its_damage_is_found() {
    let mut fixture = paged(1);
    fill(&mut fixture, &[MANY_LOGS], 20);
    fixture.disk.flip_at(&Fixture::segment(1), fixture.options.segment_bytes - 10, 0);
    restart(&mut fixture);
    settle(&mut fixture);
    let flag = format!("{}/{FOOTER_FLAG_FILE}", folder());
    assert!(fixture.disk.file_names().contains(&flag), "the scrub has found it");
    assert!(matches!(read_slot(&mut fixture, Slot(1)), Err(ReadError::Damaged(_))));
    restart(&mut fixture);
    assert!(!fixture.disk.file_names().contains(&flag));
    assert_eq!(summary_files(&fixture).len(), 1, "the segment's file is stale");
    settle(&mut fixture);
    assert_eq!(summary_files(&fixture).len(), 2);
    assert_found(&mut fixture);
}

#[test]
fn start_without_a_usable_checkpoint_skips_nothing() {
    let mut fixture = paged(1);
    fill(&mut fixture, &[MANY_LOGS], 20);
    fixture.disk.flip_at(&Fixture::segment(2), fixture.options.segment_bytes - 10, 0);
    for number in 0..2 {
        fixture.disk.flip_at(&format!("{}/checkpoint-{number}", folder()), BLOCK_SIZE as u64, 0);
    }
    restart(&mut fixture);
    assert_found(&mut fixture);
}

#[test]
fn scrub_verifies_skipped_segments() {
    let mut fixture = paged(1);
    fill(&mut fixture, &[MANY_LOGS], 20);
    fixture.disk.flip_at(&Fixture::segment(3), 20, 0);
    restart(&mut fixture);
    assert_eq!(fixture.scrub().map(|damage| damage.file), Some(Fixture::segment(3)));
}

#[test]
fn shortages_only_delay_files_and_lookups() {
    use {OpFault::*, OpKind::*};
    for (kind, fault) in [(Name, NoFile), (Name, Full), (Write, Full), (Write, Short(512))] {
        for skip in 0..2 {
            let mut fixture = paged(1);
            fixture.feature_level = 0;
            fill(&mut fixture, &[MANY_LOGS], 10);
            fixture.feature_level = SUMMARY_FEATURE_LEVEL;
            fixture.disk.inject(kind, skip, fault);
            settle(&mut fixture);
            assert!(fixture.log().shared.index.summaries.covers(1), "{fault:?}");
            fixture.disk.inject(Name, 0, NoFile);
            assert_found(&mut fixture);
        }
    }
}

#[test]
fn power_loss_at_every_step_of_a_file_loses_nothing() {
    for events in 0..8 {
        let mut fixture = paged(events.into());
        fixture.feature_level = 0;
        fill(&mut fixture, &[MANY_LOGS], 10);
        fixture.feature_level = SUMMARY_FEATURE_LEVEL;
        fixture.step(Events(events), u32::MAX);
        fixture.power_loss(&mut Rng::new(events.into()));
        fixture.reopen().unwrap();
        settle(&mut fixture);
        assert_eq!(summary_files(&fixture).len(), 1, "after {events} steps");
        assert_found(&mut fixture);
    }
}

#[test]
fn random_crashes_and_damaged_footers_hide_no_record() {
    for seed in 0..12 {
        let (mut fixture, rng) = (paged(seed), &mut Rng::new(seed));
        fixture.disk.set_check_overwrites(false);
        for _ in 0..4 {
            (0..120).for_each(|_| fixture.step(drawn_step(rng), u32::MAX));
            fixture.power_loss(rng);
            fixture.disk.flip_bits(Region::Footer, rng.below(2) * 10, rng);
            fixture.recover().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_found(&mut fixture);
        }
        settle(&mut fixture);
        assert!(!summary_files(&fixture).is_empty(), "seed {seed}");
    }
}
