//! Merges the appends of several callers into a run, and gives each caller its own result.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::oneshot;
use tokio::time::Instant;

use loggos_protocol::Position;

use crate::appends::{AppendQueue, AppendRequest};
use crate::block_headers::BlockHeaders;
use crate::error::{AppendError, ProduceError};
use crate::runs::{AppendShape, Run, RunPlanner};

/// The position of an append's first record, or why it has none.
pub(crate) type AppendResult = Result<Position, ProduceError>;

/// An append that has its place in its client's order. Resolves to the position of its first
/// record. The append proceeds whether or not this future is polled or dropped, unless the
/// client [withdraws cancelled appends](crate::Client::withdraw_cancelled_appends).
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
    pub(crate) reply: oneshot::Sender<AppendResult>,
}

impl Job {
    fn shape(&self) -> AppendShape {
        let AppendRequest { log, if_tail, fence, records, ref block } = self.ask;
        // A producer's batch has a condition of its own. Like an empty append, it joins no run.
        let block = if self.headers.producer.is_some() { &[][..] } else { block };
        AppendShape::new(log, if_tail, fence, block).expecting(records)
    }
}

#[derive(Debug)]
struct Caller {
    records: u32,
    bytes: usize,
    deadline: Instant,
    reply: oneshot::Sender<AppendResult>,
}

/// The callers that wait for one run, in the order of their records. There is at least one.
#[derive(Debug)]
pub(crate) struct Callers {
    run: Run,
    waiting: VecDeque<Caller>,
    /// The records at the front of the run whose callers have timed out.
    abandoned_records: u32,
    abandoned_bytes: usize,
    /// When the run was queued, and its place among the bytes of all queued runs.
    pub(crate) queued: Option<(Instant, Range<u64>)>,
}

impl Callers {
    /// Takes the longest possible run from the front of `backlog`.
    pub(crate) fn take_run(
        backlog: &mut VecDeque<Job>,
        planner: &RunPlanner,
    ) -> Option<(Callers, AppendRequest)> {
        let mut run = planner.begin(backlog.front()?.shape());
        let guard = backlog[0].headers.guard;
        let joins = |job: &&Job| job.headers.guard == guard && run.try_add(job.shape());
        let count = 1 + backlog.iter().skip(1).take_while(joins).count();
        let mut request = backlog[0].ask.clone();
        if count > 1 {
            let mut block = Vec::with_capacity(run.bytes());
            backlog.range(..count).for_each(|job| block.extend_from_slice(&job.ask.block));
            request.block = block.into();
            request.records = backlog.range(..count).map(|job| job.ask.records).sum();
        }
        let caller = |Job { ask, deadline, reply, .. }| Caller {
            records: ask.records,
            bytes: ask.block.len(),
            deadline,
            reply,
        };
        let waiting = backlog.drain(..count).map(caller).collect();
        Some((
            Callers { run, waiting, abandoned_records: 0, abandoned_bytes: 0, queued: None },
            request,
        ))
    }

    pub(crate) fn run(&self) -> &Run {
        &self.run
    }

    /// When the first of them times out.
    pub(crate) fn deadline(&self) -> Instant {
        self.waiting[0].deadline
    }

    /// Returns whether any caller still waits. If so, and the run's `request` may be changed, the
    /// records of the other callers are removed from it.
    pub(crate) fn withdraw_cancelled(&mut self, request: Option<&mut AppendRequest>) -> bool {
        // Another thread may cancel a call at any time, so each one is looked at only once.
        let waits = Vec::from_iter(self.waiting.iter().map(|caller| !caller.reply.is_closed()));
        let is_wanted = waits.contains(&true);
        if let Some(request) = request.filter(|_| is_wanted && waits.contains(&false)) {
            let (mut rest, mut block) = (request.block.slice(self.abandoned_bytes..), Vec::new());
            for (caller, waits) in std::mem::take(&mut self.waiting).into_iter().zip(waits) {
                let records = rest.split_to(caller.bytes);
                if waits {
                    block.extend_from_slice(&records);
                    self.waiting.push_back(caller);
                }
            }
            request.block = block.into();
            request.records = self.waiting.iter().map(|caller| caller.records).sum();
            (self.abandoned_records, self.abandoned_bytes) = (0, 0);
        }
        is_wanted
    }

