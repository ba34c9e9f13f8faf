//! Objects that are rewritten without their deleted records.

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::FutureExt;
use loggos_base::GroupId;
use loggos_base::rng::Rng;
use loggos_io::tier::{Inventory, ManifestChange, TierErrorKind, TierOutput, TierTask};

use super::rebuilds::rebuild;
use super::{Fixture, tiny};
use crate::{TierLimits, decode_record_object, find_record_objects, object_name};

fn search(tier: &mut Fixture) -> Inventory {
    let task =
        TierTask::FindGarbage { view: tier.view(), writer: tier.writer, clears_cache: false };
    let TierOutput::Inventory(found) = tier.run(task).unwrap() else { panic!() };
    found
}

fn sweep(tier: &mut Fixture, commits: bool) {
    let sparse = search(tier).sparse.iter().map(|sparse| sparse.object).collect();
    tier.change(ManifestChange::Rewrite(sparse), commits).unwrap();
}

/// The positions that a backup finds in the objects, which must come in order.
fn exported(tier: &Fixture) -> BTreeMap<u32, Range<u64>> {
    let (view, mut logs) = (tier.view(), BTreeMap::new());
    let found = find_record_objects(tier.store.clone(), "", GroupId(0), &view).now_or_never();
    for object in found.unwrap().unwrap() {
        let bytes = &tier.store.objects.borrow()[&object_name(GroupId(0), object)];
        for block in decode_record_object(object.unmarked(), bytes).unwrap() {
            let held = logs.entry(block.log.0).or_insert(block.first.0..block.first.0);
            assert_eq!(std::mem::replace(&mut held.end, block.end().0), block.first.0);
        }
    }
    logs
}

/// Three objects, each with a block of log 0 and one of log 2.
fn shared_objects() -> Fixture {
    let mut tier = Fixture::new(TierLimits::default());
    tier.has_heads = true;
    (0..3).for_each(|_| tier.upload(&[0, 2], true).unwrap());
    tier
}

#[test]
fn a_sweep_leaves_exactly_the_retained_records_among_failures_and_rebuilds() {
    for seed in 0..12 {
        let limits = TierLimits { object_bytes: 300, cache_bytes: 1 << (14 + seed), ..tiny() };
        let (rng, tier) = (&mut Rng::new(seed), &mut Fixture::new(limits));
        for step in 1..=60 {
            tier.has_heads = step > seed * 3;
            let mut logs = Vec::from_iter((0..=rng.below(8)).map(|_| rng.below(4) as u32));
            logs.sort_unstable();
            tier.upload(&logs, rng.below(4) > 0).unwrap();
            if let Some(kept) = tier.logs.get_mut(&(rng.below(6) as u32)) {
                kept.start = kept.end.min(kept.start + rng.below(14));
            }
            if step % 3 == 0 {
                sweep(tier, rng.below(3) > 0);
            }
            if step % 10 == 0 {
                // An earlier leader's deletions take effect only after the rebuild.
                let garbage = search(tier).garbage;
                rebuild(tier).unwrap();
                tier.run(TierTask::Delete(garbage, tier.writer)).unwrap();
                assert_eq!(tier.read_all(), Ok(()), "seed {seed}, step {step}");
            }
        }
        sweep(tier, true);
        assert_eq!(tier.collect(tier.view()).unwrap().sparse.len(), 0, "seed {seed}");
        tier.logs.retain(|_, kept| !kept.is_empty());
        assert_eq!(exported(tier), tier.logs, "seed {seed}");
        tier.restart();
        tier.read_all().unwrap();
    }
}

#[test]
fn a_damaged_object_does_not_hold_up_the_others() {
    let tier = &mut shared_objects();
    tier.logs.remove(&2);
    let name = tier.names().remove(1);
    let intact = tier.store.objects.borrow()[&name].clone();
    tier.store.objects.borrow_mut().insert(name.clone(), vec![0; intact.len()].into());
    sweep(tier, true);
    assert_eq!(tier.collect(tier.view()).unwrap().sparse.len(), 1);
    tier.store.objects.borrow_mut().insert(name, intact).expect("it was kept");
    tier.read_all().unwrap();
}

#[test]
fn a_manifest_from_before_a_rewrite_is_rebuilt_from_the_new_objects() {
    let tier = &mut shared_objects();
    tier.logs.remove(&2);
    let (root, mut indexes) = (tier.root.clone(), tier.store.objects.borrow().clone());
    indexes.retain(|name, _| name.ends_with(".index"));
    sweep(tier, true);
    tier.collect(tier.view()).unwrap();
    tier.store.objects.borrow_mut().extend(indexes);
    tier.root = root;
    assert_eq!(tier.collect(tier.view()).unwrap_err().kind, TierErrorKind::Missing);
    tier.change(ManifestChange::Rebuild { accepts_gaps: false }, true).unwrap();
    tier.collect(tier.view()).unwrap();
    tier.read_all().unwrap();
}
