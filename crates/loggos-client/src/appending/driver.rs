//! The task that drives a client's appends. It owns their queue, merges them into runs, finds the
//! leader, sends them and retries.
//!
//! The [`crate::Client`] starts the task on its first append. The task exits once the last handle
//! is dropped and no appends are pending. Every append gets exactly one result, no later than its
//! deadline, whether it is waiting in the backlog for a sequence number or in the queue for a
//! reply. An append that times out in the queue becomes a void, so that later appends can proceed.

mod spanning;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use loggos_protocol::{ErrorCode, NodeId, Position, ProducerRejection, SessionConfig};

use crate::appending::appends::{AppendQueue, AppendReply, ToSend, Verdict};
use crate::appending::callers::{self, Callers, Job, Queued};
use crate::appending::chain::AppendChain;
use crate::appending::inbox;
use crate::appending::lanes::{SecondConnection, Settled};
use crate::appending::runs::RunPlanner;
use crate::appending::send_window::SendWindow;
use crate::error::{AppendError, ClientError, ProduceError};
use crate::network::link::{Backoff, Link};
use crate::network::session::{Back, NoAnswer, Operation, Reply, ReplyTo, Session, Submission};
use spanning::Spanning;

/// The maximum number of appends that wait for a sequence number while the window is full.
const BACKLOG_MAX: usize = 1024;
/// The limit on unanswered parts of spanning runs, because the group stores a result for each part.
const PARTS_MAX: u64 = 4096;

/// How long a closing client waits for its session to be closed.
pub(crate) const SESSION_CLOSE_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Driver {
    link: Arc<Link>,
    /// The group's second connection. It is `None` for the driver of the first lane.
    second: Option<Arc<SecondConnection>>,
    jobs: inbox::Receiver<Job>,
    /// Whether any client handle remains that could submit more appends.
    is_open: bool,
    queue: AppendQueue<Callers>,
    planner: RunPlanner,
    spanning: Spanning,
    window: SendWindow,
    /// The bytes and parts of all runs that were ever queued.
    queued_bytes: u64,
    queued_parts: u64,
    /// When sending last resumed after a pause or a reconnect. Latency samples exclude earlier
    /// time, which says nothing about the node's speed.
    flowing_since: Instant,
    /// When an append last succeeded before its deadline.
    succeeded_at: Option<Instant>,
    /// Appends that the queue has no room for yet. All calls of a client have the same timeout, so
    /// their deadlines are in order, except that the first may have been extended.
    backlog: VecDeque<Job>,
    backoff: Backoff,
    /// When the current backoff ends and the unanswered appends are resent.
    pause_until: Option<Instant>,
    /// Whether the driver has been redirected since an append last completed.
    redirected: bool,
    last_failure: String,
    /// Whether an append is abandoned once its caller has dropped the future.
    withdraws_cancelled: Arc<AtomicBool>,
    settled: Settled,
}

/// Why the driver stops using a connection.
enum LeaveReason {
    /// The connection has ended, or another node should be tried.
    Reconnect,
    /// The second lane has no pending appends. It selects a connection again for the next one.
    Idle,
    /// All client handles are gone, and no appends are pending.
    Finished,
}

