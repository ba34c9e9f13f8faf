//! The leader proposes ticks that report elapsed log time to the key spaces, so that key leases
//! expire.
//!
//! Owned by the proposer. The safety rule is in `kv/clock.rs` of `loggos-state`. Guarantee: at most
//! one tick is in flight, and only while something waits for one. The interval that a tick reports
//! began after the arrival of every command that precedes the previous tick.

use loggos_state::{KeySpaces, Tick};

/// Measures the log time between ticks. Reset for each leadership.
#[derive(Debug, Default)]
pub(crate) struct Ticker {
    /// The tick count that the next tick expects, and the log time in ms at which its interval
    /// began.
    since: Option<(u64, u64)>,
}

impl Ticker {
    /// The log time at which [`Ticker::due`] will return the next tick.
    pub(crate) fn due_at_ms(&self, keys: &KeySpaces) -> Option<u64> {
        let (_, since_ms) = self.since.filter(|(after, _)| *after == keys.ticks())?;
        Some(since_ms + keys.tick_interval_ms()?)
    }

    /// The tick to propose at this log time, if one is due.
    pub(crate) fn due(&mut self, now_ms: u64, keys: &KeySpaces) -> Option<Tick> {
        // Start measuring on the first call, and again if an earlier leader's tick was applied.
        if self.since.is_none_or(|(after, _)| after < keys.ticks()) {
            self.since = Some((keys.ticks(), now_ms));
        }
        self.due_at_ms(keys).filter(|due_at_ms| *due_at_ms <= now_ms)?;
        let (after, since_ms) = self.since.replace((keys.ticks() + 1, now_ms))?;
        Some(Tick { after, elapsed_ms: now_ms - since_ms })
    }
}
