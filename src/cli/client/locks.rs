//! `loggos lock` and `loggos elect`: the client library's locks and elections, for scripts.
//!
//! Guarantee: the command and its descendants are killed by the time the key lease can expire, even
//! if `loggos lock` is killed. If this process is paused, or killed together with its [`guard`],
//! only the fencing token protects the command's writes.

mod descendants;
pub(crate) mod guard;

use std::process::ExitCode;
use std::time::Duration;

use loggos_client::kv::KeySpace;
use loggos_client::recipes::{Election, Lease, Lock};
use rustix::process::{Pid, PidfdFlags, pidfd_open, pidfd_send_signal};
use signal_hook::iterator::Signals;
use tokio::sync::mpsc;
use tracing::warn;

use super::targets::with_key_space;
use crate::cli::args::{ElectArgs, LockArgs};
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::process::stop_signals;
use descendants::Descendants;

/// The variable in which a command finds the fencing token of its lock.
const TOKEN_VARIABLE: &str = "LOGGOS_FENCING_TOKEN";

/// Returns a channel that receives a message for each stop signal.
fn watch_signals() -> Result<mpsc::Receiver<()>, CliError> {
    let cannot = |error| CliError::failed(format!("cannot watch for signals: {error}"));
    let mut signals = Signals::new(stop_signals()).map_err(cannot)?;
    let (sender, receiver) = mpsc::channel(1);
    let forward = move || signals.forever().try_for_each(|_| sender.blocking_send(()));
    std::thread::Builder::new().name("loggos-signals".to_owned()).spawn(forward).map_err(cannot)?;
    Ok(receiver)
}

/// Waits for the lock. Fails on a signal, on loss of the lease, or after `wait`.
async fn acquire(
    acquiring: impl Future<Output = Result<Lock, loggos_client::kv::KvError>>,
    lease: &Lease,
    wait: Option<Duration>,
    signals: &mut mpsc::Receiver<()>,
) -> Result<Lock, CliError> {
    tokio::select! {
        biased;
        () = lease.lost() => Err(CliError::failed("the lease could not be renewed in time")),
        _ = signals.recv() => Err(CliError::failed(
            "interrupted while waiting for the lock or leadership"
        )),
        lock = acquiring => Ok(lock?),
        () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => Err(
            CliError::failed("--timeout passed while waiting for the lock")
        ),
    }
}

/// Waits until this process may no longer hold the lock.
async fn lost(lock: &Lock, lease: &Lease) {
    tokio::select! {
        () = lease.lost() => {}
        // Ignore watch errors: the lease branch still detects expiry.
        Ok(()) = lock.lost() => {}
    }
}

/// Ends the lease, and with it the lock or the place in its queue.
async fn release(lease: Lease) {
    if let Err(error) = lease.revoke().await {
        warn!(%error, "failed to revoke the lease; it will expire by itself");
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
    let lock =
        acquire(Lock::acquire(space, &args.name, lease.id()), lease, args.lease.wait, signals)
            .await?;
    let cannot = |error| CliError::failed(format!("cannot start the command: {error}"));
    let descendants = Descendants::adopt().map_err(cannot)?;
    let child = guard::command(&args.command).env(TOKEN_VARIABLE, lock.token().to_string()).spawn();
    let mut child = child.map_err(cannot)?;
    // Unlike a process id, a pidfd can never refer to another process.
    let process = match pidfd_open(Pid::from_child(&child), PidfdFlags::empty()) {
        Ok(process) => process,
        Err(error) => {
            let killed = descendants.end(|| true);
            return Err(CliError::unknown(format!(
                "cannot wait for the command: {error} ({killed:?})"
            )));
        }
    };
    // Sending fails only if the command has exited, which the loop below detects.
    let send = |signal| _ = pidfd_send_signal(&process, signal);
    let mut ended = tokio::task::spawn_blocking(move || child.wait());
    let mut is_lost = false;
    let status = loop {
        tokio::select! {
            status = &mut ended => break status.map_err(CliError::unknown)?,
            _ = signals.recv() => send(guard::STOP),
            () = lost(&lock, lease), if !is_lost => {
                is_lost = true;
                send(guard::ABORT);
            }
        }
    };
    let code = status.ok().and_then(|status| status.code());
    if code.is_none() {
        descendants.end(|| true).map_err(CliError::unknown)?;
    }
    match code {
        _ if is_lost => {
            Err(CliError::unknown("the lock may have been lost: the command was killed"))
        }
        Some(code) => Ok(ExitCode::from(code as u8)),
        None => Err(CliError::unknown("the command was killed because its guard process died")),
    }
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
            let lock = acquire(
                election.campaign(lease.id(), value),
                &lease,
                args.lease.wait,
                &mut signals,
            )
            .await?;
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