impl Driver {
    pub(crate) fn new(
        link: Arc<Link>,
        second: Option<Arc<SecondConnection>>,
        jobs: inbox::Receiver<Job>,
        config: SessionConfig,
        seed: u64,
        withdraws_cancelled: Arc<AtomicBool>,
        settled: Settled,
    ) -> Driver {
        Driver {
            window: SendWindow::new(link.options.operation_timeout),
            queued_bytes: 0,
            queued_parts: 0,
            spanning: Spanning::default(),
            flowing_since: Instant::now(),
            succeeded_at: None,
            link,
            second,
            jobs,
            is_open: true,
            queue: AppendQueue::new(config),
            planner: RunPlanner::default(),
            backlog: VecDeque::new(),
            backoff: Backoff::new(seed),
            pause_until: None,
            redirected: false,
            settled,
            withdraws_cancelled,
            last_failure: "no node has been reached yet".to_owned(),
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            if self.queue.is_empty() && self.backlog.is_empty() {
                match self.jobs.recv().await {
                    Some(job) => self.backlog.push_back(job),
                    None => {
                        if self.queue.session().is_some()
                            && let Ok(session) =
                                self.link.session(Instant::now() + SESSION_CLOSE_MAX).await
                        {
                            self.close(&session).await;
                        }
                        return;
                    }
                }
            }
            self.take_more();
            self.give_up_late();
            self.fill_queue();
            let deadline = match self.next_deadline() {
                Some(deadline) => deadline,
                // Only voids remain. They exist to unblock later appends, and no more can arrive.
                None if self.jobs.is_closed() => return,
                None => Instant::now() + self.link.options.operation_timeout,
            };
            match self.link.session(deadline).await {
                Ok(session) => {
                    let own = self.second.as_ref().and_then(|second| second.beside(&session));
                    let session = own.unwrap_or(session);
                    if let LeaveReason::Finished = self.serve(&session).await {
                        self.close(&session).await;
                        return;
                    }
                }
                Err(error) => {
                    self.last_failure = error.to_string();
                    // Report a permanent refusal immediately. `give_up_late` handles timeouts.
                    if let ClientError::Refused { .. } = error {
                        if self.queue.oldest().is_none() {
                            // Only voids are queued. Back off, to avoid reconnecting in a hot loop.
                            sleep_until(deadline.min(Instant::now() + self.backoff.next())).await;
                        }
                        self.fail_oldest(AppendError::Unavailable(error));
                    }
                }
            }
        }
    }

    /// Closes the session to free its entry in the state machine's table. This is best effort, and
    /// waits at most `SESSION_CLOSE_MAX`.
    async fn close(&self, session: &Session) {
        if let Some(number) = self.queue.session() {
            let deadline = Instant::now() + SESSION_CLOSE_MAX;
            // If closing fails, the session expires after its timeout.
            let _ = session.call(Operation::CloseSession(number), deadline).await;
        }
    }

    /// Merges the backlog into runs and queues them, while the session window and the send window
    /// have room.
    fn fill_queue(&mut self) {
        if self.backlog.is_empty() || !self.has_room() {
            return;
        }
        if self.withdraws_cancelled.load(Ordering::Relaxed) {
            self.backlog.retain(|job| !job.reply.is_closed());
        }
        let now = Instant::now();
        let send_by = now + self.window.time_needed();
        self.fail_backlog_before(send_by, now);
        let may_span = self.backlog.len() > 1 && !self.link.compresses();
        if may_span {
            self.spanning.observe(now, &self.backlog);
        }
        while self.has_room()
            && let Some(&Job { headers, .. }) = self.backlog.front()
            && let Some((mut callers, request)) = Callers::take_run(
                &mut self.backlog,
                &self.planner,
                self.spanning.run.as_mut().filter(|_| may_span),
                now,
            )
        {
            let start = self.queued_bytes;
            self.queued_bytes += request.block.len() as u64;
            let (bytes, parts_before) = (start..self.queued_bytes, self.queued_parts);
            self.queued_parts += callers.parts as u64;
            callers.queued = Some(Queued { at: now, bytes, parts_before });
            self.queue.push_batch(callers, request, headers);
            // The next append may need its own extension, or be too late for one.
            self.fail_backlog_before(send_by, now);
        }
    }

    fn has_room(&self) -> bool {
        let oldest = self.queue.oldest().and_then(|callers| callers.queued.as_ref());
        let unanswered = oldest.map_or(0, |run| self.queued_bytes - run.bytes.start);
        let parts = oldest.map_or(0, |run| self.queued_parts - run.parts_before);
        self.queue.has_room() && self.window.has_room(unanswered as usize) && parts < PARTS_MAX
    }

