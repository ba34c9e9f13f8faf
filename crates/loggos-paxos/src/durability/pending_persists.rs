//! Tracks requested writes that are not yet durable, and the performance of the local disk.
//!
//! The acceptor calls it at every `Persist` effect and `Persisted` input. Guarantee: each write is
//! completed exactly once, in whatever order the completions come (the promise file and the log are
//! written independently).

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Ballot, Instant, Slot};

use crate::fingerprint::StateFingerprint;
use crate::interface::config::Config;
use crate::interface::effect::PersistId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PersistKind {
    /// The promise of this ballot.
    Promise(Ballot),
    /// A value of `size` bytes for a slot at a ballot. It was either accepted, or `learnt` as
    /// chosen.
    Entry { slot: Slot, ballot: Ballot, size: usize, learnt: bool },
}

/// The number and total size of the values that are not yet durable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QueuedValues {
    pub(crate) count: u64,
    pub(crate) bytes: usize,
}

/// The number of recent writes from which the write latency is estimated.
const TIMED_WRITES: usize = 4;

/// The write latency is unknown until this many writes have been timed.
const TIMED_WRITES_MIN: usize = 3;

/// A disk that writes faster than this never counts as slow, however fast the peers' disks are.
pub(crate) const SLOW_WRITE_MIN: Duration = Duration::from_millis(5);

#[derive(Clone, Debug)]
struct PendingPersist {
    kind: PersistKind,
    since: Instant,
    done: bool,
}

/// The queue of writes, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingPersists {
    writes: VecDeque<PendingPersist>,
    /// The identifier of the first of `writes`.
    first: PersistId,
    /// The pending values that were accepted or proposed, as opposed to fetched from a peer.
    accepted: QueuedValues,
    learnt: QueuedValues,
    /// When the log ran out of space, if it is still full. Restarted when this replica becomes
    /// leader.
    full_since: Option<Instant>,
    /// When a write last became durable.
    finished_at: Instant,
    /// The durations of the latest writes, unordered. Entries that complete together count as one.
    write_times: [Duration; TIMED_WRITES],
    timed_count: usize,
}

impl PendingPersists {
    /// Registers a pending write and returns its id.
    pub(crate) fn start(&mut self, kind: PersistKind, now: Instant) -> PersistId {
        let id = PersistId(self.first.0 + self.writes.len() as u64);
        if let PersistKind::Entry { size, learnt, .. } = kind {
            let queued = self.queued_mut(learnt);
            (queued.count, queued.bytes) = (queued.count + 1, queued.bytes + size);
        }
        self.writes.push_back(PendingPersist { kind, since: now, done: false });
        id
    }

    /// Marks the write as durable and returns its kind.
    ///
    /// # Panics
    /// When no such write is pending.
    pub(crate) fn finish(&mut self, id: PersistId, now: Instant) -> PersistKind {
        let index = id.0.checked_sub(self.first.0).map(|index| index as usize);
        let write = index.and_then(|index| self.writes.get_mut(index));
        let write = write.expect("only a pending write becomes durable");
        assert!(!write.done, "a write becomes durable once");
        write.done = true;
        let together = std::mem::replace(&mut self.finished_at, now) == now;
        let (kind, took) = (write.kind, now.since(write.since));
        if let PersistKind::Entry { size, learnt, .. } = kind {
            let queued = self.queued_mut(learnt);
            (queued.count, queued.bytes) = (queued.count - 1, queued.bytes - size);
            if !together {
                self.write_times[self.timed_count % TIMED_WRITES] = took;
                self.timed_count += 1;
            }
        }
        while self.writes.front().is_some_and(|write| write.done) {
            self.writes.pop_front();
            self.first.0 += 1;
        }
        kind
    }

    /// The id of the oldest pending write, or the next id if none is pending.
    pub(crate) fn first(&self) -> PersistId {
        self.first
    }

    pub(crate) fn count(&self) -> usize {
        self.writes.len()
    }

    fn queued_mut(&mut self, learnt: bool) -> &mut QueuedValues {
        if learnt { &mut self.learnt } else { &mut self.accepted }
    }

    /// The pending values that were fetched from peers, already chosen.
    pub(crate) fn learnt(&self) -> QueuedValues {
        self.learnt
    }

    /// Whether too many writes are pending to accept another value. This bounds how far the local
    /// disk may lag behind the quorum.
    ///
    /// The leader's window is not enough, because a chosen slot leaves it without this follower's
    /// acknowledgement. A follower with a hung disk would keep receiving the slots that the others
    /// choose, and queue them all. Learnt values have a separate budget; see `catch_up`.
    pub(crate) fn is_backlogged(&self, config: &Config) -> bool {
        let count = self.writes.len() as u64 - self.learnt.count;
        let bytes_max = config.retained_bytes_max.max(config.window_bytes_max);
        count >= config.retained_slots_max || self.accepted.bytes >= bytes_max
    }

    /// Whether a write for the slot `wanted` is pending.
    pub(crate) fn has_entry(&self, wanted: Slot) -> bool {
        self.has_entry_where(|slot| slot == wanted)
    }

    /// Whether a write for any slot up to `last` is pending.
    pub(crate) fn has_entry_through(&self, last: Slot) -> bool {
        self.has_entry_where(|slot| slot <= last)
    }

    fn has_entry_where(&self, holds: impl Fn(Slot) -> bool) -> bool {
        self.writes.iter().any(|write| {
            matches!(write.kind, PersistKind::Entry { slot, .. } if holds(slot)) && !write.done
        })
    }

    // ---- disk health ----

    /// Records whether the log is out of space.
    pub(crate) fn set_disk_full(&mut self, now: Instant, is_full: bool) {
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
    }

