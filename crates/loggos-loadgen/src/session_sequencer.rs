//! Assigns sequence numbers to a connection's appends, and decides when a new session is needed.
//!
//! Used by `link`. A session requires consecutive numbers, and any append that does not get a
//! position leaves a gap. The load generator never reuses a number, so it then abandons the
//! session. Appends still in flight are rejected as out of order, and are resent with new numbers
//! in the new session. Allocates nothing.

use loggos_base::limits::SESSION_WINDOW_MAX;
use loggos_base::{AppendConditions, Sequence, SessionConfig, SessionId};

use super::clock::Nanos;
use super::workload::Workload;

/// The idle timeout of a session. It is much longer than any pause in a load, but short enough that
/// abandoned sessions do not fill the cluster's session table.
const TIMEOUT_MS: u32 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The workload does not use sessions.
    Off,
    Wanted,
    Opening {
        since: Nanos,
    },
    Open(SessionId),
}

/// Tracks a connection's session and its next sequence number.
#[derive(Clone, Debug)]
pub(crate) struct SessionSequencer {
    state: State,
    /// The number of the next append.
    next: Sequence,
    /// The maximum number of unanswered appends.
    inflight: u64,
    window: u32,
    /// The most recently abandoned session, until it is closed.
    left: Option<SessionId>,
}

impl SessionSequencer {
    pub(crate) fn new(workload: &Workload) -> SessionSequencer {
        let window = (2 * workload.inflight).min(SESSION_WINDOW_MAX);
        // The session window must hold all unanswered appends plus the next one.
        let inflight = workload.inflight.min(window - 1).max(1);
        SessionSequencer {
            state: if workload.sessions { State::Wanted } else { State::Off },
            next: Sequence(1),
            inflight: inflight as u64,
            window: window as u32,
            left: None,
        }
    }

    /// Whether an append may be sent.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self.state, State::Off | State::Open(_))
    }

    /// Whether a session is to be opened now.
    pub(crate) fn is_wanted(&self) -> bool {
        self.state == State::Wanted
    }

    /// When the pending request to open a session was sent, if there is one.
    pub(crate) fn opening_since(&self) -> Option<Nanos> {
        match self.state {
            State::Opening { since } => Some(since),
            _ => None,
        }
    }

    pub(crate) fn session_config(&self) -> SessionConfig {
        // Without a nonce, a retry after a lost reply opens a second session. The first simply
        // expires, which does not affect a benchmark.
        SessionConfig { timeout_ms: TIMEOUT_MS, window: self.window, nonce: 0 }
    }

    /// Takes the abandoned session, which the caller should close.
    pub(crate) fn take_abandoned(&mut self) -> Option<SessionId> {
        self.left.take()
    }

    /// Records that a request to open a session was sent.
    pub(crate) fn asked(&mut self, now: Nanos) {
        self.state = State::Opening { since: now };
    }

    /// The session is open: appends may be numbered.
    pub(crate) fn opened(&mut self, session: SessionId) {
        self.state = State::Open(session);
        self.next = Sequence(1);
    }

    /// Records that opening a session failed, so that it is tried again.
    pub(crate) fn refused(&mut self) {
        self.state = State::Wanted;
    }

    /// The conditions of the next append, while this many requests await their answers.
    ///
    /// # Panics
    /// When no append may be sent.
    pub(crate) fn next_conditions(&mut self, outstanding: usize) -> AppendConditions {
        let session = match self.state {
            State::Off => return AppendConditions::default(),
            State::Open(session) => session,
            _ => panic!("an append is sent where a session is open"),
        };
        let sequence = self.next;
        self.next = sequence.next();
        let unanswered = (sequence.0 - 1).min(self.inflight).min(outstanding as u64) as u16;
        AppendConditions { session, sequence, unanswered, ..AppendConditions::default() }
    }

    /// Abandons `session`, because a failed append has left a gap in its sequence numbers.
    pub(crate) fn has_gap(&mut self, session: SessionId) {
        if self.state == State::Open(session) {
            self.leave();
        }
    }

    /// Starts over after a reconnect, because the session may have a gap or may never have opened.
    pub(crate) fn reconnected(&mut self) {
        if self.state != State::Off {
            self.leave();
        }
    }

    fn leave(&mut self) {
        if let State::Open(session) = self.state {
            self.left = Some(session);
        }
        self.state = State::Wanted;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sequencer(inflight: usize) -> SessionSequencer {
        SessionSequencer::new(&Workload { sessions: true, inflight, ..Workload::default() })
    }

    #[test]
    fn numbers_go_on_until_there_is_a_gap_and_then_start_anew() {
        let mut sequencer = sequencer(2);
        assert!(sequencer.is_wanted() && !sequencer.is_ready());
        assert_eq!(sequencer.session_config().window, 4);
        sequencer.asked(Nanos(5));
        assert_eq!(sequencer.opening_since(), Some(Nanos(5)));
        sequencer.opened(SessionId(7));
        let sent: Vec<(u64, u16)> = (0..4)
            .map(|_| sequencer.next_conditions(usize::MAX))
            .map(|conditions| (conditions.sequence.0, conditions.unanswered))
            .collect();
        assert_eq!(sent, [(1, 0), (2, 1), (3, 2), (4, 2)]);
        sequencer.has_gap(SessionId(6));
        assert!(sequencer.is_ready(), "that was another session");
        sequencer.has_gap(SessionId(7));
        assert!(sequencer.is_wanted());
        assert_eq!(
            (sequencer.take_abandoned(), sequencer.take_abandoned()),
            (Some(SessionId(7)), None)
        );
        sequencer.opened(SessionId(8));
        assert_eq!(sequencer.next_conditions(usize::MAX).sequence, Sequence(1));
        sequencer.reconnected();
        assert!(sequencer.is_wanted());
    }

    #[test]
    fn servers_grant_the_session_config() {
        for inflight in [1, 2, SESSION_WINDOW_MAX, 64 * 1024] {
            let mut sequencer = sequencer(inflight);
            let config = sequencer.session_config();
            assert_eq!(config.validate(), Ok(()));
            sequencer.opened(SessionId(1));
            sequencer.next = Sequence(1 << 20);
            assert!(u32::from(sequencer.next_conditions(usize::MAX).unanswered) < config.window);
        }
    }

    #[test]
    fn cluster_remembers_only_the_outstanding_runs() {
        let mut sequencer = SessionSequencer::new(&Workload::default());
        sequencer.opened(SessionId(1));
        let unanswered = [0, 1, 2, 1, 0].map(|runs| sequencer.next_conditions(runs).unanswered);
        assert_eq!(unanswered, [0, 1, 2, 1, 0]);
    }

    #[test]
    fn without_sessions_appends_carry_none() {
        let mut sequencer =
            SessionSequencer::new(&Workload { sessions: false, ..Workload::default() });
        sequencer.reconnected();
        sequencer.has_gap(SessionId::NONE);
        assert!(sequencer.is_ready());
        assert_eq!(sequencer.next_conditions(usize::MAX), AppendConditions::default());
    }
}
