//! The tasks of a library client: appends, reads, tails and a subscriber, through the public calls.
//!
//! Each task reports an operation before and after its call ([`Reports`]). Whether a failed call
//! had an effect is left to the checkers. The entries of a checklist come first. Properties:
//!
//! - Each call returns within its `operation_timeout`, whatever happens to the cluster.
//! - No call is rejected with an unexplained error code ([`is_explained`]).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{LogConfig, LogId, Position};
use loggos_client::{
    AppendError, AppendOptions, AsRecord, Client, ClientError, NewRecord, ReadLevel, ReadOptions,
    RecordBatch,
};
use loggos_node::wire::ErrorCode;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::ClientSetup;
use crate::machines::client::checklist::{Checklist, Demand, POLL_WAIT_MS, log_of_checklist};
use crate::machines::client::{EASE_PAUSE_MAX, fence_at, pick_level};
use crate::parts::history::{BackupPoint, KeyCall, Kind, Outcome, TransactionEvent};
use crate::parts::record::{Record, ValueId};
use crate::parts::time::Time;

/// How far a call may exceed its timeout before it counts as hung.
const GRACE: Duration = Duration::from_millis(50);
/// The pause between attempts to connect, or to create a log.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of records requested per read.
const READ_RECORDS_MAX: u64 = 40;

#[derive(Debug)]
pub(super) enum Report {
    /// An operation begins. Each client numbers its operations consecutively.
    Invoked {
        worker: u32,
        log: LogId,
        kind: Kind,
    },
    Ended {
        operation: usize,
        outcome: Ended,
    },
    /// A read or subscription has reported that the log is trimmed to `first`.
    Trimmed {
        log: LogId,
        first: Position,
    },
    /// A call of a key space has ended.
    Keys(Box<KeyCall>),
    Backup(BackupPoint),
    Transaction(TransactionEvent),
    /// A request of a restore has succeeded.
    Restored,
    /// A scan of a compacted log has given the right keys.
    Replayed,
    /// A description of incorrect behaviour that a task has observed.
    Complaint(String),
}

#[derive(Clone, Debug)]
pub(super) enum Ended {
    Appended(Position),
    TailMoved(Position),
    NoEffect,
    Unknown,
    Read { values: Vec<Record>, tail: Position },
    Tail(Position),
}

/// The checklist of the client.
#[derive(Debug, Default)]
struct Wanted {
    list: Checklist,
    /// The subscriber has received all records below this position.
    followed: Position,
    /// The position that the subscriber must reach: the end of the checklist's first append.
    goal: Option<Position>,
    /// The number of the last checklist whose transaction has been committed and read.
    transacted: usize,
}

impl Wanted {
    fn look_at_follower(&mut self) {
        if self.goal.is_some_and(|goal| goal <= self.followed) {
            self.list.done(Demand::Follow);
        }
    }
}

/// What the tasks of one client share with the simulator.
#[derive(Debug)]
pub(super) struct Reports {
    list: Mutex<(usize, Vec<Report>)>,
    wake: Arc<Notify>,
    pub(super) goes_on: AtomicBool,
    wanted: Mutex<Wanted>,
    next_value: AtomicU64,
    connected: AtomicBool,
}

impl Reports {
    pub(super) fn new(wake: Arc<Notify>) -> Reports {
        Reports {
            list: Mutex::default(),
            wake,
            goes_on: AtomicBool::new(true),
            wanted: Mutex::default(),
            next_value: AtomicU64::new(1),
            connected: AtomicBool::new(false),
        }
    }

    pub(super) fn take(&self) -> Vec<Report> {
        std::mem::take(&mut self.list.lock().expect("one thread").1)
    }

    pub(super) fn push(&self, report: Report) {
        self.list.lock().expect("one thread").1.push(report);
        self.wake.notify_one();
    }

    pub(super) fn invoke(&self, worker: u32, log: LogId, kind: Kind) -> usize {
        let operation = {
            let list = &mut *self.list.lock().expect("one thread");
            list.0 += 1;
            list.0 - 1
        };
        self.push(Report::Invoked { worker, log, kind });
        operation
    }

