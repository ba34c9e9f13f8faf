//! Merges the appends of several callers into a run, and gives each caller its own result.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;
use tokio::time::Instant;

use loggos_protocol::spanning::{self, Part};
use loggos_protocol::{ErrorCode, FenceToken, LogId, Position};

use crate::appending::appends::{AppendQueue, AppendRequest};
use crate::appending::block_headers::BlockHeaders;
use crate::appending::chain::AppendChain;
use crate::appending::lanes::Mark;
use crate::appending::runs::{AppendShape, Run, RunOffset, RunPlanner, SpanningRun};
use crate::error::{AppendError, ClientError, ProduceError};

/// The position of an append's first record, or the reason the append failed.
pub(crate) type AppendResult = Result<Position, ProduceError>;

/// An append whose order among its client's appends is fixed. Resolves to the position of its first
/// record. The append proceeds whether or not this future is polled or dropped, unless the client
/// [withdraws cancelled appends](crate::Client::withdraw_cancelled_appends).
#[derive(Debug)]
#[must_use = "the append may fail"]
pub struct QueuedAppend(pub(crate) oneshot::Receiver<AppendResult>);

impl QueuedAppend {
    pub(crate) fn failed(error: AppendError) -> QueuedAppend {
        let (reply, answer) = oneshot::channel();
        reply.send(Err(error.into())).expect("the receiver is alive");
        QueuedAppend(answer)
    }
}

impl Future for QueuedAppend {
    type Output = Result<Position, ProduceError>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(ready!(Pin::new(&mut self.0).poll(context)).unwrap_or_else(|_| {
            let why = "the client's event loop has exited".to_owned();
            Err(AppendError::OutcomeUnknown { why }.into())
        }))
    }
}

/// An append on its way to the driver.
#[derive(Debug)]
pub(crate) struct Job {
    pub(crate) ask: AppendRequest,
    pub(crate) headers: BlockHeaders,
    pub(crate) deadline: Instant,
    /// Until this time, each success of an earlier append restarts this one's timeout.
    pub(crate) queue_deadline: Option<Instant>,
    pub(crate) chain: Option<AppendChain>,
    pub(crate) mark: Mark,
    pub(crate) reply: oneshot::Sender<AppendResult>,
}

impl Job {
    /// Whether the append has no conditions, and so may join a run that spans logs.
    pub(crate) fn is_unconditional(&self) -> bool {
        self.headers == BlockHeaders::NONE && self.ask.fence.is_none() && self.ask.if_tail.is_none()
    }

    /// Whether the append's time is up, even if those ahead of it keep succeeding.
    fn has_expired(&self, now: Instant) -> bool {
        self.deadline <= now && self.queue_deadline.is_none_or(|end| end <= now)
    }

    fn shape(&self) -> AppendShape {
        let AppendRequest { log, if_tail, fence, records, ref block } = self.ask;
        // A producer's batch has its own condition, so it must not join a run. Describing it as an
        // empty append ensures that.
        let block = if self.headers.producer.is_some() { &[][..] } else { block };
        AppendShape::new(log, if_tail, fence, block).expecting(records)
    }
}

#[derive(Debug)]
struct Caller {
    place: RunOffset,
    records: u32,
    bytes: usize,
    deadline: Instant,
    reply: oneshot::Sender<AppendResult>,
}

/// The record sizes in a run. If the run succeeds, the planner learns that its logs accept them.
#[derive(Debug)]
enum RecordSizes {
    None,
    Run(Run),
    Parts(Vec<(usize, LogId, usize)>),
}

/// When a run was queued, and its offsets in the driver's running totals of bytes and parts.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) at: Instant,
    pub(crate) bytes: Range<u64>,
    pub(crate) parts_before: u64,
}

/// The callers that wait for one run, in the order of their calls. There is at least one.
#[derive(Debug)]
pub(crate) struct Callers {
    waiting: VecDeque<Caller>,
    lesson: RecordSizes,
    /// The number of parts, or 0 if the run does not span logs.
    pub(crate) parts: usize,
    /// The lane mark of the run's last append.
    pub(crate) mark: Mark,
    pub(crate) queued: Option<Queued>,
    /// The chain of all of the run's appends.
    pub(crate) chain: Option<AppendChain>,
}

