//! One key space: its history, its leases and its remembered replies, under one quota.
//!
//! Owned by [`super::KeySpaces`]. Guarantee: a change that is rejected has no effect, except for
//! the alarm; and a lease ends together with all of its keys, in one revision.

use loggos_base::TokenId;
use loggos_protocol::kv::{
    Change, Encoded, ImportEnd, ImportPart, LeaseId, Once, Outcome, Query, Reader, Rejection,
    Revision, Settings, SpaceChange, SpaceStatus, TxnResult, WIDE_TXN_KEYS_MAX,
};

use super::alarms::Alarms;
use super::clock::LeaseClock;
use super::events::SweptEvents;
use super::history::History;
use super::import::StagedImport;
use super::leases::{LEASE_BYTES, Leases};
use super::replies::{ClientUsage, Replies};
use super::txn::{Budget, Transaction, read_range, tombstone};
use super::{Rows, Usage, counter, row_of};

/// Each change frees this many compacted versions, plus one per key that it visits, so that
/// clean-up keeps pace with writes.
const SWEPT_PER_CHANGE: usize = 2;

/// A key space with less room than this may refuse a put.
const FULL_BYTES: u64 = 1 << 20;

/// The flags of a key space in a checkpoint. All but the first need feature level 4.
const IS_FULL: u64 = 1;
const IS_REMOVED: u64 = 2;
const WAS_REPLACED: u64 = 4;
const HAS_RAISED_ALARMS: u64 = 8;
const HAS_IMPORT: u64 = 16;

/// The group-wide inputs to a change, such as the remaining memory and the lease clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    /// How many bytes are left of the group's limit.
    pub bytes: u64,
    pub clock: LeaseClock,
}

/// The complete state of one key space.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Space {
    history: History,
    leases: Leases,
    replies: Replies,
    settings: Settings,
    /// Whether the quota alarm is raised. A `NoSpace` rejection sets it, and it is cleared
    /// automatically when a change alters the space's size.
    has_alarm: bool,
    raised_alarms: Alarms,
    import: Option<Box<StagedImport>>,
    /// The revision of the last import, removal or recovery. A watch cannot resume from before it.
    replaced_at: Revision,
    /// A removed key space is empty, and is kept so that its revision never goes back.
    is_removed: bool,
    swept: SweptEvents,
}

impl Space {
    /// A placeholder that counts as removed until the first successful change creates the key
    /// space.
    pub(super) fn absent() -> Space {
        Space { is_removed: true, ..Space::default() }
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    pub(super) fn limit_swept_events(&mut self, bytes_max: usize) {
        self.swept.limit(bytes_max);
    }

    pub(super) fn revision(&self) -> Revision {
        self.history.revision()
    }

    pub(super) fn replies(&mut self) -> &mut Replies {
        &mut self.replies
    }

    /// How much of the reply table this change's client uses.
    pub(super) fn client_usage(&self, owner: TokenId, once: &Once) -> ClientUsage {
        self.replies.usage_of(owner, once)
    }

    pub(super) fn quota_bytes(&self) -> u64 {
        self.settings.quota_bytes
    }

    pub(super) fn usage(&self) -> Usage {
        let leases = self.leases.count();
        let bytes = self.history.bytes() + leases * LEASE_BYTES + self.import_bytes();
        Usage {
            bytes,
            reply_bytes: self.replies.bytes(),
            leases,
            spaces: (!self.is_removed).into(),
        }
    }

    fn import_bytes(&self) -> u64 {
        self.import.as_ref().map_or(0, |import| import.bytes())
    }

    // ---- changes ----------------------------------------------------------------------------

    /// Applies a valid change.
    pub(super) fn change(
        &mut self,
        change: &SpaceChange,
        room: Allowance,
        budget: &mut Budget,
    ) -> Result<Outcome, Rejection> {
        let bytes = self.usage().bytes;
        let free = room.bytes.min(self.settings.quota_bytes.saturating_sub(bytes));
        let room = Allowance { bytes: free, ..room };
        let outcome = match change {
            SpaceChange::Keys(change) if self.raised_alarms.blocks(change) => {
                return Err(Rejection::NoSpace);
            }
            SpaceChange::Keys(change) => self.try_change(change, room, budget),
            change => self
                .administer(change, room)
                .map(|succeeded| Outcome::Txn(TxnResult { succeeded, results: Vec::new() })),
        };
        self.is_removed &= !(outcome.is_ok() && may_create(change));
        self.limit_history();
        self.history
            .sweep(&mut (SWEPT_PER_CHANGE + budget.spent()), |event| self.swept.push(event));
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
            Change::ClearAlarm => (self.has_alarm, self.raised_alarms) = Default::default(),
        }
        Ok(Outcome::Done)
    }

