//! The transactional ids of a home: their decisions, their deadlines, and who may add one.
//!
//! Guarantee: every transaction that leaves the stage `Open` sends its outcome to all of its
//! participants, in the same step. [`Coordinator::update`] is the only way to change a row.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use imbl::OrdMap;
use loggos_base::{ClusterId, GroupId, TokenId};
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::transaction::{
    Claim, Ending, Enlistment, GroupSet, IdReport, KAFKA_PREFIX, Stage, Standing,
    TransactionChange, TransactionMessage, TransactionRejection, Transactor,
};

use super::row::Row;
use super::{Derived, TableEncoding, TransactionLimits, take_table};
use crate::hash::mix;
use crate::snapshot::COUNTER_MAX;

/// The most rows that one `Expire` handles, so that a mass expiry does not stall the group.
const EXPIRIES_MAX: usize = 1024;

/// The least that [`Indexes::may_enlist`] divides among the tokens, however low the limit on ids.
const ENLISTED_MIN: usize = 64;

/// The longest pause of commits for a backup.
const PAUSE_MS_MAX: u64 = 3000;

/// `recover` may have lost transactions whose numbers participants still hold, so each era skips
/// this many.
const ERA_NUMBERS: u64 = 1 << 40;

/// The inputs of a change, and the messages that result from it.
pub(crate) struct Context {
    /// The home in which the command is applied.
    pub group: GroupId,
    pub token: TokenId,
    pub time_ms: u64,
    pub timestamp_ms: u64,
    pub messages: Vec<(GroupId, TransactionMessage)>,
}

pub(crate) enum Rejection {
    Refused(TransactionRejection),
    /// The change must wait for a backup's pause, or for the rest after one.
    Paused,
}

impl From<TransactionRejection> for Rejection {
    fn from(refusal: TransactionRejection) -> Rejection {
        Rejection::Refused(refusal)
    }
}

/// The latest pause of commits. The times are log times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pause {
    /// The backup that has asked for it, until a transaction with several participants commits.
    backup: Option<u64>,
    began_ms: u64,
    ends_ms: u64,
}

impl Pause {
    /// A delayed copy of a backup's request may begin a second pause after its first has lapsed.
    /// The number tells them apart.
    fn standing(&self) -> Standing {
        Standing { number: self.began_ms, ..Standing::default() }
    }
}

#[derive(Clone, Debug, Default)]
struct Indexes {
    limits: TransactionLimits,
    /// The open transactions, by their deadlines.
    deadlines: BTreeSet<(u64, String)>,
    /// Each token's ids, by the log time at which they are forgotten. Kafka's ids are kept for
    /// longer, and have their own set so that each set is also in the order of last use.
    by_owner: BTreeMap<(TokenId, bool), BTreeSet<(u64, String)>>,
    /// The number of open transactions in each participant: of one owner, and under `None` of all.
    enlisted: BTreeMap<(GroupId, Option<TokenId>), usize>,
    id_bytes: usize,
}

/// The entries of [`Indexes::enlisted`] that count an open row.
fn enlistments(row: &Row) -> impl Iterator<Item = (GroupId, Option<TokenId>)> {
    row.participants.iter().flat_map(|group| [(group, None), (group, Some(row.owner))])
}

impl Indexes {
    /// Whether `owner` may open another transaction in a group other than the home. That group
    /// cannot refuse a `Begin`, so its homes must bound its table. A token may have only as many
    /// entries as remain free, which leaves room for other tokens.
    fn may_enlist(&self, group: GroupId, owner: TokenId) -> bool {
        let count = |owner| self.enlisted.get(&(group, owner)).copied().unwrap_or(0);
        count(Some(owner)) + count(None) < (self.limits.ids_max / 8).max(ENLISTED_MIN)
    }

    fn forgotten_ms(&self, id: &str, row: &Row) -> u64 {
        let TransactionLimits { protected_ms, retention_ms, .. } = self.limits;
        row.time_ms + if id.starts_with(KAFKA_PREFIX) { retention_ms } else { protected_ms }
    }

