//! The subscribers of a run (`bench --follow N`), which measure how long an append takes to reach
//! every reader.
//!
//! Started by `bench` before the load. One thread drives all subscribers, each with its own
//! connection, spread round-robin over the nodes. A subscriber starts at the log's initial tail and
//! receives every record exactly once. If its connection is lost, it resumes on the next node. The
//! records carry the time at which their append was started ([`Workload::stamp_at`]), in an open
//! loop the intended one, so that delivery latency is comparable to append latency. Nothing here
//! allocates per record.

use std::io;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_base::records::Records;
use loggos_base::{LogId, Position};
use loggos_client::{ClientConnection, Incoming, ReadLevel, Response};
use loggos_protocol::RequestId;
use loggos_security::Credentials;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::clock::Nanos;
use super::connect::{Cipher, ConnectError, connect_to_read};
use super::histogram::Latencies;
use super::link::LinkError;
use super::report::FollowReport;
use super::stats::Phases;
use super::worker::DRAIN_TIMEOUT;
use super::workload::{STAMP_BYTES, Workload};

/// The flow-control window: how many bytes a node may push ahead of a subscriber.
const CREDIT_BYTES: u32 = 1 << 20;
/// The buffer size for socket reads.
const READ_BYTES: usize = 16 * 1024;
/// The pause between connection attempts.
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
/// How long a subscriber may take to connect before the load starts.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// A subscriber has at most two requests in flight: the subscription and a tail query.
const INFLIGHT: usize = 2;

/// The inputs of the subscriber thread.
#[derive(Debug)]
pub struct FollowPlan {
    /// The workload, which sets the number of subscribers and the record layout.
    pub workload: Workload,
    /// The workload's logs, assigned to subscribers round-robin.
    pub logs: Arc<[LogId]>,
    /// The nodes' addresses, assigned to subscribers round-robin.
    pub addresses: Vec<String>,
    pub credentials: Credentials,
    /// Reports once that all subscribers are connected, or why they failed.
    pub ready: SyncSender<Result<(), FollowError>>,
    /// Receives the run's timing. The sender is dropped if the run is cancelled.
    pub phases: watch::Receiver<Option<Phases>>,
    /// Receives each log's final tail after the load. The sender is dropped if the run fails.
    pub ends: watch::Receiver<Option<Arc<[Position]>>>,
}

#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    #[error("a subscriber found no node in {seconds} s: {0}", seconds = START_TIMEOUT.as_secs())]
    Connect(String),
    #[error("cannot start the subscribers' event loop: {0}")]
    Runtime(#[from] io::Error),
}

/// The combined statistics of all subscribers.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Deliveries of records whose append started in the measured phase.
    records: u64,
    latencies: Latencies,
    /// Bytes of records that came within the measured phase.
    bytes_in_window: u64,
}

impl Tally {
    fn add(&mut self, block: &[u8], at: usize, phases: &Phases, now: Nanos) {
        let records = Records::new(block).flatten().filter_map(|record| record.parts().ok());
        for record in records.map(|record| record.body) {
            let stamp = record.get(at..at + STAMP_BYTES).and_then(|stamp| stamp.try_into().ok());
            // Records from other writers carry no timestamp from this run.
            let started = stamp.map(|stamp| Nanos(u64::from_le_bytes(stamp)));
            self.add_record(started, record.len(), phases, now);
        }
    }

    /// Counts a delivered record whose append began at `started`.
    pub(super) fn add_record(
        &mut self,
        started: Option<Nanos>,
        bytes: usize,
        phases: &Phases,
        now: Nanos,
    ) {
        if phases.measures(now) {
            self.bytes_in_window += bytes as u64;
        }
        if let Some(started) = started.filter(|started| phases.measures(*started)) {
            self.records += 1;
            self.latencies.record(now.since(started));
        }
    }
}

/// Starts the subscriber thread.
///
/// # Errors
/// When the thread cannot be made.
pub fn spawn(plan: FollowPlan) -> io::Result<JoinHandle<FollowReport>> {
    std::thread::Builder::new().name("followers".to_owned()).spawn(move || run_thread(plan))
}

fn run_thread(plan: FollowPlan) -> FollowReport {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(run(plan)),
        Err(error) => {
            report_start(&plan.ready, Err(error.into()));
            FollowReport::default()
        }
    }
}

fn report_start(ready: &SyncSender<Result<(), FollowError>>, result: Result<(), FollowError>) {
    if ready.send(result).is_err() {
        tracing::debug!("nobody waits for the followers any more");
    }
}

