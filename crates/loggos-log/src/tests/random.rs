//! Random scripts with process crashes, power losses, disk faults and slow disks, compared with the
//! model.

use std::time::Duration;

use loggos_base::limits::SECTOR_SIZE;
use loggos_base::rng::Rng;
use loggos_testkit::disk::{DiskFaults, DiskOptions, Region, TestDisk};
use proptest::prelude::*;

use super::fixture::{Fixture, Step, folder, options};
use super::reading::assert_positions;
use crate::repair::corruption_flag;
use crate::{LogError, LogOptions, LogSync};

/// The number of seeds for the test that damages footers and checkpoints.
const DAMAGE_SEEDS: u64 = 400;

#[derive(Clone, Debug)]
enum Action {
    Do(Step),
    Kill,
    PowerLoss,
}

fn action() -> impl Strategy<Value = Action> {
    let size = prop_oneof![Just(0), 1..200usize, 3900..4100usize, 1..15_800usize];
    prop_oneof![
        8 => size.clone().prop_map(|size| Action::Do(Step::Append(size))),
        2 => size.prop_map(|size| Action::Do(Step::Again(size))),
        1 => Just(Action::Do(Step::Repeat)),
        2 => Just(Action::Do(Step::Promise)),
        3 => (1..5u64).prop_map(|count| Action::Do(Step::Apply(count))),
        6 => (1..6u32).prop_map(|count| Action::Do(Step::Events(count))),
        2 => Just(Action::Do(Step::Drain)),
        1 => (1..60u64).prop_map(|millis| Action::Do(Step::Idle(millis))),
        1 => Just(Action::Kill),
        1 => Just(Action::PowerLoss),
    ]
}

fn faults() -> impl Strategy<Value = DiskFaults> {
    let chance = prop_oneof![3 => Just(0u32), 1 => Just(5_000u32)];
    (chance.clone(), chance.clone(), chance.clone(), chance).prop_map(
        |(write_error, short_write, flush_error, slow_period)| DiskFaults {
            write_error,
            short_write,
            flush_error,
            slow_period,
            ..DiskFaults::NONE
        },
    )
}

fn crash(fixture: &mut Fixture, power: bool, seed: u64) {
    let mut rng = Rng::new(seed);
    fixture.submit();
    if power {
        fixture.power_loss(&mut rng);
    } else {
        fixture.kill(&mut rng);
    }
    // Startup may fail on a failing disk. Then it is repeated.
    for attempt in 0..50 {
        match fixture.recover() {
            Ok(_) => return,
            Err(LogError::Io { .. }) => fixture.kill(&mut rng),
            Err(error) => panic!("attempt {attempt}: {error}"),
        }
        fixture.disk.set_faults(DiskFaults::NONE);
    }
    panic!("a disk without faults can be read");
}

proptest! {
    #[test]
    fn random_crashes_lose_nothing(
        seed in any::<u64>(),
        faults in faults(),
        fsync in any::<bool>(),
        second_write_bytes_min in prop_oneof![Just(0), Just(10_000usize), Just(usize::MAX)],
        fill_write_bytes_max in prop_oneof![Just(0), Just(10_000usize), Just(usize::MAX)],
        actions in proptest::collection::vec(action(), 1..120),
    ) {
        let log_sync = if fsync { LogSync::WriteThenFsync } else { LogSync::Dsync };
        let options = LogOptions {
            log_sync,
            second_write_bytes_min,
            fill_write_bytes_max,
            ..options()
        };
        let mut fixture = Fixture::on(TestDisk::new(seed, DiskOptions::default()), options);
        fixture.disk.set_faults(faults);
        for (index, action) in actions.iter().enumerate() {
            let seed = seed.wrapping_add(index as u64);
            match action {
                Action::Do(step) => fixture.step(*step, u32::MAX),
                Action::Kill => crash(&mut fixture, false, seed),
                Action::PowerLoss => crash(&mut fixture, true, seed),
            }
            if fixture.failure.is_some() {
                crash(&mut fixture, seed % 2 == 0, seed);
            }
        }
        crash(&mut fixture, true, seed);
        fixture.disk.set_faults(DiskFaults::NONE);
        // Everything is applied, so that footers are written, and then read back through them.
        while fixture.apply() {}
        fixture.idle(Duration::from_millis(500), u32::MAX);
        assert_positions(&mut fixture);
        crash(&mut fixture, true, seed);
        assert_positions(&mut fixture);
    }

    #[test]
    fn random_damage_is_refused_or_harmless(
        seed in any::<u64>(),
        region in 0..Region::ALL.len(),
        zeroed in any::<bool>(),
        actions in proptest::collection::vec(action(), 1..60),
    ) {
        let options = LogOptions { verify_at_start: true, ..options() };
        let mut fixture = Fixture::on(TestDisk::new(seed, DiskOptions::default()), options);
        for (index, action) in actions.iter().enumerate() {
            let seed = seed.wrapping_add(index as u64);
            match action {
                Action::Do(step) => fixture.step(*step, u32::MAX),
                Action::Kill => crash(&mut fixture, false, seed),
                Action::PowerLoss => crash(&mut fixture, true, seed),
            }
        }
        // Wait until everything is durable, and a sync entry attests it.
        fixture.idle(Duration::from_millis(500), u32::MAX);
        prop_assert_eq!(fixture.model.durable, fixture.model.appended.len());
        let mut rng = Rng::new(seed);
        fixture.kill(&mut rng);
        let region = Region::ALL[region];
        let damaged = if zeroed {
            fixture.disk.zero_block(region, &mut rng)
        } else {
            fixture.disk.flip_bit(region, &mut rng)
        };
        let Some(damaged) = damaged.filter(|_| region != Region::Identity) else { return Ok(()) };
        // `recover` asserts that an open log has lost nothing, and that inspect agrees.
        match fixture.recover() {
            // A zeroed last entry can pass for a torn write, but a flipped bit cannot.
            Ok(_) if region == Region::Tail => prop_assert!(zeroed),
            Ok(_) => prop_assert!(!matches!(region, Region::Header | Region::Payload)),
            Err(LogError::Corrupt(damage)) => {
                // Damaged blank space looks like a damaged header where the next one would be.
                let header = damage.offset..damage.offset + SECTOR_SIZE as u64;
                let is_next = damage.file == damaged.file && header.contains(&damaged.offset);
                let harmless = match region {
                    Region::Blank => !is_next,
                    region => region == Region::Checkpoint,
                };
                prop_assert!(!harmless, "{}", damage);
            }
            Err(error) => panic!("{error}"),
        }
    }
}

