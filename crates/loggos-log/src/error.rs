//! The errors of a log: at start ([`LogError`]), while it runs ([`LogFailure`], which is fatal),
//! and of one read ([`ReadError`]).

use std::{fmt, io};

use loggos_base::Slot;
use loggos_io::DiskError;
use serde::Serialize;

/// The advice to the operator when both copies of the promise are lost.
pub(super) const PROMISE_LOST: &str = "without its promise this node must not vote until it is \
                                       replaced: keep the other members running, and see \
                                       `loggos member replace`";

/// The location and description of damage in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    /// The file, relative to the data directory.
    pub file: String,
    /// The offset of the damaged structure in bytes.
    pub offset: u64,
    /// The slot, when it is known.
    pub slot: Option<u64>,
    /// What is wrong, and what proves it.
    pub why: String,
}

impl Damage {
    pub(super) fn new(file: &str, offset: u64, slot: Option<Slot>, why: String) -> Damage {
        Damage { file: file.to_owned(), offset, slot: slot.map(|slot| slot.0), why }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at offset {}", self.file, self.offset)?;
        if let Some(slot) = self.slot {
            write!(f, " (slot {slot})")?;
        }
        write!(f, ": {}", self.why)
    }
}

/// Why a log cannot be opened or replayed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The parameters do not fit together.
    #[error("{0}")]
    Options(&'static str),
    /// The system refused an operation.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its file.
        what: String,
        source: io::Error,
    },
    /// The folder has no promise file: it was lost, or this is not a log's folder.
    #[error("damaged: {0}/vote is missing; {PROMISE_LOST}")]
    Unformatted(String),
    /// Formatting would destroy existing files.
    #[error("{0} is not empty; refusing to format it again")]
    NotEmpty(String),
    /// Durable entries are damaged or missing. Nothing was changed.
    #[error("damaged: {0}")]
    Corrupt(Damage),
    /// The files belong to another cluster, node or group, or have another size.
    #[error("{file}: {why}")]
    Foreign {
        /// The file, relative to the data directory.
        file: String,
        /// What does not match.
        why: String,
    },
    /// A newer version has written the file. Nothing was changed.
    #[error("{file} needs a newer version: {why}; start the node with the version that wrote it")]
    NewerVersion {
        /// The file, relative to the data directory.
        file: String,
        /// The feature or format that this version does not understand.
        why: String,
    },
    /// The state machine has refused a batch.
    #[error("slot {slot}: {why}")]
    Refused {
        /// The slot that was being replayed.
        slot: Slot,
        /// The reason that the state machine gave.
        why: String,
    },
}

impl LogError {
    pub(super) fn io(what: String) -> impl FnOnce(io::Error) -> LogError {
        move |source| LogError::Io { what, source }
    }

    /// Whether the device or the quota is full.
    pub fn is_full(&self) -> bool {
        match self {
            LogError::Io { source, .. } => {
                matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
            }
            _ => false,
        }
    }
}

/// Why the state of a checkpoint cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The state is invalid. Startup proceeds without this checkpoint.
    #[error("{0}")]
    Wrong(String),
    /// An older version wrote the state. Startup skips the checkpoint but keeps its file.
    #[error("{0}")]
    Older(String),
    /// A newer version wrote the state. Startup fails, and keeps the checkpoint.
    #[error("{0}")]
    Newer(String),
}

/// A failed or short write or flush. The log accepts nothing more, and the process must stop. What
/// was reported durable before stays durable; nothing is reported durable after it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log has failed: {what}")]
pub struct LogFailure {
    /// The operation, its file and the system's error.
    pub what: String,
}

impl LogFailure {
    pub(super) fn failed(doing: &str, error: &DiskError) -> LogFailure {
        LogFailure { what: format!("{doing}: {error}") }
    }

    pub(super) fn short(doing: &str, done: u32, asked: u32) -> LogFailure {
        LogFailure { what: format!("{doing}: only {done} of {asked} bytes were written") }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The system refused an operation.
    #[error("{0}")]
    Io(String),
    /// The entry or its index footer is damaged.
    #[error("damaged: {0}")]
    Damaged(Damage),
    /// The index pointed to a segment that does not contain the slot or position.
    #[error("the log does not contain it")]
    Missing,
}
