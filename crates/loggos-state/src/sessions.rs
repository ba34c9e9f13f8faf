//! Sessions: a command that is sent again takes effect once.
//!
//! They are a part of the state, built by applying slots and by nothing else. So every replica
//! remembers the same results, and a retry gets the same answer from any leader (Ongaro,
//! *Consensus: Bridging Theory and Practice*, section 6.3). Sessions age by the log's time, which
//! the batches contain, not by a clock: they expire in the same slot everywhere.
//!
//! Two things are bounded: the sessions ([`SESSIONS_MAX`]), and the results that they remember
//! ([`RESULTS_MAX`]). Under pressure:
//!
//! - Expired sessions are removed before anything else of a slot is applied ([`Sessions::sweep`]).
//! - When the table is full, the oldest session without a result is closed for a new one. Either it
//!   never had a command, or its client has every result. Appends that its client has in flight are
//!   rejected, without effect.
//! - A session with a result ends only by its timeout or by its client. If it ended earlier, an
//!   append that took effect would be rejected when it is sent again. If only such sessions are
//!   left, a new one is refused. New ones are also refused when the sessions hold three quarters of
//!   [`RESULTS_MAX`], so that the open ones can continue.
//!
//! A client draws a nonce for each session that it opens. While the session of that nonce is open,
//! opening it again finds it: a client that lost the answer asks again, and no session is leaked.
//!
//! A session belongs to the access token that opened it. Its number is easy to guess, and another
//! client that took its next sequence would have its owner's append answered as a duplicate.
//!
//! Expiry costs O(log n) per session and timeout, however many sessions there are. Each has one
//! entry in a queue, by the earliest time at which it can expire. A use of the session leaves the
//! entry alone; when the entry comes up, it is put back by the time of the last use. The result of
//! a sweep does not depend on the entries: after it exactly the expired sessions are gone. So a
//! restored state machine, which builds its queue anew, behaves identically.

mod results;

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap, VecDeque};

use loggos_base::{AppendConditions, IdMap, Sequence, SessionConfig, SessionId, TokenId};
use loggos_protocol::spanning::PARTS_MAX;

use super::outcome::{AppendRejection, AppendResult};
use super::producers::ProducerLimits;
use super::snapshot::{DecodeError, Decoder, Encoder};
use results::{
    ENCODED_RESULT_SIZE, EncodedResult, PartResults, decode_result, decode_results, encode_result,
};

pub(crate) const SESSIONS_MAX: usize = 64 * 1024;
/// The limit on the results that all sessions keep for retries. At the limit, new appends are
/// rejected. The last accepted append may exceed the limit if it writes to several logs.
pub(crate) const RESULTS_MAX: u64 = 4 * 1024 * 1024;

/// The limits of the sessions. Tests and the simulator lower them, since they have few clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// The maximum number of open sessions: [`SESSIONS_MAX`] by default.
    pub sessions_max: usize,
    /// The maximum number of remembered results: [`RESULTS_MAX`] by default.
    pub results_max: u64,
    /// The limits of the producers, which deduplicate across sessions.
    pub producers: ProducerLimits,
    pub transactions: crate::TransactionLimits,
}

impl Default for SessionLimits {
    fn default() -> SessionLimits {
        SessionLimits {
            sessions_max: SESSIONS_MAX,
            results_max: RESULTS_MAX,
            producers: ProducerLimits::default(),
            transactions: Default::default(),
        }
    }
}

impl SessionLimits {
    /// The number of remembered results at which new sessions are rejected.
    fn results_opening_max(&self) -> u64 {
        self.results_max / 4 * 3
    }
}

/// Session counters since startup. They are not part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// Sessions that were newly opened.
    pub opened: u64,
    /// Repeated requests to open a session, which were recognized by their nonce.
    pub found: u64,
    /// Requests to open a session that were refused for lack of room.
    pub refused: u64,
    pub expired: u64,
    /// Sessions closed to make room for new ones.
    pub evicted: u64,
    /// Retried commands that were answered with their original result.
    pub repeated: u64,
    /// Retried commands whose original result had already been dropped.
    pub forgotten: u64,
    /// Commands rejected because the session, or all of them together, had too many results.
    pub window_full: u64,
}

