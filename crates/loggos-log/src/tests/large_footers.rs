//! Index footers that are larger than a buffer, so that slots with many logs fill their segment.

use std::time::Duration;

use loggos_base::Slot;
use loggos_base::limits::MIB;
use loggos_base::rng::Rng;
use loggos_testkit::disk::{OpFault, OpKind};

use super::fixture::{Fixture, folder, options};
use super::reading::{read_position, read_slot};
use super::toy_machine::TEN_THOUSAND_LOGS;
use crate::format::block_header::SNAPSHOT_VERSION;
use crate::format::fields::get_u16;
use crate::format::footer::SMALL_FOOTER_BYTES_MAX;
use crate::options::LARGE_FOOTER_FEATURE_LEVEL;
use crate::{LogOptions, ReadError};

const SEGMENT_BYTES: u64 = 4 * MIB as u64;
const CHECKPOINTS: Option<u64> = Some(MIB as u64);

/// A log whose first segment has just been sealed, and has no footer yet.
fn sealed(feature_level: u16, checkpoint_bytes_min: Option<u64>) -> Fixture {
    let options = LogOptions { segment_bytes: SEGMENT_BYTES, checkpoint_bytes_min, ..options() };
    let mut fixture = Fixture::new(1, options);
    fixture.feature_level = feature_level;
    while fixture.log().shared.index.active().number == 1 {
        fixture.idle(Duration::from_millis(10), u32::MAX);
        fixture.append_starting(&[TEN_THOUSAND_LOGS], 100);
        assert!(fixture.apply());
    }
    fixture
}

/// Lets the first segment get its footer, and returns how many of its bytes are unused.
fn unused_bytes(fixture: &mut Fixture) -> u64 {
    fixture.idle(Duration::from_secs(1), u32::MAX);
    let segment = fixture.log().shared.index.segment(1).unwrap();
    segment.footer_offset(SEGMENT_BYTES) - segment.tail
}

fn checkpoint_version(fixture: &Fixture) -> u16 {
    get_u16(&fixture.disk.file_bytes(&format!("{}/checkpoint-1", folder())).unwrap(), 4)
}

#[test]
fn footers_stay_small_while_an_older_release_could_open_the_log() {
    let mut fixture = sealed(LARGE_FOOTER_FEATURE_LEVEL - 1, CHECKPOINTS);
    assert!(unused_bytes(&mut fixture) > SEGMENT_BYTES / 8);
    assert!(checkpoint_version(&fixture) <= SNAPSHOT_VERSION);
    assert!(unused_bytes(&mut sealed(LARGE_FOOTER_FEATURE_LEVEL, None)) > SEGMENT_BYTES / 8);
}

#[test]
fn segment_fills_up_and_every_part_of_its_footer_is_verified() {
    let mut fixture = sealed(LARGE_FOOTER_FEATURE_LEVEL, CHECKPOINTS);
    assert!(unused_bytes(&mut fixture) < SEGMENT_BYTES / 100);
    assert!(checkpoint_version(&fixture) > SNAPSHOT_VERSION);
    fixture.power_loss(&mut Rng::new(1));
    fixture.reopen().unwrap();
    assert_eq!(fixture.log().stats().started_by_footer, 1);
    assert_eq!(fixture.scrub(), None);
    fixture.log().reader.footers_mut().remove(1);
    for (slot, layout) in fixture.model.layouts.clone() {
        let span = layout.spans[slot.0 as usize];
        assert_eq!(read_position(&mut fixture, span.log, span.first).unwrap().slot, slot);
    }
    assert!(!fixture.log().shared.index.summaries.has_damaged_footer);
    fixture.log().reader.footers_mut().remove(1);
    fixture.disk.inject(OpKind::Read, 1, OpFault::Error);
    assert!(matches!(read_slot(&mut fixture, Slot(1)), Err(ReadError::Io(_))));
    for from_end in [SMALL_FOOTER_BYTES_MAX as u64 + 1, 9000] {
        fixture.disk.flip_at(&Fixture::segment(1), SEGMENT_BYTES - from_end, 0);
        assert!(matches!(read_slot(&mut fixture, Slot(1)), Err(ReadError::Damaged(_))));
        fixture.disk.flip_at(&Fixture::segment(1), SEGMENT_BYTES - from_end, 0);
    }
    assert!(read_slot(&mut fixture, Slot(1)).is_ok());
}

#[test]
fn large_footer_is_written_again_after_a_power_loss() {
    let mut fixture = sealed(LARGE_FOOTER_FEATURE_LEVEL, CHECKPOINTS);
    for seed in 0..3 {
        while fixture.apply() {}
        fixture.submit();
        fixture.power_loss(&mut Rng::new(seed));
        fixture.recover().unwrap();
    }
    fixture.append_starting(&[TEN_THOUSAND_LOGS], 100);
    while fixture.apply() {}
    assert!(unused_bytes(&mut fixture) < SEGMENT_BYTES / 100);
}