    /// Updates the lane's progress, the planner and the send window after a successful run.
    fn on_appended(&mut self, callers: &Callers, results: &[u8]) {
        self.settled.fetch_max(callers.mark, Ordering::Release);
        callers.teach(&mut self.planner, results);
        "the cluster answers, but too slowly".clone_into(&mut self.last_failure);
        let now = Instant::now();
        // A late answer may have waited in the socket while this process was paused.
        if now < callers.deadline() {
            self.succeeded_at = Some(now);
        }
        if let Some(Queued { at, bytes, .. }) = &callers.queued {
            let took = now - self.flowing_since.max(*at);
            let unanswered = (self.queued_bytes - bytes.start) as usize;
            self.window.on_answer((bytes.end - bytes.start) as usize, took, unanswered);
        }
    }

    /// Abandons expired and withdrawn appends before sending resumes after a delay.
    fn give_up_stale(&mut self) {
        self.flowing_since = Instant::now();
        self.give_up_late();
        if self.withdraws_cancelled.load(Ordering::Relaxed) {
            self.queue.retain(Callers::withdraw_cancelled);
        }
    }

    /// The earliest deadline of any pending append.
    fn next_deadline(&self) -> Option<Instant> {
        let queued = self.queue.oldest().map(Callers::deadline);
        let behind = self.backlog.front().map(|job| job.deadline);
        queued.into_iter().chain(behind).min()
    }

    /// Sends and receives on one connection until there is a reason to leave it.
    async fn serve(&mut self, session: &Arc<Session>) -> LeaveReason {
        self.planner.set_limits(&session.welcome.limits);
        self.give_up_stale();
        let (to, mut back) = mpsc::unbounded_channel();
        let left = loop {
            self.fill_queue();
            if let Err(lost) = self.send(session, &to) {
                self.last_failure = lost.why;
                break LeaveReason::Reconnect;
            }
            if self.queue.is_empty() && self.backlog.is_empty() {
                if !self.is_open {
                    break LeaveReason::Finished;
                } else if self.second.is_some() {
                    break LeaveReason::Idle;
                }
            }
            let deadline = self.next_deadline();
            let far = Instant::now() + self.link.options.operation_timeout;
            let (is_paused, resume_at) =
                (self.pause_until.is_some(), self.pause_until.unwrap_or(far));
            tokio::select! {
                biased;
                Some(answer) = back.recv() => {
                    if let Some(left) = self.on_driver_reply(session, answer).await {
                        break left;
                    }
                    // Handle all replies that have already arrived before sending again.
                    while let Ok(answer) = back.try_recv() {
                        if let Some(left) = self.on_driver_reply(session, answer).await {
                            self.leave(&left);
                            return left;
                        }
                    }
                }
                () = session.ended() => {
                    self.last_failure = session.lost(true).why;
                    break LeaveReason::Reconnect;
                }
                reserved = session.reserve(), if self.queue.has_to_send() => match reserved {
                    Ok(submission) => self.submit(submission, &to),
                    Err(lost) => {
                        self.last_failure = lost.why;
                        break LeaveReason::Reconnect;
                    }
                },
                job = self.jobs.recv(), if self.is_open && self.backlog.len() < BACKLOG_MAX => {
                    match job {
                        Some(job) => {
                            self.backlog.push_back(job);
                            // Yield, so that other ready tasks can add their appends to this run.
                            // If nothing else is pending, send without delay.
                            if !self.queue.is_empty() {
                                tokio::task::yield_now().await;
                            }
                            self.take_more();
                        }
                        None => self.is_open = false,
                    }
                }
                () = sleep_until(resume_at), if is_paused => {
                    self.pause_until = None;
                    self.give_up_stale();
                    self.queue.rewind();
                }
                () = sleep_until(deadline.unwrap_or(far)), if deadline.is_some() => {
                    self.give_up_late();
                }
            }
        };
        self.leave(&left);
        left
    }

    fn leave(&mut self, left: &LeaveReason) {
        if matches!(left, LeaveReason::Reconnect) {
            self.pause_until = None;
            self.queue.on_connection_lost();
            self.fail_unknown_outcomes();
        }
    }

    fn take_more(&mut self) {
        while self.backlog.len() < BACKLOG_MAX
            && let Some(job) = self.jobs.try_recv()
        {
            self.backlog.push_back(job);
        }
        self.fill_queue();
    }

