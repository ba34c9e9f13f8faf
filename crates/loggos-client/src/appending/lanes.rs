//! Keeps the appends to quiet logs from waiting behind bulk data, in a client that serves others.
//!
//! A *lane* is a connection with its own session. A group has a second one from its first backlog
//! on. Large appends join the longer queue, and small ones avoid it.
//!
//! Guarantee: each log keeps its order. It changes lanes only after a success on its lane has shown
//! that none of its earlier appends can still take effect.

mod second_connection;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_protocol::LogId;

pub(crate) use second_connection::SecondConnection;

/// Logs whose numbers are equal modulo this change lanes together.
const BUCKETS: usize = 1024;
const SMALL_BYTES_MAX: usize = 8 << 10;
/// A shorter queue delays nobody much.
const BACKLOG_BYTES_MIN: u64 = 256 << 10;

/// An append's place in its lane. It counts the bytes of the appends up to this one.
pub(crate) type Mark = u64;

/// The mark of the last append that has succeeded on a lane. Its driver sets it.
pub(crate) type Settled = Arc<AtomicU64>;

#[derive(Debug, Default)]
pub(crate) struct LaneChoice {
    queued: [Mark; 2],
    /// The lane and the mark of the last append in each bucket.
    last: Vec<(usize, Mark)>,
}

impl LaneChoice {
    /// Returns the lane and the mark of the next append. `has_second` is called only if the second
    /// lane would be better, and says whether that is connected.
    pub(crate) fn choose(
        &mut self,
        log: LogId,
        bytes: usize,
        settled: &[Settled; 2],
        has_second: impl FnOnce() -> bool,
    ) -> (usize, Mark) {
        let settled = settled.each_ref().map(|mark| mark.load(Ordering::Acquire));
        let [first, second] = [0, 1].map(|lane| self.queued[lane] - settled[lane]);
        self.last.resize(BUCKETS, (0, 0));
        let (lane, mark) = &mut self.last[log.0 as usize % BUCKETS];
        if *mark <= settled[*lane] {
            let (longer, shorter) =
                if bytes <= SMALL_BYTES_MAX { (first, second) } else { (second, first) };
            *lane = usize::from(longer > shorter + BACKLOG_BYTES_MIN && has_second());
        }
        self.queued[*lane] += bytes as u64 + 1;
        *mark = self.queued[*lane];
        (*lane, *mark)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_changes_lanes_only_once_its_appends_are_settled() {
        let (mut choice, settled) = (LaneChoice::default(), <[Settled; 2]>::default());
        let mut append = |log, bytes| choice.choose(LogId(log), bytes, &settled, || true);
        let (_, bulk) = append(1, 1 << 20);
        assert_eq!([append(1, 10).0, append(2, 10).0], [0, 1]);
        settled[0].store(bulk, Ordering::Release);
        let (lane, light) = append(2, 10);
        assert_eq!(lane, 1);
        settled[1].store(light, Ordering::Release);
        assert_eq!(append(2, 10).0, 0);
    }
}