async fn run(mut plan: FollowPlan) -> FollowReport {
    let at = plan.workload.stamp_at().expect("a load with followers has stamps");
    let tally = Arc::new(Mutex::new(Tally::default()));
    let mut followers = Vec::with_capacity(plan.workload.follow);
    for index in 0..plan.workload.follow {
        let mut follower = Follower {
            log_index: index % plan.logs.len(),
            log: plan.logs[index % plan.logs.len()],
            addresses: plan.addresses.clone(),
            credentials: plan.credentials.clone(),
            address_next: index % plan.addresses.len(),
            next: None,
            stamp_at: at,
            tally: Arc::clone(&tally),
        };
        match timeout(START_TIMEOUT, follower.connect()).await {
            Ok(stream) => followers.push((follower, stream)),
            Err(_) => {
                let why = format!("{} do not answer", plan.addresses.join(", "));
                report_start(&plan.ready, Err(FollowError::Connect(why)));
                return FollowReport::default();
            }
        }
    }
    report_start(&plan.ready, Ok(()));
    let phases = match plan.phases.wait_for(Option::is_some).await {
        Ok(phases) => phases.expect("waited for"),
        // The load could not start: there is no run.
        Err(_) => return FollowReport::default(),
    };
    let mut tasks = JoinSet::new();
    for (follower, stream) in followers {
        tasks.spawn(follower.follow(stream, phases, plan.ends.clone()));
    }
    if plan.ends.wait_for(Option::is_some).await.is_err() {
        return FollowReport::default();
    }
    let mut late = 0;
    let drained = timeout(DRAIN_TIMEOUT, async { while tasks.join_next().await.is_some() {} });
    if drained.await.is_err() {
        late = tasks.len();
        tracing::warn!(late, "some subscribers did not receive all records in time");
    }
    tasks.shutdown().await;
    let tally = tally.lock().expect("no follower panics with it");
    report(&plan.workload, &tally, late)
}

pub(super) fn report(workload: &Workload, tally: &Tally, late: usize) -> FollowReport {
    let latencies = tally.latencies.report();
    FollowReport {
        followers: workload.follow,
        records: tally.records,
        latency_us_p50: latencies.p50,
        latency_us_p99: latencies.p99,
        latency_us_p999: latencies.p999,
        latency_us_max: latencies.max,
        bytes_per_s: tally.bytes_in_window as f64 / workload.duration.as_secs_f64(),
        late,
    }
}

struct Follower {
    log_index: usize,
    log: LogId,
    addresses: Vec<String>,
    credentials: Credentials,
    address_next: usize,
    /// The next position to receive, or `None` until the initial tail is known.
    next: Option<Position>,
    stamp_at: usize,
    tally: Arc<Mutex<Tally>>,
}

/// A connection on which a node pushes records.
struct Stream {
    socket: TcpStream,
    cipher: Cipher,
    connection: ClientConnection<u32>,
    request: RequestId,
    /// Bytes consumed but not yet returned to the node as credit.
    owed_bytes: u32,
    spare: Vec<u8>,
}

/// Why a subscriber abandons its connection.
#[derive(Debug, thiserror::Error)]
enum Lost {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] LinkError),
    #[error("the node ended the subscription: {0}")]
    Ended(String),
}

impl Stream {
    async fn send(&mut self) -> io::Result<()> {
        let spare = std::mem::take(&mut self.spare);
        let mut output = self.connection.take_output(spare);
        self.cipher.encrypt(&mut output);
        let sent = self.socket.write_all(&output).await;
        self.spare = output;
        sent
    }

    /// Returns credit to the node once a quarter of the window has been consumed.
    async fn give_credit(&mut self) -> io::Result<()> {
        if self.owed_bytes < CREDIT_BYTES / 4 {
            return Ok(());
        }
        self.connection.credit(self.request, self.owed_bytes);
        self.owed_bytes = 0;
        self.send().await
    }

    /// Reads once; an end of the stream is an error.
    async fn read(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        buffer.clear();
        match self.socket.read_buf(buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => self.cipher.decrypt(buffer),
        }
    }
}

impl Follower {
    /// Tries the nodes in turn until one accepts the subscription.
    async fn connect(&mut self) -> Stream {
        loop {
            let address = self.addresses[self.address_next].clone();
            self.address_next = (self.address_next + 1) % self.addresses.len();
            match self.open(address).await {
                Ok(stream) => return stream,
                Err(error) => {
                    tracing::debug!(%error, "no node for a follower yet");
                    sleep(RECONNECT_PAUSE).await;
                }
            }
        }
    }

    async fn open(&mut self, address: String) -> Result<Stream, Lost> {
        let (credentials, group) = (self.credentials.clone(), self.log.group());
        let session = tokio::task::spawn_blocking(move || {
            connect_to_read(&address, &credentials, group, INFLIGHT)
        })
        .await
        .expect("connecting does not panic")?;
        session.stream.set_nonblocking(true)?;
        let socket = TcpStream::from_std(session.stream)?;
        let (cipher, connection) = (session.cipher, session.connection);
        let (request, owed_bytes, spare) = (RequestId(0), 0, Vec::new());
        let mut stream = Stream { socket, cipher, connection, request, owed_bytes, spare };
        let next = match self.next {
            Some(next) => next,
            None => ask_tail(&mut stream, self.log).await?,
        };
        let followed = stream.connection.follow(0, self.log, next, CREDIT_BYTES);
        stream.request = followed.map_err(|(_, error)| LinkError::from(error))?;
        stream.send().await?;
        self.next = Some(next);
        Ok(stream)
    }

