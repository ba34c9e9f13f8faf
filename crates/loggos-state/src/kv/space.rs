//! One key space: its history, its leases and its remembered replies, under one quota.
//!
//! Owned by [`super::KeySpaces`]. Guarantee: a change that is rejected has no effect, except for
//! the alarm; and a lease ends together with all of its keys, in one revision.

use loggos_base::TokenId;
use loggos_protocol::kv::{
    Change, Encoded, Event, EventPage, EventQuery, KeyValue, LeaseId, Once, Outcome, Query, Reader,
    Rejection, Revision, Settings, SpaceStatus, TXN_KEYS_MAX,
};

use super::clock::LeaseClock;
use super::history::History;
use super::leases::{LEASE_BYTES, Leases};
use super::replies::{ClientUsage, Replies};
use super::txn::{Budget, Transaction, read_range, tombstone};
use super::{Rows, Usage, row_of};

/// So many old versions are freed with each change, and one more for each key that it looks at. So
/// a history of a fixed length needs no ticks.
const SWEPT_PER_CHANGE: usize = 2;

/// A key space with less room than this may refuse a put.
const FULL_BYTES: u64 = 1 << 20;

/// What the group lets a change use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    /// How many bytes are left of the group's limit.
    pub bytes: u64,
    pub clock: LeaseClock,
}

/// Everything that is kept under one name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Space {
    history: History,
    leases: Leases,
    replies: Replies,
    settings: Settings,
    has_alarm: bool,
}

impl Space {
    pub(super) fn revision(&self) -> Revision {
        self.history.revision()
    }

    pub(super) fn replies(&mut self) -> &mut Replies {
        &mut self.replies
    }

    /// What the remembered replies hold of the client of this change.
    pub(super) fn client_usage(&self, owner: TokenId, once: &Once) -> ClientUsage {
        self.replies.usage_of(owner, once)
    }

    pub(super) fn quota_bytes(&self) -> u64 {
        self.settings.quota_bytes
    }

    pub(super) fn usage(&self) -> Usage {
        let leases = self.leases.count();
        let bytes = self.history.bytes() + leases * LEASE_BYTES;
        Usage { bytes, reply_bytes: self.replies.bytes(), leases }
    }

    // ---- changes ----------------------------------------------------------------------------

    /// Applies a valid change.
    pub(super) fn change(
        &mut self,
        change: &Change,
        room: Allowance,
        budget: &mut Budget,
    ) -> Result<Outcome, Rejection> {
        let bytes = self.usage().bytes;
        let free = room.bytes.min(self.settings.quota_bytes.saturating_sub(bytes));
        let outcome = self.try_change(change, Allowance { bytes: free, ..room }, budget);
        self.limit_history();
        self.history.sweep(&mut (SWEPT_PER_CHANGE + TXN_KEYS_MAX - budget.keys()));
        self.has_alarm &= self.usage().bytes == bytes;
        self.has_alarm |= outcome == Err(Rejection::NoSpace);
        outcome
    }

    fn try_change(
        &mut self,
        change: &Change,
        Allowance { bytes: free, clock }: Allowance,
        budget: &mut Budget,
    ) -> Result<Outcome, Rejection> {
        let Space { history, leases, .. } = self;
        match *change {
            Change::Txn(ref txn) => {
                let bytes_max = history.bytes() + free;
                return Transaction::new(history, leases, budget, bytes_max)
                    .run(txn)
                    .map(Outcome::Txn);
            }
            Change::Compact(revision) if revision <= history.compacted() => {
                return Err(Rejection::Compacted(history.compacted()));
            }
            Change::Compact(revision) if revision == history.revision() && free < FULL_BYTES => {
                history.compact_all();
            }
            Change::Compact(revision) => history.compact(history.readable(revision)?),
            Change::Grant(..) if free < LEASE_BYTES => return Err(Rejection::NoSpace),
            Change::Grant(wanted, ttl_s) => {
                let id = leases.grant(wanted, ttl_s, clock)?;
                return Ok(Outcome::Lease(leases.status(id, clock)?.0));
            }
            Change::KeepAlive(id) => {
                leases.renew(id, clock)?;
                return Ok(Outcome::Lease(leases.status(id, clock)?.0));
            }
            Change::Revoke(id) => budget.spend(self.end_lease(id)?, 0)?,
            Change::Configure(settings) => (self.settings, self.has_alarm) = (settings, false),
            Change::ClearAlarm => self.has_alarm = false,
        }
        Ok(Outcome::Done)
    }

    fn limit_history(&mut self) {
        let kept = self.settings.history_revisions;
        if kept > 0 {
            self.history.compact(Revision(self.revision().0.saturating_sub(kept)));
        }
    }

