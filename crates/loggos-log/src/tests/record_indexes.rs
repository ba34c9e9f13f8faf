//! Record indexes: the reads that they save, and their damage, loss and removal.

use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE};
use loggos_base::rng::Rng;
use loggos_base::{LogId, Position, Slot, SlotLayout, Span};
use loggos_io::Storage;
use loggos_io::tier::RecordBlock;
use loggos_testkit::disk::{Region, counts};

use super::fixture::{Fixture, folder};
use super::random::drawn_step;
use super::reading::{finish, read_slot};
use super::summaries::{fill, paged, restart, settle, summary_files};
use super::toy_machine::{MANY_LOGS, PLAIN};
use crate::format::summary_file::SummaryId;
use crate::{ReadError, ReadHandle};

/// Gives each log an equal part of the value, and a timestamp that depends on its position.
fn parse(value: &[u8], layout: &SlotLayout, visit: &mut dyn FnMut(Span, u64, &[u8])) {
    let size = value.len() / layout.spans.len().max(1);
    for (span, block) in layout.spans.iter().zip(value.chunks(size.max(1))) {
        visit(*span, span.first.0 % 7, block);
    }
}

fn indexed(seed: u64, segments: u64) -> Fixture {
    let mut fixture = paged(seed);
    fixture.parser = Some(parse);
    fill(&mut fixture, &[MANY_LOGS], segments + 1);
    fixture
}

fn index_files(fixture: &Fixture) -> Vec<String> {
    summary_files(fixture).into_iter().filter(|name| name.ends_with("-0")).collect()
}

/// Returns `None` if the whole slot was read instead.
fn read(fixture: &mut Fixture, wanted: Span) -> Result<Option<RecordBlock>, ReadError> {
    fixture.log.as_mut().unwrap().read_records(&mut fixture.disk, ReadHandle(0), wanted).unwrap();
    while fixture.reads.is_empty() && fixture.event() {
        if let Some((_, block)) = fixture.log().take_records() {
            return Ok(Some(block));
        }
    }
    let layout = finish(fixture, 0)?.layout.unwrap();
    assert!(layout.span(wanted.log).unwrap().holds(wanted.log, wanted.first));
    Ok(None)
}

/// Compares records of every slot with the slot's value. Returns in how many slots they were
/// indexed.
fn count_indexed(fixture: &mut Fixture) -> usize {
    let mut count = 0;
    for (slot, layout) in fixture.model.layouts.clone() {
        let (batch, mut parts) = (read_slot(fixture, slot).unwrap().batch, Vec::new());
        parse(batch.value(), &layout, &mut |span, ms, part| parts.push((span, ms, part.to_vec())));
        let Some(at) = (slot.0 as usize * 37).checked_rem(parts.len()) else { continue };
        let (span, timestamp_ms, bytes) = parts.swap_remove(at);
        let last = Span { first: Position(span.end().0 - 1), records: 1, ..span };
        if let Some(block) = read(fixture, last).unwrap() {
            assert_eq!((block.first, block.end()), (span.first, span.end()));
            assert_eq!((block.arrivals[0].timestamp_ms, block.data), (timestamp_ms, bytes.into()));
            count += 1;
        }
    }
    count
}

fn sealed_slots(fixture: &mut Fixture) -> usize {
    let first = fixture.log().shared.index.active().slots.map_or(Slot::MAX, |(low, _)| low);
    fixture.model.layouts.range(..first).count()
}

#[test]
fn small_log_is_read_without_footers_and_entries() {
    let mut fixture = indexed(1, 6);
    restart(&mut fixture);
    settle(&mut fixture);
    assert_eq!(count_indexed(&mut fixture), sealed_slots(&mut fixture));
    let (mut first, mut pieces, mut blocks) = (Position(0), 0, 0);
    let before = fixture.disk.counters().get(counts::READS);
    let log = (1..400).map(LogId).max_by_key(|log| fixture.model.tails.get(log)).unwrap();
    let evicted = fixture.log().stats().footers_evicted;
    while blocks < 4 {
        let block = read(&mut fixture, Span { log, first, records: 1000 }).unwrap().unwrap();
        (first, pieces, blocks) = (block.end(), pieces + block.arrivals.len() as u64, blocks + 1);
    }
    assert!(pieces > blocks, "a read spans slots");
    let reads = fixture.disk.counters().get(counts::READS) - before;
    assert_eq!(reads, pieces + 2 * blocks, "a directory and a page of rows for each segment");
    assert_eq!(fixture.log().stats().footers_evicted, evicted);
}

