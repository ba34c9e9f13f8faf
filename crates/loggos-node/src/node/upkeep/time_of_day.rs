//! The time of day that a leader uses to timestamp records and measure their age.
//!
//! It follows the clocks of a majority ([`MemberClocks`]), but not at once when they jump, which
//! shows as a change of their offset from this host's monotonic clock. Until a jump has persisted,
//! the node keeps counting from the time before it:
//!
//! - Records are dated by the new time after a minute. A brief fault therefore leaves no trace, and
//!   a real correction misdates few records.
//! - Retention by age follows a forward jump only after [`NodeOptions::clock_jump_hold`], because a
//!   deletion cannot be undone.
//!
//! A starting node cannot distinguish wrong clocks from a long time without appends. It dates
//! records by the clocks, and treats their distance from the newest record as a jump for retention
//! alone.
//!
//! Every member watches the clocks, so a new leader knows of a jump that it saw as a follower. A
//! member that started after the jump infers it from the logs: [`TimeOfDay::hold_if_overdue`].

use std::time::Duration;

use loggos_base::{Instant, LogId};
use loggos_protocol::ClockStatus;
use loggos_protocol::steady_clock::{DATING_HOLD, STEP_MS_MAX, SteadyClock, offset_of, time_ms_of};
use loggos_state::StateMachine;
use tracing::warn;

use crate::node::peers::member_clocks::MemberClocks;
use crate::node::{NodeIdentity, NodeOptions};

/// How far the clocks may be ahead of the newest record at startup before that counts as a jump.
const START_STEP_MS_MAX: u64 = 5 * 60 * 1000;
/// How often a replica that proposes nothing looks at the clocks.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// Converts `now` to the form that [`SteadyClock`] expects.
fn monotonic(now: Instant) -> Duration {
    now.since(Instant(0))
}

/// The time of day, as one replica judges it.
#[derive(Debug)]
pub(crate) struct TimeOfDay {
    /// This host's clock at the beginning of the turn.
    own_ms: u64,
    dating: SteadyClock,
    ageing: SteadyClock,
    /// The timestamp of the newest record at startup; 0 if there was none.
    newest_at_start_ms: u64,
    /// The pending jump of `ageing` was inferred at startup, not observed.
    is_jump_at_start: bool,
    started: Instant,
    watch_at: Instant,
}

impl TimeOfDay {
    pub(crate) fn new(
        options: &NodeOptions,
        now: Instant,
        own_ms: u64,
        newest_ms: u64,
    ) -> TimeOfDay {
        TimeOfDay::with_hold(options.clock_jump_hold, now, own_ms, newest_ms)
    }

    fn with_hold(
        hold: Duration,
        started: Instant,
        own_ms: u64,
        newest_at_start_ms: u64,
    ) -> TimeOfDay {
        TimeOfDay {
            own_ms,
            dating: SteadyClock::new(hold.min(DATING_HOLD)),
            ageing: SteadyClock::new(hold),
            newest_at_start_ms,
            is_jump_at_start: false,
            started,
            watch_at: Instant::default(),
        }
    }

    /// Records this host's time of day. Call this at the beginning of each turn.
    pub(crate) fn set_own(&mut self, own_ms: u64) {
        self.own_ms = own_ms;
    }

    /// Checks the clocks for jumps every [`WATCH_INTERVAL`]. Call this in each turn.
    pub(crate) fn watch(&mut self, now: Instant, clocks: &MemberClocks, identity: &NodeIdentity) {
        if self.watch_at <= now {
            self.observe(now, clocks, identity.clock_quorum());
        }
    }

    /// Samples the members' clocks. Returns `false` if fewer than `quorum` are known.
    fn observe(&mut self, now: Instant, clocks: &MemberClocks, quorum: usize) -> bool {
        self.watch_at = now + WATCH_INTERVAL;
        let Some(quorum_ms) = clocks.quorum_ms(now, self.own_ms, quorum) else { return false };
        let now = monotonic(now);
        // The local clock is more precise than the reports, so use it unless it disagrees with
        // them.
        let agrees = quorum_ms.abs_diff(self.own_ms) <= STEP_MS_MAX;
        self.dating.observe(now, offset_of(now, if agrees { self.own_ms } else { quorum_ms }));
        let newest_ms = self.newest_at_start_ms;
        if self.ageing.trusted.is_none()
            && newest_ms > 0
            && quorum_ms > newest_ms + START_STEP_MS_MAX
        {
            self.ageing.trust(offset_of(now, newest_ms));
            self.is_jump_at_start = true;
        }
        let had_jump = self.ageing.jump.is_some();
        self.ageing.observe(now, offset_of(now, quorum_ms));
        self.is_jump_at_start &= self.ageing.jump.is_some();
        if let (Some((jump, _)), Some(trusted)) = (self.ageing.jump, self.ageing.trusted)
            && !had_jump
            && !self.is_jump_at_start
        {
            let by_s = ((jump - trusted) / 1000) as i64;
            warn!(
                by_s,
                "the clocks of a majority have jumped; the jump is ignored until it persists"
            );
        }
        true
    }

