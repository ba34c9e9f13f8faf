//! Limits the bytes between admission and commit, based on the measured commit latency.
//!
//! Slots commit in order, so a request waits for everything that was admitted before it. The window
//! grows while commits are faster than a target, and shrinks while they are slower. The target is a
//! small multiple of the commit time without a queue, so one rule fits fast and slow disks as well
//! as long and narrow links. What does not fit waits in the clients' sockets.

use std::collections::VecDeque;
use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::{Instant, Slot};

const LIMIT_MIN: usize = 64 * KIB;
const LIMIT_INITIAL: usize = 256 * KIB;
/// The target queueing delay while clients with small requests compete with bulk writers.
const QUEUEING_MIN: Duration = Duration::from_millis(4);
/// The target queueing delay when there are only bulk writers, who gain from larger writes.
const QUEUEING_MAX: Duration = Duration::from_millis(50);
/// How long [`QUEUEING_MIN`] applies after a small request last waited behind bulk data.
const SHORT_QUEUE_TIME: Duration = Duration::from_secs(10);
/// An upper bound on one disk flush. The target allows for a write that waits for a flush.
const FLUSH_MAX: Duration = Duration::from_millis(10);
/// [`BaseTime`] averages this many commits, because single measurements vary widely.
const SAMPLES: u32 = 8;
/// How often the queue is drained in order to measure a high [`BaseTime`] again.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
struct Proposed {
    slot: Slot,
    bytes: usize,
    at: Instant,
    /// The bytes that were in flight when this batch was proposed, including the batch itself.
    inflight_bytes: usize,
}

/// An estimate of how long a commit takes when nothing is queued ahead of it.
#[derive(Debug, Default)]
struct BaseTime {
    known: Option<Duration>,
    sum: Duration,
    count: u32,
    /// Whether some of the samples in `sum` may include queueing.
    has_queued: bool,
}

impl BaseTime {
    /// Adds a sample. Samples that include queueing may only lower the estimate. Otherwise a long
    /// queue would raise the latency target, which would allow an even longer queue.
    fn record(&mut self, took: Duration, has_queued: bool) {
        self.sum += took;
        self.count += 1;
        self.has_queued |= has_queued;
        if self.count == SAMPLES {
            let mean = self.sum / SAMPLES;
            let lower = self.known.filter(|known| self.has_queued && *known < mean);
            *self = BaseTime { known: lower.or(Some(mean)), ..BaseTime::default() };
        }
    }
}

/// The clients' batches that a leader has proposed, and how many bytes it may have outstanding.
#[derive(Debug)]
pub(crate) struct CommitWindow {
    limit: usize,
    proposed: VecDeque<Proposed>,
    inflight_bytes: usize,
    base: BaseTime,
    probe_at: Instant,
    /// Set while the queue drains for a new [`BaseTime`] measurement. The window is not resized
    /// until this slot is chosen.
    draining_through: Option<Slot>,
    short_until: Instant,
}

impl Default for CommitWindow {
    fn default() -> CommitWindow {
        CommitWindow {
            limit: LIMIT_INITIAL,
            proposed: VecDeque::new(),
            inflight_bytes: 0,
            base: BaseTime::default(),
            probe_at: Instant::default(),
            draining_through: None,
            short_until: Instant::default(),
        }
    }
}

impl CommitWindow {
    /// New requests are admitted while fewer than this many bytes are outstanding.
    #[inline]
    pub(crate) fn limit(&self) -> usize {
        self.limit
    }

    #[inline]
    pub(crate) fn inflight_bytes(&self) -> usize {
        self.inflight_bytes
    }

    /// A batch of this size does not wait for more requests. If the whole window travelled as one
    /// batch, the network and the disks would take turns being idle.
    pub(crate) fn batch_bytes(&self) -> usize {
        (self.limit / 2).max(LIMIT_MIN)
    }

    /// Lowers the latency target for a while, because a small request has waited behind bulk data.
    pub(crate) fn keep_short(&mut self, now: Instant) {
        self.short_until = now + SHORT_QUEUE_TIME;
    }

    pub(crate) fn on_proposed(&mut self, now: Instant, slot: Slot, bytes: usize) {
        self.inflight_bytes += bytes;
        let inflight_bytes = self.inflight_bytes;
        self.proposed.push_back(Proposed { slot, bytes, at: now, inflight_bytes });
    }

