//! A client's pending appends. They are numbered within a session, sent in order and retried until
//! they are answered, and each is applied exactly once.
//!
//! The queue uses no socket or clock. The async client, or your own runtime, drives it:
//! [`AppendQueue::next_to_send`] returns the next request, and [`AppendQueue::on_answer`] handles a
//! reply. These rules make appends exactly-once:
//! - An append keeps its (session, sequence) across retries, and the state machine applies each
//!   number once. A retry of an applied append gets the original result.
//! - Sequence numbers are sent without gaps. When an attempt is rejected without effect, that
//!   append and all later ones are resent in order ([`Verdict::Again`]).
//! - If an append is dropped (it exceeds a limit, or its caller gave up), its number is consumed by
//!   a *void*, an append with no records. The reply to the void settles that number's outcome.
//! - The void of a producer's batch keeps the producer's header. A log that does not know the
//!   producer yet would otherwise accept the next batch, ahead of the retry of this one.
//! - When the session expires, appends that were sent once and rejected for that reason move to a
//!   new session. Appends with an earlier, unanswered attempt have an unknown outcome.

use std::collections::VecDeque;

use bytes::Bytes;

use loggos_protocol::{
    AppendConditions, ErrorCode, FenceToken, LogId, Position, ProducerRejection, Response,
    Sequence, SessionConfig, SessionId,
};

use crate::appending::block_headers::BlockHeaders;
use crate::error::AppendError;

/// The distance between the nonces of a client's sessions: 2^128 divided by the golden ratio. Its
/// multiples are spread evenly, so clients that start with nearby nonces do not collide.
const NONCE_STEP: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// An append, as requested by its caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendRequest {
    /// The log to append to.
    pub log: LogId,
    /// Append only if the log's tail is at this position.
    pub if_tail: Option<Position>,
    /// Append only if the log has not accepted a higher fencing token.
    pub fence: Option<FenceToken>,
    /// How many records `block` holds.
    pub records: u32,
    /// The records (a record block).
    pub block: Bytes,
}

/// What to send next.
#[derive(Debug, PartialEq, Eq)]
pub enum ToSend {
    /// Open a session, and pass the reply to [`AppendQueue::on_session`].
    OpenSession(SessionConfig),
    /// Send an append, and pass the reply to [`AppendQueue::on_answer`].
    Append {
        /// The log to append to.
        log: LogId,
        /// The append's session, sequence number and conditions.
        conditions: AppendConditions,
        /// How many records `block` holds.
        records: u32,
        /// The records; shared, not copied.
        block: Bytes,
    },
}

/// The server's reply to an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendReply<'a> {
    /// The append succeeded: [`Response::Appended`].
    Appended {
        /// The position of its first record.
        first: Position,
        /// How many records were appended.
        records: u32,
    },
    /// The server returned an error: [`Response::Failed`].
    Failed {
        /// The reason, in machine-readable form.
        code: ErrorCode,
        /// A value whose meaning depends on the error code.
        detail: u64,
        /// The reason, in human-readable form.
        text: &'a str,
    },
}

impl<'a> AppendReply<'a> {
    /// Converts a response. Returns `None` if it is not an append response.
    pub fn of(response: &Response<'a>) -> Option<AppendReply<'a>> {
        match *response {
            Response::Appended { first, records, .. } => {
                Some(AppendReply::Appended { first, records })
            }
            Response::Failed { error, detail, text, .. } => {
                Some(AppendReply::Failed { code: error, detail, text })
            }
            _ => None,
        }
    }
}

/// The result of handling a reply.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<T> {
    /// An append has completed.
    Done {
        /// The tag that was submitted with the append, or `None` if its caller gave up.
        tag: Option<T>,
        /// The position of the first record, or the reason the append failed.
        result: Result<Position, AppendError>,
    },
    /// This attempt had no effect, and the append will be retried. Call [`AppendQueue::rewind`]
    /// after a pause, and switch to another node if the error code calls for it.
    Again(ErrorCode),
    /// The reply no longer applies to any pending append.
    Ignored,
}