    /// Sends as many requests as the connection accepts without waiting.
    fn send(
        &mut self,
        session: &Session,
        to: &mpsc::UnboundedSender<Back>,
    ) -> Result<(), NoAnswer> {
        if std::mem::take(&mut self.spanning.is_probe_due)
            && let Some(submission) = session.try_reserve()?
        {
            submission.send(Operation::ProbeSpanning, ReplyTo::Probe(to.clone()));
        }
        while self.queue.has_to_send() {
            match session.try_reserve()? {
                Some(submission) => self.submit(submission, to),
                None => return Ok(()),
            }
        }
        Ok(())
    }

    /// Sends the queue's next request, if there is one.
    fn submit(&mut self, submission: Submission<'_>, to: &mpsc::UnboundedSender<Back>) {
        let (operation, reply) = match self.queue.next_to_send() {
            Some(ToSend::OpenSession(config)) => {
                (Operation::OpenSession(config), ReplyTo::Session(to.clone()))
            }
            Some(ToSend::Append { log, conditions, records, block }) => {
                let (session, sequence) = (conditions.session, conditions.sequence);
                let reply = ReplyTo::Append { session, sequence, to: to.clone() };
                let headers = self.queue.headers_of(sequence);
                (Operation::Append { log, conditions, headers, records, block }, reply)
            }
            None => return,
        };
        submission.send(operation, reply);
    }

    async fn on_driver_reply(&mut self, session: &Arc<Session>, back: Back) -> Option<LeaveReason> {
        let (again, leader) = match back {
            Back::Probe(reply) => {
                if let Reply::Parts(_) = reply {
                    self.spanning.run.get_or_insert_default();
                }
                return None;
            }
            Back::Session(Reply::SessionOpened(opened)) => {
                self.queue.on_session(Some(opened));
                self.give_up_stale();
                return None;
            }
            // The access token does not permit appends. No queued append has been sent in this
            // session, so all of them fail without effect.
            Back::Session(Reply::Failed { code: code @ ErrorCode::Denied, text, .. }) => {
                while self.queue.oldest().is_some() {
                    self.fail_oldest(AppendError::Rejected { code, text: text.clone() });
                }
                self.queue.on_session_denied();
                return None;
            }
            Back::Session(answer) => {
                self.queue.on_session(None);
                match answer {
                    Reply::Failed { code, leader, text, .. } => {
                        self.last_failure = text;
                        (code, leader)
                    }
                    other => {
                        self.last_failure = format!("unexpected reply to open session: {other:?}");
                        (ErrorCode::Unavailable, None)
                    }
                }
            }
            Back::Append { session: number, sequence, answer } => {
                let results = if let Reply::Parts(results) = &answer { &results[..] } else { &[] };
                let (reply, leader) = match &answer {
                    // Placeholder values: the queue only needs a nonzero count to rule out a void.
                    Reply::Parts(_) => {
                        (AppendReply::Appended { first: Position(0), records: 1 }, None)
                    }
                    Reply::Appended { first, records } => {
                        (AppendReply::Appended { first: *first, records: *records }, None)
                    }
                    Reply::Failed { code, leader, detail, text } => {
                        self.last_failure.clone_from(text);
                        (AppendReply::Failed { code: *code, detail: *detail, text }, *leader)
                    }
                    Reply::Invalid(error) => {
                        self.last_failure = error.to_string();
                        let (code, text) = (ErrorCode::TooLarge, self.last_failure.as_str());
                        (AppendReply::Failed { code, detail: 0, text }, None)
                    }
                    // The connection itself rejects any other kind of reply, and closes.
                    _ => return None,
                };
                let verdict = self.queue.on_answer(number, sequence, reply);
                self.fail_unknown_outcomes();
                match verdict {
                    Verdict::Done { tag, result } => {
                        self.backoff.reset();
                        self.redirected = false;
                        if let Some(callers) = tag {
                            match &result {
                                Ok(_) => self.on_appended(&callers, results),
                                Err(AppendError::OutcomeUnknown { .. }) => {
                                    self.fail_chain(&callers)
                                }
                                Err(_) => {}
                            }
                            let result = result.map_err(|error| produce_error(error, &answer));
                            callers.finish(&result, results);
                        }
                        return None;
                    }
                    Verdict::Ignored => return None,
                    Verdict::Again(code) => (code, leader),
                }
            }
        };
        self.again(session, again, leader).await
    }

