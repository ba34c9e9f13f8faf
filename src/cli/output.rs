//! Buffered standard output that tolerates a closed pipe (`loggos read | head`).
//!
//! A command that has changed something registers that effect before it prints the result. If
//! printing then fails, even on a closed pipe, it exits with the code for an unknown outcome.

use std::io::{self, BufWriter, StdoutLock, Write};

use rustix::event::{PollFd, PollFlags, Timespec};
use serde::Serialize;

use super::error::{CliError, Exit};

/// Bytes gathered for one write.
const BUFFER_BYTES: usize = 64 * 1024;

/// The largest pipe that Linux gives an ordinary user by default.
const PIPE_BYTES: usize = 1024 * 1024;

/// Locked and buffered standard output.
pub(super) struct Output {
    out: BufWriter<StdoutLock<'static>>,
    /// What was done already, for the error message.
    effect: Option<String>,
}

impl Output {
    /// Standard output, for one command.
    pub(super) fn stdout() -> Output {
        let out = BufWriter::with_capacity(BUFFER_BYTES, io::stdout().lock());
        Output { out, effect: None }
    }

    /// Standard output for a lot of data. A pipe is enlarged, so that its two ends wake each other
    /// less often.
    pub(super) fn bulk() -> Output {
        // This fails if it is no pipe, or if the user's pipes are at their limit.
        _ = rustix::pipe::fcntl_setpipe_size(io::stdout(), PIPE_BYTES);
        Output::stdout()
    }

    /// Records that the command has changed something. `effect` is a sentence without its final
    /// full stop, for use in the error if output fails.
    pub(super) fn set_effect(&mut self, effect: String) {
        self.effect = Some(effect);
    }

    fn check(&self, written: io::Result<()>) -> Result<(), CliError> {
        written.map_err(|error| output_error(&error, self.effect.as_deref()))
    }

    /// Whether the reader of a pipe or socket has gone, without writing to it.
    pub(super) fn is_closed(&self) -> bool {
        let stdout = io::stdout();
        let mut polled = [PollFd::new(&stdout, PollFlags::empty())];
        let broken = PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL;
        let asked = rustix::event::poll(&mut polled, Some(&Timespec::default()));
        // If the poll fails, assume that the output is open and let the next write find out.
        asked.is_ok() && polled[0].revents().intersects(broken)
    }

    /// Writes bytes as they are.
    ///
    /// # Errors
    /// When standard output cannot be written. A closed pipe is a silent, successful exit if the
    /// command has changed nothing.
    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), CliError> {
        let written = self.out.write_all(bytes);
        self.check(written)
    }

    /// Writes a line of text.
    ///
    /// # Errors
    /// As [`Output::write`].
    pub(super) fn line(&mut self, text: &str) -> Result<(), CliError> {
        self.write(text.as_bytes())?;
        self.write(b"\n")
    }

    /// Writes a JSON object as one line.
    ///
    /// # Errors
    /// As [`Output::write`].
    pub(super) fn json(&mut self, value: &impl Serialize) -> Result<(), CliError> {
        let text = serde_json::to_vec(value).map_err(CliError::failed)?;
        self.write(&text)?;
        self.write(b"\n")
    }

    /// Flushes the buffer to standard output.
    ///
    /// # Errors
    /// As [`Output::write`].
    pub(super) fn flush(&mut self) -> Result<(), CliError> {
        let written = self.out.flush();
        self.check(written)
    }
}

fn output_error(error: &io::Error, effect: Option<&str>) -> CliError {
    match (error.kind(), effect) {
        (_, Some(effect)) => {
            CliError::unknown(format!("{effect}, and standard output cannot be written: {error}"))
        }
        // The reader closed the pipe, as `head` does. That is not an error.
        (io::ErrorKind::BrokenPipe, None) => CliError::new(Exit::Ok, ""),
        (_, None) => CliError::failed(format!("standard output: {error}")),
    }
}

/// Appends `rows` to `text` as a table with left-aligned columns.
pub(crate) fn write_rows<const N: usize>(rows: &[[String; N]], text: &mut String) {
    text.push_str(&loggos_bench::table::align(rows, 0..0));
}

/// Joins items with commas, as flags take them.
pub(crate) fn comma_list(items: &[impl ToString]) -> String {
    Vec::from_iter(items.iter().map(ToString::to_string)).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_pipe_is_no_failure() {
        let error = output_error(&io::ErrorKind::BrokenPipe.into(), None);
        assert_eq!((error.exit, error.message.as_str()), (Exit::Ok, ""));
        let error = output_error(&io::ErrorKind::StorageFull.into(), None);
        assert_eq!(error.exit, Exit::Failed);
    }

    #[test]
    fn lost_output_after_an_effect_is_unknown() {
        for kind in [io::ErrorKind::BrokenPipe, io::ErrorKind::StorageFull] {
            let error = output_error(&kind.into(), Some("it was done"));
            assert_eq!(error.exit, Exit::Unknown);
            assert!(error.message.starts_with("it was done, and standard output"), "{error}");
        }
    }
}