#[derive(Debug)]
enum Session {
    None,
    Opening,
    Open(SessionId),
    /// The session has expired. A new one is opened once no requests are in flight.
    Ended,
}

#[derive(Debug)]
struct Entry<T> {
    sequence: Sequence,
    /// `None`: the caller has given up.
    tag: Option<T>,
    ask: AppendRequest,
    headers: BlockHeaders,
    /// Set if the append was replaced by a void: the error to report once the void is applied.
    void: Option<AppendError>,
    /// Whether the entry became a void, or lost its headers, since it was last sent.
    has_changed: bool,
    /// The number of attempts that may take or have taken effect, including those in flight.
    unresolved_attempts: u32,
    inflight: u32,
    /// Whether the entry has been sent at least once with its current sequence number.
    sent: bool,
    answered: bool,
}

/// One client's unanswered appends, in order.
#[derive(Debug)]
pub struct AppendQueue<T> {
    config: SessionConfig,
    /// The nonce for the next session. Retries reuse it until the session has been opened.
    nonce: u128,
    session: Session,
    next_sequence: Sequence,
    entries: VecDeque<Entry<T>>,
    /// The entries before this index have been sent on this connection, and in order.
    cursor: usize,
    /// Whether sending is suspended until the next `rewind`.
    halted: bool,
}

impl<T> AppendQueue<T> {
    /// Creates an empty queue, which opens a session once it has something to send. At most
    /// `config.window` appends are pending at a time. Session nonces derive from the nonce in
    /// `config`. Draw it at random for each queue: two queues with the same nonce would share a
    /// session, and lose appends. If it is 0, sessions have no nonce.
    pub fn new(config: SessionConfig) -> AppendQueue<T> {
        AppendQueue {
            config,
            nonce: config.nonce,
            session: Session::None,
            next_sequence: Sequence(1),
            entries: VecDeque::new(),
            cursor: 0,
            halted: false,
        }
    }

    /// The session, while one is open.
    pub fn session(&self) -> Option<SessionId> {
        match self.session {
            Session::Open(session) => Some(session),
            _ => None,
        }
    }

    /// The number of unanswered appends.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Whether no appends are pending.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the queue has room for another append.
    pub fn has_room(&self) -> bool {
        self.entries.len() < self.config.window as usize
    }

    /// Queues an append and assigns it the session's next sequence number.
    ///
    /// # Panics
    /// If the queue is full. Check [`AppendQueue::has_room`] first.
    pub fn push(&mut self, tag: T, ask: AppendRequest) {
        self.push_batch(tag, ask, BlockHeaders::NONE);
    }

    /// Like [`AppendQueue::push`], for an append that may have a producer or a guard.
    #[inline]
    pub(crate) fn push_batch(&mut self, tag: T, ask: AppendRequest, headers: BlockHeaders) {
        assert!(self.has_room(), "the session's window is kept");
        let sequence = self.next_sequence;
        self.next_sequence = sequence.next();
        self.entries.push_back(Entry {
            sequence,
            tag: Some(tag),
            ask,
            headers,
            void: None,
            has_changed: false,
            unresolved_attempts: 0,
            inflight: 0,
            sent: false,
            answered: false,
        });
    }

    /// Whether [`AppendQueue::next_to_send`] would return a request.
    pub fn has_to_send(&self) -> bool {
        match self.session {
            Session::None => !self.entries.is_empty() && !self.halted,
            Session::Open(_) if !self.halted => {
                self.entries.iter().skip(self.cursor).any(|entry| !entry.answered)
            }
            _ => false,
        }
    }

    /// Returns the next request, if any, and marks it as sent.
    pub fn next_to_send(&mut self) -> Option<ToSend> {
        match self.session {
            Session::None if !self.entries.is_empty() && !self.halted => {
                self.session = Session::Opening;
                Some(ToSend::OpenSession(SessionConfig { nonce: self.nonce, ..self.config }))
            }
            Session::Open(session) if !self.halted => self.next_append(session),
            _ => None,
        }
    }

