//! Runs a child process for each disk, and restarts those that end. One failed disk does not stop
//! the others. If the supervisor is killed, the kernel kills its children.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use sd_notify::NotifyState;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tracing::{error, info, warn};

use crate::cli::error::{CliError, Exit};
use crate::cli::node::bootstrap::is_unformatted;
use crate::cli::node::serve::notify_systemd;
use crate::cli::process::own_executable;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The least time between two starts of a node.
const START_INTERVAL: Duration = Duration::from_secs(5);
/// After these, a node needs an operator rather than a restart.
const FINAL_EXITS: [Exit; 6] = [
    Exit::Usage,
    Exit::Corrupt,
    Exit::Removed,
    Exit::Diverged,
    Exit::NewerVersion,
    Exit::Duplicate,
];

/// Called by a child once its node is ready.
pub(crate) fn report_ready() {
    // The supervisor does not listen unless it waits for this node.
    drop(io::stdout().write_all(b"\n"));
}

fn command(index: usize) -> Result<Command, CliError> {
    let mut command = Command::new(own_executable()?);
    command.args(std::env::args_os().skip(1)).arg(format!("--disk-index={index}"));
    command.arg(format!("--supervisor={}", std::process::id()));
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null());
    Ok(command)
}

fn failure(data: &Path, status: ExitStatus) -> CliError {
    let mut exits = Exit::ALL.into_iter().map(|(exit, ..)| exit);
    let exit = exits.find(|exit| status.code() == Some(i32::from(exit.code())));
    let text = format!("the node of {} has ended ({status})", data.display());
    CliError::new(exit.unwrap_or(Exit::Failed), text)
}

/// Runs `serve --check` for each disk. Only the last one prints the settings.
pub(super) fn check(directories: &[PathBuf]) -> Result<(), CliError> {
    for (index, data) in directories.iter().enumerate() {
        let output = if index + 1 == directories.len() { Stdio::inherit() } else { Stdio::null() };
        let status = command(index)?.stdout(output).status().map_err(CliError::failed)?;
        if !status.success() {
            let text = format!("the check of {} has failed", data.display());
            return Err(CliError::new(failure(data, status).exit, text));
        }
    }
    Ok(())
}

struct Running {
    child: Child,
    /// This thread copies the child's log, and ends with the child.
    logging: JoinHandle<()>,
    /// This thread ends once the child is ready, or has ended.
    starting: JoinHandle<()>,
}

struct DiskNode<'a> {
    data: &'a Path,
    command: Command,
    running: Option<Running>,
    /// The earliest time of the next start, or `None` if there will be none.
    start_at: Option<Instant>,
    outcome: Result<(), CliError>,
}

impl DiskNode<'_> {
    fn start(&mut self) -> io::Result<Running> {
        let ((log, stderr), (mut ready, stdout)) = (io::pipe()?, io::pipe()?);
        let (name, data) = (self.data.display().to_string(), self.data.to_owned());
        let logging = thread::Builder::new().spawn(move || {
            for line in BufReader::new(log).split(b'\n').map_while(Result::ok) {
                note!("{name}: {}", String::from_utf8_lossy(&line));
            }
        })?;
        let starting = thread::Builder::new().spawn(move || {
            // A new node may have to wait for its cluster, which must not delay the host's start.
            if !is_unformatted(&data) {
                drop(ready.read_exact(&mut [0]));
            }
        })?;
        // In a process group of its own, the node does not get the terminal's Ctrl-C twice.
        let spawned = self.command.process_group(0).stdout(stdout).stderr(stderr).spawn();
        // Close this process's copies of the pipes, or the threads would never end.
        self.command.stdout(Stdio::null()).stderr(Stdio::null());
        let child = spawned?;
        info!(data = %self.data.display(), process = child.id(), "started a node");
        Ok(Running { child, logging, starting })
    }

    fn signal(&self, signal: Signal) {
        if let Some(Running { child, .. }) = &self.running {
            _ = kill_process(Pid::from_child(child), signal);
        }
    }

    /// Notes the end of the process, and starts the next one when that is due.
    fn tend(&mut self) {
        if let Some(status) = self.running.as_mut().and_then(|of| of.child.try_wait().ok()?) {
            drop(self.running.take().map(|of| of.logging.join()));
            let ended = failure(self.data, status);
            let is_asked = self.start_at.is_none() && status.signal() == Some(SIGTERM);
            if FINAL_EXITS.contains(&ended.exit) {
                error!("{ended}, and is not restarted");
                self.start_at = None;
            } else if self.start_at.is_some() {
                warn!("{ended}; restarting it");
            }
            self.outcome = if status.success() || is_asked { Ok(()) } else { Err(ended) };
        }
        if self.running.is_none() && self.start_at.is_some_and(|at| at <= Instant::now()) {
            self.start_at = Some(Instant::now() + START_INTERVAL);
            match self.start() {
                Ok(running) => self.running = Some(running),
                Err(error) => warn!(data = %self.data.display(), %error, "failed to start a node"),
            }
        }
    }
}

/// Runs until a signal has stopped the nodes, or all have failed for good.
pub(super) fn run(directories: &[PathBuf]) -> Result<(), CliError> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).map_err(CliError::failed)?;
    let (mut nodes, mut is_ready) = (Vec::new(), false);
    for (index, data) in directories.iter().enumerate() {
        let (command, start_at) = (command(index)?, Some(Instant::now()));
        nodes.push(DiskNode { data, command, running: None, start_at, outcome: Ok(()) });
    }
    while nodes.iter().any(|node| node.running.is_some() || node.start_at.is_some()) {
        for signal in signals.pending() {
            if signal == SIGHUP {
                nodes.iter().for_each(|node| node.signal(Signal::HUP));
                continue;
            }
            notify_systemd(NotifyState::Stopping);
            for node in &mut nodes {
                node.start_at = None;
                node.signal(Signal::TERM);
            }
        }
        nodes.iter_mut().for_each(DiskNode::tend);
        let running = || nodes.iter().flat_map(|node| &node.running);
        if !is_ready && running().next().is_some() && running().all(|of| of.starting.is_finished())
        {
            is_ready = true;
            notify_systemd(NotifyState::Ready);
        }
        thread::sleep(POLL_INTERVAL);
    }
    nodes.into_iter().try_for_each(|node| node.outcome)
}
