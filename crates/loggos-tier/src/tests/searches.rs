//! A search for garbage: its cost, the sizes that it reports, and the objects that it spares.

use super::{Fixture, tiny};
use crate::TierLimits;

fn with_history(uploads: usize) -> Fixture {
    let mut tier = Fixture::new(TierLimits { cache_bytes: 16 << 20, ..tiny() });
    (0..uploads).for_each(|_| tier.upload(&[0, 0, 1, 2], true).unwrap());
    tier.collect(tier.view()).unwrap();
    tier
}

fn reads_of_search(tier: &mut Fixture) -> u64 {
    let before = tier.worker.counters().gets;
    tier.collect(tier.view()).unwrap();
    tier.worker.counters().gets - before
}

#[test]
fn a_search_reads_only_the_indexes_that_have_changed() {
    let (short, long) = (&mut with_history(20), &mut with_history(200));
    assert_eq!(reads_of_search(short), reads_of_search(long));
    long.logs.get_mut(&0).unwrap().start = 4;
    let after_trim = reads_of_search(long);
    long.restart();
    assert!(after_trim * 5 < reads_of_search(long), "{after_trim}");
}

#[test]
fn searches_find_damage_in_an_index_that_they_have_read_before() {
    let mut indexes = with_history(8).names();
    indexes.retain(|name| name.ends_with(".index"));
    for name in &indexes {
        let tier = &mut with_history(8);
        tier.store.objects.borrow_mut().insert(name.clone(), "damaged".into());
        assert!(indexes.iter().any(|_| tier.collect(tier.view()).is_err()), "{name}");

        let tier = &mut with_history(8);
        tier.store.objects.borrow_mut().remove(name);
        tier.collect(tier.view()).unwrap_err();
    }
}

#[test]
fn a_search_reports_the_stored_bytes_and_a_single_deleted_record() {
    let tier = &mut with_history(30);
    let found = tier.collect(tier.view()).unwrap();
    let size = |name: &String| tier.store.objects.borrow()[name].len() as u64;
    assert_eq!((found.stored_bytes, found.dead_bytes), (tier.names().iter().map(size).sum(), 0));
    tier.logs.get_mut(&2).unwrap().start = 1;
    assert!((1..30).contains(&tier.collect(tier.view()).unwrap().dead_bytes));
}

#[test]
fn a_search_reports_a_truncated_object_even_if_most_of_it_is_dead() {
    let tier = &mut Fixture::new(TierLimits::default());
    tier.upload(&Vec::from_iter(0..50), true).unwrap();
    let name = tier.names().remove(1);
    let intact = tier.store.objects.borrow()[&name].clone();
    for (first_log, size) in
        [(0, 0), (0, intact.len() - 1), (49, intact.len() / 3), (49, intact.len())]
    {
        tier.logs.retain(|log, _| *log >= first_log);
        tier.store.objects.borrow_mut().insert(name.clone(), intact.slice(..size));
        let truncation = tier.collect(tier.view()).unwrap().truncation;
        assert_eq!(truncation.is_some_and(|text| text.contains(&name)), size < intact.len());
    }
}

/// A garbage search detects deleted blocks by comparing an object's stored size with a size that it
/// computes by compressing the footer again. If a new version of LZ4 compresses footers
/// differently, the objects of earlier releases may seem to hold deleted records.
#[test]
fn the_size_of_a_footer_is_stable() {
    let tier = &mut Fixture::new(TierLimits::default());
    tier.upload(&Vec::from_iter(0..500), true).unwrap();
    let object = &tier.store.objects.borrow()[&tier.names()[1]];
    assert_eq!(crate::format::object::footer_bytes(object), Some(5770));
}

#[test]
fn a_search_spares_an_upload_that_is_newer_than_its_view() {
    let tier = &mut with_history(1);
    let view = tier.view();
    tier.upload(&[0], true).unwrap();
    assert_eq!(tier.collect(view).unwrap().garbage, []);
    tier.restart();
    assert_eq!(tier.read_all(), Ok(()));
}

#[cfg(feature = "mutants")]
#[test]
fn undecided_upload_deleted_is_caught() {
    use loggos_mutants::{Mutant, is_caught};
    let test = a_search_spares_an_upload_that_is_newer_than_its_view;
    assert!(is_caught(Mutant::UndecidedUploadDeleted, test));
}