    /// Applies a change to the key space as a whole, and returns whether it had an effect.
    fn administer(&mut self, change: &SpaceChange, room: Allowance) -> Result<bool, Rejection> {
        let is_in_use = self.history.live_keys() > 0 || self.leases.count() > 0;
        match *change {
            SpaceChange::Stage(_) | SpaceChange::Commit(_) if is_in_use => return Ok(false),
            SpaceChange::Stage(ref part) => self.stage(part, room)?,
            SpaceChange::Commit(ImportEnd { import, parts, revision }) => {
                let staged = self.import.take_if(|of| (of.id, of.parts) == (import, parts));
                let Some(staged) = staged else { return Ok(false) };
                self.replace_contents(*staged, revision, room.clock);
            }
            SpaceChange::Abort(id) => return Ok(self.import.take_if(|of| of.id == id).is_some()),
            SpaceChange::Remove if self.is_removed => return Ok(false),
            SpaceChange::Remove => {
                self.replace_contents(StagedImport::default(), Revision::NONE, room.clock);
                (self.settings, self.raised_alarms, self.import) = Default::default();
                (self.has_alarm, self.is_removed) = (false, true);
            }
            SpaceChange::SetAlarm(alarm, is_raised) => {
                return self.raised_alarms.set(alarm, is_raised);
            }
            _ => return Err(Rejection::Malformed),
        }
        Ok(true)
    }

    fn stage(&mut self, part: &ImportPart, room: Allowance) -> Result<(), Rejection> {
        let so_far = self.import.as_deref().filter(|staged| staged.id == part.import);
        let staged = so_far.cloned().unwrap_or_default().with(part, room.clock)?;
        if staged.bytes() > self.import_bytes() + room.bytes {
            return Err(Rejection::NoSpace);
        }
        self.import = Some(Box::new(staged));
        Ok(())
    }

    fn replace_contents(&mut self, mut next: StagedImport, revision: Revision, clock: LeaseClock) {
        next.history.skip_to(revision.max(self.revision().next()));
        self.replaced_at = next.history.revision();
        self.swept = SweptEvents::before(&next.history);
        self.history = next.history;
        self.leases.replace(next.leases, clock);
    }

    pub(super) fn skip_revisions(&mut self, count: u64) {
        self.replaced_at = Revision(self.revision().0 + count);
        self.history.skip_to(self.replaced_at);
    }

    fn limit_history(&mut self) {
        let kept = self.settings.history_revisions;
        if kept > 0 {
            self.history.compact(Revision(self.revision().0.saturating_sub(kept)));
        }
    }

    /// Removes a lease and deletes its keys. Returns the number of keys.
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

