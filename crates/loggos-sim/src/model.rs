//! The reference model: the meaning of chosen batches, written a second time and as simply as
//! possible.
//!
//! The checker applies every slot in order ([`Model::apply`]). It shares no code with
//! `loggos-state`: it has its own parser ([`batch`]), plain maps, and looks at every session for
//! its expiry. Its decisions are compared with the replies to clients (`checks/replies.rs`), with
//! the positions of records (`checks/values.rs`), and with the state of every replica in memory and
//! in checkpoints ([`Model::check_state`]).
//!
//! The rules:
//! - A session ends when it has been unused for longer than its timeout in log time, or when it is
//!   closed. Sessions without results may also be evicted for new ones, oldest first.
//! - An append of a session takes effect when its number comes next. An earlier number gets its
//!   first result again, until the client has confirmed that result.
//! - A run that spans logs has one number. If that comes next, each part is an append of its own.
//! - The timestamp of a record is the highest time of day of any batch up to its own. In a
//!   backdated batch, it is that of the batch.
//! - A log keeps its records from the highest trim position onwards. A position beyond the tail
//!   counts as the tail. A trim presents a fencing token as an append does.
//! - An append takes effect if its log exists, has seen no higher fencing token, has the expected
//!   tail, and permits records of that size. The first condition that does not hold decides the
//!   error.
//! - A commit of the tier, like a trim, only ever raises a log's first local position.

pub(super) mod batch;
pub(crate) mod cleaning;
pub(crate) mod compressed;
mod copies;
pub(crate) mod heads;
mod keys;
pub(crate) mod objects;
mod producers;
mod snapshot;
mod spanning_runs;
#[cfg(test)]
mod tests;
mod tier;
pub(crate) mod transactions;

pub(super) use keys::KeysModel;
pub(super) use snapshot::check_configuration;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use self::batch::{Append, Command, Eviction, Relocate, TierCommand};
use self::copies::Copies;
use self::producers::Producers;
use self::snapshot::FoundLog;
use self::tier::Tier;
use self::transactions::Transactions;
use crate::parts::coverage::Branch;
use loggos_base::rng::Rng;
use loggos_base::{FenceToken, LogId, Position, Sequence, SessionId, Slot, SlotLayout};
use loggos_node::wire::ErrorCode;
use loggos_protocol::internal_logs::is_internal;
use loggos_state::SessionLimits;

/// The result of a command, as its client gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The records were appended at these positions.
    Appended {
        /// The first record's position, or the tail for an empty append.
        first: Position,
        records: u32,
    },
    SessionOpened(SessionId),
    /// There is a log of that name.
    LogCreated {
        /// Its number within the group.
        log: LogId,
        /// Whether this command has created it.
        created: bool,
    },
    Trimmed {
        /// The position of its first record; its tail, if it has none.
        first: Position,
    },
    /// The command took effect, and has no result.
    Done,
    /// The command had no effect.
    Refused {
        code: ErrorCode,
        /// Its meaning depends on the code.
        detail: u64,
    },
}

fn refused(code: ErrorCode, detail: u64) -> Decision {
    Decision::Refused { code, detail }
}

/// A command and its result.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub command: Command<'a>,
    pub decided: Decision,
    /// Whether the command takes effect now: an append that is not a duplicate, a valid relocation,
    /// or a valid tier commit.
    pub adds: bool,
}

#[derive(Clone, Debug)]
struct Log {
    name: String,
    record_bytes_max: u32,
    retention: [u64; 3],
    first: Position,
    /// Retained records below this position are in the tier.
    first_local: Position,
    tail: Position,
    fence: FenceToken,
    /// How often its compaction by key has changed.
    generation: u64,
}

#[derive(Clone, Debug)]
struct Session {
    timeout_ms: u32,
    window: u32,
    nonce: u128,
    used_ms: u64,
    last: Sequence,
    /// The results of the commands up to `last`.
    results: VecDeque<Decision>,
    /// The XOR of the digests of `results`.
    results_digest: u64,
    /// The results of the parts of those commands that are spanning runs.
    parts: BTreeMap<u64, Vec<Decision>>,
}

impl Session {
    fn remember(&mut self, sequence: Sequence, result: Decision) {
        self.last = sequence;
        self.results.push_back(result);
        self.results_digest ^= digest_result(sequence.0, &result);
    }

