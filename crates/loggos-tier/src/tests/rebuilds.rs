//! Manifests that are built again from the footers of the record objects.

use loggos_base::rng::Rng;
use loggos_io::tier::{ManifestChange, TierError, TierErrorKind, UploadRound};

use super::fixture::block;
use super::{Fixture, tiny};
use crate::TierLimits;

fn lose_indexes(tier: &mut Fixture) {
    tier.store.objects.borrow_mut().retain(|name, _| !name.ends_with(".index"));
    tier.restart();
}

pub(super) fn rebuild(tier: &mut Fixture) -> Result<(), TierError> {
    lose_indexes(tier);
    tier.change(ManifestChange::Rebuild { accepts_gaps: false }, true)
}

#[test]
fn a_rebuild_finds_every_record_among_failed_uploads_and_trims() {
    for seed in 0..8 {
        let (rng, tier) = (&mut Rng::new(seed), &mut Fixture::new(tiny()));
        for step in 1..=60 {
            tier.has_heads = step > seed * 10;
            let mut logs = Vec::from_iter((0..=rng.below(8)).map(|_| rng.below(4) as u32));
            logs.sort_unstable();
            tier.upload(&logs, rng.below(3) > 0).unwrap();
            if let Some(kept) = tier.logs.get_mut(&(rng.below(12) as u32)) {
                kept.start = kept.end.min(kept.start + rng.below(10));
            }
            if step % 15 == 0 {
                rebuild(tier).unwrap();
                assert_eq!(tier.collect(tier.view()).unwrap().loss, None);
                assert_eq!(tier.read_all(), Ok(()), "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn a_footer_may_be_larger_than_the_first_request() {
    let tier = &mut Fixture::new(TierLimits::default());
    tier.upload(&Vec::from_iter(0..12_000), true).unwrap();
    rebuild(tier).unwrap();
    assert_eq!(tier.collect(tier.view()).unwrap().loss, None);
}

#[test]
fn uploads_go_on_beside_a_lost_index() {
    let tier = &mut Fixture::new(tiny());
    tier.upload(&[0], true).unwrap();
    lose_indexes(tier);
    (0..10).for_each(|_| tier.upload(&[1], true).unwrap());
    assert_eq!(tier.collect(tier.view()).unwrap_err().kind, TierErrorKind::Missing);
    tier.logs.remove(&0);
    tier.read_all().unwrap();
}

#[test]
fn an_object_that_a_rebuild_has_missed_is_reported_and_can_return() {
    let tier = &mut Fixture::new(tiny());
    (0..3).for_each(|_| tier.upload(&[0], true).unwrap());
    let name = tier.names().remove(3);
    let object = tier.store.objects.borrow_mut().remove(&name).unwrap();
    assert!(tier.collect(tier.view()).unwrap().loss.unwrap().contains(&name));
    assert!(rebuild(tier).unwrap_err().text.contains("missing too"));
    tier.change(ManifestChange::Rebuild { accepts_gaps: true }, true).unwrap();
    assert!(tier.read_all().unwrap_err().text.contains("lacked objects"));

    tier.store.objects.borrow_mut().insert(name, object);
    assert!(tier.collect(tier.view()).unwrap().loss.is_some());
    rebuild(tier).unwrap();
    tier.read_all().unwrap();
}

#[test]
fn the_records_of_another_history_are_left_out_or_refused() {
    for has_heads in [false, true] {
        let tier = &mut Fixture::new(tiny());
        let (copy, mut other) = (&mut tier.copy(), block(0, 0..3));
        other.data = block(2, 0..3).data;
        let change = ManifestChange::Add(UploadRound {
            classes: vec![vec![other]],
            ..UploadRound::default()
        });
        copy.change(ManifestChange::None, true).unwrap();
        copy.change(change, true).unwrap();
        tier.has_heads = has_heads;
        (0..3).for_each(|_| tier.upload(&[0], true).unwrap());
        if has_heads {
            rebuild(tier).unwrap();
            tier.read_all().unwrap();
        } else {
            rebuild(tier).unwrap_err();
            let forced = tier.change(ManifestChange::Rebuild { accepts_gaps: true }, true);
            assert!(forced.unwrap_err().text.contains("disagree about position 2"));
        }
    }
}

#[test]
fn a_rebuild_uses_the_indexes_that_are_left() {
    let tier = &mut Fixture::new(tiny());
    (0..2).for_each(|_| tier.upload(&[0], true).unwrap());
    let (names, root) = (tier.names(), tier.root.clone());
    let change = ManifestChange::Rebuild { accepts_gaps: true };
    tier.change(change.clone(), true).unwrap();
    assert_eq!(tier.root, root, "an intact manifest is kept");

    let mut objects = tier.store.objects.take();
    let without_trailer = objects[&names[1]].len() - 1;
    objects.get_mut(&names[1]).unwrap().truncate(without_trailer);
    objects.remove(&names[2]);
    tier.store.objects.replace(objects);
    tier.change(change, true).unwrap();
    tier.read_all().unwrap();
}
