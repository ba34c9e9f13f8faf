//! Command errors: a named exit code, and one line that says what is wrong and how to fix it.
//! Commands return them, and [`super::main`] prints the message and returns the code.

use std::fmt;

use loggos_client::{ClientError, ErrorCode};

/// The exit codes, listed in `loggos --help`. Scripts rely on the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Everything was done as asked.
    Ok = 0,
    /// Damage or a violation was found (`inspect`, `sim`, `status --check`).
    Found = 1,
    /// Wrong flags, an unusable directory, unreachable targets: nothing was done.
    Usage = 2,
    /// The operation failed, certainly without effect.
    Failed = 3,
    /// The operation may have taken effect, took effect only in part, or succeeded but its result
    /// could not be printed.
    Unknown = 4,
    /// The node stopped because a write or flush of its log failed.
    Disk = 5,
    /// The node found its data corrupted at start and did not join.
    Corrupt = 6,
    /// The node was asked to stop, and exited with I/O still stuck in the kernel. All acknowledged
    /// writes are durable.
    Hung = 7,
    /// The node was removed from its cluster: it stopped.
    Removed = 8,
    /// The node's replica differs from a majority of its peers: it stopped.
    Diverged = 9,
    /// The node found data that needs a newer version, and stopped before applying it.
    NewerVersion = 10,
    /// The node's peers use another process of the same node, so this one stopped.
    Duplicate = 11,
}

impl Exit {
    /// Every code with its name and meaning, in order.
    pub(crate) const ALL: [(Exit, &'static str, &'static str); 12] = [
        (Exit::Ok, "ok", "done"),
        (Exit::Found, "found", "damage or a violation was found (inspect, sim, status --check)"),
        (Exit::Usage, "usage", "invalid flags, unusable directory or unreachable targets"),
        (Exit::Failed, "failed", "the operation failed and had no effect"),
        (
            Exit::Unknown,
            "unknown",
            "the operation may have taken effect, fully or partly, or its output was lost",
        ),
        (Exit::Disk, "disk", "the node stopped: a write or flush of its log failed"),
        (Exit::Corrupt, "corrupt", "the node's data is corrupted; it did not join"),
        (Exit::Hung, "hung", "the node was asked to stop, and exited without waiting for hung I/O"),
        (Exit::Removed, "removed", "the node was removed from its cluster; it stopped"),
        (Exit::Diverged, "diverged", "the node's state differs from its peers'; it stopped"),
        (Exit::NewerVersion, "newer-version", "the node's data needs a newer version; it stopped"),
        (Exit::Duplicate, "duplicate", "another process of this node is running; this one stopped"),
    ];

    /// The number that the process exits with.
    pub(crate) fn code(self) -> u8 {
        self as u8
    }
}

/// Why a command ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CliError {
    /// The code that the process exits with.
    pub exit: Exit,
    /// One line: what is wrong and what to do.
    pub message: String,
}

impl CliError {
    pub(crate) fn new(exit: Exit, message: impl fmt::Display) -> CliError {
        // Keep the message on one line, even if its source has several.
        let message = message.to_string().replace('\n', "; ");
        CliError { exit, message }
    }

    /// Wrong flags or environment: exit 2.
    pub(crate) fn usage(message: impl fmt::Display) -> CliError {
        CliError::new(Exit::Usage, message)
    }

    /// A file or directory that the user named cannot be used: exit 2.
    pub(crate) fn file(path: &std::path::Path, why: impl fmt::Display) -> CliError {
        CliError::usage(format!("{}: {why}", path.display()))
    }

    /// The operation failed without effect: exit 3.
    pub(crate) fn failed(message: impl fmt::Display) -> CliError {
        CliError::new(Exit::Failed, message)
    }

    /// An operation that changes something failed: exit 4 when it may have taken effect, else 3.
    pub(crate) fn operation(error: &ClientError) -> CliError {
        match error {
            ClientError::OutcomeUnknown { .. }
            | ClientError::BadAnswer { .. }
            | ClientError::Server { code: ErrorCode::OutcomeUnknown, .. } => {
                CliError::unknown(error)
            }
            _ => CliError::failed(error),
        }
    }

    /// The outcome is unknown: exit 4.
    pub(crate) fn unknown(message: impl fmt::Display) -> CliError {
        CliError::new(Exit::Unknown, message)
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for CliError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_rise_and_keep_their_numbers() {
        let codes = Exit::ALL.map(|(exit, ..)| exit.code());
        assert_eq!(codes, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11]);
        assert!(Exit::ALL.iter().all(|(_, name, meaning)| !name.is_empty() && !meaning.is_empty()));
    }

    #[test]
    fn a_message_is_one_line() {
        let error = CliError::usage("first\nsecond");
        assert_eq!(error.to_string(), "first; second");
        assert_eq!(error.exit.code(), 2);
    }
}