    /// Receives records up to the log's final tail, switching nodes after a failure.
    async fn follow(
        mut self,
        mut stream: Stream,
        phases: Phases,
        mut ends: watch::Receiver<Option<Arc<[Position]>>>,
    ) {
        let mut buffer = Vec::with_capacity(READ_BYTES);
        let mut end = None;
        while end.is_none_or(|end| self.next.is_none_or(|next| next < end)) {
            // Sending credit is not cancel safe, so it stays outside the `select!`.
            let given = stream.give_credit().await.map_err(Lost::from);
            let moved = tokio::select! {
                moved = self.pump(&mut stream, &mut buffer, &phases) => moved,
                told = ends.wait_for(Option::is_some), if end.is_none() => {
                    let Ok(all) = told else { return };
                    end = all.as_ref().map(|all| all[self.log_index]);
                    continue;
                }
            };
            if let Err(error) = given.and(moved) {
                tracing::info!(%error, "a subscriber is reconnecting to another node");
                stream = self.connect().await;
            }
        }
    }

    /// Reads from the socket once and counts the records. This is cancel safe.
    async fn pump(
        &mut self,
        stream: &mut Stream,
        buffer: &mut Vec<u8>,
        phases: &Phases,
    ) -> Result<(), Lost> {
        stream.read(buffer).await?;
        let now = Nanos::now();
        let mut ended = None;
        let mut tally = self.tally.lock().expect("no follower panics with it");
        let (next, owed, at) = (&mut self.next, &mut stream.owed_bytes, self.stamp_at);
        let received = stream.connection.receive(buffer, |incoming| match incoming {
            Incoming::Pushed {
                response: Response::Records { first, records, block, .. }, ..
            } => {
                if ended.is_none() && Some(first) != *next {
                    ended = Some(format!("received records from {first}, but expected {next:?}"));
                }
                if ended.is_none() {
                    *next = Some(first.plus(u64::from(records)));
                    *owed += block.len() as u32;
                    tally.add(block, at, phases, now);
                }
            }
            Incoming::Reply { response, .. } => ended = Some(format!("{response:?}")),
            _ => ended = Some("received a reply that matches no request".to_owned()),
        });
        received.map_err(LinkError::from)?;
        ended.map_or(Ok(()), |why| Err(Lost::Ended(why)))
    }
}

async fn ask_tail(stream: &mut Stream, log: LogId) -> Result<Position, Lost> {
    let asked = stream.connection.tail(0, log, ReadLevel::ReadIndex);
    asked.map_err(|(_, error)| LinkError::from(error))?;
    stream.send().await?;
    let mut buffer = Vec::with_capacity(READ_BYTES);
    let mut answer = None;
    // This terminates: each iteration reads at least one byte, and the reply's size is bounded.
    while answer.is_none() {
        stream.read(&mut buffer).await?;
        let received = stream.connection.receive(&buffer, |incoming| {
            answer = Some(match incoming {
                Incoming::Reply { response: Response::TailReply { tail, .. }, .. } => Ok(tail),
                other => Err(Lost::Ended(format!("{other:?}"))),
            });
        });
        received.map_err(LinkError::from)?;
    }
    answer.expect("the loop ends with an answer")
}

#[cfg(test)]
mod tests {
    use loggos_base::records::push_record;

    use super::*;

    #[test]
    fn only_this_runs_records_of_the_measured_phase_count() {
        let phases =
            Phases { start: Nanos(50), measure_begin: Nanos(100), measure_end: Nanos(200) };
        let mut block = Vec::new();
        for started in [99u64, 100, 199, 200] {
            let mut record = vec![b'x'; 24];
            record[16..].copy_from_slice(&started.to_le_bytes());
            push_record(&mut block, &record);
        }
        // Records from another writer.
        push_record(&mut block, b"short");
        push_record(&mut block, &[b'y'; 24]);
        let mut tally = Tally::default();
        tally.add(&block, 16, &phases, Nanos(199));
        assert_eq!((tally.records, tally.bytes_in_window), (2, 5 * 24 + 5));
        tally.add(&block, 16, &phases, Nanos(10_199));
        assert_eq!((tally.records, tally.bytes_in_window), (4, 5 * 24 + 5));
        let workload = Workload { follow: 1, ..Workload::default() };
        let longest = report(&workload, &tally, 0).latency_us_max;
        assert!((10.099..10.2).contains(&longest), "{longest}");
    }
}