    /// Drops the results of the commands before this one.
    fn forget_before(&mut self, sequence: u64) {
        self.parts.retain(|run, _| *run >= sequence);
        while self.oldest() < sequence
            && let Some(result) = self.results.front()
        {
            self.results_digest ^= digest_result(self.oldest(), result);
            self.results.pop_front();
        }
    }

    /// The session's usage of the limit on stored results.
    fn held(&self) -> u64 {
        (self.results.len() + self.parts.values().map(|run| run.len() + 1).sum::<usize>()) as u64
    }

    /// The sequence of the oldest stored result, or the next sequence if there is none.
    fn oldest(&self) -> u64 {
        self.last.0 + 1 - self.results.len() as u64
    }
}

/// The state after some slot.
#[derive(Debug, Default)]
pub(super) struct Model {
    logs_max: usize,
    sessions_max: usize,
    results_max: u64,
    time_ms: u64,
    timestamp_ms: u64,
    /// When each record arrived, by position.
    timestamps: BTreeMap<LogId, Vec<u64>>,
    /// The timestamp of the last batch, if that is backdated.
    backdated_ms: Option<u64>,
    /// The group's time when each backdated record was appended.
    restored_at_ms: BTreeMap<(LogId, Position), u64>,
    records: u64,
    logs: BTreeMap<LogId, Log>,
    last_log: LogId,
    sessions: BTreeMap<SessionId, Session>,
    last_session: SessionId,
    /// The number of results stored by all sessions.
    held: u64,
    /// The XOR of the digests of all logs and sessions.
    parts: u64,
    /// The digest of the state after each slot.
    states: Vec<u64>,
    /// The range of positions that each slot has given to records of each log.
    given: BTreeMap<(LogId, Slot), Range<Position>>,
    copies: BTreeMap<LogId, Copies>,
    cleanings: BTreeMap<LogId, cleaning::Cleaning>,
    /// Every first position that a trim has given to a log.
    firsts: BTreeSet<(LogId, Position)>,
    keys: KeysModel,
    producers: Producers,
    transactions: Transactions,
    /// The encoding of `transactions` after each slot.
    transaction_states: Vec<Vec<u8>>,
    tier: Option<Tier>,
}

fn digest(numbers: &[u64]) -> u64 {
    numbers.iter().fold(0, |digest, number| Rng::new(digest ^ *number).next_u64())
}

fn digest_log(id: LogId, log: &Log) -> u64 {
    let add = |digest: u64, byte| digest.wrapping_mul(257).wrapping_add(u64::from(byte));
    let name = log.name.bytes().fold(0, add);
    let Log { record_bytes_max, retention, first, tail, fence, .. } = log;
    let numbers = [u64::from(id.0), u64::from(*record_bytes_max), first.0, tail.0, fence.0, name];
    digest(&[1, digest(&numbers), digest(retention), log.first_local.0, log.generation])
}

fn new_log(name: String, record_bytes_max: u32, retention: [u64; 3]) -> Log {
    let (first, tail, fence) = (Position(0), Position(0), FenceToken(0));
    Log { name, record_bytes_max, retention, first, first_local: first, tail, fence, generation: 0 }
}

fn digest_session(id: SessionId, session: &Session) -> u64 {
    let Session { timeout_ms, window, nonce, used_ms, last, results, results_digest, parts } =
        session;
    let parts = parts.iter().flat_map(|(run, all)| all.iter().map(|of| digest_result(*run, of)));
    let config = [u64::from(*timeout_ms), u64::from(*window), *nonce as u64, (nonce >> 64) as u64];
    let state = [*used_ms, last.0, results.len() as u64, *results_digest];
    digest(&[2, id.0, digest(&config), digest(&state), digest(&Vec::from_iter(parts))])
}

fn digest_result(sequence: u64, result: &Decision) -> u64 {
    let numbers = match *result {
        Decision::Appended { first, records } => [0, u64::from(records), first.0],
        Decision::Refused { code, detail } => [1, code as u64, detail],
        other => unreachable!("no session remembers {other:?}"),
    };
    digest(&[sequence, numbers[0], numbers[1], numbers[2]])
}