#[test]
fn only_segments_with_several_logs_are_indexed_from_the_feature_level_on() {
    let mut fixture = paged(1);
    fixture.parser = Some(parse);
    fixture.feature_level -= 1;
    fill(&mut fixture, &[MANY_LOGS], 3);
    fill(&mut fixture, &[2, PLAIN], 7);
    restart(&mut fixture);
    settle(&mut fixture);
    assert_eq!(index_files(&fixture).len(), 0);
    fixture.feature_level += 1;
    settle(&mut fixture);
    assert_eq!(index_files(&fixture).len(), 3);
}

#[test]
fn damaged_indexes_are_bypassed_and_written_again() {
    let mut fixture = indexed(1, 10);
    fixture.log().shared.options.has_peers = true;
    let names = index_files(&fixture);
    let intact: Vec<_> = names.iter().map(|name| fixture.disk.file_bytes(name).unwrap()).collect();
    // Substitute an index with the right name but for different entries, as a truncation could
    // leave.
    let mut other = paged(1);
    other.parser = Some(parse);
    fill(&mut other, &[MANY_LOGS + 4], 2);
    fixture.replace(&names[0], &other.disk.file_bytes(&names[0]).unwrap());
    fixture.disk.flip_at(&names[1], 40, 1);
    fixture.disk.remove(&names[2]).unwrap();
    fixture.replace(&names[3], &intact[3][..BLOCK_SIZE]);
    fixture.replace(&names[4], &intact[5]);
    assert!(count_indexed(&mut fixture) < sealed_slots(&mut fixture));
    settle(&mut fixture);
    fixture.disk.remove(&names[6]).unwrap();
    restart(&mut fixture);
    settle(&mut fixture);
    for (name, intact) in names.iter().zip(intact) {
        assert!(fixture.disk.file_bytes(name).unwrap() == intact, "{name}");
    }
}

#[test]
fn damaged_piece_is_reported_as_a_damaged_entry() {
    let mut fixture = indexed(1, 2);
    fixture.disk.flip_at(&Fixture::segment(1), (BLOCK_SIZE + ENTRY_HEADER_SIZE) as u64, 3);
    let spans = fixture.model.layouts[&Slot(1)].spans.clone();
    assert!(read(&mut fixture, spans[1]).unwrap().is_some(), "its neighbour is intact");
    assert!(matches!(read(&mut fixture, spans[0]), Err(ReadError::Damaged(_))));
    settle(&mut fixture);
    assert!(fixture.damaged.is_none(), "a node without peers keeps serving the other records");
}

#[test]
fn indexes_are_removed_with_their_segments() {
    let mut fixture = indexed(1, 10);
    fixture.trim(10);
    fill(&mut fixture, &[MANY_LOGS], 20);
    let start = fixture.log().shared.index.segments()[0].number;
    assert!(start > 1);
    let kept = (start..20).map(|at| format!("{}/{}", folder(), SummaryId::of(at, 0).name()));
    assert_eq!(index_files(&fixture), Vec::from_iter(kept));
}

#[test]
fn random_crashes_change_no_record() {
    let mut count = 0;
    for seed in 0..8 {
        let (mut fixture, rng) = (indexed(seed, 0), &mut Rng::new(seed));
        fixture.disk.set_check_overwrites(false);
        for _ in 0..4 {
            (0..120).for_each(|_| fixture.step(drawn_step(rng), u32::MAX));
            fixture.power_loss(rng);
            fixture.disk.flip_bits(Region::Footer, rng.below(2) * 10, rng);
            fixture.recover().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            count += count_indexed(&mut fixture);
        }
    }
    assert!(count > 50, "{count}");
}
