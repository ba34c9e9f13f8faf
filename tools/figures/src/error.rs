//! The tool's errors and their exit codes.

use std::fmt::Display;
use std::io;
use std::path::Path;

use loggos_bench::hosts::HostError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// What was asked for cannot be done as asked: exit 2.
    #[error("{0}")]
    Usage(String),
    /// A measurement or a system under measurement failed: exit 1.
    #[error("{0}")]
    Failed(String),
    /// A system call failed: exit 1.
    #[error("{what}: {source}")]
    System { what: String, source: io::Error },
    /// A file does not hold what it should: exit 1.
    #[error("{file}: {why}")]
    Content { file: String, why: String },
    /// The user wants to stop: exit 130.
    #[error("interrupted")]
    Interrupted,
}

impl From<HostError> for Error {
    fn from(error: HostError) -> Error {
        match error {
            HostError::Interrupted => Error::Interrupted,
            HostError::Failed(..) => Error::Failed(error.to_string()),
        }
    }
}

impl Error {
    pub fn exit(&self) -> u8 {
        match self {
            Error::Usage(_) => 2,
            Error::Interrupted => 130,
            _ => 1,
        }
    }

    /// The command needs other systems' clients, which this build lacks.
    pub fn without_peers() -> Error {
        Error::Usage("built without the peers' clients (feature `peers`)".to_owned())
    }

    /// For `map_err` on what concerns `path`.
    pub fn at(path: &Path) -> impl FnOnce(io::Error) -> Error + '_ {
        move |source| Error::System { what: path.display().to_string(), source }
    }

    /// For `map_err` on what has no path.
    pub fn system(what: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::System { what: what.into(), source }
    }

    /// `file` does not hold what it should.
    pub fn content(file: &Path, why: impl Display) -> Error {
        Error::Content { file: file.display().to_string(), why: why.to_string() }
    }
}