#[derive(Clone, Debug)]
struct Session {
    config: SessionConfig,
    owner: TokenId,
    /// The log time of the session's last command, in milliseconds.
    used_ms: u64,
    /// The sequence of the last applied command.
    last: Sequence,
    /// The results up to `last` that the client has not acknowledged yet, in order. They are kept
    /// encoded, so that a snapshot only copies them.
    results: VecDeque<EncodedResult>,
    parts: PartResults,
    /// Whether the session is listed in `Sessions::empty`.
    is_empty: bool,
    /// The session's key in the expiry queue. It is never later than the actual expiry.
    queued_ms: u64,
}

/// Ignores `queued_ms`, which may differ between replicas with the same state.
impl PartialEq for Session {
    fn eq(&self, other: &Session) -> bool {
        (&self.config, self.owner, self.used_ms, self.last, &self.results)
            == (&other.config, other.owner, other.used_ms, other.last, &other.results)
            && self.parts == other.parts
    }
}

impl Eq for Session {}

impl Session {
    /// The last moment at which the session is open, if it is not used again.
    fn expires_ms(&self) -> u64 {
        self.used_ms.saturating_add(u64::from(self.config.timeout_ms))
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        now_ms > self.expires_ms()
    }

    /// Drops the results before `wanted`, which the client has acknowledged. Returns their number.
    #[inline]
    fn forget_before(&mut self, wanted: Sequence) -> u64 {
        let oldest = self.last.0 + 1 - self.results.len() as u64;
        let known = wanted.0.saturating_sub(oldest).min(self.results.len() as u64);
        (0..known).for_each(|_| _ = self.results.pop_front());
        if self.parts.is_empty() { known } else { known + self.parts.forget_before(wanted) }
    }

    /// The stored result or the rejection for a command that must not be applied.
    #[cold]
    fn refuse(&self, sequence: Sequence) -> DuplicateCheck {
        let expected = self.last.next();
        let rejection = match (self.result(sequence), sequence.cmp(&expected)) {
            (Some(result), _) => return DuplicateCheck::Duplicate(result),
            (None, Ordering::Less) => AppendRejection::Forgotten,
            (None, Ordering::Equal) => AppendRejection::WindowFull,
            (None, Ordering::Greater) => AppendRejection::OutOfOrder { expected },
        };
        DuplicateCheck::Rejected(rejection)
    }

    fn result(&self, sequence: Sequence) -> Option<AppendResult> {
        let age = usize::try_from(self.last.0.checked_sub(sequence.0)?).ok()?;
        let at = self.results.len().checked_sub(age + 1)?;
        Some(
            decode_result(&self.results[at])
                .expect("it was encoded here, or checked when it was decoded"),
        )
    }
}

/// The largest size of a session in a snapshot, without its results.
const ENCODED_SESSION_SIZE_MAX: usize = 60;
/// Set in a session's encoded window size if the id of its owner's access token follows.
const HAS_OWNER: u32 = 1 << 31;
/// Set in a session's encoded window size if results of appends to several logs follow.
const HAS_PARTS: u32 = 1 << 30;

/// The result of checking a command against its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DuplicateCheck {
    /// The command was new, and has been applied with this result.
    New(AppendResult),
    /// The command was applied before, with this result.
    Duplicate(AppendResult),
    /// The command must not be applied.
    Rejected(AppendRejection),
}

/// The open sessions of a group, with the results that they remember.
#[derive(Clone, Debug, Default)]
pub(super) struct Sessions {
    open: IdMap<SessionId, Session>,
    /// Finds a session by the nonce that it was opened with, so that opening can be retried.
    by_nonce: HashMap<u128, SessionId>,
    /// The sessions without results, the oldest first.
    empty: BTreeSet<SessionId>,
    /// All sessions, ordered by the earliest time at which each can expire.
    expiry: BTreeSet<(u64, SessionId)>,
    /// The number of the last session opened.
    last: SessionId,
    /// The total number of results that the sessions remember.
    results: u64,
    limits: SessionLimits,
    pub counters: SessionCounters,
}

