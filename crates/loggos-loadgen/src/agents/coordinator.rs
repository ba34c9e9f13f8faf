//! The coordinator assigns connections to the agents, starts them simultaneously, and merges their
//! statistics.
//!
//! Called by `cli` instead of `bench::run`. Losing one agent aborts the run: the others are
//! released at once and there is no result, because a partial load is a different workload.

use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use loggos_base::LogId;
use loggos_security::Credentials;
use loggos_tls::{Destination, Session};
use tokio_rustls::rustls::ClientConnection;

use super::channel::Channel;
use super::frame::{Bounds, COUNTS, HANDSHAKE, read_within, write_within};
use super::{
    AGENTS_MAX, AgentError, COUNT_MAX, FrameError, HELLO_TIMEOUT, Message, Part, READY_TIMEOUT,
    SEND_TIMEOUT, SILENCE_MAX, VERSION,
};
use crate::clock::{NANOS_PER_S, Nanos};
use crate::collect::{Collector, INTERVALS_QUEUED_MAX, Total};
use crate::logs::create_logs;
use crate::report::{AgentReport, OperationsReport, cpu_us_per_operation};
use crate::run::{Observer, RunOptions, RunResult, ThreadError};
use crate::stats::{Counts, Phases, Snapshot};
use crate::worker::{WorkerInterval, WorkerResult, share};

/// The delay between all agents being ready and the first operation, in addition to a round trip.
const HEAD_START: Duration = Duration::from_millis(100);

/// Allows for two partial intervals: the warm-up and the measured phase need not be whole seconds.
const PARTIAL_INTERVALS_MAX: u64 = 2;

struct Agent {
    address: String,
    stream: Channel,
    build: String,
    cpus: usize,
    round_trip: Duration,
    connections: usize,
    workers: usize,
}

struct PartResult {
    result: WorkerResult,
    cpu: Duration,
    report: AgentReport,
}

/// Like `bench::run`, but generates the load on `agents` (`host:port`).
///
/// # Errors
/// Returns an [`AgentError`] and stops the run on all agents.
pub fn run(
    options: &RunOptions,
    agents: &[String],
    observer: &mut dyn Observer,
    stop: &Arc<AtomicBool>,
) -> Result<RunResult, AgentError> {
    let workload = &options.workload;
    check_count(agents, workload.connections)?;
    let mut agents: Vec<Agent> = agents
        .iter()
        .map(|address| connect(address, &options.credentials))
        .collect::<Result<_, _>>()?;
    let logs = create_logs(options)?;
    hand_out(options, &logs, &mut agents)?;

    let phases = start(options, &agents)?;
    let began = SystemTime::now() + Duration::from_nanos(phases.measure_begin.since(Nanos::now()));
    let worker_count = agents.iter().map(|agent| agent.workers).sum();
    let mut collector = Collector::new(workload, phases, worker_count);
    let (sender, intervals) = sync_channel(INTERVALS_QUEUED_MAX);
    let streams: Result<Vec<TcpStream>, std::io::Error> =
        agents.iter().map(|agent| agent.stream.socket.try_clone()).collect();
    let common = Arc::new(Common {
        streams: streams.map_err(ThreadError::Start)?,
        first: Mutex::default(),
        stop: Arc::clone(stop),
    });
    let mut threads = Vec::with_capacity(agents.len());
    for agent in agents {
        let (common, sender, duration) = (Arc::clone(&common), sender.clone(), workload.duration);
        let thread = std::thread::Builder::new().name(format!("agent-{}", agent.address));
        let listen = move || match listen(&agent, phases, duration, &sender, &common.stop) {
            Ok(part) => Some(part),
            Err(error) => {
                common.give_up(error);
                None
            }
        };
        threads.push(thread.spawn(listen).map_err(ThreadError::Start)?);
    }
    drop(sender);
    // Discard the returned CPU time: the coordinator generates no load.
    collector.collect(&intervals, observer);
    let mut parts = Vec::with_capacity(threads.len());
    for thread in threads {
        parts.extend(thread.join().map_err(|_| ThreadError::Panicked)?);
    }
    if let Some(error) = common.first.lock().unwrap_or_else(PoisonError::into_inner).take() {
        return Err(error);
    }
    let cpu = parts.iter().map(|part| part.cpu).sum();
    let (results, reports): (Vec<_>, Vec<_>) =
        parts.into_iter().map(|part| (part.result, part.report)).unzip();
    let mut result = collector.finish(results, began, cpu);
    sum_rates(&mut result.appends, reports.iter().map(|report| &report.appends));
    if let Some(reads) = &mut result.reads {
        sum_rates(reads, reports.iter().filter_map(|report| report.reads.as_ref()));
    }
    Ok(RunResult { agents: Some(reports), ..result })
}

