//! The appends of a client's session: the client library's queue, in virtual time.
//!
//! An append stays in the queue across reconnects and elections until it is answered, or until the
//! client abandons it. Then its number is used up by an empty append, as in the library.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{FenceToken, SessionConfig};
use loggos_client::{AppendQueue, NewRecord};

use crate::parts::history::{Kind, Operation};
use crate::parts::record::ValueId;
use crate::parts::time::Time;
use crate::plan::Workload;

/// How long the writers of the fenced log use the same fencing token.
const FENCE_TERM: Duration = Duration::from_secs(2);

/// The fencing token that writers use at `now`.
pub(crate) fn fence_at(now: Time) -> FenceToken {
    FenceToken(1 + now.0 / FENCE_TERM.as_nanos() as u64)
}

/// Identifies the process that queued an append, and the append's index in the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Queued {
    pub slot: usize,
    pub operation: usize,
}

pub(super) struct SessionQueue {
    pub queue: AppendQueue<Queued>,
    /// When the appends that were refused are sent again.
    rewind_at: Option<Time>,
    /// How many appends have ended in this session.
    ended: u64,
}

impl SessionQueue {
    /// `None` if the workload has no sessions. Every session needs another nonce.
    pub(super) fn new(workload: &Workload, nonce: u128) -> Option<SessionQueue> {
        let timeout_ms = workload.session_timeout?.as_millis() as u32;
        let window = workload.session_window();
        let queue = AppendQueue::new(SessionConfig { timeout_ms, window, nonce });
        Some(SessionQueue { queue, rewind_at: None, ended: 0 })
    }

    /// As [`SessionQueue::new`], with a drawn nonce.
    pub(super) fn draw(workload: &Workload, rng: &mut Rng) -> Option<SessionQueue> {
        // Return before consuming random numbers if sessions are disabled.
        workload.session_timeout?;
        let nonce = u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64());
        SessionQueue::new(workload, nonce.max(1))
    }

    pub(super) fn rewind_at(&self) -> Option<Time> {
        self.rewind_at
    }

    /// Plans to send refused appends again at `at`, unless that is planned already.
    pub(super) fn plan_rewind(&mut self, at: Time) {
        self.rewind_at.get_or_insert(at);
    }

    pub(super) fn rewind_if_due(&mut self, now: Time) {
        if self.rewind_at.is_some_and(|at| at <= now) {
            self.rewind_at = None;
            self.queue.rewind();
        }
    }

    pub(super) fn on_disconnected(&mut self) {
        self.rewind_at = None;
        self.queue.on_connection_lost();
    }

    pub(super) fn count_ended(&mut self) {
        self.ended += 1;
    }

    pub(super) fn ended(&self) -> u64 {
        self.ended
    }
}

pub(super) fn records(operation: &Operation) -> Vec<NewRecord> {
    let Kind::Append { first, records, size, .. } = &operation.kind else { return Vec::new() };
    let value = |index| ValueId { number: first.number + index, ..*first };
    (0..*records).map(|index| value(index).sized(*size).to_append()).collect()
}
