//! The agent runs one benchmark at a time for a coordinator, until the process exits.
//!
//! Called by `cli`. Connections that arrive during a benchmark are rejected as busy. If the
//! coordinator disconnects, its benchmark stops and the agent becomes available again.

use std::io::{self, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use loggos_base::LogId;
use loggos_protocol::IoBackend;
use loggos_security::{Credentials, random_secret};
use rustix::time::ClockId;
use tokio_rustls::rustls::ServerConnection;

use super::channel::Channel;
use super::frame::{Bounds, HANDSHAKE, PART, read_within, write_within};
use super::{
    AGENTS_MAX, Done, FrameError, HELLO_TIMEOUT, Message, Part, READY_TIMEOUT, Rejection,
    SEND_TIMEOUT, START_TIMEOUT, VERSION, WireSnapshot,
};
use crate::accept::Acceptor;
use crate::clock::{Nanos, cpu_time};
use crate::stats::{Phases, Snapshot};
use crate::worker::WorkerInterval;
use crate::worker_pool::{WorkerPool, WorkerPoolPlan};
use crate::workload::LOGS_MAX;

/// The limit on concurrent connections: one coordinator, plus others that are being rejected.
const COORDINATORS_MAX: usize = 16;
/// How often to check for a phase change during a run.
const WAKE_INTERVAL: Duration = Duration::from_millis(50);
/// The longest start delay that an agent accepts.
const DELAY_MAX: Duration = Duration::from_mins(1);

/// Serves coordinators on `listener`, using `cpus` processors and the `io` backend. Returns at the
/// first connection after `stop` is set. `note` receives the log messages.
///
/// # Errors
/// When `listener` fails for good.
pub fn serve(
    listener: &TcpListener,
    cpus: usize,
    io: IoBackend,
    credentials: Credentials,
    stop: &AtomicBool,
    note: impl Fn(&str) + Send + Sync + 'static,
) -> io::Result<()> {
    let agent = Arc::new(Agent {
        cpus,
        io,
        credentials,
        busy: AtomicBool::new(false),
        guests: AtomicUsize::new(0),
        note: Box::new(note),
    });
    let mut acceptor = Acceptor::new(listener, stop, |line: &str| (agent.note)(line));
    while let Some((stream, peer)) = acceptor.next()? {
        if agent.guests.fetch_add(1, Ordering::SeqCst) >= COORDINATORS_MAX {
            agent.guests.fetch_sub(1, Ordering::SeqCst);
            (agent.note)(&format!(
                "{peer} was rejected, because {COORDINATORS_MAX} others are connected"
            ));
            continue;
        }
        let guest = CoordinatorConnection(Arc::clone(&agent));
        let thread = std::thread::Builder::new().name("agent".to_owned());
        let spawned = thread.spawn(move || {
            if let Err(error) = guest.0.meet(stream) {
                (guest.0.note)(&format!("{peer}: {error}"));
            }
        });
        if let Err(error) = spawned {
            acceptor.failed(error)?;
        }
    }
    Ok(())
}

/// Counts a connection until dropped, which also covers a failure to spawn its thread.
struct CoordinatorConnection(Arc<Agent>);

impl Drop for CoordinatorConnection {
    fn drop(&mut self) {
        self.0.guests.fetch_sub(1, Ordering::SeqCst);
    }
}

struct Agent {
    cpus: usize,
    io: IoBackend,
    credentials: Credentials,
    busy: AtomicBool,
    guests: AtomicUsize,
    note: Box<dyn Fn(&str) + Send + Sync>,
}

/// A guard that clears the agent's busy flag however the run ends.
struct Busy<'a>(&'a AtomicBool);

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl Agent {
    fn meet(&self, socket: TcpStream) -> Result<(), FrameError> {
        socket.set_nodelay(true)?;
        let stream = &mut Channel::new(socket);
        let Message::Hello { version } = read(stream, HANDSHAKE, HELLO_TIMEOUT)? else {
            return Err(FrameError::Unexpected("the first message must be a hello"));
        };
        if version != VERSION {
            let text = format!("the agent speaks version {VERSION}, not {version}");
            return refuse(stream, Rejection::Version, text);
        }
        let certificates = self.credentials.certificates.as_ref();
        if let Some(config) = certificates.and_then(|own| own.server_config(Vec::new())) {
            write_within(stream, &Message::StartTls, &[], SEND_TIMEOUT)?;
            stream.start_tls(ServerConnection::new(config).map_err(io::Error::other)?);
        }
        if !self.is_authentic(stream)? {
            let text = "give the coordinator the agent's token".to_owned();
            return refuse(stream, Rejection::Token, text);
        }
        if self.busy.swap(true, Ordering::SeqCst) {
            return refuse(
                stream,
                Rejection::Busy,
                "the agent is busy with another benchmark".to_owned(),
            );
        }
        let busy = Busy(&self.busy);
        let build = env!("CARGO_PKG_VERSION").to_owned();
        let welcome = Message::Welcome { version: VERSION, build, cpus: self.cpus };
        write_within(stream, &welcome, &[], SEND_TIMEOUT)?;
        let Message::Run(part) = read(stream, PART, READY_TIMEOUT)? else {
            return Err(FrameError::Unexpected("expected a run after the hello"));
        };
        let part = match part.checked() {
            Ok(part) => part,
            Err(text) => return refuse(stream, Rejection::Invalid, text),
        };
        let result = self.take_part(stream, &part);
        // Clear the busy flag before replying: the coordinator may start the next run at once.
        drop(busy);
        let (message, blob) = match result? {
            Ok((done, blob)) => (Message::Done(Box::new(done)), blob),
            Err(text) => (Message::Failed { text }, Vec::new()),
        };
        write_within(stream, &message, &blob, SEND_TIMEOUT)
    }

    /// Whether the coordinator has this agent's token, if there is one.
    fn is_authentic(&self, stream: &Channel) -> Result<bool, FrameError> {
        let Some(token) = &self.credentials.token else { return Ok(true) };
        let nonce = random_secret()?.expose().to_owned();
        write_within(stream, &Message::Challenge { nonce: nonce.clone() }, &[], SEND_TIMEOUT)?;
        let Message::Proof { tag } = read(stream, HANDSHAKE, HELLO_TIMEOUT)? else {
            return Err(FrameError::Unexpected("expected a proof after the challenge"));
        };
        Ok(ring::hmac::verify(&super::proof_key(token), &stream.bind(&nonce)?, &tag).is_ok())
    }

    /// Runs this agent's part and returns the outcome to report. Fails on a protocol error.
    fn take_part(&self, stream: &Channel, part: &Part) -> Result<Outcome, FrameError> {
        let stop = Arc::new(AtomicBool::new(false));
        let plan = WorkerPoolPlan {
            workload: &part.workload,
            logs: part.logs.iter().map(|log| LogId(*log)).collect(),
            addresses: &part.addresses,
            credentials: &self.credentials,
            cpus: self.cpus,
            io: self.io,
            connections: part.connections.clone(),
            history: None,
            stop: &stop,
        };
        let pool = match WorkerPool::start(plan) {
            Ok(pool) => pool,
            Err(error) => return Ok(Err(error.to_string())),
        };
        let ready = Message::Ready { workers: pool.threads.len() };
        write_within(stream, &ready, &[], SEND_TIMEOUT)?;
        let Message::Start { delay_us } = read(stream, HANDSHAKE, START_TIMEOUT)? else {
            return Err(FrameError::Unexpected("expected a start message after the run"));
        };
        let delay = Duration::from_micros(delay_us).min(DELAY_MAX);
        let start = Nanos::now().plus(delay.as_nanos() as u64);
        let phases = Phases::of(&part.workload, start);
        if let Err(error) = pool.begin(phases) {
            return Ok(Err(error.to_string()));
        }
        (self.note)(&format!(
            "a run of {} of {} connections",
            part.connections.len(),
            part.workload.connections
        ));
        let mut watched = stream.socket.try_clone()?;
        watched.set_read_timeout(None)?;
        let gone = Arc::clone(&stop);
        // The coordinator sends nothing more, so any byte or a disconnect stops the run.
        let watcher = std::thread::spawn(move || {
            drop(watched.read_exact(&mut [0]));
            gone.store(true, Ordering::SeqCst);
        });
        let result = forward(stream, pool, phases, &stop);
        // Unblock the watcher thread, but keep the write side open for the final report.
        let shut = stream.socket.shutdown(Shutdown::Read);
        if watcher.join().is_err() || shut.is_err() {
            tracing::debug!("the coordinator has gone");
        }
        (self.note)(match &result {
            Ok(_) => "the run is over",
            Err(_) => "the run was cancelled because its coordinator disconnected",
        });
        result.map(Ok)
    }
}