impl Callers {
    /// Takes the longest possible run from the front of `backlog`. The run may span logs only if
    /// the caller provides the `spanning` builder. An append that has expired by `now` ends it.
    pub(crate) fn take_run(
        backlog: &mut VecDeque<Job>,
        planner: &RunPlanner,
        spanning: Option<&mut SpanningRun>,
        now: Instant,
    ) -> Option<(Callers, AppendRequest)> {
        let mut run = planner.begin(backlog.front()?.shape());
        let (guard, mut request) = (backlog[0].headers.guard, backlog[0].ask.clone());
        let chain = backlog[0].chain.clone();
        let may_join = |job: &Job| job.chain == chain && !job.has_expired(now);
        let joins =
            |job: &&Job| job.headers.guard == guard && may_join(job) && run.try_add(job.shape());
        let count = 1 + backlog.iter().skip(1).take_while(joins).count();
        let changes_log = backlog.get(count).is_some_and(|next| next.ask.log != request.log);
        if let Some(spanning) = spanning.filter(|_| changes_log) {
            spanning.clear();
            let plain =
                backlog.iter().take_while(|job| job.headers == BlockHeaders::NONE && may_join(job));
            let places =
                Vec::from_iter(plain.map_while(|job| spanning.try_add(planner, job.shape())));
            if places.len() > count {
                let blocks = backlog.iter().map(|job| &job.ask.block[..]);
                request.block = spanning.encode(places.iter().copied().zip(blocks)).into();
                let callers = Callers::of(
                    backlog.drain(..places.len()).zip(places),
                    RecordSizes::Parts(spanning.size_tests()),
                );
                request.records = callers.records();
                return Some((Callers { parts: spanning.parts(), chain, ..callers }, request));
            }
        }
        if count > 1 {
            let mut block = Vec::with_capacity(run.bytes());
            backlog.range(..count).for_each(|job| block.extend_from_slice(&job.ask.block));
            request.block = block.into();
        }
        let jobs = backlog.drain(..count).map(|job| (job, RunOffset::default()));
        let mut callers = Callers::of(jobs, RecordSizes::Run(run));
        callers.place_in_order();
        (request.records, callers.chain) = (callers.records(), chain);
        Some((callers, request))
    }

    fn of(jobs: impl Iterator<Item = (Job, RunOffset)>, lesson: RecordSizes) -> Callers {
        let mut last = 0;
        let waiting =
            VecDeque::from_iter(jobs.map(|(Job { ask, deadline, reply, mark, .. }, place)| {
                last = mark;
                Caller { place, records: ask.records, bytes: ask.block.len(), deadline, reply }
            }));
        Callers { waiting, lesson, parts: 0, mark: last, queued: None, chain: None }
    }

    fn records(&self) -> u32 {
        self.waiting.iter().map(|caller| caller.records).sum()
    }

    fn place_in_order(&mut self) {
        let mut next = RunOffset::default();
        for caller in &mut self.waiting {
            caller.place = next;
            next.records_before += caller.records;
            next.bytes_before += caller.bytes;
        }
    }

    /// Reports the record sizes of a successful run to `planner`. For a spanning run, `results`
    /// holds the result of each part.
    pub(crate) fn teach(&self, planner: &mut RunPlanner, results: &[u8]) {
        match &self.lesson {
            RecordSizes::None => {}
            RecordSizes::Run(run) => planner.on_appended(run),
            RecordSizes::Parts(tests) => tests
                .iter()
                .filter(|(part, ..)| spanning::result_of(results, *part).is_ok())
                .for_each(|(_, log, bytes)| planner.learn(*log, *bytes)),
        }
    }

    /// The deadline of the oldest caller. The others wait at least as long.
    pub(crate) fn deadline(&self) -> Instant {
        self.waiting[0].deadline
    }