/// Damages data that is derived from the entries, which stay intact: index footers and checkpoints.
/// Returns whether it has written a corruption flag, too.
fn damage_derived_data(fixture: &mut Fixture, rng: &mut Rng) -> bool {
    fixture.disk.flip_bits(Region::Footer, [0, 0, 40, 100][rng.below(4) as usize], rng);
    match rng.below(6) {
        0 => drop(fixture.disk.flip_bit(Region::Checkpoint, rng)),
        1 => drop(fixture.disk.flip_bits(Region::Checkpoint, 100, rng)),
        2 => drop(fixture.disk.lose_checkpoint(rng)),
        3 => drop(fixture.disk.stale_checkpoint(rng)),
        _ => {}
    }
    let flagged = rng.below(8) == 0;
    if flagged {
        corruption_flag::write(&mut fixture.disk, &folder(), &fixture.options, "something", 0)
            .unwrap();
    }
    flagged
}

pub(super) fn drawn_step(rng: &mut Rng) -> Step {
    let size = match rng.below(3) {
        0 => rng.below(200),
        1 => 3900 + rng.below(200),
        _ => rng.below(15_800),
    };
    match rng.below(16) {
        0..6 => Step::Append(size as usize),
        6..8 => Step::Again(size as usize),
        8..10 => Step::Repeat,
        10..13 => Step::Apply(1 + rng.below(5)),
        13..15 => Step::Events(1 + rng.below(8) as u32),
        _ => Step::Idle(1 + rng.below(60)),
    }
}

#[test]
fn damaged_derived_data_loses_nothing() {
    let (mut used, mut refused) = (0, 0);
    for seed in 0..DAMAGE_SEEDS {
        let rng = &mut Rng::new(seed);
        let options = LogOptions { verify_at_start: rng.below(6) == 0, ..options() };
        let disk = DiskOptions { check_overwrites: false, ..DiskOptions::default() };
        let mut fixture = Fixture::on(TestDisk::new(seed, disk), options);
        let mut restarts = 0;
        for _ in 0..5 {
            for _ in 0..8 + rng.below(25) {
                fixture.step(drawn_step(rng), u32::MAX);
            }
            if rng.below(2) == 0 {
                fixture.idle(Duration::from_millis(300), u32::MAX);
            }
            match rng.below(2) {
                0 => fixture.kill(rng),
                _ => fixture.power_loss(rng),
            }
            let flagged = damage_derived_data(&mut fixture, rng);
            let recovered =
                fixture.recover().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(recovered.corruption_flagged, flagged, "seed {seed}");
            // Footers are written again meanwhile.
            fixture.idle(Duration::from_millis(50), u32::MAX);
            assert_eq!(fixture.scrub(), None, "seed {seed}");
            assert_positions(&mut fixture);
            restarts += 1;
        }
        used += fixture.checkpoints_used;
        refused += restarts - fixture.checkpoints_used;
    }
    assert!(used > 100 && refused > 100, "{used} used, {refused} refused");
}
