//! The leader tells the key spaces how much log time has passed, so that their leases end.
//!
//! Owned by the proposer; the rule that makes it safe is in `state/kv/clock.rs`. Guarantee: one
//! tick is on its way at a time, and none while nothing waits for one. The time that it tells began
//! after every command before the last tick had arrived.

use loggos_state::{KeySpaces, Tick};

/// Since when this leader counts. It begins anew with each leadership.
#[derive(Debug, Default)]
pub(crate) struct Ticker {
    /// The next tick follows so many, and tells of the log time since then, in milliseconds.
    since: Option<(u64, u64)>,
}

impl Ticker {
    /// The log time at which [`Ticker::due`] has a tick.
    pub(crate) fn due_at_ms(&self, keys: &KeySpaces) -> Option<u64> {
        let (_, since_ms) = self.since.filter(|(after, _)| *after == keys.ticks())?;
        Some(since_ms + keys.tick_interval_ms()?)
    }

    /// The tick to propose at this log time, if one is due.
    pub(crate) fn due(&mut self, now_ms: u64, keys: &KeySpaces) -> Option<Tick> {
        // More ticks than expected: one of an earlier leader was chosen.
        if self.since.is_none_or(|(after, _)| after < keys.ticks()) {
            self.since = Some((keys.ticks(), now_ms));
        }
        self.due_at_ms(keys).filter(|due_at_ms| *due_at_ms <= now_ms)?;
        let (after, since_ms) = self.since.replace((keys.ticks() + 1, now_ms))?;
        Some(Tick { after, elapsed_ms: now_ms - since_ms })
    }
}