    fn next_append(&mut self, session: SessionId) -> Option<ToSend> {
        let oldest = self.entries.front()?.sequence;
        while self.entries.get(self.cursor)?.answered {
            self.cursor += 1;
        }
        let entry = &mut self.entries[self.cursor];
        self.cursor += 1;
        entry.inflight += 1;
        entry.unresolved_attempts += 1;
        entry.sent = true;
        entry.has_changed = false;
        let unanswered = u16::try_from(entry.sequence.0 - oldest.0).expect("within the window");
        let AppendRequest { log, if_tail, fence, records, ref block } = entry.ask;
        let conditions =
            AppendConditions { session, sequence: entry.sequence, unanswered, if_tail, fence };
        Some(ToSend::Append { log, conditions, records, block: block.clone() })
    }

    /// The headers to send with the append that has this sequence number.
    #[cfg(feature = "tokio")]
    pub(crate) fn headers_of(&self, sequence: Sequence) -> BlockHeaders {
        self.position_of(sequence).map_or(BlockHeaders::NONE, |at| self.entries[at].headers)
    }

    /// Handles the result of opening a session. After `None`, rewind and try again.
    pub fn on_session(&mut self, opened: Option<SessionId>) {
        assert!(matches!(self.session, Session::Opening), "asked for before");
        match opened {
            Some(session) => {
                self.session = Session::Open(session);
                // Advance the nonce, so that the next session is distinct from this one.
                self.nonce = match self.config.nonce {
                    0 => 0,
                    _ => self.nonce.wrapping_add(NONCE_STEP).max(1),
                };
            }
            None => {
                self.session = Session::None;
                self.halted = true;
            }
        }
    }

    /// Drops all appends, because no session may be opened for them. The nonce stays: an earlier
    /// one could reopen a live session, whose old results would then answer new appends.
    #[cfg(feature = "tokio")]
    pub(crate) fn on_session_denied(&mut self) {
        *self = AppendQueue { nonce: self.nonce, ..AppendQueue::new(self.config) };
    }

    /// Schedules all unanswered appends to be resent, in order.
    pub fn rewind(&mut self) {
        self.cursor = 0;
        self.halted = false;
    }

