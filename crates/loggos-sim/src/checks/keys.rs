//! Checks the replies that clients received about a key space against its model.
//!
//! The log gives the order, so no search for one is needed. Properties:
//!
//! - Each reply matches the model at its slot. Except for local reads, that slot is no older than
//!   any slot that a client had observed when the call began: keys are linearizable.
//! - A change takes effect once, and never if it was reported to have had no effect.
//! - A watch gets exactly the events of the revisions that its replies cover.
//! - A key lease does not expire before its time to live has passed since the last renewal was
//!   requested, provided that clocks stay within their drift bound.
//! - A write under a lock is accepted only from the oldest contender, so its fencing tokens never
//!   decrease.

use loggos_base::Slot;
use loggos_client::kv::{Change, Event, KeyRange, KvError, Outcome, Rejection, Replied, Revision};
use loggos_client::{ClientError, RefuseReason};

use super::Violation;
use crate::model::KeysModel;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::fault_class::Fault;
use crate::parts::history::{KeyCall, KeyExchange};
use crate::parts::time::Time;

/// The name of the lock, and the key to which its holders write their tokens.
pub(crate) const LOCK: &str = "lock";
pub(crate) const FENCED_KEY: &str = "fenced";

/// A group's key space at the end of a run.
pub(super) struct KeyHistory<'a> {
    pub model: &'a KeysModel,
    pub calls: &'a [KeyCall],
    /// When each slot was first applied.
    pub applied_at: &'a [Time],
    pub unreliable_clocks: &'a [(Time, Time)],
}

impl KeyHistory<'_> {
    pub(super) fn check(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        // Sort the calls that report a slot by return time, and keep a running maximum of the
        // slots.
        let mut told: Vec<_> =
            self.calls.iter().filter_map(|of| Some((of.returned, of.slot()?))).collect();
        told.sort();
        (1..told.len()).for_each(|at| told[at].1 = told[at].1.max(told[at - 1].1));
        for call in self.calls {
            let known = told[..told.partition_point(|(at, _)| *at < call.invoked)].last();
            let checked = match known.zip(call.slot()) {
                Some(((_, known), slot)) if slot < *known => {
                    Err(format!("slot {known} was told before"))
                }
                _ => self.check_call(call, coverage),
            };
            checked.map_err(|why| Violation::new("keys", format!("{call:?}: {why}")))?;
        }
        self.check_lock(coverage).map_err(|why| Violation::new("lock", why))
    }

    fn check_call(&self, call: &KeyCall, coverage: &mut Coverage) -> Result<(), String> {
        let model = self.model;
        match &call.exchange {
            KeyExchange::Change(change, told) => {
                self.check_change(change, told, coverage.get(Fault::ForeignDisk) > 0)?;
                coverage.hit(Check::KeyChangeChecked);
                if let Ok(Replied { header, value: Outcome::Lease(lease) }) = told {
                    let ends = model
                        .expired
                        .iter()
                        .find(|(id, slot)| *id == lease.id && slot.0 >= header.slot);
                    ends.map_or(Ok(()), |(_, slot)| {
                        self.check_expiry(call.invoked, lease.ttl_s, *slot, coverage)
                    })?;
                }
            }
            KeyExchange::Read(range, _, Replied { header, value }) => {
                let expected = model.read(Slot(header.slot), range);
                if expected != (header.revision, Ok(value.clone())) {
                    return Err(format!("the model finds {expected:?}"));
                }
                coverage.hit(Check::KeyReadChecked);
            }
            KeyExchange::Events(keys, through, Ok(Replied { header, value })) => {
                let mut replaced = model.replaced.range(through.next()..);
                if let Some(passed) = replaced.next().filter(|at| **at <= header.revision) {
                    return Err(format!("it passes the import or removal at revision {passed}"));
                }
                let expected = model.events(keys, through.next(), header.revision);
                if *value != expected {
                    return Err(format!("the model has {expected:?}"));
                }
                coverage.add(Check::KeyEventChecked, value.len() as u64);
            }
            KeyExchange::Events(_, through, Err(Rejection::Compacted(first)))
                if through.next() < *first && model.was_compacted_to(*first) =>
            {
                coverage.hit(Check::WatchCompacted);
            }
            KeyExchange::Events(_, _, Err(_)) => return Err("nothing explains that".to_owned()),
        }
        Ok(())
    }

    fn check_change(
        &self,
        change: &Change,
        told: &Result<Replied<Outcome>, KvError>,
        had_foreign_disk: bool,
    ) -> Result<(), String> {
        let made: Vec<_> =
            self.model.made.iter().filter(|(of, _)| of == change).map(|of| &of.1).collect();
        // Each transaction or grant is identified by a unique value or number.
        let is_unique = matches!(change, Change::Txn(_) | Change::Grant(..));
        let is_explained = match told {
            Ok(Replied { header, value }) => made.iter().any(|reply| {
                (reply.slot, reply.revision, &reply.outcome)
                    == (header.slot, header.revision, value)
            }),
            Err(KvError::Rejected(why)) => {
                made.iter().any(|of| of.outcome == Outcome::Rejected(*why))
            }
            // Every node that the client knows runs on another cluster's disk.
            Err(KvError::Client(ClientError::Refused {
                reason: RefuseReason::OtherCluster,
                ..
            })) => had_foreign_disk && (made.is_empty() || !is_unique),
            Err(error) => {
                error.is_transient() && !(is_unique && error.had_no_effect() && !made.is_empty())
            }
        };
        if is_explained && (made.len() <= 1 || !is_unique) {
            Ok(())
        } else {
            Err(format!("the model has {made:?}"))
        }
    }

    /// Checks that a key lease renewed at `asked_at` did not expire early in `slot`.
    fn check_expiry(
        &self,
        asked_at: Time,
        ttl_s: u64,
        slot: Slot,
        coverage: &mut Coverage,
    ) -> Result<(), String> {
        let ended_at = self.applied_at[slot.0 as usize - 1];
        if self.unreliable_clocks.iter().any(|(from, to)| *from <= ended_at && asked_at <= *to) {
            return Ok(());
        }
        coverage.hit(Check::LeaseExpiryChecked);
        // A clock within its drift bound runs at most 10% fast.
        let lasted_ms = ended_at.since(asked_at).as_millis() as u64;
        if lasted_ms >= ttl_s * 900 {
            Ok(())
        } else {
            Err(format!("it ran out after {lasted_ms} ms"))
        }
    }

    fn check_lock(&self, coverage: &mut Coverage) -> Result<(), String> {
        for Event { kv, .. } in
            self.model.events(&KeyRange::key(FENCED_KEY), Revision(1), Revision(u64::MAX))
        {
            let keys = self.model.keys_at(kv.mod_revision);
            let contenders = keys.values().filter(|of| of.key.starts_with(LOCK.as_bytes()));
            let oldest = contenders.map(|of| of.create_revision).min().map(|of| of.to_string());
            if oldest.as_deref().map(str::as_bytes) != Some(&kv.value[..]) {
                return Err(format!("{kv:?} is written while the lock has the token {oldest:?}"));
            }
            coverage.hit(Check::LockHolderChecked);
        }
        Ok(())
    }
}
