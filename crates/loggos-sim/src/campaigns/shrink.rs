//! Shrinks a failing seed to the smallest run that still fails the same check.
//!
//! Called by `loggos sim --seed S --shrink` and by tests. The caller runs the candidates (in a
//! child process, where a panic ends the process). The result fails the same check as the original,
//! and the number of tries is bounded.

use crate::parts::fault_class::{Fault, FaultSet};
use crate::plan::{Limits, Plan};

/// The maximum number of runs spent on shrinking one seed.
pub(crate) const TRIES_MAX: u64 = 400;
/// The upper bound of the search for the smallest strike and operation counts.
const NUMBER_MAX: u64 = 1 << 14;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shrunk {
    /// The smallest limits with which the seed still fails.
    pub limits: Limits,
    /// The number of runs tried.
    pub tries: u64,
}

/// Shrinks `start`, with which `seed` fails. `fails` runs a candidate, and returns whether it fails
/// in the same check.
pub fn shrink(seed: u64, start: &Limits, fails: &mut dyn FnMut(&Limits) -> bool) -> Shrunk {
    let mut shrinker = Shrinker { limits: start.clone(), tries: 0, fails };
    // Limiting a seed to what it drew usually changes nothing, but with a focus it can.
    let Plan { faults, nodes: nodes_max, clients: clients_max, .. } = Plan::draw(seed, start);
    shrinker.try_limits(Limits { faults, nodes_max, clients_max, ..start.clone() });
    loop {
        let before = shrinker.limits.clone();
        shrinker.lessen_faults();
        shrinker.lessen_number(|limits| &mut limits.strikes_max);
        shrinker.lessen_size(|limits| &mut limits.nodes_max);
        shrinker.lessen_size(|limits| &mut limits.clients_max);
        shrinker.lessen_number(|limits| &mut limits.operations_max);
        if shrinker.limits == before || shrinker.tries >= TRIES_MAX {
            return Shrunk { limits: shrinker.limits, tries: shrinker.tries };
        }
    }
}

struct Shrinker<'a> {
    limits: Limits,
    tries: u64,
    fails: &'a mut dyn FnMut(&Limits) -> bool,
}

impl Shrinker<'_> {
    /// Keeps the candidate if it still fails.
    fn try_limits(&mut self, candidate: Limits) -> bool {
        if self.tries >= TRIES_MAX {
            return false;
        }
        self.tries += 1;
        let fails = (self.fails)(&candidate);
        if fails {
            self.limits = candidate;
        }
        fails
    }

    /// Tries disabling fault classes: first all at once, then in chunks that halve down to one
    /// class.
    fn lessen_faults(&mut self) {
        let mut size = self.limits.faults.iter().count();
        while size > 0 {
            let classes: Vec<Fault> = self.limits.faults.iter().collect();
            for run in classes.chunks(size) {
                let faults = run.iter().fold(self.limits.faults, |set, hit| set.without(*hit));
                if faults != self.limits.faults {
                    self.try_limits(Limits { faults, ..self.limits.clone() });
                }
            }
            size /= 2;
        }
        if self.limits.faults == FaultSet::NONE {
            self.try_limits(Limits { strikes_max: 0, ..self.limits.clone() });
        }
    }

    /// Finds the smallest failing size by linear search.
    fn lessen_size(&mut self, part: impl Fn(&mut Limits) -> &mut usize) {
        for size in 1..*part(&mut self.limits) {
            let mut candidate = self.limits.clone();
            *part(&mut candidate) = size;
            if self.try_limits(candidate) {
                return;
            }
        }
    }

    /// Finds the smallest failing count: doubles it until the run fails (small runs are fast), then
    /// bisects.
    fn lessen_number(&mut self, part: impl Fn(&mut Limits) -> &mut u64) {
        let now = (*part(&mut self.limits)).min(NUMBER_MAX);
        let (mut low, mut number) = (0, 0);
        while number < now {
            if self.try_number(&part, number) {
                break;
            }
            (low, number) = (number + 1, (number * 2).max(1));
        }
        // No value tried below `low` has failed.
        let mut high = *part(&mut self.limits);
        while low < high && high <= NUMBER_MAX {
            let middle = low + (high - low) / 2;
            if self.try_number(&part, middle) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
    }

    fn try_number(&mut self, part: &impl Fn(&mut Limits) -> &mut u64, number: u64) -> bool {
        let mut candidate = self.limits.clone();
        *part(&mut candidate) = number;
        self.try_limits(candidate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_that_fails_only_with_its_own_limits_keeps_them() {
        let start = Limits::default();
        assert_eq!(shrink(1, &start, &mut |limits| *limits == start).limits, start);
    }

    #[test]
    fn shrinks_every_dimension() {
        let seed = (0..1000)
            .find(|seed| {
                let plan = Plan::draw(*seed, &Limits::default());
                let drawn = [Fault::Pause, Fault::PowerCut].iter().all(|hit| plan.faults.has(*hit));
                drawn && plan.nodes == 5 && plan.clients >= 3
            })
            .expect("some seed draws that");
        let start = Limits::default();
        let mut fails = |limits: &Limits| {
            limits.faults.has(Fault::Pause)
                && limits.faults.has(Fault::PowerCut)
                && limits.strikes_max >= 13
                && limits.nodes_max >= 3
                && limits.clients_max >= 2
                && limits.operations_max >= 37
        };
        let shrunk = shrink(seed, &start, &mut fails);
        let faults = FaultSet::NONE.with(Fault::Pause).with(Fault::PowerCut);
        let least = Limits {
            faults,
            strikes_max: 13,
            nodes_max: 3,
            clients_max: 2,
            operations_max: 37,
            ..start
        };
        assert_eq!(shrunk.limits, least);
        assert!(shrunk.tries < TRIES_MAX / 2, "{} tries", shrunk.tries);
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn mutant_is_detected_after_shrinking() {
        use loggos_mutants::Mutant;

        use crate::run::run;

        let limits = Limits { mutant: Some(Mutant::BallotReusedAfterRestart), ..Limits::default() };
        let check = |limits: &Limits, seed| {
            run(seed, limits).violation.map(|finding| finding.violation.check)
        };
        // Seed 2 shows it only late, after a thousand operations.
        let found = (3..200).find_map(|seed| Some((seed, check(&limits, seed)?)));
        let (seed, first) = found.expect("the bug is found");
        let shrunk = shrink(seed, &limits, &mut |candidate| check(candidate, seed) == Some(first));
        assert_eq!(check(&shrunk.limits, seed), Some(first));
        let classes = shrunk.limits.faults.iter().count();
        assert!(classes <= 2, "{:?}", shrunk.limits);
        assert!(shrunk.limits.operations_max < 50, "{:?}", shrunk.limits);
    }
}