    /// Returns whether any caller still waits. If so, and `request` is given, also removes the
    /// records of cancelled callers from the request.
    pub(crate) fn withdraw_cancelled(&mut self, request: Option<&mut AppendRequest>) -> bool {
        let Some(request) = request else {
            return self.waiting.iter().any(|caller| !caller.reply.is_closed());
        };
        let before = self.waiting.len();
        self.waiting.retain(|caller| !caller.reply.is_closed());
        if (1..before).contains(&self.waiting.len()) {
            self.rebuild(request);
        }
        !self.waiting.is_empty()
    }

    /// Leaves only the records of the waiting callers in `request`, unless it has become a void.
    fn rebuild(&mut self, request: &mut AppendRequest) {
        if request.block.is_empty() {
            return;
        }
        let range =
            |caller: &Caller| caller.place.bytes_before..caller.place.bytes_before + caller.bytes;
        let block = if self.parts == 0 {
            let blocks = Vec::from_iter(self.waiting.iter().map(|of| &request.block[range(of)]));
            self.place_in_order();
            blocks.concat()
        } else {
            let parts = Vec::from_iter(Part::all(&request.block[spanning::HEADER_SIZE..]));
            let mut run = SpanningRun::emptied(&parts);
            let appends = Vec::from_iter(self.waiting.iter_mut().map(|caller| {
                let block = &parts[usize::from(caller.place.part)].block[range(caller)];
                caller.place = run.add_to(caller.place.part, caller.records, caller.bytes);
                (caller.place, block)
            }));
            // An emptied part proves nothing about the record sizes that its log accepts.
            self.lesson = RecordSizes::None;
            run.encode(appends)
        };
        (request.block, request.records) = (block.into(), self.records());
    }

    /// Gives every caller its share of the run's `result`, or of the `results` of its parts.
    pub(crate) fn finish(self, result: &AppendResult, results: &[u8]) {
        for Caller { place, reply, .. } in self.waiting {
            let result = match result {
                Ok(_) if self.parts > 0 => spanning::result_of(results, place.part.into())
                    .map_err(|of| part_error(of).into()),
                result => result.clone(),
            };
            // The caller may have dropped its call.
            let _ = reply.send(result.map(|first| first.plus(place.records_before.into())));
        }
    }
}

fn part_error((code, detail): (ErrorCode, u64)) -> AppendError {
    let text = match code {
        ErrorCode::Fenced => return AppendError::Fenced { token: FenceToken(detail) },
        ErrorCode::NoSuchLog => "there is no such log".to_owned(),
        ErrorCode::Denied => "the token does not permit that on this log".to_owned(),
        ErrorCode::TooLarge => format!("the log takes records of at most {detail} bytes"),
        _ => {
            return AppendError::OutcomeUnknown {
                why: "the reply to the merged request has no result for this append".to_owned(),
            };
        }
    };
    AppendError::Rejected { code, text }
}

/// Fails the oldest append in `queue`, and the other appends in its run that time out by `until`.
/// The argument of `error` is true if these appends definitely had no effect.
pub(crate) fn fail_oldest(
    queue: &mut AppendQueue<Callers>,
    until: Option<Instant>,
    error: impl FnOnce(bool) -> AppendError,
) {
    let Some((callers, request)) = queue.oldest_mut() else { return };
    let late = callers.waiting.iter().take_while(|caller| Some(caller.deadline) <= until).count();
    let failed = Vec::from_iter(callers.waiting.drain(..late.max(1)));
    let (error, chain) = (ProduceError::from(error(request.is_some())), callers.chain.clone());
    if callers.waiting.is_empty() {
        queue.give_up_oldest();
    } else if let Some(request) = request {
        callers.rebuild(request);
    }
    if let Some(chain) = chain {
        fail_chain(queue, &chain);
    }
    failed.into_iter().for_each(|caller| _ = caller.reply.send(Err(error.clone())));
}