/// Sums per-agent rates, so that one agent's warm-up backlog cannot hide another's late replies.
fn sum_rates<'a>(
    whole: &mut OperationsReport,
    parts: impl Iterator<Item = &'a OperationsReport> + Clone,
) {
    whole.backlog = parts.clone().map(|part| part.backlog).sum();
    whole.per_s = parts.clone().map(|part| part.per_s).sum();
    whole.records_per_s = parts.clone().map(|part| part.records_per_s).sum();
    whole.bytes_per_s = parts.map(|part| part.bytes_per_s).sum();
}

fn check_count(agents: &[String], connections: usize) -> Result<(), AgentError> {
    let mut unique = agents.to_vec();
    unique.sort();
    unique.dedup();
    let text = if unique.len() < agents.len() {
        "an agent is named twice".to_owned()
    } else if agents.len() > AGENTS_MAX {
        format!("{} agents exceed the limit of {AGENTS_MAX}", agents.len())
    } else if agents.len() > connections {
        format!("{connections} connections for {} agents; each needs one", agents.len())
    } else {
        return Ok(());
    };
    Err(AgentError::Count(text))
}

impl FrameError {
    /// Attributes this error to `agent`.
    fn of(self, agent: &str) -> AgentError {
        let agent = agent.to_owned();
        match self {
            FrameError::Io(source) => AgentError::Lost { agent, source },
            source => AgentError::Foreign { agent, source },
        }
    }
}

/// Reads the agent's next message within `timeout`. `Refused` and `Failed` become errors.
fn read(
    agent: &str,
    stream: &Channel,
    bounds: Bounds,
    timeout: Duration,
) -> Result<(Message, Vec<u8>), AgentError> {
    let owned = || agent.to_owned();
    match read_within(stream, bounds, timeout).map_err(|error| error.of(agent))? {
        (Message::Refused { reason, text }, _) => {
            Err(AgentError::Refused { agent: owned(), reason, text })
        }
        (Message::Failed { text }, _) => Err(AgentError::Failed { agent: owned(), text }),
        said => Ok(said),
    }
}

fn connect(address: &str, credentials: &Credentials) -> Result<Agent, AgentError> {
    let lost = |error: std::io::Error| FrameError::from(error).of(address);
    let mut found = address.to_socket_addrs().map_err(lost)?;
    let resolved = found.next().ok_or_else(|| lost(std::io::ErrorKind::NotFound.into()))?;
    let stream = TcpStream::connect_timeout(&resolved, HELLO_TIMEOUT).map_err(lost)?;
    stream.set_nodelay(true).map_err(lost)?;
    let (mut stream, mut asked) = (Channel::new(stream), Instant::now());
    let hello = Message::Hello { version: VERSION };
    write_within(&stream, &hello, &[], SEND_TIMEOUT).map_err(|error| error.of(address))?;
    let mut said = read(address, &stream, HANDSHAKE, HELLO_TIMEOUT)?.0;
    if let Message::StartTls = said {
        let certificates = credentials.certificates.as_ref().ok_or_else(|| AgentError::Failed {
            agent: address.to_owned(),
            text: "it requires TLS: use --tls-ca".to_owned(),
        })?;
        let config = certificates.client_config(Destination::Host, Vec::new());
        let tls = ClientConnection::new(config, Session::host_of(address).map_err(lost)?);
        stream.start_tls(tls.map_err(|error| lost(std::io::Error::other(error)))?);
        said = read(address, &stream, HANDSHAKE, HELLO_TIMEOUT)?.0;
    }
    if let Message::Challenge { nonce } = said {
        let challenge = stream.bind(&nonce).map_err(lost)?;
        let sign = |token| ring::hmac::sign(&super::proof_key(token), &challenge);
        let tag =
            credentials.token.as_ref().map(sign).map_or(Vec::new(), |tag| tag.as_ref().to_vec());
        asked = Instant::now();
        let written = write_within(&stream, &Message::Proof { tag }, &[], SEND_TIMEOUT);
        written.map_err(|error| error.of(address))?;
        said = read(address, &stream, HANDSHAKE, HELLO_TIMEOUT)?.0;
    }
    match said {
        Message::Welcome { version: VERSION, build, cpus } => Ok(Agent {
            address: address.to_owned(),
            stream,
            build,
            cpus,
            round_trip: asked.elapsed(),
            connections: 0,
            workers: 0,
        }),
        _ => Err(FrameError::Unexpected("it does not answer the hello").of(address)),
    }
}

