//! How a client handles replies and pushed records.

use loggos_base::records::Records;
use loggos_base::{LogId, NodeId, Position, Sequence, SessionId};
use loggos_client::{AppendError, AppendReply, Incoming, Response, Verdict};
use loggos_node::node::ALREADY_RUNNING;
use loggos_node::wire::status::LogStatus;
use loggos_node::wire::{ErrorCode, ReadLevel, RefuseReason};

use super::checklist::Demand;
use super::session::Queued;
use super::{Context, LogsQuery, RETRY_PAUSE, SimClient, Tag};
use crate::model::Decision;
use crate::parts::coverage::{Branch, Check};
use crate::parts::fault_class::Fault;
use crate::parts::history::{Kind, ListedLog, Listing, ObservedReply, Outcome, Request};
use crate::parts::record::Record;

impl SimClient {
    pub(super) fn receive(&mut self, bytes: &[u8], context: &mut Context<'_>) {
        let Some(mut link) = self.link.take() else { return };
        link.heard = context.now;
        let target = link.target;
        let (mut refused, mut is_unready) = (false, false);
        let mut received = Vec::new();
        let result = link.protocol.receive(bytes, |incoming| match incoming {
            Incoming::Welcome(welcome) => {
                received.push(Received::Welcome(welcome.leader));
                is_unready = welcome.standing.cluster.is_none();
            }
            Incoming::Refused { reason, text, .. } => {
                // After a power cut, peers take a moment to notice that the old process is gone.
                is_unready = reason == RefuseReason::NotFounded || text == ALREADY_RUNNING;
                refused = !is_unready;
            }
            Incoming::Reply { tag, response } => {
                received.push(Received::Reply(tag, Reply::of(&response)));
            }
            Incoming::Pushed { response, .. } => {
                received.push(Received::Pushed(Reply::of(&response)));
            }
        });
        self.link = Some(link);
        for item in received {
            if let Received::Reply(tag, reply) = &item {
                self.note_reply(*tag, reply, context);
            }
            match item {
                Received::Welcome(leader) => self.on_leader_hint(leader, target),
                Received::Reply(Tag::Process(slot), reply) => {
                    self.on_reply(slot, reply, target, context);
                }
                Received::Reply(Tag::Session(_), reply) => self.on_session(&reply, target, context),
                Received::Reply(Tag::Append(session, sequence), reply) => {
                    self.on_append(session, sequence, &reply, target, context);
                }
                Received::Reply(Tag::Create(index), reply) => {
                    self.on_created(index, &reply, target, context);
                }
                Received::Reply(Tag::TransferLeadership, Reply::LeadershipTransferred) => {
                    context.coverage.hit(Branch::TransferDone)
                }
                Received::Reply(Tag::ForeignLog, Reply::Failed(ErrorCode::NoSuchLog, ..)) => {
                    context.coverage.hit(Check::ForeignLogRefused);
                }
                // A node without a founded cluster has no logs.
                Received::Reply(Tag::ForeignLog, Reply::Failed(ErrorCode::NotFounded, ..)) => {}
                Received::Reply(Tag::ForeignLog, reply) => {
                    let text = format!("{reply:?} answers for a log of another group");
                    self.complaint.get_or_insert(text);
                }
                Received::Reply(Tag::CloseSession(_), Reply::Other) => {
                    context.coverage.hit(Branch::SessionClosed)
                }
                Received::Reply(Tag::CreateForChecklist(_), reply) => {
                    self.creating = false;
                    self.create_at = context.now + RETRY_PAUSE;
                    match reply {
                        Reply::Created(..) | Reply::Failed(ErrorCode::LimitReached, ..) => {
                            self.checklist.done(Demand::CreateLog);
                        }
                        _ => self.maybe_leave(target),
                    }
                }
                // The request has failed, and is not repeated.
                Received::Reply(
                    Tag::TransferLeadership | Tag::CloseSession(_) | Tag::Repeated(..),
                    _,
                ) => {}
                Received::Reply(
                    tag @ (Tag::DeleteLog(_)
                    | Tag::Trim(..)
                    | Tag::SetRetention(_)
                    | Tag::FindLog(..)
                    | Tag::ListLogs(..)),
                    reply,
                ) => {
                    self.on_managed(tag, &reply, context);
                }
                Received::Reply(Tag::Follow, reply) => self.on_follow_ended(&reply, context),
                Received::Pushed(reply) => self.on_pushed(reply, context),
            }
        }
        if self.is_corrupted && (result.is_err() || refused) {
            return self.disconnect(context);
        }
        if let Err(error) = result {
            self.complaint.get_or_insert(format!("the server breaks the protocol: {error}"));
        }
        if is_unready {
            // Like the library, leave a node that cannot serve yet.
            self.leave(target);
        }
        if refused {
            self.complaint.get_or_insert("the server refuses a client of its cluster".to_owned());
        }
    }