/// Breaks a chain whose oldest append has failed, and fails its other appends in `queue`.
#[cold]
pub(crate) fn fail_chain(queue: &mut AppendQueue<Callers>, chain: &AppendChain) {
    chain.set_broken();
    queue.retain(|callers, request| {
        if callers.chain.as_ref() != Some(chain) {
            return true;
        }
        let why = "an earlier append of this writer has failed".to_owned();
        let error = ProduceError::from(match request {
            Some(_) => AppendError::Unavailable(ClientError::Unavailable { why }),
            None => AppendError::OutcomeUnknown { why },
        });
        callers.waiting.drain(..).for_each(|caller| _ = caller.reply.send(Err(error.clone())));
        false
    });
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use loggos_protocol::{Limits, Sequence, SessionConfig, SessionId, push_record};

    use super::*;
    use crate::appending::appends::{AppendReply, ToSend, Verdict};

    type Answers = Vec<oneshot::Receiver<AppendResult>>;

    /// Encodes a block with one record for each letter.
    fn block(letters: &str) -> Vec<u8> {
        let mut block = Vec::new();
        letters.bytes().for_each(|letter| push_record(&mut block, &[letter]));
        block
    }

    const TIMEOUT: Duration = Duration::from_hours(1);

    /// Queues appends, each given by its log and its records.
    fn backlog_of(appends: &[(u32, &str)]) -> (VecDeque<Job>, Answers) {
        let job = |(log, letters): &(u32, &str)| {
            let (reply, answer) = oneshot::channel();
            let (log, records, block) = (LogId(*log), letters.len() as u32, block(letters).into());
            let ask = AppendRequest { log, if_tail: None, fence: None, records, block };
            let (headers, deadline) = (BlockHeaders::NONE, Instant::now() + TIMEOUT);
            let (queue_deadline, chain) = (None, None);
            (Job { ask, headers, deadline, queue_deadline, chain, mark: 0, reply }, answer)
        };
        appends.iter().map(job).unzip()
    }

    fn take_run(backlog: &mut VecDeque<Job>) -> (Callers, AppendRequest) {
        let (mut planner, spanning) = (RunPlanner::default(), &mut SpanningRun::default());
        planner.set_limits(&Limits::default());
        Callers::take_run(backlog, &planner, Some(spanning), Instant::now()).unwrap()
    }

    fn merged(appends: &[(u32, &str)]) -> (Callers, AppendRequest, Answers) {
        let (mut backlog, answers) = backlog_of(appends);
        let (callers, request) = take_run(&mut backlog);
        (callers, request, answers)
    }

    #[test]
    fn an_expired_append_does_not_join_a_run() {
        for second_log in [1, 2] {
            let (mut backlog, _) = backlog_of(&[(1, "a"), (second_log, "b"), (1, "c"), (1, "d")]);
            let now = Instant::now();
            (backlog[1].deadline, backlog[1].queue_deadline) = (now, Some(now + TIMEOUT));
            (backlog[2].deadline, backlog[2].queue_deadline) = (now, Some(now));
            assert_eq!(take_run(&mut backlog).1.records, 2);
        }
    }

    #[test]
    fn spanning_run_drops_cancelled_records_and_answers_by_part() {
        let (mut callers, mut request, mut answers) =
            merged(&[(1, "a"), (2, "b"), (1, "cd"), (3, "e"), (1, "f")]);
        answers.drain(..2);
        assert!(callers.withdraw_cancelled(Some(&mut request)));
        let parts = Part::all(&request.block[spanning::HEADER_SIZE..]);
        let parts = Vec::from_iter(parts.map(|part| (part.log.0, part.block.to_vec())));
        assert_eq!(parts, [(1, block("cdf")), (2, block("")), (3, block("e"))]);
        let mut results = Vec::new();
        for result in [Ok(Position(10)), Ok(Position(20)), Err((ErrorCode::NoSuchLog, 0))] {
            spanning::push_result(&mut results, result);
        }
        callers.finish(&Ok(Position(0)), &results);
        assert_eq!(positions(answers), [Some(10), None, Some(12)]);
    }

    /// A queue that has sent the appends "ab", "c" and "de" as one run.
    fn sent_run() -> (AppendQueue<Callers>, Answers) {
        let (callers, request, answers) = merged(&[(0, "ab"), (0, "c"), (0, "de")]);
        let mut queue = AppendQueue::new(SessionConfig { timeout_ms: 1000, window: 4, nonce: 0 });
        queue.push(callers, request);
        queue.next_to_send();
        queue.on_session(Some(SessionId(1)));
        expect_sent(&mut queue, "abcde");
        (queue, answers)
    }

    fn expect_sent(queue: &mut AppendQueue<Callers>, letters: &str) {
        let Some(ToSend::Append { conditions, records, block: sent, .. }) = queue.next_to_send()
        else {
            panic!("no append is sent")
        };
        assert_eq!((conditions.sequence, records as usize), (Sequence(1), letters.len()));
        assert_eq!(sent, block(letters));
    }

    fn answer(queue: &mut AppendQueue<Callers>, reply: AppendReply<'_>) {
        match queue.on_answer(SessionId(1), Sequence(1), reply) {
            Verdict::Done { tag, result } => tag.unwrap().finish(&result.map_err(Into::into), &[]),
            _ => queue.rewind(),
        }
    }

    fn time_out(queue: &mut AppendQueue<Callers>, expect_no_effect: bool) {
        fail_oldest(queue, None, |had_no_effect| {
            assert_eq!(had_no_effect, expect_no_effect);
            AppendError::OutcomeUnknown { why: String::new() }
        });
    }

    fn positions(answers: Answers) -> Vec<Option<u64>> {
        answers.into_iter().map(|mut of| of.try_recv().unwrap().ok().map(|at| at.0)).collect()
    }

    #[test]
    fn run_that_may_have_landed_is_sent_again_unchanged() {
        let (mut queue, answers) = sent_run();
        queue.on_connection_lost();
        time_out(&mut queue, false);
        expect_sent(&mut queue, "abcde");
        answer(&mut queue, AppendReply::Appended { first: Position(10), records: 5 });
        assert_eq!(positions(answers), [None, Some(12), Some(13)]);
    }

    #[test]
    fn refused_run_drops_the_records_of_callers_that_time_out() {
        let (mut queue, answers) = sent_run();
        time_out(&mut queue, false);
        answer(&mut queue, AppendReply::Failed { code: ErrorCode::DiskFull, detail: 0, text: "" });
        time_out(&mut queue, true);
        expect_sent(&mut queue, "de");
        answer(&mut queue, AppendReply::Appended { first: Position(10), records: 2 });
        assert_eq!(positions(answers), [None, None, Some(10)]);
    }

    #[test]
    fn cancelled_records_leave_a_run_only_if_it_cannot_have_landed() {
        let (mut queue, mut answers) = sent_run();
        drop(answers.remove(1));
        answer(&mut queue, AppendReply::Failed { code: ErrorCode::NotLeader, detail: 0, text: "" });
        for expected in ["abde", "abde", ""] {
            queue.retain(Callers::withdraw_cancelled);
            expect_sent(&mut queue, expected);
            queue.on_connection_lost();
            answers.pop();
        }
    }

    #[test]
    fn timeout_fails_the_rest_of_its_chain_and_nothing_else() {
        let (mut backlog, answers) = backlog_of(&[(0, "a"), (0, "b"), (0, "c")]);
        let chain = AppendChain::default();
        [0, 2].into_iter().for_each(|at| backlog[at].chain = Some(chain.clone()));
        let mut queue = AppendQueue::new(SessionConfig { timeout_ms: 1000, window: 4, nonce: 0 });
        while !backlog.is_empty() {
            let (callers, request) = take_run(&mut backlog);
            queue.push(callers, request);
        }
        time_out(&mut queue, true);
        assert!(chain.is_broken() && queue.count() == 1);
        queue.next_to_send();
        queue.on_session(Some(SessionId(1)));
        expect_sent(&mut queue, "b");
        answer(&mut queue, AppendReply::Appended { first: Position(10), records: 1 });
        assert_eq!(positions(answers), [None, Some(10), None]);
    }

    #[test]
    fn run_without_callers_becomes_a_void() {
        let (mut queue, answers) = sent_run();
        queue.on_connection_lost();
        (0..3).for_each(|_| time_out(&mut queue, false));
        expect_sent(&mut queue, "");
        assert_eq!(positions(answers), [None; 3]);
    }
}