    /// Returns how many keys it had.
    fn end_lease(&mut self, id: LeaseId) -> Result<usize, Rejection> {
        let (keys, revision) = (self.leases.remove(id)?, self.revision().next());
        keys.iter().for_each(|key| self.history.push(tombstone(key.clone(), revision)));
        Ok(keys.len())
    }

    /// Whether [`Space::sweep`] has work.
    pub(super) fn has_backlog(&self, clock: LeaseClock) -> bool {
        self.leases.expired(clock).is_some()
            || self.replies.has_expired(clock)
            || self.history.has_garbage()
    }

    /// Removes what has ended, and counts the keys of that down from the two budgets.
    pub(super) fn sweep(&mut self, clock: LeaseClock, of_leases: &mut usize, budget: &mut usize) {
        let bytes = self.usage().bytes;
        while *of_leases > 0
            && let Some(id) = self.leases.expired(clock)
        {
            let keys = self.end_lease(id).expect("each deadline has its lease");
            *of_leases = of_leases.saturating_sub(1 + keys);
        }
        self.limit_history();
        self.replies.sweep(clock, budget);
        self.history.sweep(budget);
        self.has_alarm &= self.usage().bytes == bytes;
    }

    // ---- queries ----------------------------------------------------------------------------

    /// Answers a valid query.
    pub(super) fn query(&self, query: &Query, clock: LeaseClock) -> Result<Outcome, Rejection> {
        Ok(match query {
            Query::Txn(txn) => {
                let (history, budget) = (&mut self.history.clone(), &mut Budget::of_txn());
                Outcome::Txn(Transaction::new(history, &mut Leases::default(), budget, 0).run(txn)?)
            }
            Query::Range(range) => {
                let (found, next) = read_range(&self.history, range, &mut Budget::of_page())?;
                Outcome::Range(found, next)
            }
            Query::Events(wanted) => Outcome::Events(self.events(wanted)?),
            Query::Lease(id, with_keys) => {
                let ((mut status, keys), mut budget) =
                    (self.leases.status(*id, clock)?, Budget::of_txn());
                for key in keys.iter().take_while(|_| *with_keys) {
                    budget.spend(1, key.len() + size_of::<u16>())?;
                    status.keys.push(key.clone());
                }
                Outcome::Lease(status)
            }
            Query::Leases => Outcome::Leases(self.leases.ids()),
            Query::Status => Outcome::Status(SpaceStatus {
                compacted: self.history.compacted(),
                keys: self.history.live_keys(),
                leases: self.leases.count(),
                bytes: self.usage().bytes,
                has_alarm: self.has_alarm,
                settings: self.settings,
            }),
        })
    }

    fn events(&self, wanted: &EventQuery) -> Result<EventPage, Rejection> {
        let mut page = EventPage { events: Vec::new(), next: wanted.from, skip: wanted.skip };
        let mut budget = Budget::of_page();
        for kv in self.history.changes_from(wanted.from, wanted.skip)? {
            if kv.mod_revision > page.next {
                (page.next, page.skip) = (kv.mod_revision, 0);
            }
            let event = wanted.keys.contains(&kv.key).then(|| {
                let before = || self.history.get(&kv.key, Revision(kv.mod_revision.0 - 1)).cloned();
                Event { kv: kv.clone(), previous: wanted.with_previous.then(before).flatten() }
            });
            let versions = event.iter().flat_map(|of| of.previous.iter().chain([&of.kv]));
            if budget.spend(1, versions.map(KeyValue::size).sum()).is_err() {
                return Ok(page);
            }
            page.events.extend(event);
            page.skip += 1;
        }
        // A replica that is behind has nothing to say of what was asked for.
        if wanted.from <= self.revision() {
            (page.next, page.skip) = (self.revision().next(), 0);
        }
        Ok(page)
    }

    /// What [`super::KeySpaces::changed_keys`] says of this key space.
    pub(super) fn changed_keys(&self, after: Revision) -> Option<Vec<&[u8]>> {
        let changes = self.history.changes_from(after.next(), 0).ok()?;
        let limit = Budget::of_page().keys();
        let mut keys: Vec<&[u8]> = changes.take(limit).map(|kv| &kv.key[..]).collect();
        keys.sort_unstable();
        (keys.len() < limit).then_some(keys)
    }

    // ---- checkpoints ------------------------------------------------------------------------

    pub(super) fn rows(&self) -> impl Iterator<Item = Rows> {
        let mut head = Vec::new();
        self.settings.put(&mut head);
        self.has_alarm.put(&mut head);
        let parts = [self.leases.rows(), self.history.rows(), self.replies.rows()];
        std::iter::once(row_of(head)).chain(parts.into_iter().flatten())
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Space> {
        let (settings, has_alarm) = (Settings::take(from)?, bool::take(from)?);
        let mut leases = Leases::decode(from)?;
        let history = History::decode(from, |kv| leases.restore_key(kv))?;
        Some(Space { history, leases, replies: Replies::decode(from)?, settings, has_alarm })
    }
}