    /// Reports an operation's outcome, and returns whether it succeeded.
    pub(super) fn end(&self, operation: usize, outcome: Ended) -> bool {
        let succeeded = !matches!(outcome, Ended::NoEffect | Ended::Unknown | Ended::TailMoved(_));
        self.push(Report::Ended { operation, outcome });
        succeeded
    }

    /// Checks the error of a failed call. `level` is set if the call was a read.
    fn check_error(&self, error: &ClientError, level: Option<ReadLevel>) {
        tracing::debug!(%error, ?level, "a call of the library has failed");
        if let ClientError::Server { code, text } = error {
            self.check_code(*code, level, text);
        }
    }

    /// Reports a complaint if the cluster had no reason to return `code`.
    fn check_code(&self, code: ErrorCode, level: Option<ReadLevel>, text: &str) {
        if !is_explained(code, level) {
            let text = format!("a call is refused without a cause: {code:?} ({text})");
            self.push(Report::Complaint(text));
        }
    }

    /// Records that a read of `wanted` failed because the log is trimmed to `first`.
    fn note_trimmed(&self, log: LogId, wanted: Position, first: Position) {
        self.push(if first <= wanted {
            Report::Complaint(format!("record {wanted} is said to be trimmed, up to {first}"))
        } else {
            Report::Trimmed { log, first }
        });
    }

    /// Whether the client was ever connected, and so knows all nodes.
    pub(super) fn has_connected(&self) -> bool {
        self.connected.load(Ordering::Relaxed)
    }

    fn wanted(&self) -> MutexGuard<'_, Wanted> {
        self.wanted.lock().expect("one thread")
    }

    pub(super) fn begin_checklist(&self, appends: usize, must_follow: bool) {
        let mut wanted = self.wanted();
        wanted.list.begin(appends);
        if !must_follow {
            wanted.list.done(Demand::Follow);
        }
        wanted.goal = None;
    }

    /// Whether a checklist has ever begun.
    pub(super) fn has_checklist(&self) -> bool {
        self.wanted().list.number() > 0
    }

    /// The number of the current checklist, unless its transaction is done.
    pub(super) fn lacks_transaction(&self) -> Option<usize> {
        let wanted = self.wanted();
        Some(wanted.list.number()).filter(|number| wanted.transacted < *number)
    }

    pub(super) fn has_transacted(&self, checklist: usize) {
        self.wanted().transacted = checklist;
    }

    pub(super) fn missing(&self) -> Vec<Demand> {
        self.wanted().list.missing().to_vec()
    }

    /// The next entry of the checklist for a worker. The first worker creates the log.
    fn next_demand(&self, worker: u32, rng: &mut Rng) -> Option<Demand> {
        let wanted = self.wanted();
        if worker == 0 && wanted.list.wants(Demand::CreateLog) {
            Some(Demand::CreateLog)
        } else {
            wanted.list.draw(rng)
        }
    }

    fn has_appended(&self, end: Position) {
        let mut wanted = self.wanted();
        if wanted.list.wants(Demand::Follow) {
            wanted.goal.get_or_insert(end);
            wanted.look_at_follower();
        }
    }

    fn has_followed(&self, next: Position) {
        let mut wanted = self.wanted();
        wanted.followed = next;
        wanted.look_at_follower();
    }
}

/// Whether the cluster may reject a call with this code, given that the client respects all limits
/// and its log is never deleted. `level` is set for reads.
fn is_explained(code: ErrorCode, level: Option<ReadLevel>) -> bool {
    match code {
        ErrorCode::BadRequest | ErrorCode::Unsupported | ErrorCode::TooLarge => false,
        // At weaker levels, the read may see a state from before the log was created.
        ErrorCode::NoSuchLog => matches!(level, Some(ReadLevel::Local | ReadLevel::Lease)),
        _ => true,
    }
}

