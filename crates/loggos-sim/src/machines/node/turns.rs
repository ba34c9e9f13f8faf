//! Schedules a node's turns around its pauses and busy periods.

use crate::parts::time::Time;

/// The turns of one node. At most one is due; an earlier one replaces a later one.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// The time and the number of the turn that is due.
    next: Option<(Time, u64)>,
    scheduled: u64,
    /// The process is paused until then.
    paused_until: Option<Time>,
    /// The latest end time of any pause of this process.
    last_pause_until: Time,
    /// The end of the current startup or turn.
    busy_until: Time,
}

impl Turns {
    /// Plans a turn at `at`, or as soon after as the node can run. Returns its time and number,
    /// unless an earlier one is due already.
    pub(crate) fn plan(&mut self, at: Time) -> Option<(Time, u64)> {
        let at = self.paused_until.map_or(at, |until| at.max(until)).max(self.busy_until);
        if self.next.is_some_and(|(due, _)| at >= due) {
            return None;
        }
        self.scheduled += 1;
        self.next = Some((at, self.scheduled));
        self.next
    }

    /// Consumes the pending turn if it has this number, and returns whether it did.
    pub(crate) fn begin(&mut self, number: u64) -> bool {
        let is_due = self.next.is_some_and(|(_, due)| due == number);
        if is_due {
            self.next = None;
        }
        is_due
    }

    /// How many turns were planned so far.
    pub(crate) fn scheduled(&self) -> u64 {
        self.scheduled
    }

    pub(crate) fn paused_until(&self) -> Option<Time> {
        self.paused_until
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    pub(crate) fn pause(&mut self, until: Time) {
        self.paused_until = Some(until);
        self.last_pause_until = self.last_pause_until.max(until);
    }

    /// Whether the process has run without a pause since `since`.
    pub(crate) fn was_running_since(&self, since: Time) -> bool {
        !self.is_paused() && self.last_pause_until < since
    }

    /// Ends a pause. Returns whether there was one.
    pub(crate) fn resume(&mut self) -> bool {
        self.paused_until.take().is_some()
    }

    /// The node does nothing else until then.
    pub(crate) fn set_busy(&mut self, until: Time) {
        self.busy_until = until;
    }

    /// The process has ended.
    pub(super) fn clear(&mut self) {
        (self.next, self.paused_until) = (None, None);
        self.last_pause_until = Time::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembers_latest_pause() {
        let mut turns = Turns::default();
        assert!(turns.was_running_since(Time(1)));
        turns.pause(Time(20));
        assert!(!turns.was_running_since(Time(30)));
        turns.resume();
        assert!(!turns.was_running_since(Time(20)));
        assert!(turns.was_running_since(Time(21)));
        turns.clear();
        assert!(turns.was_running_since(Time(1)), "another process");
    }
}
