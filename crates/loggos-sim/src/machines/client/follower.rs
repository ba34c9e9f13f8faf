//! A subscriber: the server pushes records to it, and it grants credit for more.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, LogId, Position};
use loggos_client::ClientConnection;
use loggos_node::wire::RequestId;

use super::Tag;
use crate::parts::record::Record;
use crate::parts::time::Time;

/// The credit of a new follower.
const CREDIT_BYTES: u32 = 3000;
/// The longest time between the receipt of records and the credit for them.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A follower on the present connection.
#[derive(Debug)]
pub(super) struct Follower {
    request: RequestId,
    log: LogId,
    next: Position,
    /// The position that the checklist requires it to reach.
    goal: Option<Position>,
    /// How many bytes it may still be sent.
    credit_bytes: i64,
    /// Bytes that were received, for which it gives credit at `credit_at`.
    owed_bytes: u32,
    credit_at: Time,
    is_ending: bool,
    /// Since when the node could send more.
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

    /// The position that it wants next.
    pub(super) fn next(&self) -> Position {
        self.next
    }

    /// The position that it is to reach, until it has.
    pub(super) fn goal(&self) -> Option<Position> {
        self.goal
    }

    pub(super) fn is_ending(&self) -> bool {
        self.is_ending
    }

    /// Takes the records that were pushed. Returns whether it has reached its goal with them.
    ///
    /// # Errors
    /// When they are not the next ones.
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

    /// Draws when it gives credit for what it has received. Most followers keep up, some let the
    /// server wait, and some leave. Returns whether this one leaves.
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

    /// When it next gives credit.
    pub(super) fn credit_at(&self) -> Option<Time> {
        (self.owed_bytes > 0).then_some(self.credit_at)
    }

    /// The log and the next record, if the node may send more.
    pub(super) fn awaits(&self) -> Option<(LogId, Position)> {
        (self.credit_bytes > 0 && !self.is_ending).then_some((self.log, self.next))
    }

    /// Notes whether the node could send more at `now`. Returns since when it could.
    pub(super) fn note_push_due(&mut self, due: Option<Time>) -> Option<Time> {
        self.push_due_since = due.map(|now| self.push_due_since.unwrap_or(now));
        self.push_due_since
    }
}
