//! A wall clock that ignores brief jumps. Nodes and gateways share it; it is not a stable
//! interface.
//!
//! A jump shows as a change of the offset between the time of day and a monotonic clock. Every
//! `now` here is a reading of that monotonic clock, from any fixed origin.

use std::time::Duration;

/// The largest change of a clock's offset that does not count as a jump.
pub const STEP_MS_MAX: u64 = 5000;
/// How long a jump must persist before record timestamps follow it.
pub const DATING_HOLD: Duration = Duration::from_mins(1);

/// A time of day minus the monotonic clock, in milliseconds.
pub type Offset = i128;

/// The offset of a clock that shows `time_ms` now.
pub fn offset_of(now: Duration, time_ms: u64) -> Offset {
    i128::from(time_ms) - now.as_millis() as i128
}

/// The time that a clock with this offset shows now.
pub fn time_ms_of(now: Duration, offset: Offset) -> u64 {
    (offset + now.as_millis() as i128).clamp(0, u64::MAX.into()) as u64
}

fn is_near(a: Offset, b: Offset) -> bool {
    a.abs_diff(b) <= STEP_MS_MAX.into()
}

/// A clock that follows a jump only after it has persisted.
#[derive(Debug)]
pub struct SteadyClock {
    /// How long a jump must persist.
    pub hold: Duration,
    /// `None` before the first observation.
    pub trusted: Option<Offset>,
    /// The offset that is not trusted yet, and since when it has been observed.
    pub jump: Option<(Offset, Duration)>,
}

impl SteadyClock {
    /// A clock that trusts its first observation.
    pub const fn new(hold: Duration) -> SteadyClock {
        SteadyClock { hold, trusted: None, jump: None }
    }

    /// Records the wall clock's current offset. A jump is trusted once it has lasted for `hold`.
    pub fn observe(&mut self, now: Duration, offset: Offset) {
        let same_jump = self.jump.filter(|(jump, _)| is_near(*jump, offset));
        let since = same_jump.map_or(now, |(_, since)| since);
        let is_jump = self.trusted.is_some_and(|trusted| !is_near(trusted, offset));
        if is_jump && now.saturating_sub(since) < self.hold {
            self.jump = Some((offset, since));
        } else {
            self.trust(offset);
        }
    }

    /// Trusts this offset immediately, and forgets any pending jump.
    pub fn trust(&mut self, offset: Offset) {
        (self.trusted, self.jump) = (Some(offset), None);
    }
}