    fn insert(&mut self, id: &str, row: &Row) {
        if row.is_open() {
            self.deadlines.insert((row.time_ms, id.to_owned()));
            enlistments(row).for_each(|key| *self.enlisted.entry(key).or_default() += 1);
        }
        let key = (self.forgotten_ms(id, row), id.to_owned());
        self.by_owner.entry((row.owner, id.starts_with(KAFKA_PREFIX))).or_default().insert(key);
        self.id_bytes += id.len();
    }

    fn remove(&mut self, id: &str, row: &Row) {
        if row.is_open() {
            self.deadlines.remove(&(row.time_ms, id.to_owned()));
            for key in enlistments(row) {
                let count = self.enlisted.get_mut(&key).expect("every open row is counted");
                *count -= 1;
                if *count == 0 {
                    self.enlisted.remove(&key);
                }
            }
        }
        let key = (self.forgotten_ms(id, row), id.to_owned());
        let set = (row.owner, id.starts_with(KAFKA_PREFIX));
        let owned = self.by_owner.get_mut(&set).expect("every row is indexed");
        owned.remove(&key);
        if owned.is_empty() {
            self.by_owner.remove(&set);
        }
        self.id_bytes -= id.len();
    }

    fn sets_of(&self, owner: TokenId) -> impl Iterator<Item = &BTreeSet<(u64, String)>> {
        self.by_owner.range((owner, false)..=(owner, true)).map(|(_, ids)| ids)
    }