/// Ignores the expiry queue and the counters, which may differ between replicas.
impl PartialEq for Sessions {
    fn eq(&self, other: &Sessions) -> bool {
        (self.last, &self.open) == (other.last, &other.open)
    }
}

impl Eq for Sessions {}

impl Sessions {
    pub(super) fn count(&self) -> usize {
        self.open.len()
    }

    pub(super) fn results(&self) -> u64 {
        self.results
    }

    pub(super) fn limits(&self) -> SessionLimits {
        self.limits
    }

    /// Sets the limits. They must be the same on every replica, and set before anything is applied.
    pub(super) fn set_limits(&mut self, limits: SessionLimits) {
        self.limits = limits;
    }

    /// Removes the expired sessions. Call this whenever log time advances.
    pub(super) fn sweep(&mut self, now_ms: u64) {
        while let Some((at, id)) = self.expiry.first().copied().filter(|(at, _)| *at < now_ms) {
            self.expiry.remove(&(at, id));
            let session = self.open.get_mut(&id).expect("a session in the queue is open");
            let expires_ms = session.expires_ms();
            session.queued_ms = expires_ms;
            self.expiry.insert((expires_ms, id));
            if expires_ms < now_ms {
                self.remove(id);
                self.counters.expired += 1;
            }
        }
    }

    /// Opens a session, or returns the open one with the same nonce. `None` if the table is full,
    /// or if the nonce belongs to another access token.
    pub(super) fn open(
        &mut self,
        config: SessionConfig,
        owner: TokenId,
        now_ms: u64,
    ) -> Option<SessionId> {
        let standing = self.of_nonce(config.nonce);
        if let Some(id) = standing {
            let session = self.open.get_mut(&id).expect("a known nonce belongs to an open session");
            if session.owner != owner {
                return None;
            }
            session.used_ms = now_ms;
            self.counters.found += 1;
            return Some(id);
        }
        if !self.make_room() {
            self.counters.refused += 1;
            return None;
        }
        self.last = SessionId(self.last.0 + 1);
        let (last, results) = (Sequence(0), VecDeque::new());
        let session = Session {
            config,
            owner,
            used_ms: now_ms,
            last,
            results,
            parts: PartResults::default(),
            is_empty: true,
            queued_ms: 0,
        };
        self.insert(self.last, session);
        self.counters.opened += 1;
        Some(self.last)
    }

    fn insert(&mut self, id: SessionId, mut session: Session) {
        if session.config.nonce != 0 {
            self.by_nonce.insert(session.config.nonce, id);
        }
        if session.is_empty {
            self.empty.insert(id);
        }
        session.queued_ms = session.expires_ms();
        self.expiry.insert((session.queued_ms, id));
        self.results += session.results.len() as u64 + session.parts.weight();
        self.open.insert(id, session);
    }

    /// Whether another session may be opened. Closes one without results if necessary.
    fn make_room(&mut self) -> bool {
        if self.results >= self.limits.results_opening_max() {
            return false;
        }
        if self.open.len() < self.limits.sessions_max {
            return true;
        }
        let oldest = self.empty.first().copied();
        oldest.is_some_and(|oldest| {
            self.counters.evicted += 1;
            self.remove(oldest)
        })
    }

    pub(super) fn belongs_to(&self, session: SessionId, owner: TokenId) -> bool {
        self.open.get(&session).is_some_and(|open| open.owner == owner)
    }

    /// Closes the session if it belongs to the access token `owner`. Returns whether it did.
    pub(super) fn close(&mut self, session: SessionId, owner: TokenId) -> bool {
        self.belongs_to(session, owner) && self.remove(session)
    }

    fn remove(&mut self, id: SessionId) -> bool {
        let Some(session) = self.open.remove(&id) else { return false };
        if self.by_nonce.get(&session.config.nonce) == Some(&id) {
            self.by_nonce.remove(&session.config.nonce);
        }
        if session.is_empty {
            self.empty.remove(&id);
        }
        self.expiry.remove(&(session.queued_ms, id));
        self.results -= session.results.len() as u64 + session.parts.weight();
        true
    }

    /// The open session with this nonce.
    pub(super) fn of_nonce(&self, nonce: u128) -> Option<SessionId> {
        self.by_nonce.get(&nonce).copied()
    }