    /// Handles the loss of the connection and of all requests in flight on it. Unanswered appends
    /// will be resent on the next connection.
    pub fn on_connection_lost(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.inflight = 0);
        if matches!(self.session, Session::Opening) {
            // The server may have opened the session anyway. The retry uses the same nonce, so it
            // gets that session.
            self.session = Session::None;
        }
        self.leave_ended_session();
        self.rewind();
    }

    fn position_of(&self, sequence: Sequence) -> Option<usize> {
        let first = self.entries.front()?.sequence;
        let at = usize::try_from(sequence.0.checked_sub(first.0)?).ok()?;
        (at < self.entries.len()).then_some(at)
    }

    /// Handles the reply to the append with this sequence number in `session`.
    pub fn on_answer(
        &mut self,
        session: SessionId,
        sequence: Sequence,
        reply: AppendReply<'_>,
    ) -> Verdict<T> {
        if self.session() != Some(session) && !matches!(self.session, Session::Ended) {
            return Verdict::Ignored;
        }
        let Some(at) = self.position_of(sequence).filter(|at| !self.entries[*at].answered) else {
            return Verdict::Ignored;
        };
        let entry = &mut self.entries[at];
        entry.inflight = entry.inflight.saturating_sub(1);
        let (code, detail, text) = match reply {
            AppendReply::Appended { first, records } => {
                let result = match entry.void.take() {
                    // The void consumed the sequence number, so the original append can never be
                    // applied.
                    Some(why) if records == 0 => Err(why),
                    _ => Ok(first),
                };
                let verdict = self.end(at, result);
                self.leave_ended_session();
                return verdict;
            }
            AppendReply::Failed { code, detail, text } => (code, detail, text),
        };
        let verdict = self.on_failure(at, code, detail, text);
        self.leave_ended_session();
        verdict
    }

    fn on_failure(&mut self, at: usize, code: ErrorCode, detail: u64, text: &str) -> Verdict<T> {
        let entry = &mut self.entries[at];
        if code.append_had_no_effect() {
            entry.unresolved_attempts = entry.unresolved_attempts.saturating_sub(1);
        }
        match code {
            // These rejections are final: the state machine has consumed the sequence number.
            ErrorCode::TailMoved => {
                self.end_refused(at, AppendError::TailMoved { tail: Position(detail) })
            }
            ErrorCode::Fenced => {
                self.end_refused(at, AppendError::Fenced { token: FenceToken(detail) })
            }
            ErrorCode::NoSuchLog | ErrorCode::Denied => {
                self.end_refused(at, AppendError::Rejected { code, text: text.to_owned() })
            }
            _ if entry.headers != BlockHeaders::NONE
                && ProducerRejection::of_failure(code, detail).is_some() =>
            {
                self.end_refused(at, AppendError::Rejected { code, text: text.to_owned() })
            }
            ErrorCode::SessionExpired => self.on_expired(at, text),
            // The server has discarded this result, because the client had acknowledged it.
            ErrorCode::Forgotten => {
                self.end(at, Err(AppendError::OutcomeUnknown { why: text.to_owned() }))
            }
            ErrorCode::TooLarge | ErrorCode::BadRequest | ErrorCode::Unsupported => {
                // Only the reply to the last attempt shows that the void itself was rejected.
                // Giving up on an earlier reply would leave a gap in the sequence numbers, which
                // blocks the session for ever.
                if entry.void.is_some() && entry.inflight > 0 {
                    return Verdict::Ignored;
                }
                // If a void with headers is rejected, it is resent without them.
                if entry.void.is_some()
                    && !entry.has_changed
                    && std::mem::take(&mut entry.headers) == BlockHeaders::NONE
                {
                    // Even a bare void was rejected, so this sequence number cannot be consumed.
                    let why = entry.void.take().expect("looked at above");
                    return self.end(at, Err(why));
                }
                let why = AppendError::Rejected { code, text: text.to_owned() };
                self.make_void(at, why);
                self.rewind();
                Verdict::Again(code)
            }
            // A later attempt is already in flight.
            _ if entry.inflight > 0 => Verdict::Ignored,
            _ => {
                self.halted = true;
                Verdict::Again(code)
            }
        }
    }

    /// Completes an append that the state machine rejected. A void reports the error of the append
    /// that it replaced.
    fn end_refused(&mut self, at: usize, error: AppendError) -> Verdict<T> {
        let error = self.entries[at].void.take().unwrap_or(error);
        self.end(at, Err(error))
    }

    fn make_void(&mut self, at: usize, why: AppendError) {
        let entry = &mut self.entries[at];
        let AppendRequest { if_tail, fence, records, block, .. } = &mut entry.ask;
        (*if_tail, *fence, *records, *block) = (None, None, 0, Bytes::new());
        entry.void = Some(why);
        entry.has_changed = true;
    }

    /// Handles the expiry of the session. Sending stops until all in-flight requests are answered,
    /// and the remaining appends then move to a new session.
    fn on_expired(&mut self, at: usize, text: &str) -> Verdict<T> {
        self.session = Session::Ended;
        let entry = &mut self.entries[at];
        if entry.unresolved_attempts > 0 {
            let why = format!("{text}, and an earlier attempt got no reply");
            self.end(at, Err(AppendError::OutcomeUnknown { why }))
        } else if let Some(why) = entry.void.take() {
            self.end(at, Err(why))
        } else {
            Verdict::Ignored
        }
    }

    fn leave_ended_session(&mut self) {
        let is_over = matches!(self.session, Session::Ended)
            && self.entries.iter().all(|entry| entry.inflight == 0 || entry.answered);
        if !is_over {
            return;
        }
        // Appends with an unanswered attempt cannot move to a new session, so wait until
        // [`AppendQueue::take_doubtful`] has failed them. All others are then renumbered.
        if self.entries.iter().any(|entry| entry.unresolved_attempts > 0 && !entry.answered) {
            return;
        }
        self.session = Session::None;
        self.entries.retain(|entry| !entry.answered);
        self.next_sequence = Sequence(1);
        for entry in &mut self.entries {
            entry.sequence = self.next_sequence;
            entry.sent = false;
            self.next_sequence = entry.sequence.next();
        }
        self.rewind();
    }

    /// Fails one append whose outcome is unknown because its session ended and an attempt went
    /// unanswered. After each reply or lost connection, call this until it returns `None`.
    pub fn take_doubtful(&mut self) -> Option<(Option<T>, AppendError)> {
        if !matches!(self.session, Session::Ended) {
            return None;
        }
        let doubtful = |entry: &Entry<T>| {
            entry.unresolved_attempts > 0 && entry.inflight == 0 && !entry.answered
        };
        let Some(at) = self.entries.iter().position(doubtful) else {
            self.leave_ended_session();
            return None;
        };
        let why = "the session has ended, and an earlier attempt got no reply".to_owned();
        match self.end(at, Err(AppendError::OutcomeUnknown { why })) {
            Verdict::Done { tag, result: Err(error) } => Some((tag, error)),
            _ => None,
        }
    }

    fn end(&mut self, at: usize, result: Result<Position, AppendError>) -> Verdict<T> {
        let entry = &mut self.entries[at];
        entry.answered = true;
        entry.ask.block = Bytes::new();
        let tag = entry.tag.take();
        while self.entries.front().is_some_and(|entry| entry.answered) {
            self.entries.pop_front();
            self.cursor = self.cursor.saturating_sub(1);
        }
        Verdict::Done { tag, result }
    }

    /// The oldest append whose caller still waits.
    pub fn oldest(&self) -> Option<&T> {
        self.entries.iter().find_map(|entry| entry.tag.as_ref())
    }

    /// The tag of the oldest append whose caller still waits. Its request is returned only if no
    /// attempt can have taken effect. Otherwise a retry must carry the same records, because it may
    /// be answered with the result of an earlier attempt.
    #[cfg(feature = "tokio")]
    pub(crate) fn oldest_mut(&mut self) -> Option<(&mut T, Option<&mut AppendRequest>)> {
        self.entries.iter_mut().find_map(|entry| {
            Some((entry.tag.as_mut()?, (entry.unresolved_attempts == 0).then_some(&mut entry.ask)))
        })
    }

    /// Abandons the oldest append whose caller is still waiting. Returns its tag, and `true` if it
    /// definitely had no effect or `false` if the outcome is unknown. If it or a later append has
    /// been sent, a void consumes its sequence number so that later appends can proceed.
    pub fn give_up_oldest(&mut self) -> Option<(T, bool)> {
        let at = self.entries.iter().position(|entry| entry.tag.is_some())?;
        self.give_up(at)
    }

    /// Abandons the appends for which `is_wanted` returns false. If no earlier attempt can take
    /// effect, `is_wanted` also receives the request and may remove records from it.
    #[cfg(feature = "tokio")]
    pub(crate) fn retain(
        &mut self,
        mut is_wanted: impl FnMut(&mut T, Option<&mut AppendRequest>) -> bool,
    ) {
        for at in (0..self.entries.len()).rev() {
            let Entry { tag: Some(tag), ask, unresolved_attempts, void: None, .. } =
                &mut self.entries[at]
            else {
                continue;
            };
            if !is_wanted(tag, (*unresolved_attempts == 0).then_some(ask)) {
                self.give_up(at);
            }
        }
    }

    fn give_up(&mut self, at: usize) -> Option<(T, bool)> {
        let tag = self.entries[at].tag.take()?;
        let no_effect = self.entries[at].unresolved_attempts == 0;
        let is_first_batch =
            self.entries[at].headers.producer.is_some_and(|of| of.batch.first_sequence == 0);
        if is_first_batch || self.entries.range(at..).any(|entry| entry.sent) {
            // Send a void instead. It consumes a sequence number that the server may be expecting,
            // and registers a new producer with the log.
            if self.entries[at].void.is_none() {
                let why = "its caller has given up".to_owned();
                self.make_void(at, AppendError::OutcomeUnknown { why });
            }
            return Some((tag, no_effect));
        }
        // Neither this append nor a later one has been sent, so remove it and renumber the rest.
        self.entries.remove(at);
        for entry in self.entries.iter_mut().skip(at) {
            entry.sequence = Sequence(entry.sequence.0 - 1);
        }
        self.next_sequence = Sequence(self.next_sequence.0 - 1);
        Some((tag, no_effect))
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::ProducerBatch;

    use super::*;

    const CONFIG: SessionConfig = SessionConfig { timeout_ms: 10_000, window: 8, nonce: 0 };
    const S: SessionId = SessionId(7);

    fn ask(byte: u8) -> AppendRequest {
        let block = Bytes::copy_from_slice(&[byte]);
        AppendRequest { log: LogId(0), if_tail: None, fence: None, records: 1, block }
    }

    fn queue(count: u8) -> AppendQueue<u8> {
        let mut queue = AppendQueue::new(CONFIG);
        (1..=count).for_each(|tag| queue.push(tag, ask(tag)));
        assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(CONFIG)));
        assert_eq!(queue.next_to_send(), None, "first the session");
        queue.on_session(Some(S));
        queue
    }

    /// Takes all sendable appends, and returns the sequence number and first byte of each.
    fn sent(queue: &mut AppendQueue<u8>) -> Vec<(u64, Option<u8>)> {
        std::iter::from_fn(|| match queue.next_to_send()? {
            ToSend::Append { conditions, block, .. } => {
                Some((conditions.sequence.0, block.first().copied()))
            }
            other => panic!("{other:?}"),
        })
        .collect()
    }

    fn appended(first: u64, records: u32) -> AppendReply<'static> {
        AppendReply::Appended { first: Position(first), records }
    }

    fn failed(code: ErrorCode) -> AppendReply<'static> {
        AppendReply::Failed { code, detail: 3, text: "why" }
    }

    fn done(tag: u8, first: u64) -> Verdict<u8> {
        Verdict::Done { tag: Some(tag), result: Ok(Position(first)) }
    }

    #[test]
    fn answers_may_come_in_any_order_and_the_window_follows_the_oldest() {
        let mut queue = queue(3);
        assert_eq!(sent(&mut queue), [(1, Some(1)), (2, Some(2)), (3, Some(3))]);
        assert_eq!(queue.on_answer(S, Sequence(2), appended(5, 1)), done(2, 5));
        assert_eq!(queue.on_answer(S, Sequence(2), appended(5, 1)), Verdict::Ignored);
        assert_eq!(queue.count(), 3, "the oldest is not answered");
        queue.push(4, ask(4));
        let Some(ToSend::Append { conditions, .. }) = queue.next_to_send() else { panic!() };
        assert_eq!((conditions.sequence, conditions.unanswered), (Sequence(4), 3));
        assert_eq!(queue.on_answer(S, Sequence(1), appended(4, 1)), done(1, 4));
        assert_eq!(queue.count(), 2);
        (0..6).for_each(|tag| queue.push(tag, ask(tag)));
        assert!(!queue.has_room());
    }

    #[test]
    fn what_is_refused_without_effect_and_all_behind_it_is_sent_again_in_order() {
        let mut queue = queue(3);
        sent(&mut queue);
        let again = Verdict::Again(ErrorCode::Overloaded);
        assert_eq!(queue.on_answer(S, Sequence(1), failed(ErrorCode::Overloaded)), again);
        assert_eq!(queue.next_to_send(), None, "not before a pause");
        let order = failed(ErrorCode::OutOfOrder);
        let again = Verdict::Again(ErrorCode::OutOfOrder);
        assert_eq!(queue.on_answer(S, Sequence(2), order), again);
        queue.rewind();
        assert_eq!(sent(&mut queue), [(1, Some(1)), (2, Some(2)), (3, Some(3))]);
        // This late reply to the first attempt is ignored, because a retry is in flight.
        assert_eq!(queue.on_answer(S, Sequence(3), order), Verdict::Ignored);
        for (tag, first) in [(1, 10), (2, 11), (3, 12)] {
            let answer = appended(first, 1);
            assert_eq!(queue.on_answer(S, Sequence(u64::from(tag)), answer), done(tag, first));
        }
        assert!(queue.is_empty());
    }

    #[test]
    fn a_lost_connection_repeats_what_is_open_under_the_same_numbers() {
        let mut queue = queue(3);
        sent(&mut queue);
        assert_eq!(queue.on_answer(S, Sequence(2), appended(5, 1)), done(2, 5));
        queue.on_connection_lost();
        assert_eq!(queue.take_doubtful(), None, "the session makes it certain");
        assert_eq!(sent(&mut queue), [(1, Some(1)), (3, Some(3))]);
        assert_eq!(queue.on_answer(S, Sequence(1), appended(4, 1)), done(1, 4));
        let unknown = Verdict::Again(ErrorCode::OutcomeUnknown);
        assert_eq!(queue.on_answer(S, Sequence(3), failed(ErrorCode::OutcomeUnknown)), unknown);
        queue.rewind();
        assert_eq!(sent(&mut queue), [(3, Some(3))]);
    }

    #[test]
    fn a_number_that_is_given_up_is_used_up_by_a_void_that_tells_what_became_of_it() {
        let mut queue = queue(3);
        sent(&mut queue);
        assert_eq!(queue.give_up_oldest(), Some((1, false)), "nobody knows");
        queue.on_connection_lost();
        assert_eq!(sent(&mut queue), [(1, None), (2, Some(2)), (3, Some(3))]);
        let late = Verdict::Done { tag: None, result: Ok(Position(4)) };
        assert_eq!(queue.on_answer(S, Sequence(1), appended(4, 1)), late);
        // An append that exceeds a limit fails only after its void has been applied.
        let again = Verdict::Again(ErrorCode::TooLarge);
        assert_eq!(queue.on_answer(S, Sequence(2), failed(ErrorCode::TooLarge)), again);
        assert_eq!(sent(&mut queue), [(2, None), (3, Some(3))]);
        let Verdict::Done { tag: Some(2), result: Err(AppendError::Rejected { code, .. }) } =
            queue.on_answer(S, Sequence(2), appended(9, 0))
        else {
            panic!("a void's answer ends its append");
        };
        assert_eq!(code, ErrorCode::TooLarge);
    }

    #[test]
    fn an_opening_is_asked_for_again_under_its_nonce_and_the_next_session_under_another() {
        let config = SessionConfig { nonce: 40, ..CONFIG };
        let mut queue = AppendQueue::new(config);
        queue.push(1, ask(1));
        for _ in 0..3 {
            assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(config)));
            queue.on_connection_lost();
        }
        assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(config)));
        queue.on_session(Some(S));
        sent(&mut queue);
        queue.on_answer(S, Sequence(1), failed(ErrorCode::SessionExpired));
        let next = SessionConfig { nonce: 40 + NONCE_STEP, ..CONFIG };
        assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(next)));
        #[cfg(feature = "tokio")]
        {
            queue.on_session_denied();
            queue.push(2, ask(1));
            assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(next)));
        }
    }

    #[test]
    fn producer_is_announced_even_if_its_first_batch_never_left() {
        let mut queue = AppendQueue::new(CONFIG);
        let batch = |first_sequence| BlockHeaders {
            guard: None,
            producer: Some(ProducerBatch { producer: 9, epoch: 0, first_sequence }.into()),
        };
        (0..3).for_each(|tag| queue.push_batch(tag, ask(tag), batch(tag.into())));
        (0..2).for_each(|tag| assert_eq!(queue.give_up_oldest(), Some((tag, true))));
        queue.next_to_send();
        queue.on_session(Some(S));
        assert_eq!(sent(&mut queue), [(1, None), (2, Some(2))]);
        assert_eq!(queue.entries[0].headers, batch(0));
    }

    #[test]
    fn rejection_of_an_earlier_try_does_not_end_a_void() {
        for is_void_sent_early in [false, true] {
            let (mut queue, rejected) = (queue(1), failed(ErrorCode::BadRequest));
            sent(&mut queue);
            queue.rewind();
            sent(&mut queue);
            queue.on_answer(S, Sequence(1), rejected);
            let early = if is_void_sent_early { sent(&mut queue) } else { Vec::new() };
            queue.on_answer(S, Sequence(1), rejected);
            assert_eq!([early, sent(&mut queue)].concat(), [(1, None)]);
            let verdict = queue.on_answer(S, Sequence(1), appended(0, 0));
            assert!(matches!(verdict, Verdict::Done { tag: Some(1), result: Err(_) }));
        }
    }

    #[test]
    fn what_never_left_is_given_up_without_a_trace() {
        let mut queue = AppendQueue::new(CONFIG);
        (1..=3).for_each(|tag| queue.push(tag, ask(tag)));
        assert_eq!(queue.oldest(), Some(&1));
        assert_eq!(queue.give_up_oldest(), Some((1, true)));
        assert!(queue.next_to_send().is_some());
        queue.on_session(Some(S));
        assert_eq!(sent(&mut queue), [(1, Some(2)), (2, Some(3))]);
        // The append had no effect, but a later one was sent, so a void must consume its number.
        queue.on_answer(S, Sequence(1), failed(ErrorCode::Overloaded));
        assert_eq!(queue.give_up_oldest(), Some((2, true)));
        queue.rewind();
        assert_eq!(sent(&mut queue), [(1, None), (2, Some(3))]);
    }

    #[test]
    fn an_expired_session_is_left_with_what_is_certain_and_the_rest_is_unknown() {
        let mut queue = queue(2);
        sent(&mut queue);
        queue.on_connection_lost();
        queue.push(3, ask(3));
        assert_eq!(sent(&mut queue), [(1, Some(1)), (2, Some(2)), (3, Some(3))]);
        let expired = failed(ErrorCode::SessionExpired);
        for (sequence, tag) in [(1, 1), (2, 2)] {
            let Verdict::Done { tag: found, result: Err(error) } =
                queue.on_answer(S, Sequence(sequence), expired)
            else {
                panic!("it was sent before, and not answered")
            };
            assert_eq!((found, error.had_no_effect()), (Some(tag), false));
            assert_eq!(queue.next_to_send(), None, "until all is back");
        }
        assert_eq!(queue.on_answer(S, Sequence(3), expired), Verdict::Ignored);
        assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(CONFIG)));
        queue.on_session(Some(SessionId(8)));
        assert_eq!(sent(&mut queue), [(1, Some(3))], "sent once, and certainly without effect");
        assert_eq!(queue.on_answer(S, Sequence(1), appended(1, 1)), Verdict::Ignored);
    }

    #[test]
    fn what_was_in_flight_when_both_session_and_connection_ended_is_in_doubt() {
        let mut queue = queue(3);
        sent(&mut queue);
        let expired = failed(ErrorCode::SessionExpired);
        assert_eq!(queue.on_answer(S, Sequence(1), expired), Verdict::Ignored);
        queue.on_connection_lost();
        let doubtful: Vec<_> = std::iter::from_fn(|| queue.take_doubtful())
            .map(|(tag, error)| (tag, error.had_no_effect()))
            .collect();
        assert_eq!(doubtful, [(Some(2), false), (Some(3), false)]);
        assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(CONFIG)));
        queue.on_session(None);
        assert_eq!(queue.next_to_send(), None, "not before a pause");
        queue.rewind();
        assert_eq!(queue.next_to_send(), Some(ToSend::OpenSession(CONFIG)));
        queue.on_session(Some(SessionId(8)));
        assert_eq!(sent(&mut queue), [(1, Some(1))]);
    }
}