    fn oldest_ids(&self) -> impl Iterator<Item = &(u64, String)> {
        self.by_owner.values().filter_map(BTreeSet::first)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coordinator {
    rows: OrdMap<String, Row>,
    last_number: u64,
    pause: Pause,
    indexes: Derived<Indexes>,
}

impl Coordinator {
    pub(crate) fn set_limits(&mut self, limits: TransactionLimits) {
        if limits != self.indexes.0.limits {
            self.rebuild_indexes(limits);
        }
    }

    fn rebuild_indexes(&mut self, limits: TransactionLimits) {
        self.indexes.0 = Indexes { limits, ..Indexes::default() };
        self.rows.iter().for_each(|(id, row)| self.indexes.0.insert(id, row));
    }

    /// The number of transactional ids, and the limit on it.
    pub fn usage(&self) -> (usize, usize) {
        (self.rows.len(), self.indexes.0.limits.ids_max)
    }

    /// The log time from which [`TransactionChange::Expire`] has something to do.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let indexes = &self.indexes.0;
        indexes.deadlines.first().into_iter().chain(indexes.oldest_ids()).map(|(ms, _)| *ms).min()
    }

    /// How many commands it takes to abort the transactions that are overdue at `now_ms`, but no
    /// more than `commands_max`.
    pub fn expiries_needed(&self, now_ms: u64, commands_max: usize) -> usize {
        let overdue = self.indexes.0.deadlines.iter().take_while(|(ms, _)| *ms <= now_ms);
        overdue.step_by(EXPIRIES_MAX).take(commands_max).count()
    }

    /// Whether an id belongs to this token, which is the last one that has claimed it.
    pub fn is_owned_by(&self, id: &str, token: TokenId) -> bool {
        self.rows.get(id).is_some_and(|row| row.owner == token)
    }

    /// Whether any transaction has yet to be decided.
    pub fn has_open(&self) -> bool {
        !self.indexes.0.deadlines.is_empty()
    }

    /// Whether this user's transaction has yet to be decided.
    pub fn is_open(&self, id: &str, user: Transactor) -> bool {
        self.rows.get(id).is_some_and(|row| row.is_open() && row.user == user)
    }

    pub fn describe(&self, id: &str) -> Option<IdReport> {
        self.rows.get_key_value(id).map(report)
    }

    /// The ids that sort after `id`, in order.
    pub fn after(&self, id: &str) -> impl Iterator<Item = IdReport> {
        self.rows.range((Excluded(id.to_owned()), Unbounded)).map(report)
    }

    pub(crate) fn apply(
        &mut self,
        change: TransactionChange,
        at: &mut Context,
    ) -> Result<Standing, Rejection> {
        if let Some(id) = change.id() {
            self.prepare(id, matches!(change, TransactionChange::Abort(_)), at)?;
        }
        match change {
            TransactionChange::Claim(id, claim) => Ok(self.claim(id, claim, at)?),
            TransactionChange::Join(id, user, groups) => Ok(self.join(&id, user, groups, at)?),
            TransactionChange::End(id, user, ending) => self.end(&id, user, ending, at),
            TransactionChange::Abort(id) => Ok(self.time_out(&id, at)?),
            TransactionChange::Expire => {
                self.expire(at);
                Ok(Standing::default())
            }
            TransactionChange::AbortMany => {
                self.abort_due(u64::MAX, at);
                Ok(Standing::default())
            }
            TransactionChange::Pause(backup) => self.pause(backup, at.time_ms),
            TransactionChange::Resume(backup) if self.pause.backup == Some(backup) => {
                self.pause.ends_ms = self.pause.ends_ms.min(at.time_ms);
                Ok(self.pause.standing())
            }
            TransactionChange::Resume(_) => Err(TransactionRejection::PauseLapsed.into()),
        }
    }

    /// Checks who owns an id, and applies its timeout, which must not depend on when `Expire` runs.
    fn prepare(
        &mut self,
        id: &str,
        is_by_operator: bool,
        at: &mut Context,
    ) -> Result<(), TransactionRejection> {
        let Some(row) = self.rows.get(id) else { return Ok(()) };
        let is_owner = is_by_operator || [row.owner, TokenId::NONE].contains(&at.token);
        if !id.starts_with(KAFKA_PREFIX) && !is_owner {
            return Err(TransactionRejection::NotOwner);
        }
        if row.is_open() && row.time_ms <= at.time_ms {
            self.time_out(id, at)?;
        }
        Ok(())
    }

    /// When the last transaction of this id began.
    pub(crate) fn began_ms(&self, id: &str) -> Option<u64> {
        self.rows.get(id).map(|row| row.began_ms)
    }

    /// Changes a row. If that decides its transaction, tells the participants.
    fn update(
        &mut self,
        id: &str,
        at: &mut Context,
        change: impl FnOnce(&mut Row) -> Result<(), TransactionRejection>,
    ) -> Result<Standing, TransactionRejection> {
        let row = self.rows.get_mut(id).ok_or(TransactionRejection::UnknownProducer)?;
        let before = row.clone();
        change(row)?;
        if !row.is_open() {
            row.time_ms = at.time_ms;
        }
        if before.is_open() && !row.is_open() {
            let commits = row.stage == Stage::Committed;
            let end = TransactionMessage::End(before.user.producer, before.number, commits);
            at.messages.extend(before.participants.iter().map(|group| (group, end.clone())));
        }
        self.indexes.0.remove(id, &before);
        self.indexes.0.insert(id, row);
        Ok(row.standing())
    }

    fn claim(
        &mut self,
        id: String,
        claim: Claim,
        at: &mut Context,
    ) -> Result<Standing, TransactionRejection> {
        let owner = at.token;
        if self.rows.contains_key(&id) {
            return self.update(&id, at, |row| row.claim(claim, owner));
        }
        self.make_room(at)?;
        let row = Row::new(claim, owner, at.time_ms);
        let standing = row.standing();
        self.indexes.0.insert(&id, &row);
        self.rows.insert(id, row);
        Ok(standing)
    }

    /// In a full table, forgets the oldest id of the token that has the most. So one token cannot
    /// lock others out. That token itself must wait until its oldest id is no longer protected.
    fn make_room(&mut self, at: &mut Context) -> Result<(), TransactionRejection> {
        let indexes @ Indexes { limits, by_owner, .. } = &self.indexes.0;
        if self.rows.len() < limits.ids_max {
            return Ok(());
        }
        let count = |owner: &TokenId| indexes.sets_of(*owner).map(BTreeSet::len).sum::<usize>();
        let largest = by_owner.keys().map(|(owner, _)| *owner).max_by_key(count);
        let largest = largest.ok_or(TransactionRejection::TooManyIds)?;
        let firsts = indexes.sets_of(largest).filter_map(BTreeSet::first).map(|(_, id)| id);
        let id = firsts.min_by_key(|id| (self.rows[*id].time_ms, *id)).expect("it has ids").clone();
        let is_smaller = count(&at.token) + 1 < count(&largest);
        if !is_smaller && at.time_ms < self.rows[&id].time_ms + limits.protected_ms {
            return Err(TransactionRejection::TooManyIds);
        }
        self.forget(&id, at);
        Ok(())
    }

    fn forget(&mut self, id: &str, at: &mut Context) {
        _ = self.time_out(id, at);
        let row = self.rows.remove(id).expect("the indexes name only existing rows");
        self.indexes.0.remove(id, &row);
    }

    fn join(
        &mut self,
        id: &str,
        user: Transactor,
        groups: GroupSet,
        at: &mut Context,
    ) -> Result<Standing, TransactionRejection> {
        let (next, time_ms, timestamp_ms) = (self.last_number + 1, at.time_ms, at.timestamp_ms);
        let (mut added, indexes) = (groups, &self.indexes.0);
        let owner = self.rows.get(id).ok_or(TransactionRejection::UnknownProducer)?.owner;
        let is_crowded = |group: &GroupId| *group != at.group && !indexes.may_enlist(*group, owner);
        let crowded: GroupSet = groups.iter().filter(is_crowded).collect();
        let standing = self.update(id, at, |row| {
            row.check_user(user)?;
            let joined = if row.is_open() { row.participants } else { GroupSet::default() };
            if crowded.0 & !joined.0 != 0 {
                return Err(TransactionRejection::TooManyOpen);
            }
            if !row.is_open() {
                (row.stage, row.number, row.began_ms) = (Stage::Open, next, timestamp_ms);
                (row.time_ms, row.participants) = (time_ms + row.timeout_ms, GroupSet::default());
            }
            added.0 &= !row.participants.0;
            row.participants.0 |= added.0;
            Ok(())
        })?;
        let Row { number, began_ms, .. } = self.rows[id];
        self.last_number = self.last_number.max(number);
        let begin = Enlistment { id: id.to_owned(), transactor: user, number, began_ms };
        let messages = added.iter().map(|group| (group, TransactionMessage::Begin(begin.clone())));
        at.messages.extend(messages);
        Ok(standing)
    }

    fn end(
        &mut self,
        id: &str,
        user: Transactor,
        ending: Ending,
        at: &mut Context,
    ) -> Result<Standing, Rejection> {
        let spans_groups = |row: &Row| row.is_open() && row.participants.0.count_ones() > 1;
        let affects_backups = ending.commits && self.rows.get(id).is_some_and(spans_groups);
        if affects_backups && at.time_ms < self.pause.ends_ms {
            return Err(Rejection::Paused);
        }
        let standing = self.update(id, at, |row| row.end(user, ending))?;
        self.pause.backup.take_if(|_| affects_backups);
        Ok(standing)
    }

    fn time_out(&mut self, id: &str, at: &mut Context) -> Result<Standing, TransactionRejection> {
        self.update(id, at, |row| {
            row.is_open().then(|| row.time_out()).ok_or(TransactionRejection::NotOpen)
        })
    }

    /// Aborts up to [`EXPIRIES_MAX`] transactions whose deadlines are not after `until_ms`.
    fn abort_due(&mut self, until_ms: u64, at: &mut Context) {
        let due = self.indexes.0.deadlines.iter().take_while(|(ms, _)| *ms <= until_ms);
        for (_, id) in Vec::from_iter(due.take(EXPIRIES_MAX).cloned()) {
            self.time_out(&id, at).expect("only open transactions have deadlines");
        }
    }

    fn expire(&mut self, at: &mut Context) {
        let now_ms = at.time_ms;
        self.abort_due(now_ms, at);
        let is_due = |(ms, _): &&(u64, String)| *ms <= now_ms;
        let idle = self.indexes.0.by_owner.values().flat_map(|ids| ids.iter().take_while(is_due));
        for (_, id) in Vec::from_iter(idle.take(EXPIRIES_MAX).cloned()) {
            self.forget(&id, at);
        }
    }

    /// Begins a pause. Commits first get as much time as the last pause took from them.
    fn pause(&mut self, backup: u64, time_ms: u64) -> Result<Standing, Rejection> {
        let Pause { began_ms, ends_ms, .. } = self.pause;
        if self.pause.backup != Some(backup) {
            if time_ms < ends_ms + (ends_ms - began_ms) {
                return Err(Rejection::Paused);
            }
            let ends_ms = time_ms + PAUSE_MS_MAX;
            self.pause = Pause { backup: Some(backup), began_ms: time_ms, ends_ms };
        }
        Ok(self.pause.standing())
    }

    /// Called after `recover`. Any open transaction may have lost records, so none may commit. The
    /// home may also have lost a transaction's beginning, or a raised epoch, so no earlier user of
    /// any id may go on.
    pub(crate) fn begin_era(&mut self, era: ClusterId, at: &mut Context) {
        self.last_number += ERA_NUMBERS;
        self.pause.backup = None;
        while let Some((_, id)) = self.indexes.0.deadlines.first().cloned() {
            self.time_out(&id, at).expect("only open transactions have deadlines");
        }
        // A later recovery may begin from the same state, and must not repeat these producers.
        let salt = mix(mix(self.last_number, era.0 as u64), (era.0 >> 64) as u64);
        for id in Vec::from_iter(self.rows.keys().cloned()) {
            self.rows[&id].replace_producer(salt);
        }
    }

    /// The outcome for a participant that asks after `recover`, unless the transaction is open. A
    /// transaction that this home no longer knows is aborted.
    pub(crate) fn outcome_of(&self, asked: &Enlistment) -> Option<TransactionMessage> {
        // A home that has lost all its transactions uses their numbers again.
        let is_asked = |row: &&Row| (row.number, row.began_ms) == (asked.number, asked.began_ms);
        let stage = self.rows.get(&asked.id).filter(is_asked).map(|row| row.stage);
        let (producer, commits) = (asked.transactor.producer, stage == Some(Stage::Committed));
        (stage != Some(Stage::Open)).then_some(TransactionMessage::End(
            producer,
            asked.number,
            commits,
        ))
    }

    // ---- checkpoints ------------------------------------------------------------------------

    pub(crate) fn encoded_bytes_max(&self) -> usize {
        self.indexes.0.id_bytes + (self.rows.len() + 1) * Row::ENCODED_SIZE_MAX
    }

    /// Encodes the fields that precede the rows.
    pub(super) fn begin_encoding(&self, out: &mut Vec<u8>) -> TableEncoding<String, Row> {
        let Pause { backup, began_ms, ends_ms } = self.pause;
        backup.put(out);
        [began_ms, ends_ms - began_ms, self.last_number].iter().for_each(|field| field.put(out));
        TableEncoding::new(&self.rows)
    }

    pub(crate) fn decode(from: &mut Reader<'_>) -> Option<Coordinator> {
        let backup = Encoded::take(from)?;
        let mut counter = |max| u64::take(from).filter(|number| *number <= max);
        let (began_ms, pause_ms) = (counter(COUNTER_MAX)?, counter(PAUSE_MS_MAX)?);
        let mut coordinator = Coordinator {
            pause: Pause { backup, began_ms, ends_ms: began_ms + pause_ms },
            last_number: counter(COUNTER_MAX)?,
            rows: take_table(from)?,
            indexes: Derived::default(),
        };
        coordinator.rebuild_indexes(TransactionLimits::DEFAULT);
        Some(coordinator)
    }
}

fn report((id, row): (&String, &Row)) -> IdReport {
    let Row { stage, timeout_ms, began_ms, participants, .. } = *row;
    IdReport { id: id.clone(), standing: row.standing(), stage, timeout_ms, began_ms, participants }
}
