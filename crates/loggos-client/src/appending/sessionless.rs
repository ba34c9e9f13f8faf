//! The task that sends a client's appends to one group if sessions are turned off.
//!
//! Appends are pipelined in call order, and retried only if they certainly had no effect. The
//! cluster does not know their order, so after a rejection nothing is sent until every reply has
//! arrived. A rejected append is then retried, unless a later one may have overtaken it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::{AppendConditions, ErrorCode, FenceToken, NodeId, Position};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::appending::appends::AppendRequest;
use crate::appending::callers::Job;
use crate::appending::inbox::Receiver;
use crate::error::{AppendError, ClientError};
use crate::network::link::{Backoff, Link};
use crate::network::session::{NoAnswer, Operation, Reply, Session};

pub(crate) struct SessionlessDriver {
    link: Arc<Link>,
    jobs: Receiver<Job>,
    /// The appends rejected in this round, keyed by their index in call order.
    rejected: BTreeMap<u64, (Job, AppendError)>,
    /// The highest index of an append in this round that may have taken effect.
    last_effective: Option<u64>,
    unsent: VecDeque<Job>,
    /// The leader that a rejection in this round has named.
    leader: Option<NodeId>,
    backoff: Backoff,
    /// A round has failed since the last successful append.
    is_retrying: bool,
}

impl SessionlessDriver {
    pub(crate) fn new(link: Arc<Link>, jobs: Receiver<Job>, seed: u64) -> SessionlessDriver {
        let (rejected, last_effective, unsent, leader, is_retrying) = Default::default();
        let backoff = Backoff::new(seed);
        SessionlessDriver {
            link,
            jobs,
            rejected,
            last_effective,
            unsent,
            leader,
            backoff,
            is_retrying,
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            if self.unsent.is_empty() {
                self.unsent.extend(self.jobs.recv().await);
            }
            let Some(job) = self.unsent.pop_front() else { return };
            if job.reply.is_closed() {
                continue;
            }
            match self.link.session(job.deadline).await {
                Ok(session) => {
                    self.unsent.push_front(job);
                    self.round(&session).await;
                    drop(session);
                    self.prepare_retries().await;
                }
                Err(error) => finish(job, Err(AppendError::Unavailable(error))),
            }
        }
    }

    /// Sends until the connection fails or an append is rejected, and awaits all replies.
    async fn round(&mut self, session: &Arc<Session>) {
        let (mut in_flight, mut number) = (JoinSet::new(), 0);
        let (mut is_sending, mut is_open) = (true, true);
        while !in_flight.is_empty() || (is_sending && !self.unsent.is_empty()) {
            let has_room = is_sending && in_flight.len() < self.link.options.inflight_max;
            let next_deadline = self.unsent.front().map(|job| job.deadline);
            let room = async { Some(session.reserve_by(next_deadline?).await) };
            tokio::select! {
                biased;
                Some(answered) = in_flight.join_next() => {
                    // A join error occurs only when the runtime shuts down.
                    let Ok((numbered, answer)) = answered else { return };
                    is_sending &= self.on_answer(session, numbered, answer);
                }
                Some(reserved) = room, if has_room => {
                    let job = self.unsent.pop_front().expect("it has a deadline");
                    number += 1;
                    match reserved {
                        Ok(_) if job.reply.is_closed() => {}
                        Ok(submission) => {
                            let call = submission.call(operation(&job));
                            let session = session.clone();
                            in_flight.spawn(async move {
                                let answer = session.answer(call, job.deadline).await;
                                ((number, job), answer)
                            });
                        }
                        Err(lost) => is_sending = self.on_answer(session, (number, job), Err(lost)),
                    }
                }
                job = self.jobs.recv(), if is_open && next_deadline.is_none() => {
                    is_open = job.is_some();
                    self.unsent.extend(job);
                }
                () = expiry(&self.rejected) => {
                    let (_, (job, error)) = self.rejected.pop_first().expect("it has expired");
                    finish(job, Err(error));
                }
            }
        }
    }

