//! Chooses the backend for disk and network I/O: io_uring, or plain system calls if the host
//! forbids io_uring.
//!
//! Used by `serve`, `bench` and `doctor`. The choice is made once, at startup. Falling back to the
//! slower backend always prints a warning.

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use loggos_flags::{MICROSECOND, time_in};
use loggos_node::wire::status::IoBackend;
use loggos_reactor::Reactor;
use loggos_sys::posix::{Posix, PosixOptions};
use loggos_sys::shared::{DirLock, DrainStatus, MigrationEndpoint, Resolver, Waker};
use loggos_sys::uring::baseline::{self, BaselineError, HardwareBaseline};
use loggos_sys::uring::{Uring, UringError, UringOptions, try_ring};

use crate::cli::error::CliError;

/// What it costs to do without io_uring.
pub(crate) const POSIX_COST: &str = "a commit takes longer and throughput is lower";

/// The backend that `--io` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IoFlag(pub(crate) IoBackend);

impl ValueEnum for IoFlag {
    fn value_variants<'a>() -> &'a [IoFlag] {
        &[IoFlag(IoBackend::Uring), IoFlag(IoBackend::Posix)]
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let help = match self.0 {
            IoBackend::Uring => "io_uring; the command fails if the host forbids it",
            IoBackend::Posix => "epoll, with threads for disk I/O: slower, but works everywhere",
            IoBackend::Unknown => return None,
        };
        Some(PossibleValue::new(self.0.name()).help(help))
    }
}

/// The backend that was asked for; or else io_uring if it works here. If it does not, `warn` is
/// given one line that says why, and what is lost.
pub(crate) fn choose(asked: Option<IoFlag>, warn: impl FnOnce(&str)) -> IoBackend {
    match asked {
        Some(IoFlag(io)) => io,
        None => choose_by(try_ring(), warn),
    }
}

fn choose_by(tried: Result<(), UringError>, warn: impl FnOnce(&str)) -> IoBackend {
    match tried {
        // Anything else may pass, and is reported by who needs the ring.
        Err(error) if error.is_lasting() => {
            warn(&format!("{error}; using plain system calls (--io posix): {POSIX_COST}"));
            IoBackend::Posix
        }
        _ => IoBackend::Uring,
    }
}

/// Measures the hardware baseline in `dir` through this backend.
///
/// # Errors
/// When the backend, the folder or loopback does not work.
pub(crate) fn measure_baseline(
    io: IoBackend,
    dir: &Path,
    duration: Duration,
) -> Result<HardwareBaseline, BaselineError> {
    match io {
        IoBackend::Posix => baseline::measure(dir, duration, |dir| {
            Posix::new(Some(dir), PosixOptions::default()).map_err(BaselineError::backend)
        }),
        _ => baseline::measure(dir, duration, |dir| {
            Uring::new(Some(dir), UringOptions::default()).map_err(BaselineError::backend)
        }),
    }
}

/// Options of io_uring that pay off only with a real network card.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::Args)]
pub(crate) struct NetworkCardOptions {
    /// Send large batches to the other members without copying them. This saves CPU on a real
    /// network card, and costs some over loopback. It has no effect with TLS
    #[arg(long)]
    pub zero_copy_send: bool,
    /// Poll the network card's receive queues for this many microseconds before sleeping, instead
    /// of waiting for an interrupt; 0 disables polling. Needs Linux 6.9
    #[arg(long, value_name = "US", default_value_t = 0,
          value_parser = time_in::<u32>(MICROSECOND, 0..=10_000))]
    pub napi_poll: u32,
}

/// What a group's thread is given for its backend.
#[derive(Clone, Debug)]
pub(crate) struct BackendOptions {
    /// How long a turn may look for news before it sleeps, at most.
    pub busy_poll_max: Duration,
    /// The most connections at once.
    pub connections_max: usize,
    /// Resolves the names of peers.
    pub resolver: Resolver,
    pub network_card: NetworkCardOptions,
}

/// What `serve` needs of a backend besides its loop. The methods do what those of [`Uring`] of the
/// same names do.
pub(crate) trait Backend: Reactor {
    /// Its name in `status`.
    const NAME: IoBackend;