    /// Schedules a retry, either on this node after a backoff or on another node.
    async fn again(
        &mut self,
        session: &Arc<Session>,
        code: ErrorCode,
        leader: Option<NodeId>,
    ) -> Option<LeaveReason> {
        let elsewhere = matches!(
            code,
            ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::OutcomeUnknown
        );
        if elsewhere {
            self.second.iter().for_each(|second| second.close());
            self.link.move_from(session, leader);
            // Follow the first redirect immediately. Otherwise back off, to avoid a hot loop when
            // nodes redirect in a circle or know no leader.
            if leader.is_none() || self.redirected {
                let pause = Instant::now() + self.backoff.next();
                let deadline = self.queue.oldest().map_or(pause, Callers::deadline);
                sleep_until(pause.min(deadline)).await;
            }
            self.redirected = true;
            return Some(LeaveReason::Reconnect);
        }
        self.pause_until = Some(Instant::now() + self.backoff.next());
        None
    }

    fn fail_unknown_outcomes(&mut self) {
        while let Some((tag, error)) = self.queue.take_doubtful() {
            if let Some(callers) = tag {
                self.fail_chain(&callers);
                callers.finish(&Err(error.into()), &[]);
            }
        }
    }

    fn fail_chain(&mut self, failed: &Callers) {
        failed.chain.iter().for_each(|chain| callers::fail_chain(&mut self.queue, chain));
    }

    /// Fails the appends whose deadlines have passed.
    fn give_up_late(&mut self) {
        let now = Instant::now();
        while self.queue.oldest().is_some_and(|callers| callers.deadline() <= now) {
            let why = self.last_failure.clone();
            self.fail_oldest(AppendError::Unavailable(ClientError::Unavailable { why }));
        }
        self.fail_backlog_before(now, now);
    }

    /// Fails the appends in the backlog whose deadlines are at or before `until`, or whose chain is
    /// broken. Before its `queue_deadline`, an append's timeout counts from the last success.
    fn fail_backlog_before(&mut self, until: Instant, now: Instant) {
        while let Some(job) = self.backlog.front_mut() {
            if job.queue_deadline.is_some_and(|end| now < end)
                && let Some(succeeded_at) = self.succeeded_at
            {
                job.deadline = job.deadline.max(succeeded_at + self.link.options.operation_timeout);
            }
            if job.deadline > until && !job.chain.as_ref().is_some_and(AppendChain::is_broken) {
                return;
            }
            let Some(job) = self.backlog.pop_front() else { return };
            job.chain.iter().for_each(AppendChain::set_broken);
            let why = format!("too many queued appends: {}", self.last_failure);
            let error = AppendError::Unavailable(ClientError::Unavailable { why });
            // The caller may have dropped its future.
            let _ = job.reply.send(Err(error.into()));
        }
    }

    /// Fails the oldest append: with `no_effect` if it definitely had no effect, and with
    /// `OutcomeUnknown` otherwise.
    fn fail_oldest(&mut self, no_effect: AppendError) {
        let unknown = || AppendError::OutcomeUnknown { why: self.last_failure.clone() };
        callers::fail_oldest(&mut self.queue, Some(Instant::now()), |certain| {
            if certain { no_effect } else { unknown() }
        });
    }
}

/// Returns the specific producer error that `reply` encodes, or else the queue's `error`.
fn produce_error(error: AppendError, reply: &Reply) -> ProduceError {
    let Reply::Failed { code, detail, .. } = *reply else { return error.into() };
    ProducerRejection::of_failure(code, detail).map_or(error.into(), ProduceError::from)
}
