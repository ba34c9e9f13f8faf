//! Tests in which a cluster and its clone write to the same store.

use loggos_io::tier::{ManifestChange, TierErrorKind, TierTask};

use super::{Fixture, tiny};

fn with_heads() -> Fixture {
    let mut tier = Fixture::new(tiny());
    tier.has_heads = true;
    tier.upload(&[0], true).unwrap();
    tier
}

fn heads(tier: &Fixture) -> Vec<String> {
    tier.store.objects.borrow().keys().filter(|name| name.ends_with(".head")).cloned().collect()
}

#[test]
fn the_objects_of_another_writer_are_reported_and_kept() {
    let original = &mut Fixture::new(tiny());
    original.upload(&[0], true).unwrap();
    let copy = &mut original.copy();
    original.upload(&[0], true).unwrap();
    copy.collect(copy.view()).unwrap();
    let found = copy.collect(copy.view()).unwrap();
    assert_eq!((found.garbage.len(), found.unknown.len()), (0, 2));
    original.read_all().unwrap();
}

#[test]
fn a_new_leader_deletes_the_failed_upload_that_the_log_has_announced() {
    let old = &mut with_heads();
    old.upload(&[0], false).unwrap();
    let new = &mut old.copy();
    new.change(ManifestChange::None, false).unwrap();
    assert_eq!(new.collect(new.view()).unwrap().garbage.len(), 2);
}

#[test]
fn only_one_copy_writes_and_a_mark_stops_its_deletions() {
    let original = &mut with_heads();
    let copy = &mut original.copy();
    copy.change(ManifestChange::None, false).unwrap();
    let before = original.store.objects.borrow().clone();
    assert_eq!(original.upload(&[0], true).unwrap_err().kind, TierErrorKind::NotOwned);
    assert_eq!(*original.store.objects.borrow(), before);

    original.run(TierTask::MarkFork(original.view())).unwrap();
    copy.logs.clear();
    assert_eq!(copy.collect(copy.view()).unwrap_err().kind, TierErrorKind::NotOwned);
    original.read_all().unwrap();
}

#[test]
fn old_heads_are_deleted_and_a_damaged_one_is_skipped() {
    let tier = &mut with_heads();
    let stale = &mut tier.copy();
    (0..50).for_each(|_| tier.change(ManifestChange::None, false).unwrap());
    assert!(heads(tier).len() <= 12, "{:?}", heads(tier));
    let highest = heads(tier).pop().unwrap();
    tier.store.objects.borrow_mut().insert(highest, "damaged".into());
    assert_eq!(stale.upload(&[0], true).unwrap_err().kind, TierErrorKind::NotOwned);
    tier.upload(&[0], true).unwrap();
}

#[test]
fn a_take_over_needs_a_trace_of_the_cluster_in_the_store() {
    let tier = &mut with_heads();
    let take_over = TierTask::Takeover { view: tier.view(), is_dry_run: false };
    let mut objects = tier.store.objects.take();
    assert_eq!(tier.run(take_over.clone()).unwrap_err().kind, TierErrorKind::NotOwned);
    assert!(tier.store.objects.borrow().is_empty());
    objects.remove("owner");
    tier.store.objects.replace(objects);
    tier.run(take_over).unwrap();
    tier.upload(&[0], true).unwrap();
}

#[test]
fn a_tier_that_has_lost_its_owner_cannot_be_claimed() {
    let tier = &mut with_heads();
    tier.store.objects.borrow_mut().remove("owner");
    assert!(tier.run(TierTask::Claim).unwrap_err().text.contains("holds the tier of a cluster"));
}

#[test]
fn a_full_store_keeps_room_for_heads_and_is_emptied_by_a_trim() {
    let tier = &mut with_heads();
    tier.upload(&[0], true).unwrap();
    let before = tier.names();
    tier.store.capacity.set(Some(tier.store.objects.borrow().len() + 1));
    for _ in 0..5 {
        assert_eq!(tier.upload(&[0], true).unwrap_err().kind, TierErrorKind::Full);
        assert_eq!(tier.names(), before);
        tier.change(ManifestChange::None, false).unwrap();
    }
    tier.logs.clear();
    (0..2).for_each(|_| _ = tier.collect(tier.view()).unwrap());
    tier.upload(&[1], true).unwrap();
}

#[test]
fn a_probe_tells_two_copies_of_a_store_apart() {
    let tier = &mut with_heads();
    for id in [1, 2] {
        let other_copy = tier.store.objects.borrow().clone();
        tier.run(TierTask::Probe { id, writes: true }).unwrap();
        let probed = tier.store.objects.replace(other_copy);
        let refusal = tier.run(TierTask::Probe { id, writes: false }).unwrap_err();
        assert!(refusal.text.contains("must reach the same store"), "{refusal}");
        tier.store.objects.replace(probed);
        tier.run(TierTask::Probe { id, writes: false }).unwrap();
    }
}