    /// The timestamp for a new batch. `newest_ms` is the timestamp of the last applied batch.
    pub(crate) fn timestamp_ms(
        &mut self,
        now: Instant,
        (clocks, quorum): (&MemberClocks, usize),
        newest_ms: u64,
    ) -> u64 {
        self.observe(now, clocks, quorum);
        let time_ms =
            self.dating.trusted.map_or(self.own_ms, |offset| time_ms_of(monotonic(now), offset));
        // Avoid small steps backwards, which the state machine would have to correct and record.
        // Ignore a `newest_ms` that is far ahead, because an operator may be about to reset it.
        if newest_ms.abs_diff(time_ms) <= STEP_MS_MAX { time_ms.max(newest_ms) } else { time_ms }
    }

    /// The time against which retention measures a record's age. `None` if too few members have
    /// reported their clocks, in which case nothing expires.
    pub(crate) fn ageing_ms(
        &mut self,
        now: Instant,
        (clocks, quorum): (&MemberClocks, usize),
    ) -> Option<u64> {
        self.observe(now, clocks, quorum).then_some(())?;
        let trusted = self.ageing.trusted?;
        Some(time_ms_of(
            monotonic(now),
            self.ageing.jump.map_or(trusted, |(jump, _)| jump.min(trusted)),
        ))
    }

    /// Suspects a clock jump, and delays retention, if a recently started node finds that `log`
    /// should have been trimmed long ago. Returns the time to use instead of `ageing_ms`.
    ///
    /// Example: the clocks jump by a year, a minute later a record is dated by them, and the leader
    /// restarts. The clocks now agree with the newest record, and only the records that the leader
    /// had spared show the jump.
    pub(crate) fn hold_if_overdue(
        &mut self,
        now: Instant,
        ageing_ms: Option<u64>,
        machine: &StateMachine,
        log: LogId,
    ) -> Option<u64> {
        let time_ms = ageing_ms.unwrap_or(self.own_ms.max(machine.timestamp_ms()));
        let logs = machine.logs();
        if now.since(self.started) >= self.ageing.hold
            || logs.expired_by_age(log, time_ms.saturating_sub(START_STEP_MS_MAX)).is_none()
        {
            return ageing_ms;
        }
        let oldest_ms = logs.timestamp_ms_min(log, logs.first(log)?);
        let held = offset_of(monotonic(now), oldest_ms);
        self.ageing.trusted = Some(self.ageing.trusted.map_or(held, |trusted| trusted.min(held)));
        self.is_jump_at_start = true;
        ageing_ms.and(Some(oldest_ms))
    }

    /// Trusts the clocks as they are now. Returns `false` if too few members have reported theirs.
    pub(crate) fn confirm(
        &mut self,
        now: Instant,
        clocks: &MemberClocks,
        identity: &NodeIdentity,
    ) -> bool {
        let is_known = self.observe(now, clocks, identity.clock_quorum());
        for clock in [&mut self.dating, &mut self.ageing].into_iter().filter(|_| is_known) {
            clock.jump.into_iter().for_each(|(jump, _)| clock.trust(jump));
        }
        self.is_jump_at_start &= !is_known;
        is_known
    }