    /// Notes a reply for the checker, if the request is one that it checks.
    fn note_reply(&self, tag: Tag, reply: &Reply, context: &mut Context<'_>) {
        let (Some(link), Some(request)) = (&self.link, self.request_of(tag, context)) else {
            return;
        };
        let decided = match *reply {
            Reply::Appended(first, records) => Decision::Appended { first, records },
            Reply::Session(session) => Decision::SessionOpened(session),
            Reply::Created(log, created) => {
                Decision::LogCreated { log: log.within_group(), created }
            }
            Reply::Trimmed(first) => Decision::Trimmed { first },
            Reply::Other => Decision::Done,
            Reply::Failed(code, _, detail) => Decision::Refused { code, detail },
            Reply::Records(..) | Reply::Tail(_) | Reply::LeadershipTransferred | Reply::Logs(_) => {
                return;
            }
        };
        let (node, since, at) = (link.target, link.since, context.now);
        context.history.replies.push(ObservedReply { request, node, since, at, decided });
    }

    /// The request of a tag, if the checker checks its reply.
    fn request_of(&self, tag: Tag, context: &Context<'_>) -> Option<Request> {
        match tag {
            Tag::Append(session, sequence) | Tag::Repeated(session, sequence) => {
                Some(Request::Append(session, sequence))
            }
            Tag::Session(nonce) => Some(Request::OpenSession(nonce)),
            Tag::CloseSession(session) => Some(Request::CloseSession(session)),
            Tag::Create(index) => Some(Request::CreateLog(self.logs.name(index))),
            Tag::CreateForChecklist(number) => {
                Some(Request::CreateLog(self.log_of_checklist(number)))
            }
            Tag::Process(slot) => {
                let call = self.slots[slot].call.as_ref()?;
                match context.history.operations[call.index].kind {
                    Kind::Append { first, .. } => Some(Request::Plain(first)),
                    Kind::Read { level, .. } | Kind::Tail { level, .. } => {
                        Some(Request::Read(context.history.operations[call.index].log, level))
                    }
                }
            }
            Tag::DeleteLog(log) => Some(Request::DeleteLog(log)),
            Tag::SetRetention(log) => Some(Request::SetRetention(log)),
            Tag::Trim(log, before) => Some(Request::Trim(log, before)),
            Tag::Follow => Some(Request::Follow(self.follower.as_ref()?.log())),
            Tag::TransferLeadership | Tag::ForeignLog | Tag::FindLog(..) | Tag::ListLogs(..) => {
                None
            }
        }
    }

    // ---- operations -------------------------------------------------------------------------

