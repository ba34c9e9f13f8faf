//! The timeouts and limits of a coordinator. The simulator and the tests shrink them.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The timeouts and limits of one shard's coordinator.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The session timeouts that members may ask for.
    pub session_timeouts: RangeInclusive<Duration>,
    /// How long a group that was empty waits for another member before its first generation.
    pub initial_delay: Duration,
    /// How long unused offsets are kept.
    pub retention: Duration,
    /// The memory for members and offsets. At the limit, requests that need more are rejected.
    pub bytes_max: usize,
    /// The log is rewritten when it exceeds twice the size of the state by this much.
    pub slack_bytes: usize,
    /// An append takes no further record once it has this size.
    pub append_bytes: usize,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            session_timeouts: Duration::from_secs(1)..=Duration::from_secs(30 * 60),
            initial_delay: Duration::from_secs(3),
            retention: Duration::from_secs(7 * 24 * 60 * 60),
            bytes_max: 32 << 20,
            slack_bytes: 512 << 10,
            append_bytes: 256 << 10,
        }
    }
}