/// Assigns connections to each agent, and waits until all agents are ready.
fn hand_out(options: &RunOptions, logs: &[LogId], agents: &mut [Agent]) -> Result<(), AgentError> {
    let count = agents.len();
    for (index, agent) in agents.iter_mut().enumerate() {
        let connections = share(options.workload.connections, index, count);
        agent.connections = connections.len();
        let part = Part {
            workload: options.workload.clone(),
            connections,
            addresses: options.addresses.clone(),
            logs: logs.iter().map(|log| log.0).collect(),
        };
        write_within(&agent.stream, &Message::Run(Box::new(part)), &[], SEND_TIMEOUT)
            .map_err(|error| error.of(&agent.address))?;
    }
    for agent in agents {
        match read(&agent.address, &agent.stream, HANDSHAKE, READY_TIMEOUT)?.0 {
            Message::Ready { workers } if (1..=agent.connections).contains(&workers) => {
                agent.workers = workers;
            }
            _ => return Err(FrameError::Unexpected("it is not ready").of(&agent.address)),
        }
    }
    Ok(())
}

/// Schedules a simultaneous start on all agents, compensating for their round-trip times.
fn start(options: &RunOptions, agents: &[Agent]) -> Result<Phases, AgentError> {
    let slowest = agents.iter().map(|agent| agent.round_trip).max().unwrap_or_default();
    let lead = HEAD_START + slowest;
    let now = Instant::now();
    let start = Nanos::now().plus(lead.as_nanos() as u64);
    for agent in agents {
        // The message takes half a round trip to arrive.
        let delay = lead.saturating_sub(now.elapsed() + agent.round_trip / 2);
        let message = Message::Start { delay_us: delay.as_micros() as u64 };
        write_within(&agent.stream, &message, &[], SEND_TIMEOUT)
            .map_err(|error| error.of(&agent.address))?;
    }
    Ok(Phases::of(&options.workload, start))
}

/// What the threads that listen to the agents share.
struct Common {
    streams: Vec<TcpStream>,
    /// The error that ended the run.
    first: Mutex<Option<AgentError>>,
    stop: Arc<AtomicBool>,
}

impl Common {
    /// Aborts the run. Only the first error is kept, because the abort causes the later ones.
    fn give_up(&self, error: AgentError) {
        self.first.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
        for stream in &self.streams {
            if let Err(error) = stream.shutdown(Shutdown::Both) {
                tracing::debug!(%error, "an agent has gone already");
            }
        }
    }
}

/// What one agent has counted so far, all kinds together.
#[derive(Debug, Default)]
struct Sums {
    counts: Counts,
    latencies: u64,
}

impl Sums {
    /// Adds a snapshot.
    ///
    /// # Errors
    /// When a sum exceeds [`COUNT_MAX`]. Later additions therefore need no overflow checks.
    fn add(&mut self, snapshot: &Snapshot) -> Result<(), FrameError> {
        self.counts.merge(&snapshot.appends.counts);
        self.counts.merge(&snapshot.reads.counts);
        self.latencies = self.latencies.saturating_add(snapshot.latency_count());
        if self.counts.all().into_iter().chain([self.latencies]).any(|sum| sum > COUNT_MAX) {
            Err(FrameError::Unexpected("it reported impossibly high counts"))
        } else {
            Ok(())
        }
    }
}

