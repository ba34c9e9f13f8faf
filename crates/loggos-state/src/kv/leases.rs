//! The leases of a key space: when each one expires, and which keys are deleted with it.
//!
//! Owned by a [`super::space::Space`]. A renewal goes through the log like any change, so a new
//! leader knows every deadline, and neither shortens nor prolongs one.

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use loggos_protocol::kv::{
    Encoded, KeyValue, LeaseId, LeaseStatus, Reader, Rejection, TTL_S_MAX, WIDE_TXN_KEYS_MAX,
};

use super::clock::LeaseClock;
use super::{Rows, counter, pop_first, row_of};

/// The maximum number of leases in a key space, chosen so that all their ids fit one reply.
pub(super) const LEASES_MAX: usize = 128 * 1024;
/// The bytes that a lease is charged against the quota.
pub(super) const LEASE_BYTES: u64 = 256;
/// The first generated lease id, far above the ids that people choose.
const GIVEN_FIRST: u64 = 1 << 48;

#[derive(Clone, Debug, PartialEq)]
struct Lease {
    ttl_s: u64,
    deadline_ms: u64,
    keys: OrdSet<Bytes>,
}

/// The active leases of a key space.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Leases {
    by_id: OrdMap<LeaseId, Lease>,
    by_deadline: OrdSet<(u64, LeaseId)>,
    /// The counter from which lease ids are generated.
    given: u64,
}

impl Leases {
    pub(super) fn count(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(super) fn ids(&self) -> Vec<LeaseId> {
        self.by_id.keys().copied().collect()
    }

    fn get(&self, id: LeaseId) -> Result<&Lease, Rejection> {
        self.by_id.get(&id).ok_or(Rejection::LeaseNotFound)
    }

    /// Returns the lease's status, with an empty key list, and a reference to its keys.
    pub(super) fn status(
        &self,
        id: LeaseId,
        clock: LeaseClock,
    ) -> Result<(LeaseStatus, &OrdSet<Bytes>), Rejection> {
        let Lease { ttl_s, deadline_ms, keys } = self.get(id)?;
        let remaining_ms = deadline_ms.saturating_sub(clock.lease_ms()).min(ttl_s * 1000);
        Ok((LeaseStatus { id, ttl_s: *ttl_s, remaining_ms, keys: Vec::new() }, keys))
    }

    /// Adds a lease, and generates an id if `wanted` is `LeaseId::NONE`.
    pub(super) fn grant(
        &mut self,
        wanted: LeaseId,
        ttl_s: u64,
        clock: LeaseClock,
    ) -> Result<LeaseId, Rejection> {
        if self.by_id.contains_key(&wanted) {
            return Err(Rejection::LeaseExists);
        }
        if self.by_id.len() >= LEASES_MAX {
            return Err(Rejection::NoSpace);
        }
        let mut id = wanted;
        while id == LeaseId::NONE || self.by_id.contains_key(&id) {
            id = LeaseId(GIVEN_FIRST + self.given);
            self.given += 1;
        }
        self.insert(id, ttl_s, clock.lease_deadline_ms(ttl_s));
        Ok(id)
    }

    fn insert(&mut self, id: LeaseId, ttl_s: u64, deadline_ms: u64) {
        self.by_id.insert(id, Lease { ttl_s, deadline_ms, keys: OrdSet::new() });
        self.by_deadline.insert((deadline_ms, id));
    }

    pub(super) fn renew(&mut self, id: LeaseId, clock: LeaseClock) -> Result<(), Rejection> {
        let lease = self.by_id.get_mut(&id).ok_or(Rejection::LeaseNotFound)?;
        self.by_deadline.remove(&(lease.deadline_ms, id));
        lease.deadline_ms = clock.lease_deadline_ms(lease.ttl_s);
        self.by_deadline.insert((lease.deadline_ms, id));
        Ok(())
    }

    /// Replaces all leases with `next`, whose times to live start now. Ids are not reused.
    pub(super) fn replace(&mut self, next: Leases, clock: LeaseClock) {
        *self = Leases { given: self.given, ..next };
        for id in self.ids() {
            self.renew(id, clock).expect("it was just listed");
        }
    }

    /// The lease that expired first, if any has expired.
    pub(super) fn expired(&self, clock: LeaseClock) -> Option<LeaseId> {
        let (deadline_ms, id) = self.by_deadline.get_min()?;
        (*deadline_ms < clock.lease_ms()).then_some(*id)
    }

    /// Removes a lease, and returns its keys.
    pub(super) fn remove(&mut self, id: LeaseId) -> Result<OrdSet<Bytes>, Rejection> {
        let lease = self.by_id.remove(&id).ok_or(Rejection::LeaseNotFound)?;
        self.by_deadline.remove(&(lease.deadline_ms, id));
        Ok(lease.keys)
    }

    /// Moves a key from one lease to another; either may be `LeaseId::NONE`. An error changes
    /// nothing.
    pub(super) fn move_key(
        &mut self,
        key: &Bytes,
        from: LeaseId,
        to: LeaseId,
        keys_max: usize,
    ) -> Result<(), Rejection> {
        if from == to {
            return Ok(());
        }
        if to != LeaseId::NONE {
            let keys = &mut self.by_id.get_mut(&to).ok_or(Rejection::LeaseNotFound)?.keys;
            if keys.len() >= keys_max {
                return Err(Rejection::TooManyKeys);
            }
            keys.insert(key.clone());
        }
        if from != LeaseId::NONE {
            self.by_id.get_mut(&from).expect("a key ends with its lease").keys.remove(key);
        }
        Ok(())
    }

    // ---- checkpoints ------------------------------------------------------------------------

    /// Encodes the counters, and then each lease. Keys are omitted, because each key records its
    /// own lease.
    pub(super) fn rows(&self) -> [Rows; 2] {
        let mut head = Vec::new();
        [self.given, self.count()].iter().for_each(|number| number.put(&mut head));
        let mut leases = self.by_id.clone();
        let rows = move |out: &mut Vec<u8>| {
            let Some((id, lease)) = pop_first(&mut leases) else { return false };
            [id.0, lease.ttl_s, lease.deadline_ms].iter().for_each(|number| number.put(out));
            true
        };
        [row_of(head), Box::new(rows)]
    }

    /// Decodes the output of [`Leases::rows`]. Call [`Leases::restore_key`] for each key
    /// afterwards.
    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Leases> {
        let mut leases = Leases { given: counter(from)?, ..Leases::default() };
        let mut last = LeaseId::NONE;
        for _ in 0..counter(from).filter(|count| *count <= LEASES_MAX as u64)? {
            last = LeaseId::take(from).filter(|id| *id > last)?;
            let ttl_s = u64::take(from).filter(|ttl_s| *ttl_s <= TTL_S_MAX)?;
            leases.insert(last, ttl_s, counter(from)?);
        }
        Some(leases)
    }

    /// Attaches a decoded key to its lease. Returns `None` if the lease is missing or full.
    pub(super) fn restore_key(&mut self, kv: &KeyValue) -> Option<()> {
        self.move_key(&kv.key, LeaseId::NONE, kv.lease, WIDE_TXN_KEYS_MAX).ok()
    }
}
