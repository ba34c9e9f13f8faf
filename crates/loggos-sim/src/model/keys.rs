//! The model of a key space: a whole map for each revision, and nothing is ever dropped.
//!
//! Simulated clients use one key space in each group, and stay far below every limit. The model
//! shares the types of requests with the product, and none of the `kv` module of `loggos-state`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use loggos_base::Slot;
use loggos_protocol::kv::{
    Change, Event, EventPage, EventQuery, KeyRange, KeyValue, LeaseId, LeaseStatus, Op, OpResult,
    Outcome, Query, Range, RangeResult, Rejection, Reply, Revision, SpaceChange, SpaceRequest, Txn,
    TxnResult,
};
use loggos_state::StateMachine;

/// The maximum time by which one tick advances the clock, in milliseconds.
const STEP_MS_MAX: u64 = 400;

type Keys = BTreeMap<Bytes, KeyValue>;

/// A key space's revisions and leases after some slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Point {
    revision: Revision,
    compacted: Revision,
    leases: Vec<LeaseId>,
}

/// A key space, with all of its past.
#[derive(Debug, Default)]
pub(crate) struct KeysModel {
    name: String,
    /// The keys at each revision, starting with revision 2.
    states: Vec<Keys>,
    events: Vec<KeyValue>,
    compacted: Revision,
    history_revisions: u64,
    /// Each key lease's time to live in seconds, and its deadline.
    leases: BTreeMap<LeaseId, (u64, u64)>,
    leases_given: u64,
    ticks: u64,
    time_ms: u64,
    /// For each client, its used sequence numbers and the lowest one that it may still send.
    clients: BTreeMap<Bytes, (BTreeSet<u64>, u64)>,
    points: BTreeMap<Slot, Point>,
    /// The id and the keys of an uncommitted import. Simulated imports have one part.
    staged: Option<(u64, Keys)>,
    exists: bool,
    /// The revisions of imports and removals, which no watch may pass.
    pub replaced: BTreeSet<Revision>,
    /// Every change that was made or rejected, without its repetitions.
    pub made: Vec<(Change, Reply)>,
    /// The leases that have run out, each with its slot.
    pub expired: Vec<(LeaseId, Slot)>,
}

fn find(keys: &Keys, range: &Range) -> RangeResult {
    let all: Vec<&KeyValue> = keys.values().filter(|kv| range.keys.contains(&kv.key)).collect();
    let kvs = all.iter().filter(|kv| !range.count_only && range.admits(kv)).map(|kv| (*kv).clone());
    let mut found = RangeResult { kvs: kvs.collect(), count: all.len() as u64, has_more: false };
    range.finish(&mut found);
    found
}

/// The uncommitted effects of a transaction.
struct Draft {
    keys: Keys,
    events: Vec<KeyValue>,
}

impl KeysModel {
    fn revision(&self) -> Revision {
        Revision(self.states.len() as u64 + 1)
    }

    /// The keys as of a revision.
    pub(crate) fn keys_at(&self, revision: Revision) -> Keys {
        let state = (revision.0 as usize).checked_sub(2).and_then(|at| self.states.get(at));
        state.cloned().unwrap_or_default()
    }

    fn point(&self, slot: Slot) -> Point {
        let last = self.points.range(..=slot).next_back().map(|(_, point)| point.clone());
        last.unwrap_or(Point { revision: Revision(1), ..Point::default() })
    }

    fn end_command(&mut self, slot: Slot) {
        if self.history_revisions > 0 {
            let oldest = Revision(self.revision().0.saturating_sub(self.history_revisions));
            self.compacted = self.compacted.max(oldest);
        }
        let leases = self.leases.keys().copied().collect();
        self.points
            .insert(slot, Point { revision: self.revision(), compacted: self.compacted, leases });
    }

    pub(super) fn apply(&mut self, slot: Slot, request: &SpaceRequest) {
        self.exists |= self.name.is_empty() && matches!(request.change, SpaceChange::Keys(_));
        self.name.clone_from(&request.space);
        let is_new = request.once.as_ref().is_none_or(|once| {
            let (used, lowest) = self.clients.entry(once.client.clone()).or_default();
            *lowest = once.sequence_min.max(*lowest);
            once.sequence >= *lowest && used.insert(once.sequence)
        });
        match &request.change {
            _ if !is_new => return,
            SpaceChange::Keys(change) => {
                let outcome = self.change(change);
                self.exists |= outcome.is_ok() && !matches!(change, Change::Compact(_));
                let outcome = outcome.unwrap_or_else(Outcome::Rejected);
                let reply = Reply { slot: slot.0, revision: self.revision(), outcome };
                self.made.push((change.clone(), reply));
            }
            change => self.administer(change),
        }
        self.end_command(slot);
    }