    /// Restarts the full-disk timer, so that a new leader gets the whole timeout before it steps
    /// down.
    pub(crate) fn restart_disk_full(&mut self, now: Instant) {
        self.full_since = self.full_since.map(|_| now);
    }

    pub(crate) fn disk_full_since(&self) -> Option<Instant> {
        self.full_since
    }

    /// Whether writes are pending and none has become durable for `timeout`: a disk that is slow
    /// and makes progress is not stalled, however long its queue. On a full disk only promises
    /// count, because their space is preallocated, whereas values may just be waiting for space.
    pub(crate) fn is_stalled(&self, now: Instant, timeout: Duration) -> bool {
        let is_full = self.full_since.is_some();
        let counts = |write: &&PendingPersist| {
            !write.done && (!is_full || matches!(write.kind, PersistKind::Promise(_)))
        };
        let since = |write: &PendingPersist| now.since(write.since.max(self.finished_at));
        self.writes.iter().find(counts).is_some_and(|write| since(write) >= timeout)
    }

    /// When the oldest pending write was asked for.
    pub(crate) fn oldest_since(&self) -> Option<Instant> {
        self.writes.front().map(|write| write.since)
    }

    /// Estimates the log's write latency from the recent writes, ignoring a single slow one. The
    /// age of the oldest pending write is used if it is greater. `None` if there is too little
    /// data.
    pub(crate) fn write_time(&self, now: Instant) -> Option<Duration> {
        let mut times = self.write_times;
        times.sort_unstable();
        let oldest = self.oldest_since().map_or(Duration::ZERO, |since| now.since(since));
        let is_known = self.timed_count >= TIMED_WRITES_MIN || oldest >= SLOW_WRITE_MIN;
        is_known.then(|| times[1].max(oldest))
    }

    /// Like [`PendingPersists::write_time`], if a write was pending within `span`.
    pub(crate) fn write_time_within(&self, now: Instant, span: Duration) -> Option<Duration> {
        let is_recent = !self.writes.is_empty() || now.since(self.finished_at) < span;
        self.write_time(now).filter(|_| is_recent)
    }
}

impl StateFingerprint for PendingPersists {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        // The counts and sizes are not hashed, because they follow from `writes`.
        let PendingPersists {
            writes,
            first: _,
            accepted: _,
            learnt: _,
            full_since: _,
            finished_at: _,
            write_times: _,
            timed_count: _,
        } = self;
        writes.len().hash(hasher);
        for PendingPersist { kind, since: _, done } in writes {
            (kind, done).hash(hasher);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: PersistKind =
        PersistKind::Entry { slot: Slot(1), ballot: Ballot::NONE, size: 10, learnt: false };

    #[test]
    fn completes_in_any_order() {
        let timeout = Duration::from_nanos(7);
        let mut persists = PendingPersists::default();
        let first = persists.start(ENTRY, Instant(0));
        let second = persists.start(PersistKind::Promise(Ballot::NONE), Instant(5));
        assert_eq!((first, second), (PersistId(0), PersistId(1)));
        assert_eq!((persists.accepted.bytes, persists.learnt().bytes), (10, 0));
        persists.finish(second, Instant(6));
        assert!(persists.has_entry(Slot(1)));
        assert!(!persists.is_stalled(Instant(12), timeout), "it makes progress");
        assert!(persists.is_stalled(Instant(13), timeout));
        persists.set_disk_full(Instant(13), true);
        assert!(!persists.is_stalled(Instant(13), timeout), "it waits for disk space");
        persists.set_disk_full(Instant(13), false);
        assert_eq!(persists.finish(first, Instant(14)), ENTRY);
        assert_eq!((persists.count(), persists.accepted.bytes), (0, 0));
        assert!(!persists.is_stalled(Instant(99), timeout));
        assert_eq!(persists.start(ENTRY, Instant(9)), PersistId(2));
    }

    #[test]
    fn write_time_is_that_of_most_writes() {
        let mut persists = PendingPersists::default();
        let mut now = 1_000;
        let mut write = |persists: &mut PendingPersists, took: u64, entries: u64| {
            // Entries that complete together count as one write.
            let started: Vec<_> =
                (0..entries).map(|step| persists.start(ENTRY, Instant(now + step))).collect();
            now += took;
            started.into_iter().for_each(|id| _ = persists.finish(id, Instant(now)));
            now += 1;
            persists.write_time(Instant(now)).map(|time| time.as_nanos() as u64)
        };
        assert_eq!([(); 2].map(|()| write(&mut persists, 100, 5)), [None; 2], "too few to say");
        (0..2).for_each(|_| assert_eq!(write(&mut persists, 100, 5), Some(100)));
        assert_eq!(write(&mut persists, 9_000, 5), Some(100), "one slow write is no slow disk");
        assert_eq!(write(&mut persists, 8_000, 5), Some(100), "nor are two");
        assert_eq!(write(&mut persists, 7_000, 5), Some(7_000));
        assert_eq!(write(&mut persists, 100, 5), Some(7_000));
        assert_eq!(write(&mut persists, 100, 1), Some(100));
        // A hanging write raises the estimate even before it completes.
        persists.start(ENTRY, Instant(100_000));
        let hanging = Some(Duration::from_nanos(50_000));
        assert_eq!(persists.write_time(Instant(150_000)), hanging);
        let span = Duration::from_nanos(1);
        assert!(persists.write_time_within(Instant(900_000), span).is_some());
    }

    #[test]
    #[should_panic(expected = "only a pending write")]
    fn unknown_completion_panics() {
        PendingPersists::default().finish(PersistId(3), Instant(0));
    }
}