    /// The sessions that expire by `now_ms`, followed by the next `evictions` candidates for
    /// eviction.
    pub(super) fn may_end(&self, now_ms: u64, evictions: usize) -> impl Iterator<Item = SessionId> {
        let expires = move |id: &&SessionId| self.open[*id].has_expired(now_ms);
        let due = self.expiry.range(..(now_ms, SessionId::NONE)).map(|(_, id)| id);
        let empty = self.empty.iter().filter(move |id| !expires(id)).take(evictions);
        due.filter(expires).chain(empty).copied()
    }

    /// The maximum number of bytes that the sessions take in a snapshot.
    pub(super) fn encoded_bytes(&self) -> usize {
        12 + self.count() * ENCODED_SESSION_SIZE_MAX + self.results as usize * ENCODED_RESULT_SIZE
    }

    /// The maximum number of sessions that may be open.
    pub(super) fn count_max(&self) -> usize {
        self.limits.sessions_max
    }

    /// Encodes the table's header, and returns the sessions in encoding order.
    pub(super) fn encode_head(&self, out: &mut Encoder) -> Vec<SessionId> {
        let mut open: Vec<SessionId> = self.expiry.iter().map(|(_, id)| *id).collect();
        open.sort_unstable();
        out.put_u64(self.last.0);
        out.put_u32(open.len() as u32);
        open
    }

    /// Encodes one session, which must be open.
    pub(super) fn encode(&self, id: SessionId, out: &mut Encoder) {
        let session = &self.open[&id];
        out.put_u64(id.0);
        out.put_u32(session.config.timeout_ms);
        let window = session.config.window | if session.parts.is_empty() { 0 } else { HAS_PARTS };
        if session.owner == TokenId::NONE {
            out.put_u32(window);
        } else {
            out.put_u32(window | HAS_OWNER);
            out.put_u64(session.owner.0);
        }
        out.put_u128(session.config.nonce);
        out.put_u64(session.used_ms);
        out.put_u64(session.last.0);
        out.put_u32(session.results.len() as u32);
        let (first, rest) = session.results.as_slices();
        out.put_and_fold(first.as_flattened());
        out.put_and_fold(rest.as_flattened());
        if !session.parts.is_empty() {
            session.parts.encode(out);
        }
    }

    /// Decodes the table's header and all sessions.
    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Sessions, DecodeError> {
        let wrong = |what| Err(DecodeError::Wrong(what));
        let last = SessionId(from.counter("its last session's number")?);
        let mut sessions = Sessions { last, ..Sessions::default() };
        let count = from.u32()? as usize;
        if count > SESSIONS_MAX {
            return wrong("it has too many sessions");
        }
        let mut before = SessionId::NONE;
        for _ in 0..count {
            let id = SessionId(from.u64()?);
            if id <= before || id > sessions.last {
                return wrong("its sessions are out of order");
            }
            before = id;
            let (timeout_ms, window) = (from.u32()?, from.u32()?);
            let owner = (window & HAS_OWNER != 0).then(|| from.u64()).transpose()?.map(TokenId);
            if owner == Some(TokenId::NONE) {
                return wrong("a session has an invalid owner");
            }
            let has_parts = window & HAS_PARTS != 0;
            let (owner, window, nonce) =
                (owner.unwrap_or_default(), window & !(HAS_OWNER | HAS_PARTS), from.u128()?);
            let config = SessionConfig { timeout_ms, window, nonce };
            let used_ms = from.counter("the time of a session's last command")?;
            let last = Sequence(from.counter("a session's last sequence")?);
            let results = from.u32()?;
            if config.validate().is_err() || sessions.by_nonce.contains_key(&nonce) {
                return wrong("a session has invalid parameters");
            }
            if results > config.window || u64::from(results) > last.0 {
                return wrong("a session remembers too many results");
            }
            let forgotten = Sequence(last.0 - u64::from(results));
            let results = VecDeque::from(decode_results(from, results)?);
            let parts = has_parts.then(|| PartResults::decode(from, forgotten, last));
            let parts = parts.transpose()?.unwrap_or_default();
            let is_empty = results.is_empty();
            let session =
                Session { config, owner, used_ms, last, results, parts, is_empty, queued_ms: 0 };
            sessions.insert(id, session);
            if sessions.results > RESULTS_MAX + PARTS_MAX as u64 + 1 {
                return wrong("its sessions remember too many results");
            }
        }
        Ok(sessions)
    }