#[derive(Debug)]
struct Log {
    client: Client,
    /// Its number within the group.
    number: LogId,
    tail_seen: AtomicU64,
    /// The latest position that a read has found the log trimmed to.
    first_seen: AtomicU64,
}

/// Tries until a node answers.
pub(super) async fn connect(setup: &mut ClientSetup, reports: &Reports) -> Client {
    let client = loop {
        match setup.connect().await {
            Ok(client) if !setup.awaits_leader || client.cluster_id().is_some() => break client,
            // The cluster is not founded yet, has no leader, or no node replies.
            _ => sleep(RETRY_PAUSE).await,
        }
        // A real client starts at a random target. This one has a fixed id, so without rotation it
        // would keep trying the same dead nodes.
        setup.targets.rotate_left(1);
    };
    reports.connected.store(true, Ordering::Relaxed);
    client
}

/// Creates the log, and returns a client for it.
pub(super) async fn open_log(client: &Client, setup: &ClientSetup) -> Client {
    let log = loop {
        let Some(name) = &setup.log else { break LogId::of_group(setup.group, LogId(0)) };
        match client.create_log(&LogConfig::named(name)).await {
            Ok(log) => break log,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    };
    client.of_log(log)
}

/// Runs the workers on the log of `client`.
pub(super) async fn run(client: Client, setup: ClientSetup, reports: Arc<Reports>) {
    let number = client.log().within_group();
    let (tail_seen, first_seen) = (AtomicU64::new(0), AtomicU64::new(0));
    let log = Arc::new(Log { client, number, tail_seen, first_seen });
    for worker in 0..setup.workers {
        let rng = Rng::new(setup.seed ^ u64::from(worker + 1) << 32);
        let (setup, log, reports) = (setup.clone(), log.clone(), reports.clone());
        tokio::spawn(work(worker, setup, log, reports, rng));
    }
    if setup.follows {
        follow(setup.workers, &setup, &log, &reports).await;
    }
}

/// Runs one worker, which performs one operation at a time.
async fn work(worker: u32, setup: ClientSetup, log: Arc<Log>, reports: Arc<Reports>, mut rng: Rng) {
    let limit = setup.operation_timeout + GRACE;
    loop {
        // Slow down once the checklist is done. If a node allows only one disk read at a time, a
        // busy client would starve the others.
        let is_throttled = reports.wanted().list.is_done();
        let think_max = if is_throttled { EASE_PAUSE_MAX } else { setup.think_max };
        let mut pause = rng.between(Duration::ZERO, think_max);
        if setup.works_in_bursts && setup.workers > 1 {
            let period_ns = think_max.as_nanos() as u64 / 2;
            pause = Duration::from_nanos(period_ns - setup.now().0 % period_ns);
        }
        sleep(pause).await;
        if !reports.goes_on.load(Ordering::Relaxed) {
            continue;
        }
        let wanted = reports.next_demand(worker, &mut rng);
        let demand = wanted.unwrap_or_else(|| match rng.below(4) {
            0 => Demand::Read(pick_level(&mut rng)),
            1 => Demand::Tail,
            _ => Demand::Append,
        });
        let call = async {
            match demand {
                Demand::Read(_) | Demand::LongPoll => {
                    read(worker, demand, &log, &reports, &mut rng).await
                }
                Demand::Tail => tail(worker, &log, &reports, &mut rng).await,
                Demand::CreateLog => create_log(&setup, &log, &reports).await,
                Demand::GroupCommits | Demand::Transaction => unreachable!("other tasks do this"),
                Demand::Append | Demand::Follow => {
                    append(worker, &setup, &log, &reports, &mut rng).await
                }
            }
        };
        match timeout(limit, call).await {
            Ok(true) => reports.wanted().list.done(demand),
            Ok(false) => {}
            Err(_) => {
                let text = format!("{demand:?} did not return within {limit:?}");
                return reports.push(Report::Complaint(text));
            }
        }
    }
}

// Creates the checklist's log. Like the operations below, returns whether it succeeded.

async fn create_log(setup: &ClientSetup, log: &Log, reports: &Reports) -> bool {
    let number = reports.wanted().list.number();
    let name = log_of_checklist(setup.id, number, setup.group, setup.group_count);
    match log.client.create_log(&LogConfig::named(&name)).await {
        Ok(_) | Err(ClientError::Server { code: ErrorCode::LimitReached, .. }) => true,
        Err(error) => {
            reports.check_error(&error, None);
            false
        }
    }
}

async fn append(
    worker: u32,
    setup: &ClientSetup,
    log: &Log,
    reports: &Reports,
    rng: &mut Rng,
) -> bool {
    let records = 1 + rng.below(setup.records_max) as u32;
    let size = 1 + rng.below(setup.record_bytes_max as u64) as usize;
    let number = reports.next_value.fetch_add(u64::from(records), Ordering::Relaxed) as u32;
    let first = ValueId { client: setup.id, number };
    let seen = log.tail_seen.load(Ordering::Relaxed);
    let if_tail = (rng.below(10) == 0).then_some(Position(seen));
    let fence = setup.fenced.then(|| fence_at(setup.now()));
    let (position, moved_to) = (None, None);
    let kind = Kind::Append { first, records, size, if_tail, fence, position, moved_to };
    let value = |index| ValueId { number: first.number + index, ..first };
    let records: Vec<NewRecord> =
        (0..records).map(|index| value(index).sized(size).to_append()).collect();
    let operation = reports.invoke(worker, log.number, kind);
    let options = AppendOptions { if_tail, fence };
    let ended = match log.client.append_if(options, &records).await {
        Ok(appended) => {
            let end = appended.first.plus(u64::from(appended.count));
            log.tail_seen.fetch_max(end.0, Ordering::Relaxed);
            reports.has_appended(end);
            Ended::Appended(appended.first)
        }
        Err(AppendError::TailMoved { tail }) => {
            log.tail_seen.fetch_max(tail.0, Ordering::Relaxed);
            Ended::TailMoved(tail)
        }
        Err(AppendError::Rejected { code, text }) => {
            reports.check_code(code, None, &text);
            Ended::NoEffect
        }
        Err(error) if error.had_no_effect() => Ended::NoEffect,
        Err(_) => Ended::Unknown,
    };
    reports.end(operation, ended)
}

async fn read(worker: u32, demand: Demand, log: &Log, reports: &Reports, rng: &mut Rng) -> bool {
    let seen = log.tail_seen.load(Ordering::Relaxed);
    let wait_ms = rng.below(2) * rng.below(300);
    let (from, level, wait_ms) = match demand {
        Demand::Read(level) if rng.below(3) == 0 => (rng.below(seen + 1), level, wait_ms),
        Demand::Read(level) => (seen.saturating_sub(rng.below(20)), level, wait_ms),
        _ => (seen, ReadLevel::ReadIndex, u64::from(POLL_WAIT_MS)),
    };
    // Only a read that succeeds counts for the checklist, and one of a trimmed record never does.
    let is_wanted = reports.wanted().list.wants(demand);
    let from = if is_wanted { from.max(log.first_seen.load(Ordering::Relaxed)) } else { from };
    let (from, tail, wait) = (Position(from), Position(0), Duration::from_millis(wait_ms));
    let records_max = 1 + rng.below(READ_RECORDS_MAX) as u32;
    let kind = Kind::Read { from, records_max, level, values: Vec::new(), tail };
    let operation = reports.invoke(worker, log.number, kind);
    let options = ReadOptions { level, records_max, wait, ..ReadOptions::default() };
    let ended = match log.client.read(from, options).await {
        Ok(batch) => match values_of(&batch) {
            Some(values) => Ended::Read { values, tail: batch.tail() },
            None => {
                reports.push(Report::Complaint(format!("a foreign record near {from}")));
                return false;
            }
        },
        Err(ClientError::Trimmed { first }) => {
            reports.note_trimmed(log.number, from, first);
            log.first_seen.fetch_max(first.0, Ordering::Relaxed);
            // Others may have appended, and trimmed more than this client has seen.
            log.tail_seen.fetch_max(first.0, Ordering::Relaxed);
            Ended::NoEffect
        }
        Err(error) => {
            reports.check_error(&error, Some(level));
            Ended::NoEffect
        }
    };
    reports.end(operation, ended)
}

async fn tail(worker: u32, log: &Log, reports: &Reports, rng: &mut Rng) -> bool {
    let level = pick_level(rng);
    let operation = reports.invoke(worker, log.number, Kind::Tail { level, tail: Position(0) });
    let ended = match log.client.tail(level).await {
        Ok(tail) => {
            log.tail_seen.fetch_max(tail.0, Ordering::Relaxed);
            Ended::Tail(tail)
        }
        Err(error) => {
            reports.check_error(&error, Some(level));
            Ended::NoEffect
        }
    };
    reports.end(operation, ended)
}

fn values_of(batch: &RecordBatch) -> Option<Vec<Record>> {
    batch.iter().map(|record| Record::read(&record.as_record())).collect()
}

/// Subscribes to the log from its start, and skips over trimmed records.
async fn follow(worker: u32, setup: &ClientSetup, log: &Log, reports: &Reports) {
    let mut follower = log.client.follow(Position(0));
    let mut next = Position(0);
    loop {
        let records = match follower.next_batch().await {
            Ok(records) => records,
            Err(ClientError::Trimmed { first }) => {
                reports.note_trimmed(log.number, next, first);
                next = first;
                reports.has_followed(next);
                follower = log.client.follow(next);
                continue;
            }
            // No node replied within the timeout. The next call resumes at the same position.
            Err(_) => {
                sleep(setup.think_max + RETRY_PAUSE).await;
                continue;
            }
        };
        let first = records[0].position;
        let values = records.iter().map(|record| Record::read(&record.as_record()));
        let values: Option<Vec<Record>> = values.collect();
        let Some(values) = values.filter(|_| first == next) else {
            let text = format!("a follower gets records from {first}, where {next} comes next");
            return reports.push(Report::Complaint(text));
        };
        next = next.plus(values.len() as u64);
        reports.has_followed(next);
        let (level, records_max) = (ReadLevel::Local, values.len() as u32);
        let kind = Kind::Read { from: first, records_max, level, values: Vec::new(), tail: next };
        let operation = reports.invoke(worker, log.number, kind);
        reports.end(operation, Ended::Read { values, tail: next });
    }
}

impl Ended {
    /// Writes the result into the operation of the history.
    pub(super) fn write(self, now: Time, kind: &mut Kind, outcome: &mut Outcome) {
        *outcome = match self {
            Ended::Appended(_) | Ended::Read { .. } | Ended::Tail(_) => Outcome::Ok(now),
            Ended::TailMoved(_) | Ended::NoEffect => Outcome::Failed(now),
            Ended::Unknown => Outcome::Unknown,
        };
        match (self, kind) {
            (Ended::Appended(first), Kind::Append { position, .. }) => *position = Some(first),
            (Ended::TailMoved(to), Kind::Append { moved_to, .. }) => *moved_to = Some(to),
            (Ended::Read { values: read, tail: told }, Kind::Read { values, tail, .. }) => {
                (*values, *tail) = (read, told);
            }
            (Ended::Tail(told), Kind::Tail { tail, .. }) => *tail = told,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_log_needs_a_weak_read() {
        assert!(is_explained(ErrorCode::NoSuchLog, Some(ReadLevel::Local)));
        assert!(!is_explained(ErrorCode::NoSuchLog, Some(ReadLevel::ReadIndex)));
        assert!(!is_explained(ErrorCode::NoSuchLog, None));
        assert!(!is_explained(ErrorCode::BadRequest, Some(ReadLevel::Local)));
        assert!(is_explained(ErrorCode::Unavailable, None));
    }
}
