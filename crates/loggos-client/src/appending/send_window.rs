//! Limits the bytes of appends that are sent and not yet answered.
//!
//! An append that times out before it was sent fails cleanly, but one that was sent has an unknown
//! outcome. So a client sends only as much as the cluster commits well within the timeout.

use std::time::Duration;

/// The window starts at the size of one run, because many clients may start at once.
const LIMIT_INITIAL: usize = crate::appending::runs::RUN_BYTES_MAX;
const LIMIT_MIN: usize = 16 << 10;
/// The target latency is the append timeout divided by this value.
const TIMEOUT_DIVISOR: u32 = 8;

/// A limit that grows while answers are fast, and shrinks while they are slow.
#[derive(Clone, Debug)]
pub struct SendWindow {
    limit: usize,
    target: Duration,
    last_answer: Duration,
}

impl SendWindow {
    /// A window for one connection, whose appends time out after `timeout`.
    pub fn new(timeout: Duration) -> SendWindow {
        let target = timeout / TIMEOUT_DIVISOR;
        SendWindow { limit: LIMIT_INITIAL, target, last_answer: Duration::ZERO }
    }

    /// Whether another append, of any size, may be sent.
    #[inline]
    pub fn has_room(&self, unanswered_bytes: usize) -> bool {
        unanswered_bytes < self.limit
    }

    /// Adjusts the limit after an append of `bytes` was answered with latency `took`.
    /// `unanswered_bytes` must still include that append.
    #[inline]
    pub fn on_answer(&mut self, bytes: usize, took: Duration, unanswered_bytes: usize) {
        self.last_answer = took;
        let share = |of: f64| (bytes as f64 * of) as usize;
        if took >= self.target {
            let excess = 1.0 - self.target.div_duration_f64(took);
            self.limit = self.limit.saturating_sub(share(excess)).max(LIMIT_MIN);
        } else if unanswered_bytes * 4 >= self.limit {
            self.limit += share(1.0 - took.div_duration_f64(self.target));
        }
    }

    /// The minimum time that must remain before a queued append's deadline for it to be worth
    /// sending.
    pub fn time_needed(&self) -> Duration {
        self.last_answer.min(self.target) * 2
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    #[test]
    fn holds_what_the_cluster_commits_in_a_fraction_of_the_timeout() {
        const BYTES: usize = 64 << 10;
        for commit in [100, 2].map(Duration::from_millis) {
            let mut window = SendWindow::new(Duration::from_secs(8));
            let (mut now, mut sent) = (Duration::ZERO, VecDeque::new());
            while now < Duration::from_mins(1) {
                while window.has_room(sent.len() * BYTES) {
                    sent.push_back(now);
                }
                now += commit;
                let took = now - sent.pop_front().unwrap();
                assert!(took < Duration::from_secs(2), "{took:?}");
                window.on_answer(BYTES, took, (sent.len() + 1) * BYTES);
            }
            assert!(commit * sent.len() as u32 > Duration::from_millis(700), "{}", sent.len());
        }
    }
}