impl Model {
    /// The state before the first slot, with these limits on logs and sessions.
    pub(super) fn new(logs_max: usize, limits: SessionLimits) -> Model {
        let SessionLimits { sessions_max, results_max, producers, transactions } = limits;
        let (producers, transactions) =
            (Producers::new(producers), Transactions::new(transactions));
        let mut model = Model {
            logs_max,
            sessions_max,
            results_max,
            producers,
            transactions,
            ..Model::default()
        };
        let name = loggos_base::DEFAULT_LOG_NAME.to_owned();
        let record_bytes_max = loggos_base::limits::RECORD_BYTES_MAX as u32;
        model.put_log(LogId(0), new_log(name, record_bytes_max, [0; 3]));
        model
    }

    /// Applies the next slot's value.
    ///
    /// # Errors
    /// When no correct leader of this version proposes such a value.
    pub(super) fn apply<'a>(&mut self, value: &'a [u8]) -> Result<Vec<Step<'a>>, String> {
        let ([time_ms, timestamp_ms], commands) = batch::read(value)?;
        self.time_ms = self.time_ms.max(time_ms);
        self.timestamp_ms = self.timestamp_ms.max(timestamp_ms);
        self.backdated_ms = (commands.first() == Some(&Command::Backdate)).then_some(timestamp_ms);
        let now = self.time_ms;
        let has_expired = |session: &Session| now > session.used_ms + u64::from(session.timeout_ms);
        let expired = self.sessions.iter().filter(|(_, session)| has_expired(session));
        let expired: Vec<SessionId> = expired.map(|(id, _)| *id).collect();
        expired.into_iter().for_each(|id| self.end_session(id));
        self.producers.expire(now);
        let (mut steps, mut commands) = (Vec::new(), commands.into_iter());
        while let Some(command) = commands.next() {
            match command {
                Command::Append(head) if head.parts > 0 => {
                    steps.extend(self.apply_spanning(head, &mut commands))
                }
                command => steps.push(self.carry_out(command)?),
            }
        }
        let counters = [
            self.records,
            self.time_ms,
            self.timestamp_ms,
            self.last_log.0.into(),
            self.last_session.0,
        ];
        let tier = self.tier.as_ref().map_or(0, Tier::digest);
        self.states.push(self.parts ^ tier ^ self.producers.digest() ^ digest(&counters));
        self.transaction_states.push(self.transactions.encode());
        Ok(steps)
    }

    fn carry_out<'a>(&mut self, command: Command<'a>) -> Result<Step<'a>, String> {
        let (slot, mut adds) = (Slot(self.states.len() as u64 + 1), false);
        let decided = match &command {
            Command::Append(append) => {
                let (decided, is_new) = self.append(append);
                adds = is_new && matches!(decided, Decision::Appended { .. });
                decided
            }
            Command::OpenSession { timeout_ms, window, nonce } => {
                self.open_session(*timeout_ms, *window, *nonce)
            }
            Command::CloseSession(session) => {
                self.end_session(*session);
                Decision::Done
            }
            Command::CreateLog { record_bytes_max, retention, name } => {
                self.create_log(*record_bytes_max, *retention, name)
            }
            Command::SetRetention { log, retention } => match self.logs.get(log).cloned() {
                Some(state) => {
                    self.put_log(*log, Log { retention: *retention, ..state });
                    Decision::Done
                }
                None => refused(ErrorCode::NoSuchLog, 0),
            },
            Command::DeleteLog(log) if *log != LogId(0) && self.logs.contains_key(log) => {
                let deleted = self.logs.remove(log).expect("asked in the line above");
                self.parts ^= digest_log(*log, &deleted);
                self.producers.delete_log(*log);
                self.transactions.delete_log(*log);
                if let Some(tier) = &mut self.tier {
                    tier.own_retentions.remove(log);
                }
                Decision::Done
            }
            Command::DeleteLog(_) => refused(ErrorCode::NoSuchLog, 0),
            Command::ChangeKeys(request) => {
                self.keys.apply(slot, request);
                Decision::Done
            }
            Command::Tick(after, elapsed_ms) => {
                self.keys.tick(slot, *after, *elapsed_ms);
                Decision::Done
            }
            Command::Tier(change) => {
                adds = self.change_tier(change)?;
                Decision::Done
            }
            Command::Transaction(group, change) => self.change_transaction(slot, *group, change)?,
            Command::Cleaning(log, change) => self.change_cleaning(*log, change),
            Command::Members | Command::Backdate | Command::EndRestore => Decision::Done,
            Command::Trim { log, fence, before } => self.trim(*log, *fence, *before),
            Command::Relocate(copies) => {
                adds = self.relocate(copies).map_err(|why| format!("log {}: {why}", copies.log))?;
                Decision::Done
            }
        };
        Ok(Step { command, decided, adds })
    }

    pub(super) fn keys(&self) -> &KeysModel {
        &self.keys
    }

    // ---- logs -------------------------------------------------------------------------------

    fn put_log(&mut self, id: LogId, log: Log) {
        self.parts ^= digest_log(id, &log);
        if let Some(before) = self.logs.insert(id, log) {
            self.parts ^= digest_log(id, &before);
        }
    }

    fn create_log(&mut self, record_bytes_max: u32, retention: [u64; 3], name: &str) -> Decision {
        if let Some((log, _)) = self.logs.iter().find(|(_, log)| log.name == name) {
            return Decision::LogCreated { log: *log, created: false };
        }
        if self.logs.len() >= self.logs_max {
            return refused(ErrorCode::LimitReached, 0);
        }
        self.last_log = LogId(self.last_log.0 + 1);
        self.put_log(self.last_log, new_log(name.to_owned(), record_bytes_max, retention));
        Decision::LogCreated { log: self.last_log, created: true }
    }

    fn trim(&mut self, id: LogId, fence: FenceToken, before: Position) -> Decision {
        let Some(log) = self.logs.get(&id).cloned() else {
            return refused(ErrorCode::NoSuchLog, 0);
        };
        if fence < log.fence {
            return refused(ErrorCode::Fenced, log.fence.0);
        }
        let first = log.first.max(before).min(log.tail);
        self.firsts.insert((id, first));
        self.put_log(id, Log { first, first_local: log.first_local.max(first), fence, ..log });
        self.transactions.trim(id, first);
        self.advance_sweep(id);
        Decision::Trimmed { first }
    }

    /// Applies a relocation, and returns whether it takes effect. `checks/values.rs` compares the
    /// copied bytes.
    fn relocate(&mut self, copies: &Relocate<'_>) -> Result<bool, String> {
        for (position, (timestamp_ms, record)) in (copies.first.0..).zip(&copies.records) {
            if self.timestamp(copies.log, Position(position)) != Some(*timestamp_ms)
                && !cleaning::is_removed(record)
            {
                return Err(format!("record {position} did not arrive at {timestamp_ms}"));
            }
        }
        let Some(log) = self.logs.get(&copies.log) else { return Ok(false) };
        let slot = Slot(self.states.len() as u64 + 1);
        let counts = self.is_current(copies)
            && self.copies.entry(copies.log).or_default().relocate(
                slot,
                copies,
                log.first_local..log.tail,
            )?;
        if counts {
            self.check_gaps(copies)?;
        }
        Ok(counts)
    }

    /// When a record arrived, in milliseconds since 1970.
    pub(super) fn timestamp(&self, log: LogId, position: Position) -> Option<u64> {
        self.timestamps.get(&log)?.get(position.0 as usize).copied()
    }

    /// Whether a trim has ever made this the first position of the log.
    pub(super) fn was_first(&self, log: LogId, position: Position) -> bool {
        self.firsts.contains(&(log, position))
    }

    /// Applies an append whose number comes next. Returns its result, and whether that is new.
    fn append_in_turn(&mut self, append: &Append<'_>) -> (Decision, bool) {
        if append.parts > 0 {
            return (Decision::Appended { first: Position(0), records: append.parts as u32 }, true);
        }
        let fence = append.guard.and_then(|guard| self.logs.get(&guard.log)).map(|log| log.fence);
        if self.has_log(append.log)
            && let Some(refusal) = self.producers.check_guard(append, fence)
        {
            return (refusal, false);
        }
        let Some(batch) = append.producer.filter(|_| self.has_log(append.log)) else {
            return (self.append_now(append), true);
        };
        if append.transactor.is_some()
            && self.transactions.has_appended(batch.producer, append.log)
            && let Some(refusal) = self.producers.require_known(append.log, batch.producer)
        {
            self.transactions.reached.push(Branch::EvictedProducerRejected);
            return (refusal, false);
        }
        let records = append.records.len() as u32;
        if let Some(decided) = self.producers.decide(append.log, batch, records, self.time_ms) {
            return (decided, false);
        }
        let decided = self.append_now(append);
        if let Decision::Appended { first, records: 1.. } = decided {
            self.producers.appended(append.log, batch.producer, first, records);
        }
        (decided, true)
    }

    /// Applies an append that is not a duplicate.
    fn append_now(&mut self, append: &Append<'_>) -> Decision {
        let Some(log) = self.logs.get(&append.log) else {
            return refused(ErrorCode::NoSuchLog, 0);
        };
        if let Some(user) = append.transactor
            && let Some(rejection) =
                self.transactions.reject(user, (append.log, is_internal(&log.name)), log.tail.0)
        {
            return rejection;
        }
        if append.fence < log.fence {
            return refused(ErrorCode::Fenced, log.fence.0);
        }
        if append.if_tail.is_some_and(|tail| tail != log.tail) {
            return refused(ErrorCode::TailMoved, log.tail.0);
        }
        if append.records.iter().any(|record| record.size() > log.record_bytes_max as usize) {
            return refused(ErrorCode::TooLarge, u64::from(log.record_bytes_max));
        }
        let (first, records) = (log.tail, append.records.len() as u32);
        let tail = Position(first.0 + u64::from(records));
        let log = Log { tail, fence: append.fence.max(log.fence), ..log.clone() };
        self.put_log(append.log, log);
        if records > 0 {
            let slot = Slot(self.states.len() as u64 + 1);
            self.given.entry((append.log, slot)).or_insert(first..tail).end = tail;
            self.copies.entry(append.log).or_default().append(slot, tail);
            let timestamps = self.timestamps.entry(append.log).or_default();
            timestamps.resize(tail.0 as usize, self.backdated_ms.unwrap_or(self.timestamp_ms));
            if self.backdated_ms.is_some() {
                let keys = (first.0..tail.0).map(|position| (append.log, Position(position)));
                self.restored_at_ms.extend(keys.map(|key| (key, self.timestamp_ms)));
            }
        }
        if let Some(user) = append.transactor {
            self.transactions.appended(user, append.log, first.0..tail.0);
        }
        self.records += u64::from(records);
        Decision::Appended { first, records }
    }

    // ---- the tier ---------------------------------------------------------------------------

    /// Applies a tier command, and returns whether it is a commit that takes effect.
    fn change_tier(&mut self, command: &TierCommand<'_>) -> Result<bool, String> {
        if let TierCommand::Commit { evictions, .. } = command
            && evictions.iter().any(|of| self.rejects_uploads(of.log))
        {
            return Ok(false);
        }
        match (&mut self.tier, command) {
            (None, TierCommand::Configure(settings)) => {
                self.tier = Some(Tier::new(settings.clone()))
            }
            (Some(tier), TierCommand::Configure(settings)) => tier.configure(settings),
            (tier, TierCommand::PresetLocalRetention(log, local))
                if self.logs.contains_key(log) =>
            {
                Tier::preset(tier, *log, *local);
            }
            (Some(tier), _) if tier.settings.url.is_empty() => {}
            (Some(tier), TierCommand::SetLocalRetention(log, local)) => {
                match local.filter(|_| self.logs.contains_key(log)) {
                    Some(local) => tier.own_retentions.insert(*log, local),
                    None => tier.own_retentions.remove(log),
                };
            }
            (Some(tier), TierCommand::SetLineage { base_version, version, lineage })
                if *base_version == tier.version =>
            {
                (tier.version, tier.lineage) = (*version, lineage.to_vec());
            }
            (Some(tier), TierCommand::Commit { base_version, root, evictions })
                if *base_version == tier.version =>
            {
                (tier.version, tier.root) = (tier.version + 1, root.to_vec());
                for eviction in evictions {
                    self.evict(*eviction).map_err(|why| format!("{eviction:?}: {why}"))?;
                }
                return Ok(true);
            }
            _ => {}
        }
        Ok(false)
    }

    fn evict(&mut self, eviction: Eviction) -> Result<(), String> {
        let Eviction { log: id, end, rest_from, rest_ms } = eviction;
        let Some(log) = self.logs.get(&id).filter(|log| log.first_local <= end).cloned() else {
            return Ok(());
        };
        if Some(end) > self.stable(id) {
            return Err(format!(
                "the log ends at {}, and is stable up to {:?}",
                log.tail,
                self.stable(id)
            ));
        }
        // A restored record arrives later than its timestamp says. `checks/local_retention.rs`
        // checks that it is tiered by its timestamp all the same.
        // A gap has no arrival of its own, and takes the timestamp of the block that ends it.
        let mut rest = (end.0..log.tail.0).map(Position);
        let next = rest.find(|position| !self.was_removed(id, *position)).unwrap_or(log.tail);
        let arrived_ms = self.restored_at_ms.get(&(id, next)).copied().or(self.timestamp(id, next));
        if let Some(arrived_ms) = arrived_ms.filter(|at| *at < rest_ms) {
            return Err(format!("the next record arrived at {arrived_ms}"));
        }
        self.copies.entry(id).or_default().check(end..end.plus(1), rest_from)?;
        self.put_log(id, Log { first_local: end, ..log });
        self.transactions.erase(id, end, Branch::AbortedTiered);
        Ok(())
    }

    pub(super) fn tier(&self) -> Option<&Tier> {
        self.tier.as_ref().filter(|tier| !tier.settings.url.is_empty())
    }

    /// The positions from a log's first one to its first local one.
    pub(super) fn tiered(&self, log: LogId) -> Option<Range<Position>> {
        self.logs.get(&log).map(|log| log.first..log.first_local)
    }

    pub(super) fn local_records(&self) -> u64 {
        self.logs.values().map(|log| log.tail.0 - log.first_local.0).sum()
    }

    pub(super) fn was_relocated(&self, log: LogId, position: Position) -> bool {
        self.copies.get(&log).is_some_and(|copies| copies.was_relocated(position))
    }

    /// The lowest slot needed by a log's records from `first` on. The record at `first` must exist.
    pub(super) fn lowest_slot(&self, log: LogId, first: Position) -> Slot {
        self.copies[&log].lowest_slot(first).expect("the record exists")
    }

    // ---- sessions ---------------------------------------------------------------------------

    fn put_session(&mut self, id: SessionId, session: Session) {
        self.parts ^= digest_session(id, &session);
        self.held += session.held();
        self.sessions.insert(id, session);
    }

    fn take_session(&mut self, id: SessionId) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.parts ^= digest_session(id, &session);
        self.held -= session.held();
        Some(session)
    }

    fn end_session(&mut self, id: SessionId) {
        drop(self.take_session(id));
    }

    fn open_session(&mut self, timeout_ms: u32, window: u32, nonce: u128) -> Decision {
        let used_ms = self.time_ms;
        let same = |(_, session): &(&SessionId, &Session)| nonce != 0 && session.nonce == nonce;
        if let Some(id) = self.sessions.iter().find(same).map(|(id, _)| *id) {
            let session = self.take_session(id).expect("found in the line above");
            self.put_session(id, Session { used_ms, ..session });
            return Decision::SessionOpened(id);
        }
        if self.held >= self.results_max / 4 * 3 {
            return refused(ErrorCode::LimitReached, 0);
        }
        if self.sessions.len() >= self.sessions_max {
            let empty = self.sessions.iter().find(|(_, session)| session.results.is_empty());
            let Some(id) = empty.map(|(id, _)| *id) else {
                return refused(ErrorCode::LimitReached, 0);
            };
            self.end_session(id);
        }
        self.last_session = SessionId(self.last_session.0 + 1);
        let (last, results, results_digest) = (Sequence(0), VecDeque::new(), 0);
        let session = Session {
            timeout_ms,
            window,
            nonce,
            used_ms,
            last,
            results,
            results_digest,
            parts: BTreeMap::new(),
        };
        self.put_session(self.last_session, session);
        Decision::SessionOpened(self.last_session)
    }

    /// The result of an append, and whether it is a new one.
    fn append(&mut self, append: &Append<'_>) -> (Decision, bool) {
        if append.session == SessionId::NONE {
            return self.append_in_turn(append);
        }
        let Some(mut session) = self.take_session(append.session) else {
            return (refused(ErrorCode::SessionExpired, 0), true);
        };
        session.used_ms = self.time_ms;
        // The client has all results before the oldest one that it waits for.
        session.forget_before(append.sequence.0.saturating_sub(append.unanswered));
        let next = session.last.0 + 1;
        let has_room = (session.results.len() as u64) < u64::from(session.window)
            && self.held + session.held() < self.results_max;
        let (decided, is_new) = if append.sequence.0 > next {
            (refused(ErrorCode::OutOfOrder, next), true)
        } else if append.sequence.0 < session.oldest() {
            (refused(ErrorCode::Forgotten, 0), true)
        } else if append.sequence.0 < next {
            let at = append.sequence.0 - session.oldest();
            (session.results[at as usize], false)
        } else if !has_room {
            (refused(ErrorCode::LimitReached, 0), true)
        } else {
            let (decided, is_new) = self.append_in_turn(append);
            session.remember(append.sequence, decided);
            (decided, is_new)
        };
        self.put_session(append.session, session);
        (decided, is_new)
    }

    /// Each log with its first position, its tail and its fence.
    pub(super) fn listing(&self) -> impl Iterator<Item = (LogId, [u64; 3])> + '_ {
        self.logs.iter().map(|(id, log)| (*id, [log.first.0, log.tail.0, log.fence.0]))
    }

    pub(super) fn has_log(&self, log: LogId) -> bool {
        self.logs.contains_key(&log)
    }

    // ---- comparisons -----------------------------------------------------------

    /// Compares the encoded state of a replica after a slot with the model's.
    ///
    /// # Errors
    /// When they differ.
    pub(super) fn check_state(&self, slot: Slot, state: &[u8]) -> Result<(), String> {
        let index = (slot.0 as usize).checked_sub(1).ok_or("it is of no slot")?;
        let expected = self.states.get(index).ok_or("it is of a slot that nobody has applied")?;
        let found = snapshot::read(state, &self.transaction_states[index])?;
        if found.applied != slot {
            return Err(format!("it says that it is of slot {}, not {slot}", found.applied));
        }
        if found.digest == *expected {
            self.keys.check_state(slot, state)?;
            return found.logs.iter().try_for_each(|log| self.check_kept(log));
        }
        let mut text = format!("it holds {found:?}");
        if index + 1 == self.states.len() {
            let Model { time_ms, records, logs, sessions, .. } = self;
            text = format!("{text}, not {records} records, {time_ms} ms, {logs:?}, {sessions:?}");
        }
        Err(text)
    }

    /// Checks the slots that a state lists for a log. They must hold the stated records, and start
    /// no later than the first retained record, since a node may drop all earlier slots.
    fn check_kept(&self, found: &FoundLog) -> Result<(), String> {
        let FoundLog { id, log, slots, runs } = found;
        for (records, from) in runs {
            let copies = self.copies.get(id).ok_or("a log without records is relocated")?;
            copies.check(records.clone(), *from).map_err(|why| format!("log {id}: {why}"))?;
        }
        let is_given = |(slot, position): &(Slot, Position)| {
            self.given.get(&(*id, *slot)).is_some_and(|given| given.contains(position))
        };
        let is_covered = match slots.first() {
            Some((_, position)) => *position <= log.first && log.first < log.tail,
            None => log.first == log.tail,
        };
        if is_covered && slots.iter().all(is_given) {
            Ok(())
        } else {
            Err(format!("the records of log {id}, {log:?}, are not in {slots:?}"))
        }
    }
}

