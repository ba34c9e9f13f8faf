//! The explorations that run with the tests, and checks that they detect mutants.

use super::{Bounds, explore};

#[test]
fn quick_worlds_agree() {
    for (name, bounds) in Bounds::quick() {
        let report = explore(&bounds, &mut |_| {});
        println!("{name}: {report}");
        assert!(report.violation.is_none() && report.complete, "{name}: {report}");
        // Agreement holds trivially if nothing is chosen, so check that most worlds choose values.
        let [one, two] = report.worlds_chosen;
        assert!(one > report.worlds / 2, "{name}: {report}");
        assert!(bounds.slots == 1 || two > report.worlds / 2, "{name}: {report}");
    }
}

#[test]
fn same_bounds_give_same_report() {
    let bounds = Bounds { worlds_max: 20_000, ..Bounds::small() };
    let reports = [0; 2].map(|_| explore(&bounds, &mut |_| {}).to_string());
    assert_eq!(reports[0], reports[1]);
}

#[cfg(feature = "mutants")]
mod mutants {
    use loggos_mutants::{Mutant, hits, plant};

    use super::super::mutants::bounds;
    use super::super::{Bounds, Checks, explore};

    /// Whether the mutant violates agreement itself within its bounds, or trips a core assertion
    /// that protects it. The others violate only a supporting rule.
    fn breaks_agreement(mutant: Mutant) -> bool {
        !matches!(
            mutant,
            Mutant::HoleFillDropped | Mutant::LearnUnchosen | Mutant::TransferToReplicaBehind
        )
    }

    #[test]
    fn explorer_detects_protocol_mutants() {
        let found = Mutant::ALL.iter().filter(|mutant| bounds(**mutant).is_some());
        assert_eq!(found.count(), 21, "so many are in the core and break a rule of it");
        for mutant in Mutant::ALL {
            let Some(bounds) = bounds(*mutant) else { continue };
            for checks in [Checks::All, Checks::Agreement] {
                if checks == Checks::Agreement && !breaks_agreement(*mutant) {
                    continue;
                }
                plant(Some(*mutant));
                let report = explore(&Bounds { checks, ..bounds.clone() }, &mut |_| {});
                let hits = hits();
                plant(None);
                let name = mutant.name();
                println!("{name}, {checks:?}: {hits} hits, {report}\n");
                assert!(hits > 0 && report.violation.is_some(), "{name} survives: {report}");
            }
        }
    }

    #[test]
    fn schedules_are_minimal() {
        plant(Some(Mutant::WatermarkOverOtherBallot));
        let bounds = bounds(Mutant::WatermarkOverOtherBallot).expect("it is found");
        let report = explore(&bounds, &mut |_| {});
        plant(None);
        let schedule = report.violation.expect("it is found").schedule;
        // Two elections (one promise each suffices), two values, one advertised watermark.
        assert!(schedule.len() <= 12, "{} steps: {schedule:#?}", schedule.len());
    }
}