type Outcome = Result<(Done, Vec<u8>), String>;

fn read(stream: &Channel, bounds: Bounds, timeout: Duration) -> Result<Message, FrameError> {
    Ok(read_within(stream, bounds, timeout)?.0)
}

fn refuse(stream: &Channel, reason: Rejection, text: String) -> Result<(), FrameError> {
    write_within(stream, &Message::Refused { reason, text }, &[], SEND_TIMEOUT)
}

/// Forwards the workers' per-second statistics to the coordinator, and returns the final report.
fn forward(
    stream: &Channel,
    pool: WorkerPool,
    phases: Phases,
    stop: &AtomicBool,
) -> Result<(Done, Vec<u8>), FrameError> {
    let mut cpu_at_begin = None;
    let mut cpu = None;
    let mut lost = None;
    loop {
        let received = pool.intervals.recv_timeout(WAKE_INTERVAL);
        let now = Nanos::now();
        if now >= phases.measure_begin && cpu_at_begin.is_none() {
            cpu_at_begin = Some(cpu_time(ClockId::ProcessCPUTime));
        }
        if now >= phases.measure_end && cpu.is_none() {
            cpu = cpu_at_begin.map(|begin| cpu_time(ClockId::ProcessCPUTime).saturating_sub(begin));
        }
        match received {
            Ok(interval) if lost.is_none() => {
                if let Err(error) = hand_on(stream, phases, &interval) {
                    stop.store(true, Ordering::SeqCst);
                    lost = Some(error);
                }
            }
            Ok(_) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    let mut rest = Snapshot::default();
    let cpu_ns = cpu.unwrap_or_default().as_nanos() as u64;
    let mut done = Done { cpu_ns, ..Done::default() };
    for thread in pool.threads {
        let result = thread.join().map_err(|_| FrameError::Unexpected("a worker has panicked"))?;
        rest.merge(result.snapshot);
        done.unsent += result.unsent;
        done.workers_cpu_ns += result.cpu.as_nanos() as u64;
        done.first_error = done.first_error.or(result.first_error);
    }
    if let Some(error) = lost {
        return Err(error);
    }
    if stop.load(Ordering::SeqCst) {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
    }
    let (wire, blob) = WireSnapshot::new(&rest);
    done.snapshot = wire;
    Ok((done, blob))
}

fn hand_on(stream: &Channel, phases: Phases, interval: &WorkerInterval) -> Result<(), FrameError> {
    let (snapshot, blob) = WireSnapshot::new(&interval.snapshot);
    let end_ns = interval.end.0 as i64 - phases.measure_begin.0 as i64;
    write_within(stream, &Message::Interval { end_ns, snapshot }, &blob, SEND_TIMEOUT)
}

impl Part {
    fn checked(self: Box<Part>) -> Result<Box<Part>, String> {
        self.workload.clone().validate().map_err(|error| error.to_string())?;
        let Part { workload, connections, addresses, logs } = &*self;
        let within = connections.start < connections.end && connections.end <= workload.connections;
        if !within {
            return Err(format!("connections {connections:?} of {}", workload.connections));
        }
        if addresses.is_empty() || addresses.len() > AGENTS_MAX {
            return Err(format!("{} addresses", addresses.len()));
        }
        if logs.is_empty() || logs.len() > LOGS_MAX {
            return Err(format!("{} logs", logs.len()));
        }
        if workload.history || workload.follow > 0 {
            Err("agents support neither --history nor --follow".to_owned())
        } else {
            Ok(self)
        }
    }
}
