//! Runs a command as on a host that forbids io_uring:
//! `cargo run --example deny_io_uring -- COMMAND…`.
//!
//! Used by `.ci/run` and `tools/test-without-io-uring`. It execs the command, so that signals and
//! the exit code are the command's own.

#[path = "../it/harness/seccomp.rs"]
mod seccomp;

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

/// What shells answer when a command cannot be started.
const CANNOT_START: u8 = 127;

fn main() -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    let Some(program) = words.next() else {
        eprintln!("usage: deny_io_uring COMMAND…");
        return ExitCode::from(2);
    };
    seccomp::deny_io_uring(libc::EPERM);
    let error = Command::new(&program).args(words).exec();
    eprintln!("{}: {error}", program.display());
    ExitCode::from(CANNOT_START)
}