    pub(crate) fn on_chosen(&mut self, now: Instant, slot: Slot) {
        if self.proposed.front().is_none_or(|oldest| oldest.slot != slot) {
            return;
        }
        let batch = self.proposed.pop_front().expect("it was just found");
        self.inflight_bytes -= batch.bytes;
        let took = now.since(batch.at);
        let base = *self.base.known.get_or_insert(took);
        self.base.record(took, self.limit > LIMIT_MIN && batch.inflight_bytes > LIMIT_MIN);
        match self.draining_through {
            Some(last) if slot <= last => return,
            Some(_) => (self.base.known, self.draining_through) = (Some(base.min(took)), None),
            None => {}
        }
        // Fast commits in a mostly empty window are no reason to grow the window.
        let is_used = batch.inflight_bytes * 3 >= self.limit;
        if !is_used && took < QUEUEING_MIN {
            return;
        }
        let queueing = if now < self.short_until { QUEUEING_MIN } else { QUEUEING_MAX };
        let target = base * 2 + base.min(FLUSH_MAX) + queueing;
        let share = |of: f64| (batch.bytes as f64 * of) as usize;
        if took > target {
            let excess = 1.0 - target.div_duration_f64(took);
            self.limit = self.limit.saturating_sub(share(excess.min(0.5)));
        } else if is_used {
            self.limit += share(1.0 - took.div_duration_f64(target));
        }
        if is_used && base > QUEUEING_MIN / 4 && self.probe_at <= now {
            self.probe_at = now + PROBE_INTERVAL;
            self.draining_through = Some(self.proposed.back().map_or(slot, |last| last.slot));
            self.limit /= 16;
        }
        self.limit = self.limit.max(LIMIT_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// A simulated leader that always has more data to propose.
    #[derive(Default)]
    struct Backlog {
        window: CommitWindow,
        now: Instant,
        link_free_at: Instant,
        last: Slot,
        /// Each slot with its size, and when it is proposed and chosen.
        inflight: VecDeque<(Slot, usize, Instant, Instant)>,
    }

    impl Backlog {
        /// Simulates 30 seconds of commits over a link. Returns the link's utilization and the
        /// highest commit latency.
        fn run(&mut self, delay: Duration, bytes_per_s: f64) -> (f64, Duration) {
            let (end, mut total, mut longest) = (self.now + ms(30_000), 0, Duration::ZERO);
            while self.now < end {
                self.window.keep_short(self.now);
                while self.window.inflight_bytes() < self.window.limit() {
                    let room = self.window.limit() - self.window.inflight_bytes();
                    let bytes = room.clamp(LIMIT_MIN, self.window.batch_bytes());
                    let transfer = Duration::from_secs_f64(bytes as f64 / bytes_per_s);
                    self.link_free_at = self.link_free_at.max(self.now) + transfer;
                    self.last = self.last.next();
                    self.window.on_proposed(self.now, self.last, bytes);
                    self.inflight.push_back((
                        self.last,
                        bytes,
                        self.now,
                        self.link_free_at + delay,
                    ));
                }
                let (slot, bytes, proposed_at, chosen_at) = self.inflight.pop_front().unwrap();
                self.now = self.now.max(chosen_at);
                self.window.on_chosen(self.now, slot);
                total += bytes;
                longest = longest.max(self.now.since(proposed_at));
            }
            (total as f64 / bytes_per_s / 30.0, longest)
        }
    }

    #[test]
    fn fills_each_link_with_a_short_queue_as_links_change() {
        let (fast, long, narrow) =
            ((ms(1), 4e8, ms(12)), (ms(60), 1e8, ms(200)), (ms(1), 1e6, ms(300)));
        let mut backlog = Backlog::default();
        for (delay, bytes_per_s, commit_max) in [fast, long, fast, narrow, long, narrow, fast] {
            backlog.run(delay, bytes_per_s);
            let (share, longest) = backlog.run(delay, bytes_per_s);
            assert!(share > 0.9, "{share} of {bytes_per_s} B/s at {delay:?}");
            assert!(longest < commit_max, "{longest:?} with {bytes_per_s} B/s at {delay:?}");
        }
    }

    #[test]
    fn does_not_grow_under_light_traffic() {
        let mut window = CommitWindow::default();
        for slot in 1..10_000 {
            window.on_proposed(Instant(0) + ms(slot), Slot(slot), 300);
            window.on_chosen(Instant(0) + ms(slot + 1), Slot(slot));
        }
        assert_eq!((window.limit(), window.inflight_bytes()), (LIMIT_INITIAL, 0));
    }
}