    /// Stores the per-log results of an append to several logs. Call this right after
    /// [`Sessions::apply_once`] has reported the append as new.
    pub(super) fn remember_parts(&mut self, run: &AppendConditions, results: &[AppendResult]) {
        let session = self.open.get_mut(&run.session).expect("the run was just applied");
        self.results += session.parts.push(run.sequence, results);
    }

    /// The stored result of one part of an append to several logs, which [`Sessions::apply_once`]
    /// must have reported as a duplicate.
    #[cold]
    pub(super) fn part_result(&self, run: &AppendConditions, part: usize) -> AppendResult {
        let found = self.open[&run.session].parts.get(run.sequence, part);
        found.unwrap_or(Err(AppendRejection::Forgotten))
    }

    /// Calls `apply` if the command is new, and remembers the result. Counts as a use of the
    /// session.
    #[inline(always)]
    pub(super) fn apply_once(
        &mut self,
        conditions: &AppendConditions,
        owner: TokenId,
        now_ms: u64,
        apply: impl FnOnce() -> AppendResult,
    ) -> DuplicateCheck {
        let expired = DuplicateCheck::Rejected(AppendRejection::SessionExpired);
        let session = self.open.get_mut(&conditions.session);
        let Some(session) = session.filter(|session| session.owner == owner) else {
            return expired;
        };
        if session.has_expired(now_ms) {
            // Defensive: the sweep should already have removed the session.
            self.remove(conditions.session);
            return expired;
        }
        session.used_ms = now_ms;
        self.results -= session.forget_before(conditions.wanted_from());
        let has_room = self.results < self.limits.results_max
            && session.results.len() < session.config.window as usize;
        if has_room && conditions.sequence == session.last.next() {
            let result = apply();
            session.last = conditions.sequence;
            session.results.push_back(encode_result(&result));
            self.results += 1;
            if std::mem::take(&mut session.is_empty) {
                self.empty.remove(&conditions.session);
            }
            return DuplicateCheck::New(result);
        }
        let check = session.refuse(conditions.sequence);
        if session.results.is_empty() && !session.is_empty {
            session.is_empty = true;
            self.empty.insert(conditions.session);
        }
        match check {
            DuplicateCheck::Duplicate(_) => self.counters.repeated += 1,
            DuplicateCheck::Rejected(AppendRejection::Forgotten) => self.counters.forgotten += 1,
            DuplicateCheck::Rejected(AppendRejection::WindowFull) => self.counters.window_full += 1,
            _ => {}
        }
        check
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PositionRange;

    const NOBODY: TokenId = TokenId::NONE;
    use loggos_base::Position;

    const CONFIG: SessionConfig = SessionConfig { timeout_ms: 1000, window: 4, nonce: 0 };

    fn conditions(session: SessionId, sequence: u64, unanswered: u16) -> AppendConditions {
        AppendConditions { session, sequence: Sequence(sequence), unanswered, ..Default::default() }
    }

    fn placed(first: u64) -> AppendResult {
        Ok(PositionRange { first: Position(first), records: 1 })
    }

    impl Sessions {
        fn assert_new(&mut self, conditions: &AppendConditions, now_ms: u64, result: AppendResult) {
            let check = self.apply_once(conditions, NOBODY, now_ms, || result);
            assert_eq!(check, DuplicateCheck::New(result));
        }

        fn check(&mut self, of: &AppendConditions, owner: TokenId, now_ms: u64) -> DuplicateCheck {
            self.apply_once(of, owner, now_ms, || panic!("{of:?} was applied"))
        }
    }

    #[test]
    fn duplicate_gets_first_result() {
        let mut sessions = Sessions::default();
        let id = sessions.open(CONFIG, NOBODY, 0).unwrap();
        for sequence in 1..=3 {
            let conditions = conditions(id, sequence, 3);
            sessions.assert_new(&conditions, 0, placed(sequence * 10));
        }
        for sequence in 1..=3 {
            let result = DuplicateCheck::Duplicate(placed(sequence * 10));
            assert_eq!(sessions.check(&conditions(id, sequence, 3), NOBODY, 0), result);
        }
        // The client acknowledges the first two results.
        sessions.assert_new(&conditions(id, 4, 1), 0, placed(40));
        assert_eq!(
            sessions.check(&conditions(id, 3, 0), NOBODY, 0),
            DuplicateCheck::Duplicate(placed(30))
        );
        let forgotten = DuplicateCheck::Rejected(AppendRejection::Forgotten);
        assert_eq!(sessions.check(&conditions(id, 2, 0), NOBODY, 0), forgotten);
    }

    #[test]
    fn gap_and_full_window_are_rejected() {
        let mut sessions = Sessions::default();
        let id = sessions.open(CONFIG, NOBODY, 0).unwrap();
        let gap = AppendRejection::OutOfOrder { expected: Sequence(1) };
        assert_eq!(sessions.check(&conditions(id, 2, 1), NOBODY, 0), DuplicateCheck::Rejected(gap));
        for sequence in 1..=4 {
            let conditions = conditions(id, sequence, 10);
            sessions.assert_new(&conditions, 0, placed(sequence));
        }
        let full = DuplicateCheck::Rejected(AppendRejection::WindowFull);
        assert_eq!(sessions.check(&conditions(id, 5, 10), NOBODY, 0), full);
        sessions.assert_new(&conditions(id, 5, 3), 0, placed(5));
    }

    #[test]
    fn sessions_expire_or_are_closed() {
        let mut sessions = Sessions::default();
        let expired = DuplicateCheck::Rejected(AppendRejection::SessionExpired);
        let id = sessions.open(CONFIG, NOBODY, 5000).unwrap();
        sessions.assert_new(&conditions(id, 1, 0), 6000, placed(0));
        assert_eq!(sessions.check(&conditions(id, 1, 0), NOBODY, 7001), expired, "1001 ms later");
        assert_eq!(sessions.check(&conditions(id, 1, 0), NOBODY, 6500), expired, "and for ever");
        let id = sessions.open(CONFIG, NOBODY, 5000).unwrap();
        assert!(sessions.close(id, NOBODY) && !sessions.close(id, NOBODY));
        assert_eq!(sessions.check(&conditions(id, 1, 0), NOBODY, 5000), expired);
        assert_eq!((sessions.count(), sessions.results()), (0, 0));
    }

    fn limited(sessions_max: usize, results_max: u64) -> Sessions {
        let mut sessions = Sessions::default();
        sessions.set_limits(SessionLimits { sessions_max, results_max, ..Default::default() });
        sessions
    }

    /// Carries out the next command of a session, which then holds its result.
    fn append(sessions: &mut Sessions, id: SessionId, sequence: u64, now_ms: u64) {
        let conditions = conditions(id, sequence, 10);
        sessions.assert_new(&conditions, now_ms, placed(sequence));
    }

    #[test]
    fn empty_sessions_are_evicted() {
        let wide = SessionConfig { timeout_ms: 1000, window: 16 * 1024, nonce: 0 };
        let mut sessions = Sessions::default();
        for _ in 0..SESSIONS_MAX {
            assert!(sessions.open(wide, NOBODY, 0).is_some());
        }
        assert_eq!(sessions.counters.evicted, 0);
        // Open a hundred thousand more, for clients that never append.
        for _ in 0..100_000 {
            assert!(sessions.open(wide, NOBODY, 500).is_some());
        }
        assert_eq!((sessions.count(), sessions.counters.evicted), (SESSIONS_MAX, 100_000));
        sessions.sweep(1501);
        assert_eq!((sessions.count(), sessions.expiry.len(), sessions.empty.len()), (0, 0, 0));
    }

    #[test]
    fn session_with_results_is_not_evicted() {
        let mut sessions = limited(3, 100);
        let held: Vec<SessionId> =
            (0..3).map(|_| sessions.open(CONFIG, NOBODY, 0).unwrap()).collect();
        append(&mut sessions, held[0], 1, 0);
        append(&mut sessions, held[1], 1, 0);
        // The third session holds no results, so it is evicted.
        let fourth = sessions.open(CONFIG, NOBODY, 1).unwrap();
        let gone = DuplicateCheck::Rejected(AppendRejection::SessionExpired);
        assert_eq!(sessions.check(&conditions(held[2], 1, 0), NOBODY, 1), gone);
        append(&mut sessions, fourth, 1, 1);
        assert_eq!(sessions.open(CONFIG, NOBODY, 1000), None, "all of them hold results");
        assert_eq!(sessions.counters.refused, 1);
        for id in [held[0], held[1], fourth] {
            let repeated = DuplicateCheck::Duplicate(placed(1));
            assert_eq!(sessions.check(&conditions(id, 1, 0), NOBODY, 1), repeated);
        }
        // The client acknowledges its result, which leaves the session empty.
        let ahead = conditions(held[1], 3, 1);
        assert!(matches!(sessions.check(&ahead, NOBODY, 1), DuplicateCheck::Rejected(_)));
        assert!(sessions.open(CONFIG, NOBODY, 1).is_some());
        assert_eq!(sessions.check(&conditions(held[1], 2, 0), NOBODY, 1), gone);
        sessions.sweep(1002);
        assert_eq!(sessions.count(), 0);
    }

    #[test]
    fn results_bound_openings_before_appends() {
        let mut sessions = limited(10, 8);
        let id = sessions.open(SessionConfig { window: 100, ..CONFIG }, NOBODY, 0).unwrap();
        (1..=6).for_each(|sequence| append(&mut sessions, id, sequence, 0));
        assert_eq!(sessions.open(CONFIG, NOBODY, 0), None);
        (7..=8).for_each(|sequence| append(&mut sessions, id, sequence, 0));
        let full = DuplicateCheck::Rejected(AppendRejection::WindowFull);
        assert_eq!(sessions.check(&conditions(id, 9, 8), NOBODY, 0), full);
        // Once the client acknowledges some results, the next command is accepted.
        sessions.assert_new(&conditions(id, 9, 5), 0, placed(9));
        assert_eq!(sessions.results(), 6);
    }

    #[test]
    fn nonce_finds_its_session() {
        let mut sessions = Sessions::default();
        let asked = SessionConfig { nonce: 77, ..CONFIG };
        let id = sessions.open(asked, NOBODY, 0).unwrap();
        assert_eq!(sessions.open(asked, NOBODY, 900), Some(id));
        append(&mut sessions, id, 1, 1900);
        assert_eq!(sessions.open(asked, NOBODY, 1900), Some(id), "the second opening was a use");
        assert_ne!(sessions.open(SessionConfig { nonce: 78, ..CONFIG }, NOBODY, 1900), Some(id));
        assert_ne!(
            sessions.open(CONFIG, NOBODY, 1900),
            sessions.open(CONFIG, NOBODY, 1900),
            "0 is no nonce"
        );
        assert!(sessions.close(id, NOBODY));
        let another = sessions.open(asked, NOBODY, 1900).unwrap();
        assert_ne!(another, id);
        sessions.sweep(2901);
        assert_ne!(sessions.open(asked, NOBODY, 2901), Some(another));
    }

    #[test]
    fn sweep_removes_expired_sessions() {
        let mut sessions = Sessions::default();
        let short = sessions.open(CONFIG, NOBODY, 0).unwrap();
        let long = sessions.open(SessionConfig { timeout_ms: 5000, ..CONFIG }, NOBODY, 0).unwrap();
        let used = sessions.open(CONFIG, NOBODY, 0).unwrap();
        append(&mut sessions, used, 1, 800);
        sessions.sweep(1000);
        assert_eq!(sessions.count(), 3, "each lives at the last moment of its time");
        sessions.sweep(1001);
        assert!(!sessions.open.contains_key(&short) && sessions.open.contains_key(&used));
        sessions.sweep(1800);
        assert!(sessions.open.contains_key(&used));
        sessions.sweep(1801);
        assert_eq!(sessions.open.keys().copied().collect::<Vec<_>>(), [long]);
        assert_eq!((sessions.counters.expired, sessions.expiry.len()), (2, 1));
    }
}
