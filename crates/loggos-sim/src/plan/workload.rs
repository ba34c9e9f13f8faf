//! The randomized workload of the clients.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_state::SessionLimits;

use super::{LogPlan, pick};

/// What the clients do.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Operations in flight per client.
    pub inflight: usize,
    /// The longest pause between an answer and the next operation.
    pub think_max: Duration,
    /// The time-out of sessions. Without sessions, a client repeats an append only if it certainly
    /// had no effect.
    pub session_timeout: Option<Duration>,
    /// The number of appends after which a client starts a new session. It either closes the old
    /// one, or abandons it like a crashed client.
    pub session_life: Option<u64>,
    /// The window of a session has no room beyond the appends in flight.
    pub tight_window: bool,
    pub logs: usize,
    /// Percent of appends with the condition that the tail has not moved.
    pub if_tail_percent: u64,
    /// Appends to one of the logs carry fencing tokens.
    pub fenced_log: bool,
    pub follows: bool,
    /// Each client asks for leadership transfers now and then.
    pub transfers: bool,
    /// Percent of operations that are appends; the others are reads and tails.
    pub append_percent: u64,
    pub record_bytes_max: usize,
    /// The maximum number of records per append.
    pub records_max: u64,
    /// How long a client waits for an answer.
    pub timeout: Duration,
    /// Whether a client slows down once its checklist is done. If not, the nodes must catch up
    /// under full load.
    pub eases_off: bool,
}

/// The limit on the record bytes that a session has in flight.
const OPEN_BYTES_MAX: usize = 128 * KIB;

impl Workload {
    pub(super) fn draw(
        rng: &mut Rng,
        log: &LogPlan,
        safety: Duration,
        operations: u64,
    ) -> Workload {
        let record_bytes_max = pick(rng, &[32, 200, 1000, 4000, 12_000]);
        let records_max = pick(rng, &[1, 1, 3, 10]);
        let room = log.entry_bytes_max / 2;
        let inflight = pick(rng, &[1, 2, 8, 8, 24, 60, 200]);
        // The think time that spreads the operations over the safety phase. Shorter ones produce
        // bursts.
        let spread = safety * (2 * inflight as u32) / operations as u32;
        let record_bytes_max = record_bytes_max.min(room / records_max as usize - 8);
        let session_timeout = pick(rng, &[1, 2, 5, 20].map(Duration::from_secs));
        let session_timeout = (rng.below(4) > 0).then_some(session_timeout);
        // The slowest disk must complete what a session has in flight before the client gives up.
        // Without sessions a client that disconnects has nothing in flight.
        let append_bytes = record_bytes_max * records_max as usize;
        let inflight = match session_timeout {
            Some(_) => inflight.min((OPEN_BYTES_MAX / append_bytes).max(1)),
            None => inflight,
        };
        Workload {
            inflight,
            session_timeout,
            session_life: None,
            tight_window: false,
            logs: pick(rng, &[0, 0, 1, 2, 5]),
            if_tail_percent: pick(rng, &[0, 0, 5, 30]),
            fenced_log: rng.below(3) == 0,
            follows: rng.below(2) == 0,
            transfers: rng.below(4) == 0,
            think_max: pick(rng, &[spread, spread, spread / 4, Duration::ZERO]),
            append_percent: pick(rng, &[100, 80, 50, 50, 10]),
            record_bytes_max,
            records_max,
            timeout: pick(rng, &[300, 1000, 3000].map(Duration::from_millis)),
            eases_off: false,
        }
    }
}

impl Workload {
    /// The maximum number of unanswered appends per session. Abandoned appends count until they are
    /// answered.
    pub(crate) fn session_window(&self) -> u32 {
        if self.tight_window { self.inflight as u32 } else { 2 * self.inflight as u32 + 4 }
    }

    /// The maximum number of requests that a client has in flight, including retries.
    pub(crate) fn requests_max(&self) -> usize {
        4 * self.inflight + 8
    }

    /// Makes sessions short-lived, and draws a small session table. It always fits the live
    /// sessions, but not necessarily the abandoned ones.
    pub(super) fn draw_short_lives(&mut self, rng: &mut Rng, clients: u64) -> SessionLimits {
        self.session_life = Some(pick(rng, &[1, 1, 3, 10]));
        self.session_timeout = Some(pick(rng, &[1, 1, 2, 4].map(Duration::from_secs)));
        let sessions_max = (clients + 1 + rng.below(6)) as usize;
        let held = u64::from(self.session_window()) * (clients + 1);
        SessionLimits { sessions_max, results_max: held * 2, ..SessionLimits::default() }
    }
}