    fn administer(&mut self, change: &SpaceChange) {
        let is_empty = self.leases.is_empty() && self.keys_at(self.revision()).is_empty();
        match change {
            SpaceChange::Stage(part) if is_empty => {
                let keys = part.keys.iter().map(|kv| (kv.key.clone(), kv.clone()));
                (self.staged, self.exists) = (Some((part.import, keys.collect())), true);
            }
            SpaceChange::Commit(end) if is_empty => {
                if let Some((_, keys)) = self.staged.take_if(|(id, _)| *id == end.import) {
                    self.replace(keys, end.revision);
                }
            }
            SpaceChange::Remove if self.exists => {
                (self.leases, self.staged, self.history_revisions, self.exists) =
                    Default::default();
                self.replace(Keys::new(), Revision::NONE);
            }
            _ => {}
        }
    }

    fn replace(&mut self, keys: Keys, revision: Revision) {
        self.compacted = revision.max(self.revision().next());
        self.states.resize(self.compacted.0 as usize - 1, keys);
        self.replaced.insert(self.compacted);
    }

    pub(super) fn tick(&mut self, slot: Slot, after: u64, elapsed_ms: u64) {
        if after != self.ticks || self.points.is_empty() {
            return;
        }
        self.ticks += 1;
        self.time_ms += elapsed_ms.min(STEP_MS_MAX);
        let by_deadline: BTreeSet<_> = self.leases.iter().map(|(id, of)| (of.1, *id)).collect();
        for (_, id) in by_deadline.range(..(self.time_ms, LeaseId::NONE)) {
            self.end_lease(*id);
            self.expired.push((*id, slot));
        }
        self.end_command(slot);
    }

    fn change(&mut self, change: &Change) -> Result<Outcome, Rejection> {
        match *change {
            Change::Txn(ref txn) => {
                let mut draft = self.draft();
                let result = self.txn(txn, &mut draft)?;
                self.commit(draft);
                return Ok(Outcome::Txn(result));
            }
            Change::Compact(to) if to <= self.compacted => {
                return Err(Rejection::Compacted(self.compacted));
            }
            Change::Compact(to) if to > self.revision() => return Err(Rejection::FutureRevision),
            Change::Compact(to) => self.compacted = to,
            Change::Grant(id, _) if self.leases.contains_key(&id) => {
                return Err(Rejection::LeaseExists);
            }
            Change::Grant(LeaseId::NONE, ttl_s) => {
                self.leases_given += 1;
                return Ok(self.renew(LeaseId((1 << 48) + self.leases_given - 1), ttl_s));
            }
            Change::Grant(id, ttl_s) => return Ok(self.renew(id, ttl_s)),
            Change::KeepAlive(id) | Change::Revoke(id) if !self.leases.contains_key(&id) => {
                return Err(Rejection::LeaseNotFound);
            }
            Change::KeepAlive(id) => return Ok(self.renew(id, self.leases[&id].0)),
            Change::Revoke(id) => self.end_lease(id),
            Change::Configure(settings) => self.history_revisions = settings.history_revisions,
            Change::ClearAlarm => {}
        }
        Ok(Outcome::Done)
    }

    fn renew(&mut self, id: LeaseId, ttl_s: u64) -> Outcome {
        self.leases.insert(id, (ttl_s, self.time_ms + ttl_s * 1000 + STEP_MS_MAX));
        Outcome::Lease(LeaseStatus { id, ttl_s, remaining_ms: ttl_s * 1000, keys: Vec::new() })
    }

    fn end_lease(&mut self, id: LeaseId) {
        self.leases.remove(&id);
        let mut draft = self.draft();
        self.delete(&mut draft, |kv| kv.lease == id);
        self.commit(draft);
    }

    fn draft(&self) -> Draft {
        Draft { keys: self.keys_at(self.revision()), events: Vec::new() }
    }

    fn commit(&mut self, Draft { keys, mut events }: Draft) {
        if !events.is_empty() {
            self.states.push(keys);
            self.events.append(&mut events);
        }
    }

    fn delete(&self, draft: &mut Draft, is_meant: impl Fn(&KeyValue) -> bool) -> Vec<KeyValue> {
        let gone: Vec<KeyValue> = draft.keys.values().filter(|kv| is_meant(kv)).cloned().collect();
        for KeyValue { key, .. } in gone.clone() {
            draft.keys.remove(&key);
            draft.events.push(KeyValue {
                key,
                mod_revision: self.revision().next(),
                ..KeyValue::default()
            });
        }
        gone
    }

    fn txn(&self, txn: &Txn, draft: &mut Draft) -> Result<TxnResult, Rejection> {
        let before = self.keys_at(self.revision());
        let succeeded = txn.compares.iter().all(|compare| {
            let found = find(&before, &Range::new(compare.keys.clone())).kvs;
            found.iter().all(|kv| compare.holds(Some(kv)))
                && (!found.is_empty() || compare.holds(None))
        });
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let results = ops.iter().map(|op| self.op(op, draft)).collect::<Result<_, _>>()?;
        Ok(TxnResult { succeeded, results })
    }

