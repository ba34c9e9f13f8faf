//! The time of day according to a quorum's clocks.
//!
//! Owned by [`super::links::Peers`]. Each member reports its time of day with its keepalives, so
//! that one host whose clock jumps neither misdates records nor decides how old they are.
//! `upkeep/time_of_day.rs` deals with a majority whose clocks jump.
//!
//! The quorum's time of day is the lowest among the members of the accept quorum whose clocks are
//! highest: no minority can advance it, and none can hold it back.

use std::time::Duration;

use loggos_base::{Instant, NodeId};

/// A report that is older than this does not count: the member's clock may have been set since.
const REPORT_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
struct Report {
    node: NodeId,
    time_of_day_ms: u64,
    heard_at: Instant,
}

/// The latest reports of the other members.
#[derive(Debug, Default)]
pub(crate) struct MemberClocks {
    reports: Vec<Report>,
}

impl MemberClocks {
    /// Called when a member reports its time of day.
    pub(crate) fn record(&mut self, now: Instant, node: NodeId, time_of_day_ms: u64) {
        self.reports.retain(|report| report.node != node);
        self.reports.push(Report { node, time_of_day_ms, heard_at: now });
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.reports.retain(|report| is_member(report.node));
    }

    /// The time of day according to a quorum of clocks. `own_ms` is this node's clock. Returns
    /// `None` if too few members have reported recently.
    pub(crate) fn quorum_ms(&self, now: Instant, own_ms: u64, quorum: usize) -> Option<u64> {
        let age = |report: &Report| now.since(report.heard_at);
        let recent = self.reports.iter().filter(|report| age(report) <= REPORT_AGE_MAX);
        let present = recent
            .map(|report| report.time_of_day_ms.saturating_add(age(report).as_millis() as u64));
        // This runs for every batch. With few members, counting is cheaper than sorting a `Vec`.
        let clocks = present.chain([own_ms]);
        let reached_by = |time_ms: u64| clocks.clone().filter(|clock| *clock >= time_ms).count();
        clocks.clone().filter(|clock| reached_by(*clock) >= quorum).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    fn clocks(of_others: &[u64]) -> MemberClocks {
        let mut clocks = MemberClocks::default();
        for (node, time_of_day_ms) in (2..).map(NodeId).zip(of_others) {
            clocks.record(Instant(0), node, *time_of_day_ms);
        }
        clocks
    }

    #[test]
    fn one_clock_decides_nothing() {
        let (now, right) = (Instant(0), 100 * DAY_MS);
        for wrong in [right + 9 * DAY_MS, right - 9 * DAY_MS] {
            // The wrong clock may be this node's or a peer's.
            assert_eq!(clocks(&[right, right]).quorum_ms(now, wrong, 2), Some(right));
            assert_eq!(clocks(&[right, wrong]).quorum_ms(now, right, 2), Some(right));
            let five = clocks(&[right, wrong, right, wrong]);
            assert_eq!(five.quorum_ms(now, right, 3), Some(right));
        }
    }

    #[test]
    fn reports_advance_and_expire() {
        let clocks = clocks(&[50_000]);
        let at = |s| Instant(0) + Duration::from_secs(s);
        assert_eq!(clocks.quorum_ms(at(10), 900_000, 2), Some(60_000));
        assert_eq!(clocks.quorum_ms(at(31), 900_000, 2), None);
        assert_eq!(MemberClocks::default().quorum_ms(at(0), 7, 1), Some(7));
    }
}