    /// Sets it up for the calling thread, with its files in `data`.
    ///
    /// # Errors
    /// Exit 2 when the host or the directory does not permit it.
    fn start(data: &Path, options: BackendOptions) -> Result<Self, CliError>;
    /// Holds the lock until its last operation is over.
    ///
    /// # Errors
    /// When the kernel refuses it.
    fn hold_lock(&mut self, lock: &DirLock) -> Result<(), CliError>;
    /// Connects this thread with the others of its process.
    fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint);
    /// This thread serves its group from now on.
    fn start_serving(&mut self);
    /// Wakes this loop from other threads.
    fn waker(&self) -> Waker;
    /// Tells what it waits for while it is dropped.
    fn drain_status(&self) -> DrainStatus;
}

impl Backend for Uring {
    const NAME: IoBackend = IoBackend::Uring;

    fn start(data: &Path, options: BackendOptions) -> Result<Uring, CliError> {
        let BackendOptions { busy_poll_max, connections_max, resolver, network_card } = options;
        let rest = UringOptions::default();
        let options = UringOptions { busy_poll_max, connections_max, resolver, ..rest };
        let mut uring = Uring::new(Some(data), options).map_err(CliError::usage)?;
        if network_card.zero_copy_send {
            uring.enable_zero_copy_send();
        }
        if network_card.napi_poll > 0 {
            uring.enable_napi_polling(network_card.napi_poll).map_err(|error| {
                CliError::usage(format!("--napi-poll needs Linux 6.9 with busy polling: {error}"))
            })?;
        }
        Ok(uring)
    }

    fn hold_lock(&mut self, lock: &DirLock) -> Result<(), CliError> {
        Uring::hold_lock(self, lock).map_err(CliError::usage)
    }

    fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint) {
        Uring::set_migration_endpoint(self, endpoint);
    }

    fn start_serving(&mut self) {
        Uring::start_serving(self);
    }

    fn waker(&self) -> Waker {
        Uring::waker(self)
    }

    fn drain_status(&self) -> DrainStatus {
        Uring::drain_status(self)
    }
}

impl Backend for Posix {
    const NAME: IoBackend = IoBackend::Posix;

    fn start(data: &Path, options: BackendOptions) -> Result<Posix, CliError> {
        let BackendOptions { busy_poll_max, connections_max, resolver, network_card } = options;
        if network_card != NetworkCardOptions::default() {
            tracing::warn!("--zero-copy-send and --napi-poll have no effect without io_uring");
        }
        let rest = PosixOptions::default();
        let options = PosixOptions { busy_poll_max, connections_max, resolver, ..rest };
        Posix::new(Some(data), options).map_err(CliError::usage)
    }

    fn hold_lock(&mut self, lock: &DirLock) -> Result<(), CliError> {
        Posix::hold_lock(self, lock).map_err(CliError::usage)
    }

    fn set_migration_endpoint(&mut self, endpoint: MigrationEndpoint) {
        Posix::set_migration_endpoint(self, endpoint);
    }

    fn start_serving(&mut self) {
        Posix::start_serving(self);
    }

    fn waker(&self) -> Waker {
        Posix::waker(self)
    }

    fn drain_status(&self) -> DrainStatus {
        Posix::drain_status(self)
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn denied(errno: i32) -> Result<(), UringError> {
        let source = io::Error::from_raw_os_error(errno);
        Err(UringError::Denied { advice: "allow it".to_owned(), source })
    }

    #[test]
    fn forbidden_ring_is_replaced_and_told() {
        for errno in [libc::EPERM, libc::EACCES, libc::ENOSYS] {
            let mut told = None;
            let io = choose_by(denied(errno), |line| told = Some(line.to_owned()));
            assert_eq!(io, IoBackend::Posix);
            let told = told.expect("it is told");
            assert!(told.contains("allow it") && told.contains(POSIX_COST), "{told}");
            assert!(!told.contains('\n'), "{told}");
        }
    }

    #[test]
    fn passing_failure_replaces_nothing() {
        for tried in [Ok(()), denied(libc::ENOMEM), denied(libc::EMFILE)] {
            let io = choose_by(tried, |line| panic!("nothing to tell: {line}"));
            assert_eq!(io, IoBackend::Uring);
        }
    }

    #[test]
    fn flag_is_obeyed_without_a_look() {
        for io in [IoBackend::Uring, IoBackend::Posix] {
            let chosen = choose(Some(IoFlag(io)), |line| panic!("nothing to tell: {line}"));
            assert_eq!(chosen, io);
        }
    }
}
