//! Searches for the knee (`bench --ramp`), the rate at which a cluster stops keeping up. Pure: it
//! proposes rates and is given their results.
//!
//! The rate doubles until the cluster fails to sustain it twice, since a single stall on a busy
//! host proves nothing. The search then bisects at the geometric mean of the highest sustained rate
//! and the lowest failed one, until they are within [`RESOLUTION`]. If the first rate is already
//! too high, the search starts by halving it.

use serde::Serialize;

use super::report::PACE_KEPT_MIN;

pub(crate) const STEPS_MAX: usize = 40;
/// The search stops once its upper and lower bounds are within this ratio.
pub(crate) const RESOLUTION: f64 = 1.05;
/// The default p99 limit, as a multiple of the lowest p99 of any step.
pub(crate) const P99_RATIO_MAX: f64 = 10.0;
/// The tolerated fraction of scheduled operations that are never sent, which allows for a stall at
/// the very end. A higher fraction means that the backlog has outgrown the in-flight limit.
pub const UNSENT_PART_MAX: f64 = 0.001;
/// The factor by which the rate grows until one is too high.
const GROWTH: f64 = 2.0;
/// The search gives up if even the starting rate divided by this factor is too high.
const DROP_MAX: f64 = 64.0;
/// The number of failed runs after which a rate counts as too high.
const TRIES: usize = 2;
/// The search does not go down to rates with fewer samples, whose p99 would pass only by luck.
const SAMPLES_MIN: u64 = 300;

/// The result of a run at one rate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Found {
    /// Operations acknowledged a second.
    pub answered_per_s: f64,
    /// Operations of the measured phase acknowledged.
    pub ok: u64,
    /// Operations scheduled in the measured phase, regardless of outcome.
    pub due: u64,
    /// Scheduled operations that were never sent. The latencies omit them, and replies to warm-up
    /// operations can mask them in `answered_per_s`.
    pub unsent: u64,
    /// 99th percentile in microseconds.
    pub p99_us: f64,
}

/// Why a rate is too high.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    /// Less than [`PACE_KEPT_MIN`] of the offered rate was acknowledged.
    Rate,
    /// More than [`UNSENT_PART_MAX`] of the operations were never sent.
    Unsent,
    /// The p99 was over the limit.
    P99,
}

/// The search for the highest sustainable rate.
#[derive(Clone, Debug)]
pub struct Ramp {
    p99_us_max: Option<f64>,
    start: f64,
    next: f64,
    /// The highest sustained rate, and (in `missed`) the lowest failed one.
    kept: Option<f64>,
    missed: Option<f64>,
    p99_us_least: f64,
    /// The number of failed runs at the rate `next`.
    tries: usize,
    /// The p99 was too high, and half the rate would give fewer than [`SAMPLES_MIN`] samples.
    is_too_sparse: bool,
    steps: usize,
}

impl Ramp {
    /// Starts a search at `start_per_s` operations per second, with an optional p99 limit.
    ///
    /// # Panics
    /// When the rate is not above 0.
    pub fn new(start_per_s: f64, p99_us_max: Option<f64>) -> Ramp {
        assert!(start_per_s > 0.0, "the workload's rate is validated");
        Ramp {
            p99_us_max,
            start: start_per_s,
            next: start_per_s,
            kept: None,
            missed: None,
            p99_us_least: f64::INFINITY,
            tries: 0,
            is_too_sparse: false,
            steps: 0,
        }
    }

    /// The next rate to offer in operations per second, or `None` if the search is over.
    pub fn next_rate(&self) -> Option<f64> {
        let told = matches!((self.kept, self.missed), (Some(kept), Some(missed))
            if missed / kept <= RESOLUTION);
        let hopeless =
            self.kept.is_none() && (self.next * DROP_MAX < self.start || self.is_too_sparse);
        (self.steps < STEPS_MAX && !told && !hopeless).then_some(self.next)
    }

    /// The current p99 limit in microseconds.
    pub fn p99_us_max(&self) -> f64 {
        self.p99_us_max.unwrap_or(P99_RATIO_MAX * self.p99_us_least)
    }

    /// Records the result of a run at [`Ramp::next_rate`]. Returns the limit it exceeded, if any.
    pub fn found(&mut self, found: &Found) -> Option<Limit> {
        self.steps += 1;
        if found.ok > 0 {
            self.p99_us_least = self.p99_us_least.min(found.p99_us);
        }
        let limit = if found.ok == 0 || found.answered_per_s < PACE_KEPT_MIN * self.next {
            Some(Limit::Rate)
        } else if found.unsent as f64 > UNSENT_PART_MAX * found.due as f64 {
            Some(Limit::Unsent)
        } else {
            (found.p99_us > self.p99_us_max()).then_some(Limit::P99)
        };
        if limit.is_none() {
            self.kept = Some(self.next);
        } else {
            self.tries += 1;
            if self.tries < TRIES {
                return limit;
            }
            self.missed = Some(self.next);
            self.is_too_sparse = limit == Some(Limit::P99) && found.due < 2 * SAMPLES_MIN;
        }
        self.tries = 0;
        self.next = match (self.kept, self.missed) {
            (Some(kept), Some(missed)) => (kept * missed).sqrt(),
            (Some(kept), None) => kept * GROWTH,
            (None, Some(missed)) => missed / GROWTH,
            (None, None) => unreachable!("the rate was kept up with or missed"),
        };
        limit
    }