    fn op(&self, op: &Op, draft: &mut Draft) -> Result<OpResult, Rejection> {
        let revision = self.revision().next();
        let was_written = |draft: &Draft, key| draft.events.iter().any(|event| event.key == key);
        Ok(match op {
            Op::Range(range) => OpResult::Range(find(&draft.keys, range)),
            Op::Txn(nested) => OpResult::Txn(self.txn(nested, draft)?),
            Op::Delete(delete) => {
                let gone = self.delete(draft, |kv| delete.keys.contains(&kv.key));
                if gone.iter().any(|kv| kv.mod_revision == revision) {
                    return Err(Rejection::DuplicateKey);
                }
                OpResult::Delete(
                    gone.len() as u64,
                    if delete.returns_previous { gone } else { Vec::new() },
                )
            }
            Op::Put(put) if was_written(draft, &put.key) => return Err(Rejection::DuplicateKey),
            Op::Put(put) => {
                let old = draft.keys.get(&put.key).cloned();
                let mut kv = match (&old, &put.value, put.lease) {
                    (Some(old), ..) => old.clone(),
                    (None, Some(_), Some(_)) => KeyValue {
                        key: put.key.clone(),
                        create_revision: revision,
                        ..KeyValue::default()
                    },
                    _ => return Err(Rejection::KeyNotFound),
                };
                kv.value = put.value.clone().unwrap_or(kv.value);
                (kv.lease, kv.mod_revision) = (put.lease.unwrap_or(kv.lease), revision);
                kv.version += 1;
                if kv.lease != LeaseId::NONE && !self.leases.contains_key(&kv.lease) {
                    return Err(Rejection::LeaseNotFound);
                }
                draft.events.push(kv.clone());
                draft.keys.insert(put.key.clone(), kv);
                OpResult::Put(old.filter(|_| put.returns_previous))
            }
        })
    }

    // ---- what is compared with it -----------------------------------------------------------

    /// The revision after `slot`, and the result of querying `range` at that point.
    pub(crate) fn read(
        &self,
        slot: Slot,
        range: &Range,
    ) -> (Revision, Result<RangeResult, Rejection>) {
        let Point { revision, compacted, .. } = self.point(slot);
        let found = match range.revision {
            Revision::NONE => Ok(revision),
            asked if asked > revision => Err(Rejection::FutureRevision),
            asked if asked < compacted => Err(Rejection::Compacted(compacted)),
            asked => Ok(asked),
        };
        (revision, found.map(|at| find(&self.keys_at(at), range)))
    }

    /// The events of some keys from one revision up to another, with the versions before them.
    pub(crate) fn events(&self, keys: &KeyRange, from: Revision, through: Revision) -> Vec<Event> {
        let first = self.events.partition_point(|kv| kv.mod_revision < from);
        let within = self.events[first..].iter().take_while(|kv| kv.mod_revision <= through);
        let event = |kv: &KeyValue| {
            let previous = self.keys_at(Revision(kv.mod_revision.0 - 1)).remove(&kv.key);
            Event { kv: kv.clone(), previous }
        };
        within.filter(|kv| keys.contains(&kv.key)).map(event).collect()
    }

    /// Whether the history ever began with this revision.
    pub(crate) fn was_compacted_to(&self, first: Revision) -> bool {
        self.points.values().any(|point| point.compacted == first)
            || self.replaced.contains(&Revision(first.0 - 1))
    }

    /// Compares an encoded state with the model after `slot`, by running queries against it.
    pub(super) fn check_state(&self, slot: Slot, state: &[u8]) -> Result<(), String> {
        if self.points.range(..=slot).next().is_none() {
            return Ok(());
        }
        let machine = StateMachine::decode(state).map_err(|error| error.to_string())?;
        let Point { revision, compacted, leases } = self.point(slot);
        let (keys, from) = (KeyRange::prefix(""), compacted.max(Revision(1)));
        let events = self.events(&keys, from, revision);
        let page = EventPage { events, next: revision.next(), skip: 0 };
        let range = |revision| {
            let range = Range { revision, ..Range::new(keys.clone()) };
            let found = Outcome::Range(find(&self.keys_at(revision), &range), None);
            (Query::Range(range), found)
        };
        let wanted =
            EventQuery { keys: keys.clone(), from, skip: 0, with_previous: true, wait_ms: 0 };
        let outcome = if self.replaced.contains(&from) {
            Outcome::Rejected(Rejection::Compacted(from.next()))
        } else {
            Outcome::Events(page)
        };
        let of_events = (Query::Events(wanted), outcome);
        for (query, outcome) in
            [range(from), range(revision), of_events, (Query::Leases, Outcome::Leases(leases))]
        {
            let found = machine.keys().query(slot, &self.name, &query);
            if (found.revision, &found.outcome) != (revision, &outcome) {
                return Err(format!("{query:?} finds {found:?}, not {outcome:?} at {revision}"));
            }
        }
        Ok(())
    }
}