/// Compares the positions of a slot's records, and its refused commands, with the model.
///
/// # Errors
/// When they differ.
pub(super) fn check_layout(steps: &[Step<'_>], layout: &SlotLayout) -> Result<(), String> {
    let mut spans: BTreeMap<LogId, (Position, u32)> = BTreeMap::new();
    for (index, Step { command, decided, adds }) in steps.iter().enumerate() {
        match (command, decided) {
            (Command::Append(append), Decision::Appended { first, records })
                if *adds && *records > 0 =>
            {
                spans.entry(append.log).or_insert((*first, 0)).1 += records;
            }
            (Command::Relocate(copies), _) if *adds && !copies.records.is_empty() => {
                spans.insert(copies.log, (copies.first, copies.records.len() as u32));
            }
            // The records that this slot had added are gone as well.
            (Command::DeleteLog(log), Decision::Done) => drop(spans.remove(log)),
            _ => {}
        }
        let carries = command.records() > 0;
        if layout.is_refused(index) != (carries && !adds) {
            let found = if layout.is_refused(index) { "refused" } else { "carried out" };
            return Err(format!("{command:?} is {found}, and the model says {decided:?}"));
        }
    }
    let found = layout.spans.iter().map(|span| (span.log, (span.first, span.records)));
    if found.eq(spans.iter().map(|(log, span)| (*log, *span))) {
        Ok(())
    } else {
        Err(format!("its records stand at {:?}, not at {spans:?}", layout.spans))
    }
}
