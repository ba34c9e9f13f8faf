//! Decides which transactions a restore to a time includes.
//!
//! A transaction counts as committed from the time at which its home decided that. Each point lists
//! the decisions and the records of the commits since the previous one.
//!
//! Guarantee: each listed transaction is restored in all of its logs or in none. If a transaction
//! that is not fully listed may have been open at the target time, the result says so.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use loggos_protocol::cut::Written;

use crate::error::BackupError;
use crate::point::Point;
use crate::runs::Run;
use crate::store::Store;

/// How far the clocks of two groups' leaders may differ.
pub(super) const CLOCK_SKEW_MS_MAX: u64 = 10_000;

pub(super) fn identify(written: &Written) -> (u16, u64, u64) {
    (written.home, written.number, written.began_ms)
}

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The records that become gaps: the end of each range, by its log and first position.
    pub withheld: BTreeMap<(u32, u64), u64>,
    /// The end of the included records in each log. Another clock may have dated them too late.
    included_ends: BTreeMap<u32, u64>,
    /// A point that lacks commits which matter.
    pub uninformed_point: Option<usize>,
    /// A point that lacks any of the commits since the previous one.
    pub forgetful_point: Option<usize>,
}

impl Outcomes {
    pub(super) fn withholding(records: &[Written]) -> Outcomes {
        let withheld = records.iter().map(|of| ((of.log, of.first), of.end)).collect();
        Outcomes { withheld, ..Outcomes::default() }
    }

    /// `base` is the last point before `until_ms`, and `later` are the points after it. `short` has
    /// each log whose newer records are not restored, with the first point that is left out for it.
    pub(super) fn read(
        store: &Store,
        (base, later): (Option<&Point>, &[Point]),
        until_ms: u64,
        short: &BTreeMap<u32, usize>,
    ) -> Result<Outcomes, BackupError> {
        if !later.iter().any(|point| point.transactions.are_used) {
            return Ok(Outcomes::default());
        }
        let read = |point: &Point| {
            point.transactions.commits.as_ref().map_or(Ok(Vec::new()), |of| of.read(store))
        };
        let (in_base, mut commits) = (base.map(read).transpose()?.unwrap_or_default(), Vec::new());
        // No point has the records that were trimmed before their log was first saved.
        let mut firsts =
            BTreeMap::from_iter(base.into_iter().flat_map(Point::log_ids).map(|log| (log, 0)));
        for log in later.iter().flat_map(|point| &point.logs) {
            firsts.entry(log.log).or_insert(log.first);
        }
        for point in later {
            let is_left_out = |of: Written| {
                let is_lacking = firsts.get(&of.log).is_none_or(|first| of.first < *first)
                    || short.get(&of.log).is_some_and(|from| *from <= point.number);
                is_lacking && !of.is_decision()
            };
            commits.extend(read(point)?.into_iter().map(|of| (of, is_left_out(of))));
        }
        let (outcomes, needed_from_ms) = Outcomes::select(&in_base, &commits, until_ms);
        let lacks_commits = |point: &Point, from_ms: u64| {
            let forgotten_ms = match &point.transactions.commits {
                Some(commits) => commits.forgotten_ms,
                None => point.transactions.are_used.then_some(point.ended_ms),
            };
            forgotten_ms.is_some_and(|ms| from_ms < ms + CLOCK_SKEW_MS_MAX)
        };
        Ok(Outcomes {
            uninformed_point: later
                .iter()
                .rfind(|of| lacks_commits(of, needed_from_ms))
                .map(|of| of.number),
            forgetful_point: later.iter().rfind(|of| lacks_commits(of, 0)).map(|of| of.number),
            ..outcomes
        })
    }