    /// The highest sustained rate, if any.
    pub fn knee_per_s(&self) -> Option<f64> {
        self.kept
    }

    /// Whether some rate proved too high. If not, the search ended before reaching the knee.
    pub fn is_bounded(&self) -> bool {
        self.missed.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Models a cluster that sustains up to `capacity` operations per second with a p99 of 1 ms.
    fn at(rate: f64, capacity: f64) -> Found {
        let answered_per_s = rate.min(capacity);
        let p99_us = if rate <= capacity { 1_000.0 } else { 500_000.0 };
        Found { answered_per_s, ok: 100, due: 100, unsent: 0, p99_us }
    }

    fn search(ramp: &mut Ramp, capacity: f64) -> usize {
        let mut steps = 0;
        while let Some(rate) = ramp.next_rate() {
            ramp.found(&at(rate, capacity));
            steps += 1;
        }
        steps
    }

    #[test]
    fn the_knee_is_found_within_its_resolution_from_below_and_from_above() {
        for capacity in [900.0, 12_345.0, 280_000.0, 999_999.0] {
            for start in [1_000.0, 50_000.0] {
                let mut ramp = Ramp::new(start, None);
                let steps = search(&mut ramp, capacity);
                let knee = ramp.knee_per_s().unwrap();
                assert!(ramp.is_bounded() && steps < STEPS_MAX, "{start} {capacity} {steps}");
                // The knee may exceed the capacity by the tolerated shortfall.
                assert!(knee <= capacity / PACE_KEPT_MIN, "{start} {capacity} {knee}");
                assert!(knee >= capacity / RESOLUTION, "{start} {capacity} {knee}");
            }
        }
    }

    #[test]
    fn a_long_p99_is_a_knee_too() {
        let mut ramp = Ramp::new(1_000.0, Some(2_000.0));
        let kept = Found { p99_us: 1_999.0, ..at(1_000.0, 1e9) };
        assert_eq!(ramp.found(&kept), None);
        let slow = Found { p99_us: 2_001.0, ..at(2_000.0, 1e9) };
        assert_eq!(ramp.found(&slow), Some(Limit::P99));
        assert_eq!(ramp.next_rate(), Some(2_000.0), "once more");
        assert_eq!(ramp.found(&slow), Some(Limit::P99));
        assert!((ramp.next_rate().unwrap() - 2_000_000f64.sqrt()).abs() < 1e-6);
        // The default limit is derived from the best step's p99.
        let mut ramp = Ramp::new(1_000.0, None);
        ramp.found(&kept);
        assert_eq!(ramp.p99_us_max(), 19_990.0);
        let slow = Found { p99_us: 20_000.0, ..slow };
        assert_eq!(ramp.found(&slow), Some(Limit::P99));
    }

    #[test]
    fn what_was_never_sent_is_not_kept_up_with() {
        let mut ramp = Ramp::new(1_000.0, None);
        // Rate and latency look fine, but only because of replies to warm-up operations.
        let behind = Found { due: 3_000, ok: 2_970, unsent: 30, ..at(1_000.0, 1e9) };
        assert_eq!(ramp.found(&behind), Some(Limit::Unsent));
        assert_eq!(ramp.found(&behind), Some(Limit::Unsent));
        assert_eq!((ramp.next_rate(), ramp.knee_per_s()), (Some(500.0), None));
        // The few operations left unsent by a final stall are tolerated.
        let stalled = Found { due: 3_000, ok: 2_997, unsent: 3, ..at(500.0, 1e9) };
        assert_eq!(ramp.found(&stalled), None);
        assert_eq!(ramp.knee_per_s(), Some(500.0));
    }

    #[test]
    fn a_rate_with_too_few_samples_is_no_knee() {
        let mut ramp = Ramp::new(1_000.0, Some(10.0));
        while let Some(rate) = ramp.next_rate() {
            let p99_us = if rate < 100.0 { 1.0 } else { 20.0 };
            ramp.found(&Found { due: rate as u64, p99_us, ..at(rate, 1e9) });
        }
        assert_eq!(ramp.knee_per_s(), None);
    }

    #[test]
    fn one_stall_is_no_knee() {
        let mut ramp = Ramp::new(1_000.0, None);
        assert_eq!(ramp.found(&at(1_000.0, 100.0)), Some(Limit::Rate));
        assert_eq!(ramp.next_rate(), Some(1_000.0));
        assert_eq!(ramp.found(&at(1_000.0, 1e9)), None);
        assert_eq!(ramp.next_rate(), Some(2_000.0));
        assert!(!ramp.is_bounded());
    }

    #[test]
    fn the_search_ends_whatever_is_found() {
        let mut ramp = Ramp::new(1_000.0, None);
        assert_eq!(search(&mut ramp, 1e300), STEPS_MAX);
        assert!(!ramp.is_bounded() && ramp.knee_per_s().is_some());
        let mut ramp = Ramp::new(1_000.0, None);
        let nothing = Found { answered_per_s: 0.0, ok: 0, due: 100, unsent: 100, p99_us: 0.0 };
        let mut steps = 0;
        while ramp.next_rate().is_some() {
            assert_eq!(ramp.found(&nothing), Some(Limit::Rate));
            steps += 1;
        }
        assert_eq!(steps, 14, "7 rates, each twice");
        assert_eq!(ramp.knee_per_s(), None);
    }
}
