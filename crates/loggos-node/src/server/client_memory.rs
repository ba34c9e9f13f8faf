//! Charges the buffers of a group's clients to the budget that all ports share.
//!
//! Owned by [`super::clients`], which reports what each connection holds. A connection has an entry
//! only while it exceeds its allowance, so small requests cost no bookkeeping.

use std::collections::BTreeMap;

use loggos_base::Instant;
use loggos_base::limits::MIB;
use loggos_budget::{ALLOWANCE_BYTES, Budget, Charge, SWEEP_INTERVAL};
use loggos_io::ConnId;
use loggos_protocol::LimitStatus;

/// A queued reply counts twice, because TLS copies it, and its buffer may be half empty.
pub(super) const REPLY_COPIES: usize = 2;
/// A connection keeps a few MiB of empty buffers if the budget has this much for each connection.
const SPARES_BYTES: usize = 16 * MIB;

#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    budget: Budget,
    charges: BTreeMap<ConnId, Charge>,
    /// The charges of the gateways in this process. Those are never closed.
    of_gateways: BTreeMap<ConnId, Charge>,
    sweep_at: Instant,
}

/// What a connection holds at present.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holding {
    pub bytes: usize,
    pub is_gateway: bool,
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

    /// Whether a client exceeds its allowance, and may have to be closed.
    #[inline]
    pub(super) fn has_charges(&self) -> bool {
        !self.charges.is_empty()
    }

    /// Whether each of this many connections may keep its empty buffers for reuse.
    #[inline]
    pub(super) fn permits_spares(&self, connections: usize) -> bool {
        connections <= self.budget.bytes_max() / SPARES_BYTES
    }

    /// Updates a connection's charge. Returns false if it has grown although there was no room.
    #[cold]
    pub(super) fn update(&mut self, conn: ConnId, holding: Holding) -> bool {
        let charges = if holding.is_gateway { &mut self.of_gateways } else { &mut self.charges };
        if holding.bytes <= ALLOWANCE_BYTES {
            charges.remove(&conn);
            return true;
        }
        let charge = charges.entry(conn).or_insert_with(|| self.budget.account().charge(0));
        let growth = holding.bytes.saturating_sub(charge.bytes());
        let fits = growth == 0 || holding.is_gateway || self.budget.has_room(growth);
        charge.resize(holding.bytes);
        charge.account().note_progress(holding.decoded_bytes);
        fits
    }

    pub(super) fn remove(&mut self, conn: ConnId) {
        self.charges.remove(&conn);
        self.of_gateways.remove(&conn);
    }

    /// The stalled connections to close. Returns `None` until the next sweep is due.
    pub(super) fn sweep(&mut self, now: Instant) -> Option<Vec<ConnId>> {
        if now < self.sweep_at {
            return None;
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        Some(self.budget.stalled(self.charges.iter().map(|(conn, of)| (*conn, of.account()))))
    }
}
