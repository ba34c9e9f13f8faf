//! Simulated time, and the queue of events in one total order.
//!
//! Simultaneous events run in the order in which they were scheduled, so a seed always gives the
//! same run.

use std::cell::Cell;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// The limit on queued events. Exceeding it indicates a runaway simulation.
const QUEUE_MAX: usize = 4 << 20;

/// Nanoseconds since the start of the run. Nodes see only their own clocks, never this time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// The time since `earlier`; zero when that is in fact later.
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;
    fn add(self, duration: Duration) -> Time {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        Time(self.0.saturating_add(nanos))
    }
}

impl Sub for Time {
    type Output = Duration;
    fn sub(self, earlier: Time) -> Duration {
        self.since(earlier)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.6}s", self.0 as f64 / 1e9)
    }
}

thread_local! {
    static OF_THREAD: Cell<Option<Time>> = const { Cell::new(None) };
}

/// The time of the run on this thread, for log lines.
pub fn of_thread() -> Option<Time> {
    OF_THREAD.get()
}

/// Clears this thread's simulated time at the end of a run.
pub(crate) fn forget_of_thread() {
    OF_THREAD.set(None);
}

struct Scheduled<T> {
    at: Time,
    sequence: u64,
    what: T,
}

impl<T> PartialEq for Scheduled<T> {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.sequence) == (other.at, other.sequence)
    }
}

impl<T> Eq for Scheduled<T> {}

impl<T> PartialOrd for Scheduled<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> Ord for Scheduled<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// The queue of future events, and the time of the present one.
pub(crate) struct Schedule<T> {
    now: Time,
    sequence: u64,
    heap: BinaryHeap<Reverse<Scheduled<T>>>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        Schedule { now: Time::default(), sequence: 0, heap: BinaryHeap::new() }
    }
}

impl<T> Schedule<T> {
    /// The time of the last event that was taken out.
    pub(crate) fn now(&self) -> Time {
        self.now
    }

    /// Schedules an event at `at`, or now if that has passed.
    ///
    /// # Panics
    /// When the queue holds more than [`QUEUE_MAX`] events.
    pub(crate) fn at(&mut self, at: Time, what: T) {
        assert!(self.heap.len() < QUEUE_MAX, "the queue of events has a bound");
        self.sequence += 1;
        let at = at.max(self.now);
        self.heap.push(Reverse(Scheduled { at, sequence: self.sequence, what }));
    }

    pub(crate) fn after(&mut self, delay: Duration, what: T) {
        self.at(self.now + delay, what);
    }

    /// Takes out the next event, and moves the time to it.
    pub(crate) fn pop(&mut self) -> Option<T> {
        let Reverse(next) = self.heap.pop()?;
        assert!(next.at >= self.now, "time does not go back");
        self.now = next.at;
        OF_THREAD.set(Some(self.now));
        Some(next.what)
    }

    pub(crate) fn next_at(&self) -> Option<Time> {
        self.heap.peek().map(|Reverse(next)| next.at)
    }

    /// Moves the time forward to `now`.
    ///
    /// # Panics
    /// When an event is due before `now`.
    pub(crate) fn pass_until(&mut self, now: Time) {
        assert!(self.next_at().is_none_or(|next| next >= now), "no event is skipped");
        self.now = self.now.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_then_insertion() {
        let mut schedule = Schedule::default();
        schedule.at(Time(20), "c");
        schedule.at(Time(10), "a");
        schedule.at(Time(10), "b");
        assert_eq!(schedule.pop(), Some("a"));
        schedule.after(Duration::ZERO, "b2");
        schedule.at(Time(1), "b3");
        let rest: Vec<_> = std::iter::from_fn(|| schedule.pop()).collect();
        assert_eq!(rest, ["b", "b2", "b3", "c"]);
        assert_eq!(schedule.now(), Time(20));
        schedule.at(Time(40), "d");
        schedule.pass_until(Time(30));
        assert_eq!((schedule.now(), schedule.next_at()), (Time(30), Some(Time(40))));
    }
}