    /// Reports any clock jump, and how far the newest timestamp, `newest_ms`, is in the future.
    pub(crate) fn status(&self, now: Instant, newest_ms: u64) -> ClockStatus {
        let (mut status, now) = (ClockStatus::default(), monotonic(now));
        if let (Some((jump, since)), Some(trusted)) = (self.ageing.jump, self.ageing.trusted)
            && jump > trusted
        {
            status.jump_ms = u64::try_from(jump - trusted).unwrap_or(u64::MAX);
            let left = self.ageing.hold.saturating_sub(now.saturating_sub(since));
            status.accepted_in_ms = left.as_millis() as u64;
            status.jump_at_start = self.is_jump_at_start;
        }
        // Use the larger of the trusted clock offset and that of a pending clock jump, so that a
        // jump that is not yet accepted does not make the log appear ahead of the clock.
        let offset = self.dating.trusted.max(self.dating.jump.map(|(jump, _)| jump));
        let ahead_ms = offset.map_or(0, |offset| newest_ms.saturating_sub(time_ms_of(now, offset)));
        status.log_ahead_ms = if ahead_ms > 2 * STEP_MS_MAX { ahead_ms } else { 0 };
        status
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::NodeId;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;
    const TODAY_MS: u64 = 20_000 * DAY_MS;
    const YEAR_MS: u64 = 365 * DAY_MS;
    const HOLD_S: u64 = 3600;

    /// Sets the three members' clocks ahead by `ahead_ms`, `seconds` after the start. Returns the
    /// errors of the resulting record timestamp and of the time that retention uses.
    fn errors_ms(time: &mut TimeOfDay, seconds: u64, ahead_ms: [u64; 3]) -> [i64; 2] {
        let (now, true_ms) = (Instant(0) + Duration::from_secs(seconds), TODAY_MS + seconds * 1000);
        let mut clocks = MemberClocks::default();
        time.set_own(true_ms + ahead_ms[0]);
        clocks.record(now, NodeId(2), true_ms + ahead_ms[1]);
        clocks.record(now, NodeId(3), true_ms + ahead_ms[2]);
        let ageing_ms = time.ageing_ms(now, (&clocks, 2)).unwrap();
        [time.timestamp_ms(now, (&clocks, 2), 0), ageing_ms].map(|ms| ms as i64 - true_ms as i64)
    }

    fn started(newest_ms: u64) -> TimeOfDay {
        TimeOfDay::with_hold(Duration::from_secs(HOLD_S), Instant(0), TODAY_MS, newest_ms)
    }

    #[test]
    fn one_clock_decides_nothing() {
        let time = &mut started(TODAY_MS);
        for (seconds, ahead_ms) in [(0, [YEAR_MS, 0, 0]), (2 * HOLD_S, [0, YEAR_MS, 0])] {
            assert_eq!(errors_ms(time, seconds, ahead_ms), [0, 0]);
            assert_eq!(errors_ms(time, seconds + HOLD_S, ahead_ms), [0, 0]);
        }
        assert_eq!(errors_ms(time, 4 * HOLD_S, [4000, 0, 0]), [4000, 0]);
    }

    #[test]
    fn brief_jumps_of_a_majority_leave_no_trace() {
        for wrong in [[YEAR_MS, YEAR_MS, 0], [0, YEAR_MS, YEAR_MS]] {
            let time = &mut started(TODAY_MS);
            // Separate periods of wrong clocks do not accumulate.
            for start in (0..200).map(|round| round * 60) {
                assert_eq!(errors_ms(time, start, [0; 3]), [0, 0]);
                assert_eq!(errors_ms(time, start + 1, wrong), [0, 0]);
                assert_eq!(errors_ms(time, start + 59, wrong), [0, 0]);
            }
        }
    }

    #[test]
    fn lasting_jump_is_accepted_for_dating_first() {
        let (time, year) = (&mut started(TODAY_MS), YEAR_MS as i64);
        errors_ms(time, 0, [0; 3]);
        assert_eq!(errors_ms(time, 10, [YEAR_MS; 3]), [0, 0]);
        assert_eq!(errors_ms(time, 70, [YEAR_MS; 3]), [year, 0]);
        let status = time.status(Instant(0) + Duration::from_secs(70), TODAY_MS);
        assert_eq!((status.jump_ms, status.accepted_in_ms), (YEAR_MS, (HOLD_S - 60) * 1000));
        assert_eq!(errors_ms(time, 10 + HOLD_S, [YEAR_MS; 3]), [year, year]);
        // Retention follows a correction backwards at once.
        assert_eq!(errors_ms(time, 20 + HOLD_S, [0; 3]), [year, 0]);
    }

    #[test]
    fn start_after_a_month_dates_at_once_and_ages_later() {
        let time = &mut started(TODAY_MS - 30 * DAY_MS);
        assert_eq!(errors_ms(time, 0, [0; 3]), [0, -30 * DAY_MS as i64]);
        assert!(time.status(Instant(0), 0).jump_at_start);
        assert_eq!(errors_ms(time, HOLD_S, [0; 3]), [0, 0]);
        assert_eq!(errors_ms(&mut started(TODAY_MS - 60_000), 0, [0; 3]), [0, 0]);
        assert_eq!(errors_ms(&mut started(0), 0, [0; 3]), [0, 0]);
    }
}