    /// Gives every caller its part of the run's result.
    pub(crate) fn finish(self, result: &AppendResult) {
        let mut offset = u64::from(self.abandoned_records);
        for caller in self.waiting {
            // The caller may have dropped its call.
            let _ = caller.reply.send(result.clone().map(|first| first.plus(offset)));
            offset += u64::from(caller.records);
        }
    }
}

/// Fails the oldest append in `queue`, while the others in its run keep waiting. `error` is told
/// whether the append certainly had no effect.
pub(crate) fn fail_oldest(
    queue: &mut AppendQueue<Callers>,
    error: impl FnOnce(bool) -> AppendError,
) {
    let Some(callers) = queue.oldest_mut() else { return };
    let caller = callers.waiting.pop_front().expect("a run has a caller");
    let had_no_effect = if callers.waiting.is_empty() {
        queue.give_up_oldest().is_some_and(|(_, had_no_effect)| had_no_effect)
    } else {
        let records = callers.abandoned_records + caller.records;
        let bytes = callers.abandoned_bytes + caller.bytes;
        let is_withdrawn = queue.withdraw_from_oldest(records, bytes);
        let callers = queue.oldest_mut().expect("the others still wait");
        (callers.abandoned_records, callers.abandoned_bytes) =
            if is_withdrawn { (0, 0) } else { (records, bytes) };
        is_withdrawn
    };
    let _ = caller.reply.send(Err(error(had_no_effect).into()));
}

#[cfg(test)]
mod tests {
    use loggos_protocol::{
        ErrorCode, Limits, LogId, Sequence, SessionConfig, SessionId, push_record,
    };

    use super::*;
    use crate::appends::{AppendReply, ToSend, Verdict};

    type Answers = Vec<oneshot::Receiver<AppendResult>>;

    /// A record for each letter.
    fn block(letters: &str) -> Vec<u8> {
        let mut block = Vec::new();
        letters.bytes().for_each(|letter| push_record(&mut block, &[letter]));
        block
    }

    /// A queue that has sent the appends "ab", "c" and "de" as one run.
    fn sent_run() -> (AppendQueue<Callers>, Answers) {
        let job = |letters: &str| {
            let (reply, answer) = oneshot::channel();
            let (records, block) = (letters.len() as u32, block(letters).into());
            let ask = AppendRequest { log: LogId(0), if_tail: None, fence: None, records, block };
            (Job { ask, headers: BlockHeaders::NONE, deadline: Instant::now(), reply }, answer)
        };
        let (mut backlog, answers) = ["ab", "c", "de"].into_iter().map(job).unzip();
        let mut planner = RunPlanner::default();
        planner.set_limits(&Limits::default());
        let mut queue = AppendQueue::new(SessionConfig { timeout_ms: 1000, window: 4, nonce: 0 });
        let (callers, request) = Callers::take_run(&mut backlog, &planner).unwrap();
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
            Verdict::Done { tag, result } => tag.unwrap().finish(&result.map_err(Into::into)),
            _ => queue.rewind(),
        }
    }

    fn time_out(queue: &mut AppendQueue<Callers>, expect_no_effect: bool) {
        fail_oldest(queue, |had_no_effect| {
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
    fn run_without_callers_becomes_a_void() {
        let (mut queue, answers) = sent_run();
        queue.on_connection_lost();
        (0..3).for_each(|_| time_out(&mut queue, false));
        expect_sent(&mut queue, "");
        assert_eq!(positions(answers), [None; 3]);
    }
}
