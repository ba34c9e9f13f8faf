//! The process between `loggos lock` and its command. It ends the command and all its descendants
//! when `lock` asks for that, or dies.
//!
//! All three stay in one process group, so the command can use the terminal as usual.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use signal_hook::iterator::Signals;

use super::descendants::Descendants;
use crate::cli::args::GuardArgs;
use crate::cli::error::CliError;
use crate::cli::process::{follow_parent, stop_signals};

/// Asks the guard to send SIGTERM to the command.
pub(super) const STOP: Signal = Signal::USR1;
/// Asks the guard to kill the command and its descendants.
pub(super) const ABORT: Signal = Signal::USR2;
/// How long the processes that an interrupted command leaves behind may take to exit.
const GRACE: Duration = Duration::from_secs(10);

/// Builds the guard's command. Spawn it from the main thread, because the parent-death signal fires
/// when the spawning thread exits.
pub(super) fn command(guarded: &[OsString]) -> Command {
    // This path still works if the binary was replaced during the wait for the lock.
    let mut guard = Command::new("/proc/self/exe");
    guard.arg0("loggos").args(["lock-guard", &std::process::id().to_string(), "--"]).args(guarded);
    guard
}

/// Runs the command, and returns its exit code as a shell would.
pub(crate) fn run(args: &GuardArgs) -> Result<ExitCode, CliError> {
    let cannot = |error| CliError::failed(format!("cannot supervise the command: {error}"));
    let own = [STOP, ABORT, Signal::CHILD].map(Signal::as_raw);
    let mut signals = Signals::new(stop_signals().chain(own)).map_err(cannot)?;
    let descendants = Descendants::adopt().map_err(cannot)?;
    follow_parent(args.parent, ABORT)?;
    let (program, arguments) = args.command.split_first().expect("it is required");
    let child = Command::new(program).args(arguments).spawn();
    let child =
        child.map_err(|error| CliError::failed(format!("{}: {error}", program.display())))?;
    let status = supervise(Pid::from_child(&child), &descendants, &mut signals)
        .map_err(|error| CliError::unknown(format!("cannot wait for the command: {error}")))?;
    Ok(ExitCode::from(status.code().or(status.signal().map(|of| 128 + of)).unwrap_or(1) as u8))
}

fn supervise(
    command: Pid,
    descendants: &Descendants,
    signals: &mut Signals,
) -> io::Result<ExitStatus> {
    let (mut is_interrupted, mut is_aborted) = (false, false);
    let status = loop {
        let status = reap(command)?;
        // A signal to the whole group may have ended the command before it was seen here.
        for signal in if status.is_some() { signals.pending() } else { signals.wait() } {
            is_interrupted |= signal != Signal::CHILD.as_raw();
            is_aborted |= signal == ABORT.as_raw();
            if status.is_none() && (is_aborted || signal == STOP.as_raw()) {
                _ = kill_process(command, if is_aborted { Signal::KILL } else { Signal::TERM });
            }
        }
        if let Some(status) = status {
            break status;
        }
    };
    // A command that ends by itself may have started a daemon on purpose.
    if is_interrupted || status.signal().is_some() {
        let deadline = Instant::now() + GRACE;
        descendants.end(|| {
            is_aborted |= signals.pending().any(|signal| signal == ABORT.as_raw());
            is_aborted || Instant::now() >= deadline
        })?;
    }
    Ok(status)
}

/// Reaps adopted orphans too. Returns the status of the command once it has ended.
fn reap(command: Pid) -> io::Result<Option<ExitStatus>> {
    while let Some((child, status)) = wait(WaitOptions::NOHANG)? {
        if child == command {
            return Ok(Some(ExitStatus::from_raw(status.as_raw())));
        }
    }
    Ok(None)
}
