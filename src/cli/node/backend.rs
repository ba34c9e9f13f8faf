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
use loggos_sys::posix::{Posix, PosixOptions};
use loggos_sys::uring::baseline::{self, BaselineError, HardwareBaseline};
use loggos_sys::uring::{Uring, UringError, UringOptions, try_ring};

/// Describes the cost of running without io_uring.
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

/// Returns the requested backend, or io_uring by default. If the host lacks io_uring, falls back to
/// plain system calls and passes the reason to `warn`.
pub(crate) fn choose(asked: Option<IoFlag>, warn: impl FnOnce(&str)) -> IoBackend {
    match asked {
        Some(IoFlag(io)) => io,
        None => choose_by(try_ring(), warn),
    }
}

fn choose_by(tried: Result<(), UringError>, warn: impl FnOnce(&str)) -> IoBackend {
    match tried {
        // Fall back only on permanent errors. Others are reported when the real ring is created.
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