    fn on_reply(&mut self, slot: usize, reply: Reply, target: usize, context: &mut Context<'_>) {
        let now = context.now;
        let call = self.slots[slot].call.as_ref().expect("an answer belongs to a call in flight");
        let (index, tries, demand) = (call.index, call.tries, call.demand);
        let (code, leader, detail) = match reply {
            Reply::Failed(code, leader, detail) => (code, leader, detail),
            reply => {
                self.succeed(index, reply, context);
                demand.into_iter().for_each(|demand| self.checklist.done(demand));
                return self.end_call(slot, now, context);
            }
        };
        context.coverage.hit(code_coverage(code));
        let operation = &mut context.history.operations[index];
        let is_append = matches!(operation.kind, Kind::Append { .. });
        if is_append && !code.append_had_no_effect() {
            return self.end_call(slot, now, context);
        }
        if code == ErrorCode::TailMoved {
            self.note_moved(index, Position(detail), context);
        }
        if code == ErrorCode::NotLeader && is_append {
            match leader {
                Some(_) => self.on_leader_hint(leader, target),
                None => self.maybe_leave(target),
            }
        }
        let operation = &context.history.operations[index];
        if let (ErrorCode::Trimmed, Kind::Read { from, .. }) = (code, &operation.kind) {
            self.note_trimmed(operation.log, *from, Position(detail));
        }
        // The library stays with a busy node, because leaving would end its subscriptions and lose
        // their places in the queue of disk reads. Other clients may leave, but then they are not
        // promised any progress.
        let stays = code == ErrorCode::Overloaded && !self.checklist.missing().is_empty();
        if !is_append && code.is_retryable() && !stays {
            // Switch nodes, as the library does. This node may be partitioned, or unable to learn
            // chosen slots because its disk is full.
            match leader {
                Some(_) => self.on_leader_hint(leader, target),
                None => self.leave(target),
            }
        }
        let again = code.is_retryable() || code == ErrorCode::DiskFull;
        if again && tries < 10 {
            let call = self.slots[slot].call.as_mut().expect("looked at above");
            call.not_before = now + self.rng.between(RETRY_PAUSE / 10, RETRY_PAUSE * tries);
            self.slots[slot].deadline = None;
        } else {
            let operation = &mut context.history.operations[index];
            operation.outcome = Outcome::Failed(now);
            if code == ErrorCode::NoSuchLog {
                let is_local = matches!(
                    operation.kind,
                    Kind::Read { level: ReadLevel::Local, .. }
                        | Kind::Tail { level: ReadLevel::Local, .. }
                );
                if !is_local {
                    self.forget_log(operation.log);
                } else if self.logs.was_created(operation.log) {
                    // The log was created, so the node is lagging. Leaving over a log that was
                    // never created could make the client leave every node before its first
                    // creation is answered.
                    self.leave(target);
                }
            }
            self.end_call(slot, now, context);
        }
    }

    fn succeed(&mut self, index: usize, reply: Reply, context: &mut Context<'_>) {
        let operation = &mut context.history.operations[index];
        operation.outcome = Outcome::Ok(context.now);
        let log = operation.log;
        let tail_told = match (&mut operation.kind, reply) {
            (Kind::Append { position, records, .. }, Reply::Appended(first, _)) => {
                *position = Some(first);
                self.acknowledged += 1;
                let log = self.logs.requested(log);
                log.tail_seen = log.tail_seen.max(first.0 + u64::from(*records));
                None
            }
            (
                Kind::Read { from, values, tail, level, .. },
                Reply::Records(first, read, told, timestamps),
            ) => {
                context.coverage.hit(level_coverage(*level));
                context.history.timestamps.push((log, first, timestamps));
                if first != *from {
                    let text = format!("a read from {from} is answered from {first}");
                    self.complaint.get_or_insert(text);
                }
                match read {
                    Some(read) => *values = read,
                    None => {
                        self.complaint.get_or_insert(format!("a foreign record near {from}"));
                    }
                }
                *tail = told;
                Some(told)
            }
            (Kind::Tail { tail, level }, Reply::Tail(told)) => {
                context.coverage.hit(level_coverage(*level));
                *tail = told;
                Some(told)
            }
            (kind, reply) => {
                self.complaint.get_or_insert(format!("{reply:?} answers {kind:?}"));
                None
            }
        };
        if let Some(tail) = tail_told {
            let log = self.logs.requested(log);
            log.tail_seen = log.tail_seen.max(tail.0);
            if tail < log.tail_of_connection {
                let text = format!("a node's tail went from {} to {tail}", log.tail_of_connection);
                self.complaint.get_or_insert(text);
                return;
            }
            log.tail_of_connection = tail;
        }
    }

