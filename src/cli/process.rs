//! Support for the commands that run child processes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::error::CliError;

/// Returns a flag that is set by the first stop signal. A second signal exits immediately.
pub(crate) fn watch_signals() -> Result<Arc<AtomicBool>, CliError> {
    let stop = Arc::new(AtomicBool::new(false));
    let cannot = |error| CliError::failed(format!("cannot watch for signals: {error}"));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        let code = 128 + signal;
        // Register in this order, so that only a second signal exits. The kernel then kills the
        // nodes.
        signal_hook::flag::register_conditional_shutdown(signal, code, Arc::clone(&stop))
            .map_err(cannot)?;
        signal_hook::flag::register(signal, Arc::clone(&stop)).map_err(cannot)?;
    }
    Ok(stop)
}

pub(crate) fn own_executable() -> Result<PathBuf, CliError> {
    std::env::current_exe()
        .map_err(|error| CliError::failed(format!("cannot find this executable: {error}")))
}

/// Has the kernel signal this process when its parent ends, however that happens.
pub(crate) fn follow_parent(parent: u32, signal: Signal) -> Result<(), CliError> {
    let cannot = |error| CliError::failed(format!("cannot monitor the parent process: {error}"));
    set_parent_process_death_signal(Some(signal)).map_err(cannot)?;
    // The parent may have exited before the call above, so check for reparenting.
    let now = getppid().map(Pid::as_raw_nonzero).map_or(0, |pid| pid.get());
    match u32::try_from(now) {
        Ok(now) if now == parent => Ok(()),
        _ => Err(CliError::failed(format!("the parent process {parent} has exited"))),
    }
}

/// The signals that ask a command to stop. SIGHUP and SIGQUIT are left out if they are ignored, as
/// under `nohup`: a handler would undo that, for child processes too.
pub(crate) fn stop_signals() -> impl Iterator<Item = i32> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let is_wanted = move |signal: &i32| ignored & (1 << (signal - 1)) == 0;
    [SIGHUP, SIGQUIT].into_iter().filter(is_wanted).chain([SIGINT, SIGTERM])
}
