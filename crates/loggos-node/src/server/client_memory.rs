//! Charges the buffers of a group's clients to the budget that all ports share.
//!
//! Owned by [`super::clients`], which reports what each connection holds. A connection is charged
//! only while it exceeds its allowance, so small requests cost no bookkeeping.

use loggos_base::Instant;
use loggos_base::limits::MIB;
use loggos_budget::{ALLOWANCE_BYTES, Account, Budget, Charge, SWEEP_INTERVAL};
use loggos_io::ConnId;
use loggos_protocol::LimitStatus;

/// A queued reply counts twice, because TLS copies it, and its buffer may be half empty.
pub(super) const REPLY_COPIES: usize = 2;
/// A connection keeps a few MiB of empty buffers if the budget has this much for each connection.
const SPARES_BYTES: usize = 16 * MIB;

#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    budget: Budget,
    sweep_at: Instant,
}

/// What a connection holds at present.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holding {
    pub bytes: usize,
    /// The input that has been decoded since the last report.
    pub decoded_bytes: usize,
}

impl ClientMemory {
    pub(super) fn new(budget: Budget) -> ClientMemory {
        ClientMemory { budget, ..ClientMemory::default() }
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The usage of the budget, if it has a limit.
    pub(super) fn status(&self) -> Option<LimitStatus> {
        let (used, max) = (self.budget.used_bytes() as u64, self.budget.bytes_max() as u64);
        let name = "client_memory".to_owned();
        self.budget.has_limit().then_some(LimitStatus { name, key_space: None, used, max })
    }

    /// Whether each of this many connections may keep its empty buffers for reuse.
    #[inline]
    pub(super) fn permits_spares(&self, connections: usize) -> bool {
        connections <= self.budget.bytes_max() / SPARES_BYTES
    }

    /// Updates a connection's charge. Returns false if it has grown although there was no room.
    #[inline(never)]
    pub(super) fn update(&self, charge: &mut Option<Charge>, holding: Holding) -> bool {
        let charge = charge.get_or_insert_with(|| self.budget.account().charge(0));
        let bytes = if holding.bytes > ALLOWANCE_BYTES { holding.bytes } else { 0 };
        let fits = bytes <= charge.bytes() || charge.may_grow(bytes - charge.bytes());
        charge.resize(bytes);
        charge.account().note_progress(holding.decoded_bytes);
        fits
    }

    /// The stalled connections to close. Returns `None` until the next sweep is due.
    pub(super) fn sweep<'a>(
        &mut self,
        now: Instant,
        accounts: impl Iterator<Item = (ConnId, &'a Account)>,
    ) -> Option<Vec<ConnId>> {
        if now < self.sweep_at {
            return None;
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        Some(self.budget.stalled(accounts))
    }
}