/// Receives an agent's statistics until it sends `Done`.
fn listen(
    agent: &Agent,
    phases: Phases,
    duration: Duration,
    intervals: &SyncSender<WorkerInterval>,
    stop: &AtomicBool,
) -> Result<PartResult, AgentError> {
    let of_agent = |error: FrameError| error.of(&agent.address);
    let mut totals = (Total::default(), Total::default());
    let mut bounds = Sums::default();
    let mut add = |snapshot: &Snapshot| {
        bounds.add(snapshot).map_err(of_agent)?;
        totals.0.add(&snapshot.appends);
        totals.1.add(&snapshot.reads);
        Ok::<_, AgentError>(())
    };
    // A worker reports once a second, and at both ends of the measured phase.
    let seconds = phases.measure_end.since(phases.start) / NANOS_PER_S + PARTIAL_INTERVALS_MAX;
    let mut left = agent.workers as u64 * seconds;
    let done = loop {
        let (message, blob) = read(&agent.address, &agent.stream, COUNTS, SILENCE_MAX)?;
        if stop.load(Ordering::Relaxed) {
            let text = "interrupted".to_owned();
            return Err(AgentError::Failed { agent: agent.address.clone(), text });
        }
        match message {
            Message::Interval { .. } if left == 0 => {
                return Err(of_agent(FrameError::Unexpected(
                    "it sent more intervals than the run has",
                )));
            }
            Message::Interval { end_ns, snapshot } => {
                left -= 1;
                let snapshot = snapshot.into_snapshot(&blob).map_err(of_agent)?;
                add(&snapshot)?;
                let end = interval_end(phases, end_ns).ok_or_else(|| {
                    of_agent(FrameError::Unexpected("it reported a time outside the run"))
                })?;
                if intervals.send(WorkerInterval { end, snapshot }).is_err() {
                    tracing::debug!("the run has been given up");
                }
            }
            Message::Done(done) if done.unsent <= COUNT_MAX => break (done, blob),
            _ => return Err(of_agent(FrameError::Unexpected("it sent no valid statistics"))),
        }
    };
    let (mut done, blob) = done;
    let snapshot = std::mem::take(&mut done.snapshot).into_snapshot(&blob).map_err(of_agent)?;
    add(&snapshot)?;
    let cpu = Duration::from_nanos(done.cpu_ns);
    let (appends, reads) = (totals.0.report(duration), totals.1.report(duration));
    let operations = (appends.per_s + reads.per_s) * duration.as_secs_f64()
        + (appends.backlog + reads.backlog) as f64;
    let report = AgentReport {
        agent: agent.address.clone(),
        version: agent.build.clone(),
        cpus: agent.cpus,
        round_trip_us: agent.round_trip.as_secs_f64() * 1e6,
        connections: agent.connections,
        cpu_s: cpu.as_secs_f64(),
        cpu_us_per_op: cpu_us_per_operation(cpu.as_secs_f64(), operations),
        reads: (reads.ok + reads.failed > 0).then_some(reads),
        appends,
    };
    let result = WorkerResult {
        snapshot,
        unsent: done.unsent,
        first_error: done.first_error.map(|error| format!("{}: {error}", agent.address)),
        cpu: Duration::from_nanos(done.workers_cpu_ns),
    };
    Ok(PartResult { result, cpu, report })
}

/// Converts an interval's end to this host's clock. Returns `None` if it is outside the run.
fn interval_end(phases: Phases, end_ns: i64) -> Option<Nanos> {
    let length = phases.measure_end.since(phases.measure_begin) as i64;
    let warmup = phases.measure_begin.since(phases.start) as i64;
    let second = NANOS_PER_S as i64;
    ((-warmup - second)..=(length + second))
        .contains(&end_ns)
        .then(|| Nanos(phases.measure_begin.0.saturating_add_signed(end_ns)))
}
