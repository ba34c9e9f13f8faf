//! A worker: one thread with a runtime of its own (`stream`) that drives several connections.
//!
//! Started by `bench`. The generator shares its processors with the cluster when that is embedded,
//! so an append costs it no allocation, no timer and no system call of its own: one read returns
//! many responses, the operations that replace them are encoded into one buffer, and one write
//! sends them while the next buffer grows. The clock is read once per batch of responses. One timer
//! (a timerfd, exact to microseconds) paces an open loop and does the housekeeping.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::task::{Poll, Waker};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_base::{GroupId, LogId};
use loggos_protocol::{ClusterId, IoBackend};
use loggos_security::Credentials;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use super::clock::{NANOS_PER_S, Nanos, cpu_time};
use super::connect::{ConnectError, Session, connect_to_leader, connect_to_read};
use super::history::Recorder;
use super::link::{Link, LinkError, Shared, group_of};
use super::schedule::PACE_NS;
use super::stats::{Phases, Snapshot};
use super::stream::{Stream, run_on};
use super::workload::Workload;

/// The buffer size for socket reads.
const READ_BYTES: usize = 256 * 1024;
/// The initial capacity of an output buffer.
const OUTPUT_BYTES: usize = 64 * 1024;
/// How often timeouts, snapshots and the end of the run are looked at.
const HOUSEKEEPING_NS: u64 = 20_000_000;
/// The least time between two wakes of the pacer, so that a load that is behind does not spin.
/// Turns of the schedule are further apart than this.
const WAKE_NS_MIN: u64 = PACE_NS / 5;
/// How long a run waits for a leader before it starts.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the answers to the last operations are awaited.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts to find a leader.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct WorkerPlan {
    /// The worker's number, which is unique across the whole load.
    pub worker: u32,
    /// An exclusive upper bound on worker numbers.
    pub worker_count: u32,
    /// The workload's connections that this worker drives.
    pub connections: Range<usize>,
    /// The workload of all workers together.
    pub workload: Workload,
    pub logs: Arc<[LogId]>,
    /// Where nodes of the cluster can be reached.
    pub addresses: Vec<String>,
    pub credentials: Credentials,
    pub io: IoBackend,
    /// Records the worker's operations, if a history was requested.
    pub recorder: Option<Recorder>,
    /// Reports once that the worker is connected, or why it failed.
    pub ready: SyncSender<Result<(), StartError>>,
    /// Receives the run's timing. The sender is dropped if the run is cancelled.
    pub phases: watch::Receiver<Option<Phases>>,
    /// The channel for the worker's per-second statistics.
    pub intervals: SyncSender<WorkerInterval>,
    /// Ends the run early.
    pub stop: Arc<AtomicBool>,
}

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("no leader found within {seconds} s: {0}", seconds = START_TIMEOUT.as_secs())]
    Connect(#[from] ConnectError),
    #[error("cannot start the load generator's runtime: {0}; see `loggos doctor`")]
    Runtime(#[from] std::io::Error),
}

/// What a worker has counted in one interval.
#[derive(Debug)]
pub(crate) struct WorkerInterval {
    /// When the interval ended ([`Phases::interval_end`]).
    pub end: Nanos,
    pub snapshot: Snapshot,
}

#[derive(Debug, Default)]
pub(crate) struct WorkerResult {
    /// What was counted since the last interval.
    pub snapshot: Snapshot,
    /// Operations of an open loop that were due in the measured phase and never sent. They count
    /// as failed already.
    pub unsent: u64,
    /// The first error that a node answered with or a connection ended with.
    pub first_error: Option<String>,
    /// CPU time of its thread.
    pub cpu: Duration,
}

/// How many workers drive `connections` connections on `cpus` processors.
pub(crate) fn worker_count(connections: usize, cpus: usize) -> usize {
    // With at most two cores, use one worker and leave the rest to the cluster.
    if cpus <= 2 { 1 } else { connections.min(cpus) }
}

/// The connections of worker `worker` of `worker_count`: even shares, in order.
pub(crate) fn share(connections: usize, worker: usize, worker_count: usize) -> Range<usize> {
    let at = |worker: usize| connections * worker / worker_count;
    at(worker)..at(worker + 1)
}

/// Starts a worker's thread.
///
/// # Errors
/// When the thread cannot be made.
pub(crate) fn spawn(plan: WorkerPlan) -> std::io::Result<JoinHandle<WorkerResult>> {
    std::thread::Builder::new()
        .name(format!("loadgen-{}", plan.worker))
        .spawn(move || run_thread(plan))
}

fn run_thread(plan: WorkerPlan) -> WorkerResult {
    let ready = plan.ready.clone();
    run_on(plan.io, run(plan)).unwrap_or_else(|error| {
        report_start(&ready, Err(error.into()));
        WorkerResult::default()
    })
}

fn report_start(ready: &SyncSender<Result<(), StartError>>, result: Result<(), StartError>) {
    if ready.send(result).is_err() {
        tracing::debug!("nobody waits for this worker any more");
    }
}

async fn run(mut plan: WorkerPlan) -> WorkerResult {
    let started = start(&plan).await;
    let (timer, sessions) = match started {
        Ok(started) => started,
        Err(error) => {
            report_start(&plan.ready, Err(error));
            return WorkerResult::default();
        }
    };
    report_start(&plan.ready, Ok(()));
    let phases = match plan.phases.wait_for(Option::is_some).await {
        Ok(phases) => phases.expect("waited for"),
        // Another worker could not start: there is no run.
        Err(_) => return WorkerResult::default(),
    };
    let worker = Rc::new(Worker::new(plan, phases, timer));
    let tasks: Vec<_> = sessions
        .into_iter()
        .enumerate()
        .map(|(index, session)| tokio::task::spawn_local(Rc::clone(&worker).drive(index, session)))
        .collect();
    worker.tick().await;
    for task in tasks {
        task.await.expect("a connection's task does not panic");
    }
    worker.result()
}

type Timer = AsyncFd<OwnedFd>;

/// Makes the timer and connects every connection to the leader.
async fn start(plan: &WorkerPlan) -> Result<(Timer, Vec<Session>), StartError> {
    let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
    let timer = timerfd_create(TimerfdClockId::Monotonic, flags).map_err(std::io::Error::from)?;
    // Deprecated for types whose descriptor may change or close under it, which an OwnedFd's
    // does not; the replacement is unsafe to call.
    #[allow(deprecated)]
    let timer = AsyncFd::new(timer)?;
    let mut sessions = Vec::with_capacity(plan.connections.len());
    let give_up = Nanos::now().plus(START_TIMEOUT.as_nanos() as u64);
    let mut turn = 0;
    while sessions.len() < plan.connections.len() {
        let reader = plan.workload.reader(plan.connections.start + sessions.len());
        let reader = reader.map(|reader| reader + turn);
        let group = group_of(&plan.logs, plan.connections.start + sessions.len());
        match find_node(plan, plan.addresses.clone(), group, reader).await {
            Ok(session) => {
                sessions.push(session);
                turn = 0;
            }
            Err(error) if Nanos::now() >= give_up || plan.stop.load(Ordering::Relaxed) => {
                return Err(error.into());
            }
            Err(_) => {
                turn += 1;
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
    }
    Ok((timer, sessions))
}

/// Connects on a blocking thread: to the leader, or round-robin for a read-only connection.
async fn find_node(
    plan: &WorkerPlan,
    addresses: Vec<String>,
    group: GroupId,
    reader: Option<usize>,
) -> Result<Session, ConnectError> {
    let (credentials, inflight) = (plan.credentials.clone(), plan.workload.inflight);
    let find = move || match reader {
        None => connect_to_leader(&addresses, &credentials, group, inflight),
        Some(turn) => {
            connect_to_read(&addresses[turn % addresses.len()], &credentials, group, inflight)
        }
    };
    tokio::task::spawn_blocking(find).await.expect("connecting does not panic")
}

/// An event that wakes a connection's task.
enum Event {
    Read(std::io::Result<usize>, Vec<u8>),
    Written(std::io::Result<()>, Vec<u8>),
    Woken,
}

/// Why a connection's task lets go of its socket.
enum Leave {
    /// The run is over, or the node does not lead and has answered everything.
    Done,
    /// The connection is lost, for this reason.
    Lost(String),
}

/// A worker's state for one connection.
struct ConnectionSlot {
    group: GroupId,
    link: RefCell<Link>,
    waker: RefCell<Option<Waker>>,
    woken: Cell<bool>,
    /// When the task found the run to be over. Operations that were due later have not failed.
    over_at: Cell<Option<Nanos>>,
    ended: Cell<bool>,
    /// For a read-only connection, its round-robin index into the nodes' addresses.
    reader: Cell<Option<usize>>,
}

impl ConnectionSlot {
    fn wake(&self) {
        self.woken.set(true);
        if let Some(waker) = self.waker.borrow().as_ref() {
            waker.wake_by_ref();
        }
    }
}

struct Worker {
    plan: WorkerPlan,
    phases: Phases,
    give_up: Nanos,
    shared: RefCell<Shared>,
    slots: Vec<ConnectionSlot>,
    timer: Timer,
    /// The timer's current deadline.
    armed: Cell<Nanos>,
    last_pace: Cell<Nanos>,
    interval_end: Cell<Option<Nanos>>,
    addresses: RefCell<Vec<String>>,
    unsent: Cell<u64>,
}

impl Worker {
    fn new(mut plan: WorkerPlan, phases: Phases, timer: Timer) -> Worker {
        let mut shared = Shared::new(
            &plan.workload,
            plan.worker,
            plan.worker_count,
            Arc::clone(&plan.logs),
            plan.recorder.take(),
        );
        let mut slot = |index| ConnectionSlot {
            group: group_of(&plan.logs, index),
            link: RefCell::new(Link::new(&plan.workload, phases, index, &mut shared)),
            waker: RefCell::new(None),
            woken: Cell::new(false),
            over_at: Cell::new(None),
            ended: Cell::new(false),
            reader: Cell::new(plan.workload.reader(index)),
        };
        Worker {
            slots: plan.connections.clone().map(&mut slot).collect(),
            shared: RefCell::new(shared),
            give_up: phases.measure_end.plus(DRAIN_TIMEOUT.as_nanos() as u64),
            timer,
            armed: Cell::new(Nanos(u64::MAX)),
            last_pace: Cell::new(Nanos(0)),
            interval_end: Cell::new(phases.interval_end(phases.start)),
            addresses: RefCell::new(plan.addresses.clone()),
            unsent: Cell::new(0),
            phases,
            plan,
        }
    }

    /// Whether connection `slot` has nothing left to do, or no time left to do it.
    fn is_over(&self, slot: &ConnectionSlot, now: Nanos) -> bool {
        let stopped = self.plan.stop.load(Ordering::Relaxed);
        stopped || now >= self.give_up || slot.link.borrow().is_finished(now)
    }

    /// Drives one connection, reconnecting as needed until the run is over.
    async fn drive(self: Rc<Self>, index: usize, first: Session) {
        let slot = &self.slots[index];
        let cluster = first.welcome.standing.cluster;
        let (mut last, mut session) = (String::new(), Some(first));
        loop {
            let next = match session.take() {
                Some(session) => Some(session),
                None => self.reconnect(slot, cluster, &last).await,
            };
            let Some(next) = next else { break };
            last.clone_from(&next.address);
            if slot.reader.get().is_none() {
                self.learn_addresses(&next);
            }
            slot.link.borrow_mut().connected(next.connection);
            let leave = match Stream::new(self.plan.io, next.stream, next.cipher) {
                Ok(stream) => self.pump_to_end(slot, &stream).await,
                Err(error) => Leave::Lost(error.to_string()),
            };
            let now = Nanos::now();
            let mut shared = self.shared.borrow_mut();
            slot.link.borrow_mut().disconnected(now, &mut shared);
            if let Leave::Lost(why) = leave {
                tracing::info!(why, "a connection is lost");
                shared.first_error.get_or_insert(why);
            }
            drop(shared);
            if self.is_over(slot, now) {
                break;
            }
        }
        let over_at = slot.over_at.get().unwrap_or_else(Nanos::now);
        let unsent = slot.link.borrow_mut().finish(over_at, &mut self.shared.borrow_mut());
        self.unsent.set(self.unsent.get() + unsent);
        slot.ended.set(true);
        self.arm(Nanos::now());
    }

    async fn pump_to_end(&self, slot: &ConnectionSlot, stream: &Stream) -> Leave {
        let leave = self.pump(slot, stream).await;
        // End the pending read, which keeps the socket and a buffer alive on io_uring.
        if let Err(error) = stream.shutdown() {
            tracing::debug!(%error, "the connection was closed already");
        }
        leave
    }

    async fn reconnect(
        &self,
        slot: &ConnectionSlot,
        cluster: Option<ClusterId>,
        last: &str,
    ) -> Option<Session> {
        loop {
            if self.is_over(slot, Nanos::now()) {
                return None;
            }
            let reader = slot.reader.get().map(|turn| turn + 1);
            slot.reader.set(reader);
            let addresses = match reader {
                None => {
                    // The group's former leader knows its successor. Other nodes may have to relay.
                    let mut known = self.addresses.borrow().clone();
                    known.sort_by_key(|address| address != last);
                    known
                }
                Some(_) => self.plan.addresses.clone(),
            };
            match find_node(&self.plan, addresses, slot.group, reader).await {
                Ok(session) if cluster.is_none() || session.welcome.standing.cluster == cluster => {
                    return Some(session);
                }
                // Another cluster has taken the address, and must not get this load.
                Ok(_) => tracing::debug!("another cluster answers"),
                Err(error) => tracing::debug!(%error, "no leader yet"),
            }
            tokio::time::sleep(RECONNECT_PAUSE).await;
        }
    }

    /// Merges the members' advertised addresses with the configured ones, with the leader first.
    fn learn_addresses(&self, session: &Session) {
        if session.is_relayed {
            // Behind a relay, advertised addresses may be unreachable or lead to another cluster.
            return;
        }
        let leader = session.welcome.node;
        let (first, rest): (Vec<_>, Vec<_>) =
            session.welcome.members.iter().partition(|(node, _)| *node == leader);
        let known = first.into_iter().chain(rest).map(|(_, address)| address.clone());
        let mut addresses: Vec<String> = known.collect();
        for given in &self.plan.addresses {
            if !addresses.contains(given) {
                addresses.push(given.clone());
            }
        }
        *self.addresses.borrow_mut() = addresses;
    }

    /// Moves bytes between the link and the socket until the link is done or the connection fails.
    async fn pump(&self, slot: &ConnectionSlot, stream: &Stream) -> Leave {
        let mut spare = Some(Vec::with_capacity(OUTPUT_BYTES));
        let mut read = pin!(stream.read(Vec::with_capacity(READ_BYTES)));
        let mut write = pin!(None);
        if let Err(error) = self.fill(slot, Nanos::now()) {
            return Leave::Lost(error.to_string());
        }
        loop {
            if slot.link.borrow().has_output()
                && let Some(buffer) = spare.take()
            {
                let output = slot.link.borrow_mut().take_output(buffer);
                write.set(Some(stream.write_all(output)));
            }
            let event = poll_fn(|cx| {
                if let Some(write) = write.as_mut().as_pin_mut()
                    && let Poll::Ready((result, buffer)) = write.poll(cx)
                {
                    return Poll::Ready(Event::Written(result, buffer));
                }
                if let Poll::Ready((result, buffer)) = read.as_mut().poll(cx) {
                    return Poll::Ready(Event::Read(result, buffer));
                }
                if slot.woken.replace(false) {
                    return Poll::Ready(Event::Woken);
                }
                let mut waker = slot.waker.borrow_mut();
                if !waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
                    *waker = Some(cx.waker().clone());
                }
                Poll::Pending
            })
            .await;
            let now = Nanos::now();
            let handled = match event {
                Event::Written(Ok(()), buffer) => {
                    write.set(None);
                    spare = Some(buffer);
                    self.fill(slot, now)
                }
                Event::Read(Ok(0), _) => {
                    return Leave::Lost("the node has closed the connection".to_owned());
                }
                Event::Read(Ok(_), mut buffer) => {
                    let handled = match stream.decrypt(&mut buffer) {
                        Ok(()) => self.receive(slot, &buffer, now),
                        Err(error) => return Leave::Lost(error.to_string()),
                    };
                    read.set(stream.read(buffer));
                    handled
                }
                Event::Written(Err(error), _) | Event::Read(Err(error), _) => {
                    return Leave::Lost(error.to_string());
                }
                Event::Woken => {
                    let ticked = slot.link.borrow_mut().tick(now);
                    ticked.and_then(|()| self.fill(slot, now))
                }
            };
            if let Err(error) = handled {
                return Leave::Lost(error.to_string());
            }
            slot.over_at.set(self.is_over(slot, now).then_some(now));
            if slot.link.borrow().is_done_here(now) || slot.over_at.get().is_some() {
                return Leave::Done;
            }
        }
    }

    fn receive(&self, slot: &ConnectionSlot, bytes: &[u8], now: Nanos) -> Result<(), LinkError> {
        slot.link.borrow_mut().receive(bytes, now, &mut self.shared.borrow_mut())?;
        self.fill(slot, now)
    }

    fn fill(&self, slot: &ConnectionSlot, now: Nanos) -> Result<(), LinkError> {
        let mut link = slot.link.borrow_mut();
        link.fill(now, &mut self.shared.borrow_mut())?;
        // The timer may have been set while this link could not send, so move it up if needed.
        if let Some(due) = link.next_wake() {
            let due = due.max(self.last_pace.get().plus(WAKE_NS_MIN));
            if due < self.armed.get() {
                self.arm(due);
            }
        }
        Ok(())
    }

    fn arm(&self, at: Nanos) {
        self.armed.set(at);
        // A time of zero would disarm it.
        let at = at.0.max(1);
        let it_value =
            Timespec { tv_sec: (at / NANOS_PER_S) as i64, tv_nsec: (at % NANOS_PER_S) as i64 };
        let it_interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        let value = Itimerspec { it_interval, it_value };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::ABSTIME, &value)
            .expect("a timer of our own takes any time");
    }

    /// The pacer and housekeeper: runs until every connection has ended.
    async fn tick(&self) {
        let mut housekeeping = self.phases.start;
        while self.slots.iter().any(|slot| !slot.ended.get()) {
            let paced = self.slots.iter().filter_map(|slot| slot.link.borrow().next_wake()).min();
            let paced = paced.map(|due| due.max(self.last_pace.get().plus(WAKE_NS_MIN)));
            self.arm(paced.map_or(housekeeping, |paced| paced.min(housekeeping)));
            self.wait_for_timer().await;
            let now = Nanos::now();
            self.last_pace.set(now);
            if now >= housekeeping {
                housekeeping = now.plus(HOUSEKEEPING_NS);
                self.send_interval(now);
                self.slots.iter().for_each(ConnectionSlot::wake);
            } else {
                let due = |slot: &&ConnectionSlot| {
                    slot.link.borrow().next_wake().is_some_and(|d| d <= now)
                };
                self.slots.iter().filter(due).for_each(ConnectionSlot::wake);
            }
            // Let the woken tasks send before computing the next deadline.
            tokio::task::yield_now().await;
        }
        // Report the last interval, in case all connections ended before the next housekeeping.
        self.send_interval(Nanos::now());
    }

    async fn wait_for_timer(&self) {
        let mut expirations = [0; 8];
        loop {
            let mut guard = self.timer.readable().await.expect("the runtime outlives its tasks");
            let read = rustix::io::read(self.timer.get_ref(), &mut expirations);
            guard.clear_ready();
            // The read fails if the timer was rearmed after the wakeup. Keep waiting then.
            if read.is_ok() {
                return;
            }
        }
    }

    /// Sends an interval's counts to the bench when it has ended.
    fn send_interval(&self, now: Nanos) {
        let Some(end) = self.interval_end.get().filter(|end| *end <= now) else { return };
        self.interval_end.set(self.phases.interval_end(now));
        let interval = WorkerInterval { end, snapshot: self.take_snapshot() };
        if self.plan.intervals.send(interval).is_err() {
            // The collector is gone, so stop the run.
            self.plan.stop.store(true, Ordering::Relaxed);
        }
    }

    fn take_snapshot(&self) -> Snapshot {
        let mut shared = self.shared.borrow_mut();
        let lag = shared.lag.take();
        Snapshot { appends: shared.appends.take(), reads: shared.reads.take(), lag }
    }

    fn result(&self) -> WorkerResult {
        // The history writer finishes only after every recorder is dropped.
        drop(self.shared.borrow_mut().recorder.take());
        WorkerResult {
            snapshot: self.take_snapshot(),
            unsent: self.unsent.get(),
            first_error: self.shared.borrow_mut().first_error.take(),
            cpu: cpu_time(ClockId::ThreadCPUTime),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_even_and_whole() {
        for (connections, workers) in [(4, 1), (5, 2), (7, 3), (8, 8)] {
            let shares: Vec<_> = (0..workers).map(|w| share(connections, w, workers)).collect();
            assert!(shares.array_windows().all(|[a, b]| a.end == b.start));
            assert_eq!((shares[0].start, shares[workers - 1].end), (0, connections));
            assert!(shares.iter().all(|share| !share.is_empty()));
        }
        assert_eq!(worker_count(64, 2), 1);
        assert_eq!(worker_count(4, 16), 4);
        assert_eq!(worker_count(64, 16), 16);
    }
}
