//! Stops a command that would destroy more than the user probably intended. A person at a terminal
//! is asked, and a script is refused unless it passes the flag that states the intent.

use std::io::{self, IsTerminal};

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;

use crate::cli::error::CliError;

/// Whether somebody can see a question and answer it. A background job would be stopped as soon as
/// it read from its terminal.
pub(crate) fn is_interactive() -> bool {
    io::stderr().is_terminal() && tcgetpgrp(io::stdin()).is_ok_and(|group| group == getpgrp())
}

/// Lets a command go on with a destructive `effect` if `flag` was given, or if a person agrees.
///
/// # Errors
/// Exit 3 otherwise.
pub(crate) fn require(effect: &str, flag: &str, is_given: bool) -> Result<(), CliError> {
    if is_given { Ok(()) } else { refuse_slip(effect, &format!("add {flag} if you mean that")) }
}

/// Lets a command go on with a destructive `effect` only if a person agrees.
///
/// # Errors
/// Exit 3 otherwise. A script gets the `advice`.
pub(crate) fn refuse_slip(effect: &str, advice: &str) -> Result<(), CliError> {
    if is_interactive() {
        ask(&format!("{effect}. Continue?"))
    } else {
        Err(CliError::failed(format!("{effect}; {advice}")))
    }
}

/// Asks the question on standard error, and reads the answer from standard input.
///
/// # Errors
/// Exit 3 unless the answer is yes.
pub(crate) fn ask(question: &str) -> Result<(), CliError> {
    note!("loggos: {question} [y/N]");
    let mut answer = String::new();
    let read = io::stdin().read_line(&mut answer);
    read.map_err(|error| CliError::failed(format!("standard input: {error}")))?;
    match &*answer.trim().to_ascii_lowercase() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::failed("cancelled; nothing was changed")),
    }
}
