//! The clock that expires key leases and remembered replies: it advances only through replicated
//! *tick* commands.
//!
//! The leader proposes the ticks (`node/upkeep/ticker.rs`). Guarantee: between a renewal and the
//! end of a lease, its time to live has passed on the clocks of the leaders, across any leader
//! changes.
//!
//! The log time in the header of a batch cannot guarantee this. Example: leader A proposes slots 7
//! and 8 at 100 s, and nobody hears it. B continues from 90 s, and renews a lease in slot 7. C
//! finds slot 8 at A and has it chosen: 10 s have passed at once. Each tick therefore states the
//! time elapsed since a specific earlier tick, and counts only if it follows that tick.

use loggos_protocol::kv::{Encoded, Reader};

use super::counter;

/// The interval between ticks while any key lease exists.
pub(super) const LEASE_INTERVAL_MS: u64 = 250;
/// The interval between ticks while only remembered replies are waiting to expire.
pub(super) const REPLY_INTERVAL_MS: u64 = 5000;
// The limit on how far one tick advances each clock. The first tick after a renewal includes time
// from before the renewal, so each deadline is extended by this much.
const LEASE_STEP_MS_MAX: u64 = 400;
const REPLY_STEP_MS_MAX: u64 = 2 * REPLY_INTERVAL_MS;

const _: () = assert!(LEASE_INTERVAL_MS < LEASE_STEP_MS_MAX);

/// The payload of a [`crate::CommandKind::Tick`] command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tick {
    /// The number of ticks before this one. The tick is ignored unless the clock's count matches.
    pub after: u64,
    /// The time that the leader has measured since the previous tick.
    pub elapsed_ms: u64,
}

impl Tick {
    /// Encodes the command's payload: `after` and `elapsed_ms` as little-endian u64s.
    pub fn encode(self) -> [u8; 16] {
        (u128::from(self.elapsed_ms) << 64 | u128::from(self.after)).to_le_bytes()
    }

    pub fn decode(block: &[u8]) -> Option<Tick> {
        let both = u128::from_le_bytes(block.try_into().ok()?);
        Some(Tick { after: both as u64, elapsed_ms: (both >> 64) as u64 })
    }
}

/// The replicated clock by which key leases and stored replies expire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaseClock {
    ticks: u64,
    lease_ms: u64,
    reply_ms: u64,
}

impl LeaseClock {
    pub(super) fn ticks(self) -> u64 {
        self.ticks
    }

    /// Advances the clock, unless the tick is out of sequence. Returns whether it took effect.
    pub(super) fn advance(&mut self, tick: Tick) -> bool {
        if tick.after != self.ticks {
            return false;
        }
        self.ticks += 1;
        self.lease_ms += tick.elapsed_ms.min(LEASE_STEP_MS_MAX);
        self.reply_ms += tick.elapsed_ms.min(REPLY_STEP_MS_MAX);
        true
    }

    /// The current time for expiring key leases, in milliseconds.
    pub(super) fn lease_ms(self) -> u64 {
        self.lease_ms
    }

    /// The deadline of a key lease that is renewed now.
    pub(super) fn lease_deadline_ms(self, ttl_s: u64) -> u64 {
        self.lease_ms + ttl_s * 1000 + LEASE_STEP_MS_MAX
    }

    /// The current time for expiring remembered replies, in milliseconds.
    pub(super) fn reply_ms(self) -> u64 {
        self.reply_ms
    }

    /// When a client's stored replies expire, if the client sends nothing after now.
    pub(super) fn reply_deadline_ms(self, keep_s: u64) -> u64 {
        self.reply_ms + keep_s * 1000 + REPLY_STEP_MS_MAX
    }
}

impl Encoded for LeaseClock {
    fn put(&self, out: &mut Vec<u8>) {
        [self.ticks, self.lease_ms, self.reply_ms].iter().for_each(|number| number.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<LeaseClock> {
        let (ticks, lease_ms, reply_ms) = (counter(from)?, counter(from)?, counter(from)?);
        Some(LeaseClock { ticks, lease_ms, reply_ms })
    }
}
