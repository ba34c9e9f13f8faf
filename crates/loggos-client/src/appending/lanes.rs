//! Keeps small appends to quiet logs from queueing behind bulk data, in a client that several
//! independent writers share, such as a gateway's.
//!
//! A *lane* is a connection with its own session. A group gets a second lane once the first has a
//! backlog. Large appends join the longer queue, and small ones avoid it.
//!
//! Guarantee: the appends to each log stay in order. A log switches lanes only after a successful
//! append on its lane has proved that none of its earlier appends can still take effect.

mod second_connection;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use loggos_protocol::LogId;

pub(crate) use second_connection::SecondConnection;

/// Logs are assigned to buckets by id. All logs in a bucket switch lanes together.
const BUCKETS: usize = 1024;
const SMALL_BYTES_MAX: usize = 8 << 10;
/// The second lane is chosen only if the lanes' backlogs differ by more than this. A smaller
/// backlog causes little delay.
const BACKLOG_BYTES_MIN: u64 = 256 << 10;

/// An append's offset in its lane: the total size of all appends up to and including it, plus one
/// for each append so that marks are distinct.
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
    /// Returns the lane and the mark for the next append. `has_second` reports whether the second
    /// lane is connected, and is called only if that lane would be better.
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
