//! `loggos lock` and `loggos elect`: the client library's locks and elections, for scripts.
//!
//! Guarantee: as long as `loggos lock` is running, it kills its command by the time the key lease
//! can expire. If this process is paused or killed, only the fencing token protects the command's
//! writes.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode};

use loggos_client::kv::KeySpace;
use loggos_client::recipes::{Election, Lease, Lock};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tokio::sync::mpsc;
use tracing::warn;

use super::targets::with_key_space;
use crate::cli::args::{ElectArgs, LockArgs};
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// The variable in which a command finds the fencing token of its lock.
const TOKEN_VARIABLE: &str = "LOGGOS_FENCING_TOKEN";

/// Gets something for each SIGINT and SIGTERM.
fn watch_signals() -> Result<mpsc::Receiver<()>, CliError> {
    let cannot = |error| CliError::failed(format!("cannot watch for signals: {error}"));
    let mut signals = Signals::new([SIGINT, SIGTERM]).map_err(cannot)?;
    let (sender, receiver) = mpsc::channel(1);
    let forward = move || signals.forever().try_for_each(|_| sender.blocking_send(()));
    std::thread::Builder::new().name("loggos-signals".to_owned()).spawn(forward).map_err(cannot)?;
    Ok(receiver)
}

/// Waits for a lock, unless a signal comes or the lease is lost before.
async fn acquire(
    acquiring: impl Future<Output = Result<Lock, loggos_client::kv::KvError>>,
    lease: &Lease,
    signals: &mut mpsc::Receiver<()>,
) -> Result<Lock, CliError> {
    tokio::select! {
        biased;
        () = lease.lost() => Err(CliError::failed("the lease could not be renewed in time")),
        _ = signals.recv() => Err(CliError::failed(
            "interrupted while waiting for the lock or leadership"
        )),
        lock = acquiring => Ok(lock?),
    }
}

/// Waits until the lock may be another's.
async fn lost(lock: &Lock, lease: &Lease) {
    tokio::select! {
        () = lease.lost() => {}
        // If it cannot be watched, the lease still tells.
        Ok(()) = lock.lost() => {}
    }
}

/// Ends the lease, and with it the lock or the place in its queue.
async fn release(lease: Lease) {
    if let Err(error) = lease.revoke().await {
        warn!(%error, "the lease cannot be revoked, and will run out");
    }
}

/// Runs a command under a lock, and returns its exit code.
pub(crate) fn lock(args: &LockArgs) -> Result<ExitCode, CliError> {
    with_key_space(&args.lease.at, async |space| {
        let mut signals = watch_signals()?;
        let lease = Lease::grant(&space, args.lease.ttl).await?;
        let ended = run_locked(args, &space, &lease, &mut signals).await;
        release(lease).await;
        ended
    })
}

async fn run_locked(
    args: &LockArgs,
    space: &KeySpace,
    lease: &Lease,
    signals: &mut mpsc::Receiver<()>,
) -> Result<ExitCode, CliError> {
    let lock = acquire(Lock::acquire(space, &args.name, lease.id()), lease, signals).await?;
    let (program, arguments) = args.command.split_first().expect("it is required");
    let mut command = Command::new(program);
    let child = command.args(arguments).env(TOKEN_VARIABLE, lock.token().to_string()).spawn();
    let mut child =
        child.map_err(|error| CliError::failed(format!("{}: {error}", program.display())))?;
    // Unlike its number, this never names another process.
    let process = match pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
        Ok(process) => process,
        Err(error) => {
            let killed = child.kill().and_then(|()| child.wait());
            return Err(CliError::unknown(format!(
                "cannot wait for the command: {error} ({killed:?})"
            )));
        }
    };
    // It fails only where the command has ended, which is seen next.
    let send = |signal| _ = pidfd_send_signal(&process, signal);
    let mut ended = tokio::task::spawn_blocking(move || child.wait());
    let mut is_lost = false;
    let status = loop {
        tokio::select! {
            status = &mut ended => break status.map_err(CliError::unknown)?,
            _ = signals.recv() => send(Signal::TERM),
            () = lost(&lock, lease), if !is_lost => {
                is_lost = true;
                send(Signal::KILL);
            }
        }
    };
    if is_lost {
        return Err(CliError::unknown("the lock may have been lost: the command was killed"));
    }
    let status = status.map_err(CliError::unknown)?;
    // As a shell tells of a signal.
    Ok(ExitCode::from(status.code().or(status.signal().map(|of| 128 + of)).unwrap_or(1) as u8))
}

/// Campaigns, or observes who leads.
pub(crate) fn elect(args: &ElectArgs) -> Result<(), CliError> {
    with_key_space(&args.lease.at, async |space| {
        let (election, mut output) = (Election::new(&space, args.name.clone()), Output::stdout());
        let Some(value) = args.value.clone() else {
            let mut observer = election.observe();
            loop {
                let leader = observer.next().await?.value;
                output.write(format!("{} ", leader.create_revision).as_bytes())?;
                output.write(&[&leader.value[..], b"\n"].concat())?;
                output.flush()?;
            }
        };
        let mut signals = watch_signals()?;
        let lease = Lease::grant(&space, args.lease.ttl).await?;
        let lead = async {
            let lock = acquire(election.campaign(lease.id(), value), &lease, &mut signals).await?;
            output.line(&lock.token().to_string())?;
            output.flush()?;
            tokio::select! {
                _ = signals.recv() => Ok(()),
                () = lost(&lock, &lease) => Err(CliError::unknown(
                    "the leadership may have been lost"
                )),
            }
        };
        let ended = lead.await;
        release(lease).await;
        ended
    })
}