    /// Removes expired leases, expired replies and compacted versions. `of_leases` limits the work
    /// on leases, and `budget` the rest.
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
        self.history.sweep(budget, |event| self.swept.push(event));
        self.has_alarm &= self.usage().bytes == bytes;
    }

    // ---- queries ----------------------------------------------------------------------------

    /// Answers a valid query.
    pub(super) fn query(&self, query: &Query, clock: LeaseClock) -> Result<Outcome, Rejection> {
        Ok(match query {
            Query::Txn(txn) => {
                let (history, budget) =
                    (&mut self.history.clone(), &mut Budget::new(WIDE_TXN_KEYS_MAX));
                Outcome::Txn(Transaction::new(history, &mut Leases::default(), budget, 0).run(txn)?)
            }
            query if *query == Query::list_alarms() => {
                Outcome::Range(self.raised_alarms.listing(), None)
            }
            Query::Range(range) => {
                let (found, next) = read_range(&self.history, range, &mut Budget::of_page())?;
                Outcome::Range(found, next)
            }
            Query::Events(wanted) if wanted.from.max(Revision(1)) <= self.replaced_at => {
                let first = self.replaced_at.next().max(self.history.compacted());
                return Err(Rejection::Compacted(first));
            }
            Query::Events(wanted) => Outcome::Events(self.swept.page(&self.history, wanted)?),
            Query::Lease(id, with_keys) => {
                let ((mut status, keys), mut budget) =
                    (self.leases.status(*id, clock)?, Budget::new(WIDE_TXN_KEYS_MAX));
                for key in keys.iter().take_while(|_| *with_keys) {
                    budget.spend(1, key.len() + size_of::<u16>())?;
                    status.keys.push(key.clone());
                }
                Outcome::Lease(status)
            }
            Query::Leases => Outcome::Leases(self.leases.ids()),
            Query::Status => Outcome::Status(self.status()),
        })
    }

    pub(super) fn status(&self) -> SpaceStatus {
        SpaceStatus {
            compacted: self.history.compacted(),
            keys: self.history.live_keys(),
            leases: self.leases.count(),
            bytes: self.usage().bytes,
            has_alarm: self.has_alarm || !self.raised_alarms.is_empty(),
            settings: self.settings,
        }
    }

    /// Implements [`super::KeySpaces::changed_keys`] for this key space.
    pub(super) fn changed_keys(&self, after: Revision) -> Option<Vec<&[u8]>> {
        self.history.check_watchable(after.next()).ok().filter(|()| after >= self.replaced_at)?;
        let changes = self.history.changes_from(after.next(), 0);
        let limit = Budget::of_page().keys();
        let mut keys: Vec<&[u8]> = changes.take(limit).map(|kv| &kv.key[..]).collect();
        keys.sort_unstable();
        (keys.len() < limit).then_some(keys)
    }

    // ---- checkpoints ------------------------------------------------------------------------

    pub(super) fn rows(&self) -> impl Iterator<Item = Rows> {
        let mut head = Vec::new();
        self.settings.put(&mut head);
        let was_replaced = self.replaced_at != Revision::NONE;
        let flags = [
            (IS_FULL, self.has_alarm),
            (IS_REMOVED, self.is_removed),
            (WAS_REPLACED, was_replaced),
            (HAS_RAISED_ALARMS, !self.raised_alarms.is_empty()),
            (HAS_IMPORT, self.import.is_some()),
        ];
        flags.iter().map(|(flag, is_set)| flag * u64::from(*is_set)).sum::<u64>().put(&mut head);
        if was_replaced {
            self.replaced_at.put(&mut head);
        }
        if !self.raised_alarms.is_empty() {
            self.raised_alarms.put(&mut head);
        }
        let parts = [self.leases.rows(), self.history.rows(), self.replies.rows()];
        let import = self.import.iter().flat_map(|import| import.rows());
        std::iter::once(row_of(head)).chain(parts.into_iter().flatten()).chain(import)
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Space> {
        let settings = Settings::take(from)?;
        let flags = u64::take(from).filter(|flags| *flags < 2 * HAS_IMPORT)?;
        let has = |flag: u64| flags & flag != 0;
        let replaced_at = Revision(if has(WAS_REPLACED) { counter(from)? } else { 0 });
        let raised_alarms =
            if has(HAS_RAISED_ALARMS) { Alarms::take(from)? } else { Alarms::default() };
        let mut leases = Leases::decode(from)?;
        let history = History::decode(from, |kv| leases.restore_key(kv))?;
        let replies = Replies::decode(from)?;
        let import = if has(HAS_IMPORT) { Some(StagedImport::decode(from)?.into()) } else { None };
        Some(Space {
            swept: SweptEvents::before(&history),
            history,
            leases,
            replies,
            settings,
            has_alarm: has(IS_FULL),
            raised_alarms,
            import,
            replaced_at,
            is_removed: has(IS_REMOVED),
        })
    }
}

/// Whether the change brings a removed key space back if it succeeds.
pub(super) fn may_create(change: &SpaceChange) -> bool {
    matches!(
        change,
        SpaceChange::Keys(Change::Txn(_) | Change::Grant(..) | Change::Configure(_))
            | SpaceChange::Stage(_)
            | SpaceChange::SetAlarm(_, true)
    )
}
