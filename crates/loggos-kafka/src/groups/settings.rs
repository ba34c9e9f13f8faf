//! The timeouts and limits of a coordinator. The simulator and the tests shrink them.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The timeouts and limits of one shard's coordinator.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The session timeouts that members may ask for.
    pub session_timeouts: RangeInclusive<Duration>,
    /// How long a previously empty consumer group waits for more members before it begins a
    /// generation.
    pub initial_delay: Duration,
    /// How long unused offsets are kept even if their records are gone.
    pub retention: Duration,
    /// The memory for members and offsets. At the limit, requests that need more are rejected.
    pub bytes_max: usize,
    /// The log is compacted when its size exceeds twice the last snapshot's size plus this many
    /// bytes.
    pub slack_bytes: usize,
    /// The target size of one append. Records are added until it is reached.
    pub append_bytes: usize,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            session_timeouts: Duration::from_secs(1)..=Duration::from_mins(30),
            initial_delay: Duration::from_secs(3),
            retention: Duration::from_hours(7 * 24),
            bytes_max: 32 << 20,
            slack_bytes: 512 << 10,
            append_bytes: 256 << 10,
        }
    }
}