    // ---- appends of the session -------------------------------------------------------------

    fn on_session(&mut self, reply: &Reply, target: usize, context: &mut Context<'_>) {
        let session = self.session.as_mut().expect("it has asked for a session");
        match reply {
            Reply::Session(id) => {
                context.coverage.hit(Branch::SessionOpened);
                session.queue.on_session(Some(*id));
            }
            Reply::Failed(code, leader, _) => {
                session.queue.on_session(None);
                let (code, leader) = (*code, *leader);
                self.append_again(code, leader, target, context);
            }
            other => {
                self.complaint.get_or_insert(format!("{other:?} answers the wish for a session"));
            }
        }
    }

    fn on_append(
        &mut self,
        id: SessionId,
        sequence: Sequence,
        reply: &Reply,
        target: usize,
        context: &mut Context<'_>,
    ) {
        let session = self.session.as_mut().expect("it has sent an append of a session");
        let (answer, leader) = match *reply {
            Reply::Appended(first, records) => (AppendReply::Appended { first, records }, None),
            Reply::Failed(code, leader, detail) => {
                context.coverage.hit(code_coverage(code));
                (AppendReply::Failed { code, detail, text: "" }, leader)
            }
            ref other => {
                self.complaint.get_or_insert(format!("{other:?} answers an append"));
                return;
            }
        };
        if matches!(answer, AppendReply::Appended { .. }) {
            self.habits.note_answered(id, sequence);
        }
        let has_expired =
            matches!(answer, AppendReply::Failed { code: ErrorCode::SessionExpired, .. });
        match session.queue.on_answer(id, sequence, answer) {
            Verdict::Done { tag: Some(queued), result } => self.appended(queued, result, context),
            Verdict::Done { tag: None, .. } => context.coverage.hit(Branch::LateOutcome),
            Verdict::Again(code) => {
                context.coverage.hit(Branch::AppendSentAgain);
                self.append_again(code, leader, target, context);
            }
            // The connection breaks before the session's other appends are answered.
            Verdict::Ignored if has_expired && self.rng.below(4) == 0 => self.leave(target),
            Verdict::Ignored => {}
        }
        self.end_doubtful_appends(context);
    }

    fn append_again(
        &mut self,
        code: ErrorCode,
        leader: Option<NodeId>,
        target: usize,
        context: &mut Context<'_>,
    ) {
        let elsewhere = matches!(code, ErrorCode::NotLeader | ErrorCode::OutcomeUnknown);
        if elsewhere && leader.is_some() {
            self.on_leader_hint(leader, target);
        } else if elsewhere {
            self.maybe_leave(target);
        }
        let pause = self.rng.between(RETRY_PAUSE / 10, RETRY_PAUSE * 2);
        let session = self.session.as_mut().expect("it has sent an append of a session");
        session.plan_rewind(context.now + pause);
    }

    /// Whether its process still waits for the append.
    pub(super) fn is_waited_for(&self, queued: Queued) -> bool {
        let call = self.slots[queued.slot].call.as_ref();
        call.is_some_and(|call| call.index == queued.operation)
    }

    /// Records the final result of an append.
    fn appended(
        &mut self,
        queued: Queued,
        result: Result<Position, AppendError>,
        context: &mut Context<'_>,
    ) {
        if let Some(session) = &mut self.session {
            session.count_ended();
        }
        let Queued { slot, operation: index } = queued;
        if !self.is_waited_for(queued) {
            return;
        }
        match result {
            Ok(first) => {
                self.succeed(index, Reply::Appended(first, 0), context);
                self.checklist.done(Demand::Append);
            }
            Err(error) => {
                if let AppendError::TailMoved { tail } = error {
                    self.note_moved(index, tail, context);
                }
                if let AppendError::Rejected { code: ErrorCode::NoSuchLog, .. } = error {
                    self.forget_log(context.history.operations[index].log);
                }
                if error.had_no_effect() {
                    context.history.operations[index].outcome = Outcome::Failed(context.now);
                }
            }
        }
        self.end_call(slot, context.now, context);
    }

