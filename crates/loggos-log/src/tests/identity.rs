//! The directory's identity and the cluster's founding each survive damage to one of their two
//! copies.

use loggos_base::rng::Rng;
use loggos_base::{ClusterId, Founding};
use loggos_io::Storage;
use loggos_testkit::disk::{OpFault, OpKind, Region};

use super::damage::{all_bytes, filled_with};
use super::fixture::{Fixture, options};
use crate::{DataDir, Identity, IdentityError};

fn filled() -> Fixture {
    filled_with(1, options())
}

/// A closed log in the directory of a founded cluster, and the directory's identity.
fn founded() -> (Fixture, Identity) {
    let mut fixture = filled();
    let identity = DataDir::load(&mut fixture.disk).unwrap();
    let members = vec![(identity.node, identity.incarnation)];
    DataDir::adopt(&mut fixture.disk, &Founding { cluster: ClusterId(9), members }).unwrap();
    let identity = DataDir::load(&mut fixture.disk).unwrap();
    assert!(identity.founding.is_some());
    (fixture, identity)
}

#[test]
fn one_damaged_identity_copy_is_repaired() {
    for seed in 0..50 {
        let (mut fixture, identity) = founded();
        // Run twice: after a repair, damage to either copy must be survivable again.
        for seed in [seed, seed + 100] {
            let flipped = fixture.disk.flip_bit(Region::Identity, &mut Rng::new(seed)).unwrap();
            let report = fixture.inspect();
            let mended: Vec<_> = report.mended_at_start.iter().map(|copy| &copy.file).collect();
            assert_eq!((report.damage.len(), mended), (0, vec![&flipped.file]));
            assert_eq!(DataDir::load(&mut fixture.disk).unwrap(), identity, "{flipped:?}");
            assert_eq!(DataDir::open(&mut fixture.disk).unwrap(), identity, "{flipped:?}");
            assert_eq!(fixture.inspect().mended_at_start, [], "it is written again");
            fixture.disk.power_loss(&mut Rng::new(seed));
            assert_eq!(fixture.inspect().mended_at_start, [], "and durable");
        }
    }
}

#[test]
fn interrupted_identity_repair_loses_nothing() {
    for seed in 0..20 {
        for kind in [OpKind::Read, OpKind::Write, OpKind::Flush, OpKind::Name] {
            for skip in 0..10 {
                let (mut fixture, identity) = founded();
                fixture.disk.flip_bit(Region::Identity, &mut Rng::new(seed)).unwrap();
                fixture.disk.inject(kind, skip, OpFault::Error);
                let opened = DataDir::open(&mut fixture.disk);
                let is_cut = matches!(opened, Err(IdentityError::Io { .. }));
                assert!(is_cut || opened.is_ok(), "{kind:?} {skip}: {opened:?}");
                fixture.disk.forget_injected();
                fixture.disk.power_loss(&mut Rng::new(seed * 10 + u64::from(skip)));
                assert_eq!(DataDir::open(&mut fixture.disk).unwrap(), identity, "{kind:?} {skip}");
            }
        }
    }
}

#[test]
fn two_damaged_identity_copies_are_refused() {
    for names in [["identity.toml", "identity.copy.toml"], ["founding.toml", "founding.copy.toml"]]
    {
        let (mut fixture, _) = founded();
        names.iter().for_each(|name| fixture.disk.flip_at(name, 100, 0));
        let before = all_bytes(&fixture);
        let error = DataDir::open(&mut fixture.disk).unwrap_err();
        let is_damage =
            matches!(error, IdentityError::Damaged(_) | IdentityError::FoundingDamaged(_));
        let why = error.to_string();
        assert!(is_damage && names.iter().all(|name| why.contains(name)), "{why}");
        assert_eq!(fixture.inspect().damage[0].file, "identity.toml");
        assert!(all_bytes(&fixture) == before, "a refusal changes nothing");
    }
}

#[test]
fn interrupted_founding_is_whole_or_absent() {
    let (mut whole, mut absent) = (0, 0);
    for seed in 0..20 {
        for kind in [OpKind::Write, OpKind::Flush, OpKind::Name] {
            for skip in 0..5 {
                let mut fixture = filled();
                let blank = DataDir::load(&mut fixture.disk).unwrap();
                let members = vec![(blank.node, blank.incarnation)];
                let founding = Founding { cluster: ClusterId(9), members };
                fixture.disk.inject(kind, skip, OpFault::Error);
                let adopted = DataDir::adopt(&mut fixture.disk, &founding).is_ok();
                fixture.disk.forget_injected();
                fixture.disk.power_loss(&mut Rng::new(seed * 10 + u64::from(skip)));
                let found = DataDir::open(&mut fixture.disk).unwrap().founding;
                assert!(found.is_some() || !adopted, "{kind:?} {skip}: it was durable");
                assert!(found.as_ref().is_none_or(|found| *found == founding));
                (whole, absent) =
                    (whole + u32::from(found.is_some()), absent + u32::from(found.is_none()));
            }
        }
    }
    assert!(whole > 50 && absent > 50, "{whole} whole, {absent} absent");
}

#[test]
fn founding_is_written_once_there_is_room() {
    let mut fixture = filled();
    let identity = DataDir::load(&mut fixture.disk).unwrap();
    let members = vec![(identity.node, identity.incarnation)];
    let founding = Founding { cluster: ClusterId(9), members };
    let used = fixture.disk.used_bytes();
    fixture.disk.set_capacity(used);
    for _ in 0..2 {
        let error = DataDir::adopt(&mut fixture.disk, &founding).unwrap_err();
        assert!(error.is_shortage(), "{error}");
        assert_eq!(DataDir::load(&mut fixture.disk).unwrap().founding, None);
    }
    fixture.disk.set_capacity(u64::MAX);
    DataDir::adopt(&mut fixture.disk, &founding).unwrap();
    assert_eq!(DataDir::load(&mut fixture.disk).unwrap().founding, Some(founding));
}

#[test]
fn missing_identity_copy_is_repaired() {
    let (mut fixture, identity) = founded();
    for name in ["identity.toml", "identity.copy.toml", "founding.toml", "founding.copy.toml"] {
        fixture.disk.remove(name).unwrap();
        assert_eq!(fixture.inspect().mended_at_start[0].file, name);
        assert_eq!(DataDir::open(&mut fixture.disk).unwrap(), identity);
        assert_eq!(fixture.inspect().mended_at_start, []);
    }
    fixture.disk.remove("identity.toml").unwrap();
    fixture.disk.remove("identity.copy.toml").unwrap();
    assert!(matches!(DataDir::load(&mut fixture.disk), Err(IdentityError::Unformatted)));
    assert_eq!(fixture.inspect().damage[0].file, "identity.toml");
}

#[test]
fn full_disk_does_not_refuse_a_damaged_copy() {
    let (mut fixture, identity) = founded();
    fixture.disk.flip_bit(Region::Identity, &mut Rng::new(1)).unwrap();
    let used = fixture.disk.used_bytes();
    fixture.disk.set_capacity(used);
    assert_eq!(DataDir::open(&mut fixture.disk).unwrap(), identity);
    assert_eq!(fixture.inspect().mended_at_start.len(), 1, "the next start tries again");
    fixture.disk.set_capacity(u64::MAX);
    assert_eq!(DataDir::open(&mut fixture.disk).unwrap(), identity);
    assert_eq!(fixture.inspect().mended_at_start, []);
}
