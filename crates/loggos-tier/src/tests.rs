//! Tests of the worker's jobs.

mod fixture;
mod forks;
mod rebuilds;
mod rewrites;
mod searches;

use std::time::Duration;

use bytes::Bytes;
use loggos_base::ClusterId;
use loggos_base::rng::Rng;
use loggos_io::tier::{TierErrorKind, TierOutput, TierTask};

use crate::TierLimits;
use crate::format::object::read_footer;
use crate::manifest::Root;
use fixture::Fixture;

fn tiny() -> TierLimits {
    TierLimits {
        object_bytes: 100,
        page_entries: 4,
        merge_width: 3,
        merged_entries_max: 20,
        cache_bytes: 20_000,
        ..TierLimits::default()
    }
}

#[test]
fn retained_records_survive_merges_trims_and_stale_collections() {
    for seed in 0..10 {
        let (rng, tier) = (&mut Rng::new(seed), &mut Fixture::new(tiny()));
        let mut views = Vec::new();
        for step in 0..60 {
            let mut logs = Vec::from_iter((0..=rng.below(6)).map(|_| rng.below(4) as u32));
            logs.sort_unstable();
            tier.upload(&logs, rng.below(5) > 0).unwrap();
            if let Some(kept) = tier.logs.get_mut(&(rng.below(12) as u32)) {
                kept.start = kept.end.min(kept.start + rng.below(40));
            }
            views.push(tier.view());
            if let Err(error) =
                tier.collect(views[step - rng.below(4).min(step as u64) as usize].clone())
            {
                assert_eq!(error.kind, TierErrorKind::Missing, "an old view's index may be gone");
            }
            if step % 6 == 5 {
                tier.restart();
                assert_eq!(tier.read_all(), Ok(()), "seed {seed}, step {step}");
                assert!(tier.worker.counters().cache_bytes <= 20_000);
            }
        }
        tier.logs.clear();
        (0..2).for_each(|_| _ = tier.collect(tier.view()).unwrap());
        assert_eq!((tier.names(), tier.root.len()), (vec![], 0), "seed {seed}");
    }
}

#[test]
fn the_objects_of_an_upload_start_at_even_intervals() {
    let tier = &mut Fixture::new(TierLimits { object_bytes: 1, ..tiny() });
    tier.upload(&[0, 1, 2, 3], true).unwrap();
    assert_eq!(tier.store.pauses.take(), []);
    tier.spread = Duration::from_millis(300);
    // This upload has three objects of equal size, so each gets a third of the 300 ms spread. No
    // pause follows the last one, which leaves two pauses of 100 ms.
    tier.upload(&[0, 2, 4], true).unwrap();
    assert_eq!(tier.store.pauses.take(), [Duration::from_millis(100); 2]);
    assert_eq!(tier.read_all(), Ok(()));
}

#[test]
fn the_root_and_the_indexes_stay_small() {
    let tier = &mut Fixture::new(TierLimits { page_entries: 64, ..tiny() });
    let mut largest = Vec::new();
    for upload in 1..=729 {
        tier.upload(&[0, 2, 4], true).unwrap();
        assert!(Root::decode(&tier.root).unwrap().0.len() <= 12);
        if upload == 81 || upload == 729 {
            largest.extend(tier.store.objects.borrow().values().map(Bytes::len).max());
        }
    }
    assert!(largest[1] < 2 * largest[0], "{largest:?}");
}

#[test]
fn a_scan_reads_ahead_in_few_requests() {
    let tier = &mut Fixture::new(TierLimits::default());
    tier.upload(&[0; 500], true).unwrap();
    tier.restart();
    tier.read_all().unwrap();
    let counters = tier.worker.counters();
    assert!(counters.gets < 30 && counters.cache_misses <= 4, "{counters:?}");
}

#[test]
fn a_bad_object_is_named_and_never_served() {
    let tier = &mut Fixture::new(tiny());
    (0..2).for_each(|_| tier.upload(&[0, 1], true).unwrap());
    let intact = tier.store.objects.borrow().clone();
    for name in tier.names() {
        let (bytes, object) = (&intact[&name], crate::parse_object_name(&name[11..]).unwrap());
        let used = read_footer(object, bytes).unwrap().last().unwrap().at.bytes().end as usize;
        let flipped = (0..used).map(|at| {
            let mut flipped = bytes.to_vec();
            flipped[at] ^= 1;
            Bytes::from(flipped)
        });
        let truncated = (0..used).map(|size| bytes.slice(..size));
        let others = intact.values().filter(|other| *other != bytes).cloned();
        for bad in flipped.chain(truncated).chain(others).map(Some).chain([None]) {
            tier.restart();
            tier.store.objects.borrow_mut().remove(&name);
            tier.store.objects.borrow_mut().extend(bad.map(|bad| (name.clone(), bad)));
            let error = tier.read_all().unwrap_err();
            assert!(error.text.starts_with(&format!("s3://bucket/{name} is ")), "{error}");
            assert_eq!(tier.collect(tier.view()).is_err(), object.part == 0);
            tier.store.objects.borrow_mut().insert(name.clone(), bytes.clone());
            assert_eq!(tier.read_all(), Ok(()), "a failure is not cached, and nothing was deleted");
        }
    }
}