    /// Records the tail that a failed `if_tail` condition has reported.
    fn note_moved(&mut self, index: usize, tail: Position, context: &mut Context<'_>) {
        let operation = &mut context.history.operations[index];
        let Kind::Append { if_tail, moved_to, .. } = &mut operation.kind else { return };
        if *if_tail == Some(tail) || if_tail.is_none() {
            let text = format!("an append for the tail {if_tail:?} is refused: it is at {tail}");
            self.complaint.get_or_insert(text);
        }
        *moved_to = Some(tail);
    }

    /// The connection is gone, and with it the requests of the session.
    pub(super) fn session_disconnected(&mut self, context: &mut Context<'_>) {
        if let Some(session) = &mut self.session {
            session.on_disconnected();
        }
        self.end_doubtful_appends(context);
    }

    /// Ends appends whose session has expired before their outcome was known.
    fn end_doubtful_appends(&mut self, context: &mut Context<'_>) {
        while let Some((tag, error)) =
            self.session.as_mut().and_then(|session| session.queue.take_doubtful())
        {
            context.coverage.hit(Branch::AppendDoubtful);
            if let Some(queued) = tag {
                self.appended(queued, Err(error), context);
            }
        }
    }

    // ---- logs and followers -----------------------------------------------------------------

    fn on_created(
        &mut self,
        index: usize,
        reply: &Reply,
        target: usize,
        context: &mut Context<'_>,
    ) {
        self.creating = false;
        match reply {
            Reply::Created(log, _) if log.group() != self.location.group => {
                let text = format!("log-{index} has the number {log} of another group");
                self.complaint.get_or_insert(text);
            }
            Reply::Created(log, _) => {
                let log = log.within_group();
                context.coverage.hit(Branch::LogCreated);
                if !self.logs.created(index, log) {
                    let text = format!("log-{index} has the number {log} of another log");
                    self.complaint.get_or_insert(text);
                }
            }
            Reply::Failed(code, leader, _) => {
                match (*code, leader) {
                    // A log for the checklist would not be created either.
                    (ErrorCode::LimitReached, _) => self.checklist.done(Demand::CreateLog),
                    (ErrorCode::NotLeader, Some(_)) if self.session.is_none() => {
                        self.on_leader_hint(*leader, target);
                    }
                    (_, Some(_)) => {}
                    // Without a log the client makes no other requests, so it would never leave a
                    // partitioned node.
                    (_, None) => self.maybe_leave(target),
                }
                self.create_at = context.now + self.rng.between(RETRY_PAUSE, RETRY_PAUSE * 10);
            }
            other => {
                self.complaint.get_or_insert(format!("{other:?} answers the creation of a log"));
            }
        }
    }

    fn on_managed(&mut self, tag: Tag, reply: &Reply, context: &mut Context<'_>) {
        match (tag, reply) {
            (Tag::DeleteLog(log), Reply::Other) => {
                context.coverage.hit(Branch::LogDeleted);
                self.forget_log(log);
            }
            (
                Tag::DeleteLog(log) | Tag::Trim(log, _) | Tag::SetRetention(log),
                Reply::Failed(ErrorCode::NoSuchLog, ..),
            ) => {
                self.forget_log(log);
            }
            (Tag::SetRetention(_), Reply::Other) => context.coverage.hit(Branch::RetentionSet),
            (Tag::Trim(log, _), Reply::Trimmed(first)) => {
                context.coverage.hit(Fault::LogTrimmed);
                context.history.trims.push((context.now, log, *first));
                self.logs.trimmed(log, *first);
            }
            (Tag::FindLog(index, query), Reply::Logs(found)) => {
                context.coverage.hit(Branch::LogFound);
                let name = self.logs.name(index);
                if found.len() != 1 || found[0].name != name {
                    let text = format!("{found:?} is found by the name {name:?}");
                    self.complaint.get_or_insert(text);
                }
                note_listing(query, (Some(name), usize::MAX), found, context);
            }
            (Tag::FindLog(index, query), Reply::Failed(ErrorCode::NoSuchLog, ..)) => {
                let name = self.logs.name(index);
                note_listing(query, (Some(name), usize::MAX), &[], context);
            }
            (Tag::ListLogs(logs_max, query), Reply::Logs(listed)) => {
                note_listing(query, (None, logs_max as usize), listed, context);
                context.coverage.hit(Branch::LogsListed);
                let of_group = |log: u32| LogId(log).group() == self.location.group;
                let is_right = listed.windows(2).all(|pair| pair[0].name < pair[1].name)
                    && listed.iter().all(|log| of_group(log.log));
                if !is_right {
                    let text = format!("{listed:?} are listed for {:?}", self.location.group);
                    self.complaint.get_or_insert(text);
                }
            }
            // There is no leader, or no such log.
            (_, Reply::Failed(..)) => {}
            (tag, reply) => {
                self.complaint.get_or_insert(format!("{reply:?} answers {tag:?}"));
            }
        }
    }