    /// Handles the outcome of one append. Returns whether the round may keep sending.
    fn on_answer(
        &mut self,
        session: &Arc<Session>,
        (number, job): (u64, Job),
        answer: Result<Reply, NoAnswer>,
    ) -> bool {
        let is_connected = answer.is_ok();
        let result = match answer {
            Ok(Reply::Failed { code, leader, text, .. }) if code.is_retryable() => {
                if code != ErrorCode::Overloaded {
                    self.link.move_from(session, leader);
                }
                self.leader = leader;
                self.rejected.insert(number, (job, AppendError::Rejected { code, text }));
                return false;
            }
            Err(NoAnswer { sent: false, why, .. }) => {
                self.rejected.insert(
                    number,
                    (job, AppendError::Unavailable(ClientError::Unavailable { why })),
                );
                return false;
            }
            Err(NoAnswer { timed_out, why, .. }) => {
                if timed_out {
                    self.link.move_from(session, None);
                }
                Err(AppendError::OutcomeUnknown { why })
            }
            Ok(reply) => {
                self.backoff.reset();
                self.is_retrying = false;
                result_of(reply)
            }
        };
        if !result.as_ref().is_err_and(AppendError::had_no_effect) {
            self.last_effective = self.last_effective.max(Some(number));
        }
        finish(job, result);
        is_connected
    }

    /// Pauses after a failed round, and queues the rejected appends that may be retried.
    async fn prepare_retries(&mut self) {
        let last_effective = self.last_effective.take();
        let Some((oldest, _)) = self.rejected.values().next() else { return };
        // The first redirect to a leader is followed without a backoff.
        let is_redirect = self.leader.take().is_some() && !self.is_retrying;
        let pause = if is_redirect { Duration::ZERO } else { self.backoff.next() };
        self.is_retrying = true;
        if oldest.deadline > Instant::now() {
            sleep_until(oldest.deadline.min(Instant::now() + pause)).await;
        }
        for (number, (job, error)) in std::mem::take(&mut self.rejected).into_iter().rev() {
            if Some(number) < last_effective || job.deadline <= Instant::now() {
                finish(job, Err(error));
            } else {
                self.unsent.push_front(job);
            }
        }
    }
}

/// Completes at the deadline of the oldest rejected append.
async fn expiry(rejected: &BTreeMap<u64, (Job, AppendError)>) {
    match rejected.values().next() {
        Some((job, _)) => sleep_until(job.deadline).await,
        None => std::future::pending().await,
    }
}

fn operation(job: &Job) -> Operation {
    let AppendRequest { log, if_tail, fence, records, block } = job.ask.clone();
    let conditions = AppendConditions { if_tail, fence, ..AppendConditions::default() };
    Operation::Append { log, conditions, headers: job.headers, records, block }
}

fn finish(job: Job, result: Result<Position, AppendError>) {
    // The caller may have dropped its call.
    _ = job.reply.send(result.map_err(Into::into));
}

fn result_of(reply: Reply) -> Result<Position, AppendError> {
    Err(match reply {
        Reply::Appended { first, .. } => return Ok(first),
        Reply::Invalid(error) => AppendError::Invalid(error),
        Reply::Failed { code: ErrorCode::TailMoved, detail, .. } => {
            AppendError::TailMoved { tail: Position(detail) }
        }
        Reply::Failed { code: ErrorCode::Fenced, detail, .. } => {
            AppendError::Fenced { token: FenceToken(detail) }
        }
        Reply::Failed { code, text, .. } if code.append_had_no_effect() => {
            AppendError::Rejected { code, text }
        }
        Reply::Failed { text, .. } => AppendError::OutcomeUnknown { why: text },
        other => AppendError::OutcomeUnknown { why: format!("{other:?}") },
    })
}