#[test]
fn verification_bypasses_the_cache() {
    let tier = &mut Fixture::new(tiny());
    tier.upload(&[0], true).unwrap();
    tier.read_all().unwrap();
    tier.run(TierTask::Verify { range: tier.range(0, 0), clears_cache: true }).unwrap();
    for name in tier.names().iter().rev() {
        tier.store.objects.borrow_mut().remove(name);
        let verify = TierTask::Verify { range: tier.range(0, 1), clears_cache: true };
        let Ok(TierOutput::Verified(verified)) = tier.run(verify) else { panic!() };
        assert!(verified.problems[0].ends_with(&format!("1 to 2: s3://bucket/{name} is missing")));
    }
}

#[test]
fn the_verifications_of_small_logs_share_requests() {
    let (tier, logs) = (&mut Fixture::new(TierLimits::default()), Vec::from_iter(0..5000));
    (0..3).for_each(|_| tier.upload(&logs, true).unwrap());
    let before = tier.worker.counters().gets;
    for log in logs {
        for from in [0, 3, 6] {
            let clears_cache = (log, from) == (0, 0);
            let verify = TierTask::Verify { range: tier.range(log, from), clears_cache };
            let Ok(TierOutput::Verified(verified)) = tier.run(verify) else { panic!() };
            assert_eq!((verified.records, verified.problems), (3, Vec::new()));
        }
    }
    let requests = tier.worker.counters().gets - before;
    assert!(requests < 150, "{requests} requests for 15,000 blocks");
}

#[test]
fn reads_share_requests_only_if_they_are_of_several_logs() {
    let (tier, logs) = (&mut Fixture::new(TierLimits::default()), Vec::from_iter(0..2000));
    (0..3).for_each(|_| tier.upload(&logs, true).unwrap());
    tier.restart();
    let single = &mut tier.copy();
    tier.read_all().unwrap();
    let requests = tier.worker.counters().gets;
    assert!(requests < 60, "{requests} requests for 6,000 blocks");

    single.logs.retain(|log, _| *log == 7);
    single.read_all().unwrap();
    let bytes = single.worker.counters().downloaded_bytes;
    assert!(bytes < 30_000, "{bytes} bytes for three blocks");
}

#[test]
fn a_silent_store_and_a_bad_write_are_errors() {
    let tier = &mut Fixture::new(tiny());
    tier.upload(&[0], true).unwrap();
    tier.store.truncates_writes.set(true);
    assert_eq!(tier.upload(&[0], true).unwrap_err().kind, TierErrorKind::Damaged);
    tier.store.hangs.set(true);
    let error = tier.read_all().unwrap_err();
    assert!(error.text.contains(".index cannot be read: the store has not answered"), "{error}");
}

#[test]
fn objects_count_as_lost_only_in_a_store_that_is_there() {
    let tier = &mut Fixture::new(tiny());
    tier.upload(&[0], true).unwrap();
    let mut objects = tier.store.objects.take();
    assert_eq!(tier.read_all().unwrap_err().kind, TierErrorKind::Unavailable);
    objects.retain(|name, _| !name.ends_with(".index"));
    tier.store.objects.replace(objects);
    assert_eq!(tier.read_all().unwrap_err().kind, TierErrorKind::Missing);
    tier.logs.insert(0, 3..3);
    (0..3).for_each(|_| tier.upload(&[0], true).expect("a trim gets past the lost index"));
    tier.collect(tier.view()).unwrap();
    tier.read_all().unwrap();
}

#[test]
fn another_cluster_can_only_read_until_it_takes_over() {
    let tier = &mut Fixture::new(tiny());
    tier.upload(&[0], true).unwrap();
    tier.cluster = ClusterId(2);
    let errors = [
        tier.run(TierTask::Claim).map(drop),
        tier.run(TierTask::Delete(vec![crate::objects::gap(1)], tier.writer)).map(drop),
        tier.upload(&[0], true),
    ];
    assert_eq!(errors.map(|error| error.unwrap_err().kind), [TierErrorKind::NotOwned; 3]);
    tier.read_all().unwrap();
    tier.run(TierTask::Takeover { view: tier.view(), is_dry_run: false }).unwrap();
    tier.upload(&[0], true).unwrap();
}

#[test]
fn only_the_refused_objects_of_an_upload_are_sent_again() {
    let tier = &mut Fixture::new(TierLimits { object_bytes: 1, ..tiny() });
    tier.restart();
    tier.store.throttled_writes.set(3);
    tier.upload(&[0, 1, 2, 3], true).unwrap();
    assert_eq!((tier.names().len(), tier.worker.counters().puts), (5, 5 + 3));
    assert_eq!(tier.store.pauses.take().len(), 3);
}

#[test]
fn an_upload_fails_if_the_store_changes_meanwhile() {
    for has_heads in [false, true] {
        let tier = &mut Fixture::new(tiny());
        tier.has_heads = has_heads;
        tier.store.loses_owner.set(true);
        assert_eq!(tier.upload(&[0], true).unwrap_err().kind, TierErrorKind::NotOwned);
    }
}