    /// A log was deleted, perhaps by another client.
    fn forget_log(&mut self, log: LogId) {
        if self.habits.logs_may_vanish() && log != LogId(0) {
            self.logs.forget(log);
        }
    }

    /// The record `wanted` cannot be read, since the log begins at `first`.
    fn note_trimmed(&mut self, log: LogId, wanted: Position, first: Position) {
        if first <= wanted {
            let text = format!("record {wanted} of log {log} is said to be trimmed, up to {first}");
            self.complaint.get_or_insert(text);
        }
        self.logs.trimmed(log, first);
    }

    fn on_pushed(&mut self, reply: Reply, context: &mut Context<'_>) {
        let (Some(follower), Some(link)) = (&mut self.follower, &mut self.link) else { return };
        let Reply::Records(first, Some(values), tail, timestamps) = reply else {
            self.complaint.get_or_insert(format!("{reply:?} is pushed to a follower"));
            return;
        };
        context.coverage.hit(Branch::RecordsPushed);
        let had_credit = follower.has_credit();
        match follower.receive(first, &values) {
            Ok(true) => self.checklist.done(Demand::Follow),
            Ok(false) => {}
            Err(text) => {
                self.complaint.get_or_insert(text);
                return;
            }
        }
        self.followed_to = follower.goal().map(|goal| (follower.log(), follower.next(), goal));
        if !had_credit {
            self.complaint.get_or_insert("records are pushed without credit".to_owned());
        }
        context.history.timestamps.push((follower.log(), first, timestamps));
        // Record the push in the history as an instantaneous local read.
        let process = u32::from(self.id) * 1000 + 999;
        let (level, records_max) = (ReadLevel::Local, values.len() as u32);
        let kind = Kind::Read { from: first, records_max, level, values, tail };
        let index = context.history.invoke(process, context.now, follower.log(), kind);
        context.history.operations[index].outcome = Outcome::Ok(context.now);
        if follower.plan_credit(&mut link.protocol, &mut self.rng, context.now) {
            self.follow_at = context.now + RETRY_PAUSE;
        }
    }

    /// Handles the end of a subscription, which must be either requested by the client or an error.
    fn on_follow_ended(&mut self, reply: &Reply, context: &mut Context<'_>) {
        if let (Reply::Failed(ErrorCode::Trimmed, _, first), Some(follower)) =
            (reply, &self.follower)
        {
            context.coverage.hit(Branch::AnswerTrimmed);
            self.note_trimmed(follower.log(), follower.next(), Position(*first));
        }
        if matches!(reply, Reply::Failed(ErrorCode::LimitReached, ..)) {
            self.checklist.done(Demand::Follow);
        }
        let was_ending = self.follower.take().is_some_and(|follower| follower.is_ending());
        self.follow_at = context.now + RETRY_PAUSE * 5;
        let is_explained =
            matches!(reply, Reply::Failed(..)) || was_ending && matches!(reply, Reply::Other);
        if !is_explained {
            self.complaint.get_or_insert(format!("{reply:?} ends a follower that goes on"));
        }
    }
}

