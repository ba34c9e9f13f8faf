//! Support for the commands that run nodes as child processes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::error::CliError;

/// Returns a flag that the first signal to stop sets. A second signal ends the process at once.
pub(crate) fn watch_signals() -> Result<Arc<AtomicBool>, CliError> {
    let stop = Arc::new(AtomicBool::new(false));
    let cannot = |error| CliError::failed(format!("cannot watch for signals: {error}"));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        let code = 128 + signal;
        // In this order: the first signal only sets the flag. The kernel ends the nodes then.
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
