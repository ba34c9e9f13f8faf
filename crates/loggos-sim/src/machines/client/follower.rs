//! A subscriber: the server pushes records to it, and it grants credit for more.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, LogId, Position};
use loggos_client::ClientConnection;
use loggos_node::wire::RequestId;

use super::Tag;
use crate::parts::record::Record;
use crate::parts::time::Time;

/// The initial credit of a subscriber.
const CREDIT_BYTES: u32 = 3000;
/// The bounds on how long a slow subscriber delays its credit.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A subscriber on the current connection.
#[derive(Debug)]
pub(super) struct Follower {
    request: RequestId,
    log: LogId,
    next: Position,
    /// The position that the checklist requires the subscriber to reach.
    goal: Option<Position>,
    /// The number of bytes that the server may still push.
    credit_bytes: i64,
    /// Received bytes that will be credited back at `credit_at`.
    owed_bytes: u32,
    credit_at: Time,
    is_ending: bool,
    /// The time since which the node has been able to push more records.
    push_due_since: Option<Time>,
}

impl Follower {
    /// Follows a log of the group from `next` on, if the connection takes the request.
    pub(super) fn start(
        protocol: &mut ClientConnection<Tag>,
        (group, log): (GroupId, LogId),
        (next, goal): (Position, Option<Position>),
        now: Time,
    ) -> Option<Follower> {
        let numbered = LogId::of_group(group, log);
        let request = protocol.follow(Tag::Follow, numbered, next, CREDIT_BYTES).ok()?;
        Some(Follower {
            request,
            log,
            next,
            goal,
            credit_bytes: i64::from(CREDIT_BYTES),
            owed_bytes: 0,
            credit_at: now,
            is_ending: false,
            push_due_since: None,
        })
    }

    pub(super) fn stop(&mut self, protocol: &mut ClientConnection<Tag>) {
        if !std::mem::replace(&mut self.is_ending, true) {
            protocol.unfollow(self.request);
        }
    }

    pub(super) fn log(&self) -> LogId {
        self.log
    }

    pub(super) fn next(&self) -> Position {
        self.next
    }

    /// The goal position, or `None` once it is reached.
    pub(super) fn goal(&self) -> Option<Position> {
        self.goal
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending
    }

    /// Handles pushed records, and returns whether they reach the goal.
    ///
    /// # Errors
    /// When the push is empty or out of order.
    pub(super) fn receive(&mut self, first: Position, values: &[Record]) -> Result<bool, String> {
        if first != self.next || values.is_empty() {
            let text = format!("{} records from {first} are pushed", values.len());
            return Err(format!("{text}, where {} comes next", self.next));
        }
        self.next = first.plus(values.len() as u64);
        self.push_due_since = None;
        let bytes: usize = values.iter().map(|record| 4 + record.size as usize).sum();
        self.credit_bytes -= bytes as i64;
        self.owed_bytes += bytes as u32;
        let is_done = self.goal.is_some_and(|goal| goal <= self.next);
        if is_done {
            self.goal = None;
        }
        Ok(is_done)
    }

    pub(super) fn has_credit(&self) -> bool {
        self.credit_bytes > 0
    }

    /// Decides when to return credit: usually at once, and sometimes after a pause. Occasionally
    /// unsubscribes instead, and then returns true.
    pub(super) fn plan_credit(
        &mut self,
        protocol: &mut ClientConnection<Tag>,
        rng: &mut Rng,
        now: Time,
    ) -> bool {
        match rng.below(8) {
            0 if self.goal.is_none() => {
                protocol.unfollow(self.request);
                self.is_ending = true;
                return true;
            }
            1 if self.goal.is_none() => self.credit_at = now + rng.between(PAUSE_MIN, PAUSE_MAX),
            _ => self.credit_at = now,
        }
        false
    }

    /// Gives the credit that is due, as the client library does: for everything received.
    pub(super) fn give_credit(&mut self, protocol: &mut ClientConnection<Tag>, now: Time) {
        if self.owed_bytes > 0 && self.credit_at <= now && !self.is_ending {
            protocol.credit(self.request, self.owed_bytes);
            self.credit_bytes += i64::from(self.owed_bytes);
            self.owed_bytes = 0;
        }
    }

    pub(super) fn credit_at(&self) -> Option<Time> {
        (self.owed_bytes > 0).then_some(self.credit_at)
    }

    /// The log and the next record, if the node may send more.
    pub(super) fn awaits(&self) -> Option<(LogId, Position)> {
        (self.credit_bytes > 0 && !self.is_ending).then_some((self.log, self.next))
    }

    /// Records whether a push is due (`due` is then the current time), and returns since when.
    pub(super) fn note_push_due(&mut self, due: Option<Time>) -> Option<Time> {
        self.push_due_since = due.map(|now| self.push_due_since.unwrap_or(now));
        self.push_due_since
    }
}