/// Records the result of a lookup by name, or of a listing of up to `logs_max` logs, for the
/// checker.
fn note_listing(
    LogsQuery { level, invoked }: LogsQuery,
    (name, logs_max): (Option<String>, usize),
    logs: &[LogStatus],
    context: &mut Context<'_>,
) {
    let listed = |log: &LogStatus| ListedLog {
        log: LogId(log.log).within_group(),
        name: log.name.clone(),
        record_bytes_max: log.record_bytes_max,
    };
    let (returned, logs) = (context.now, logs.iter().map(listed).collect());
    context.history.listings.push(Listing { level, invoked, returned, name, logs_max, logs });
}

/// A decoded message from the server.
enum Received {
    /// The handshake reply, with the leader that the node knows.
    Welcome(Option<NodeId>),
    Reply(Tag, Reply),
    Pushed(Reply),
}

/// A response that does not borrow the received bytes.
#[derive(Debug)]
enum Reply {
    Appended(Position, u32),
    /// The first position, the records, the tail and the timestamp runs. The records are `None` if
    /// any of them is not a valid simulated record.
    Records(Position, Option<Vec<Record>>, Position, Vec<(u32, u64)>),
    Tail(Position),
    Session(SessionId),
    Created(LogId, bool),
    /// The log's first position after the trim.
    Trimmed(Position),
    LeadershipTransferred,
    Logs(Vec<LogStatus>),
    Other,
    /// The error code, a leader hint and the error's detail.
    Failed(ErrorCode, Option<NodeId>, u64),
}

impl Reply {
    fn of(response: &Response<'_>) -> Reply {
        match response {
            Response::Appended { first, records, .. } => Reply::Appended(*first, *records),
            Response::Records { first, tail, block, timestamps, .. } => {
                let records = Records::new(block);
                let values = records.map(|record| Record::read(&record.ok()?.parts().ok()?));
                Reply::Records(*first, values.collect(), *tail, timestamps.runs().collect())
            }
            Response::TailReply { tail, .. } => Reply::Tail(*tail),
            Response::LeadershipTransferred { .. } => Reply::LeadershipTransferred,
            Response::SessionOpened { session, .. } => Reply::Session(*session),
            Response::LogCreated { log, created, .. } => Reply::Created(*log, *created),
            Response::Trimmed { first, .. } => Reply::Trimmed(*first),
            Response::LogsReply { json, .. } => {
                serde_json::from_slice(json).map_or(Reply::Other, Reply::Logs)
            }
            Response::StatusReply { .. }
            | Response::Done { .. }
            | Response::Founded { .. }
            | Response::Keys { .. }
            | Response::StoredTokens { .. }
            | Response::Tokens { .. } => Reply::Other,
            Response::Failed { error, leader, detail, .. } => {
                Reply::Failed(*error, *leader, *detail)
            }
        }
    }
}

fn level_coverage(level: ReadLevel) -> Check {
    match level {
        ReadLevel::Local => Check::ReadLocal,
        ReadLevel::ReadIndex => Check::ReadIndexed,
        ReadLevel::Lease => Check::ReadLeased,
    }
}

fn code_coverage(code: ErrorCode) -> Branch {
    match code {
        ErrorCode::NotLeader => Branch::AnswerNotLeader,
        ErrorCode::OutcomeUnknown => Branch::AnswerUnknown,
        ErrorCode::DiskFull => Branch::AnswerDiskFull,
        ErrorCode::Overloaded => Branch::AnswerOverloaded,
        ErrorCode::Corrupted => Branch::AnswerCorrupted,
        ErrorCode::TailMoved => Branch::AnswerTailMoved,
        ErrorCode::Fenced => Branch::AnswerFenced,
        ErrorCode::Trimmed => Branch::AnswerTrimmed,
        ErrorCode::SessionExpired => Branch::AnswerSessionExpired,
        ErrorCode::OutOfOrder => Branch::AnswerOutOfOrder,
        ErrorCode::LimitReached => Branch::AnswerLimitReached,
        _ => Branch::AnswerUnavailable,
    }
}