    /// Each of the `later` ranges comes with whether the restore lacks it. Also returns the time
    /// from which all commits must be known: a withheld transaction may have ended in another group
    /// at any time since it began.
    fn select(in_base: &[Written], later: &[(Written, bool)], until_ms: u64) -> (Outcomes, u64) {
        let in_time = later.iter().filter(|(written, _)| written.ended_ms <= until_ms);
        let mut included = BTreeSet::from_iter(in_time.map(|(written, _)| identify(written)));
        for (written, _) in later.iter().filter(|(_, is_lacking)| *is_lacking) {
            included.remove(&identify(written));
        }
        // The base has these whole, even if a group has only learnt of the commit afterwards.
        included.extend(in_base.iter().map(identify));
        let (mut outcomes, mut needed_from_ms) = (Outcomes::default(), until_ms);
        for (written, _) in later.iter().filter(|(of, _)| !of.is_decision()) {
            if included.contains(&identify(written)) {
                let end = outcomes.included_ends.entry(written.log).or_default();
                *end = written.end.max(*end);
            } else {
                outcomes.withheld.insert((written.log, written.first), written.end);
                needed_from_ms = needed_from_ms.min(written.began_ms);
            }
        }
        (outcomes, needed_from_ms)
    }

    /// Whether the run is needed to reach the end of an included transaction.
    pub(super) fn needs(&self, run: &Run) -> bool {
        self.included_ends.get(&run.log).is_some_and(|end| run.first < *end)
    }

    /// The first withheld positions of the log from `position` on.
    fn next_withheld(&self, log: u32, position: u64) -> Option<Range<u64>> {
        let around = self.withheld.range((log, 0)..=(log, position)).next_back();
        let after = self.withheld.range((log, position)..=(log, u64::MAX));
        let ((_, first), end) =
            around.into_iter().chain(after).find(|(_, end)| position < **end)?;
        Some(position.max(*first)..*end)
    }

    /// Passes the run to `take`, with gaps in place of its withheld records.
    pub(super) fn withhold(
        &self,
        mut run: Run,
        take: &mut impl FnMut(Run) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        while let Some(withheld) = self.next_withheld(run.log, run.first)
            && withheld.start < run.end()
        {
            if run.first < withheld.start {
                let mut before = run.clone();
                before.truncate(withheld.start);
                take(before)?;
            }
            let end = withheld.end.min(run.end());
            take(run.aborted(withheld.start..end))?;
            if end == run.end() {
                return Ok(());
            }
            run.skip_to(end);
        }
        take(run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One record of the transaction `number`, at the position of the same number.
    fn written(number: u64, log: u32, ended_ms: u64) -> Written {
        let (began_ms, first, end) = (10 * number, number, number + 1);
        Written { home: 0, number, began_ms, ended_ms, log, first, end }
    }

    #[test]
    fn transaction_is_included_by_its_first_commit_unless_a_log_lacks_it() {
        let later = [
            (written(1, 0, 200), false),
            (written(2, 0, 100), false),
            (written(2, 1, 200), false),
            (written(3, 0, 101), false),
            (written(3, 1, 200), false),
            (written(4, 0, 90), false),
            (written(4, 2, 90), true),
        ];
        let (outcomes, needed_from_ms) = Outcomes::select(&[written(1, 1, 50)], &later, 100);
        assert_eq!(Vec::from_iter(outcomes.withheld.into_keys()), [(0, 3), (0, 4), (1, 3), (2, 4)]);
        assert_eq!(outcomes.included_ends, BTreeMap::from([(0, 3), (1, 3)]));
        assert_eq!(needed_from_ms, 30);
    }

    #[test]
    fn withheld_records_become_gaps_within_their_run() {
        let withheld = [((7, 8), 11), ((7, 13), 15), ((7, 19), 25), ((8, 16), 17)].into();
        let (mut block, mut parts) = (Vec::new(), Vec::new());
        (0..10).for_each(|_| loggos_protocol::push_record(&mut block, b"x"));
        let run = Run { timestamp_ms: 1, log: 7, first: 10, records: 10, block: block.into() };
        let mut take = |part: Run| {
            parts.push((part.end(), part.is_aborted()));
            Ok(())
        };
        Outcomes { withheld, ..Outcomes::default() }.withhold(run, &mut take).unwrap();
        assert_eq!(parts, [(11, true), (13, false), (15, true), (19, false), (20, true)]);
    }
}
