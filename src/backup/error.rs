//! Why a backup or a restore fails. Each message says what the operator can do.

use loggos_client::{AppendError, ClientError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("{name}: {source}")]
    Store { name: String, source: std::io::Error },
    #[error("the set is damaged: {name} {why}; an earlier --point may be whole")]
    Damaged { name: String, why: &'static str },
    #[error("{0} has a format that only a newer version reads")]
    NewerVersion(String),
    #[error("the set is of cluster {0}, and this is another one: begin a new set")]
    OtherCluster(String),
    #[error("the set has no such point")]
    NoPoint,
    #[error("the cluster has been used: restore to a new one, or finish a restore with --resume")]
    Used,
    #[error("the log {0:?} is not what was restored: has somebody else written to the cluster?")]
    Differs(String),
    #[error("the log {0:?} has no record at position {1}, below its tail")]
    MissingRecord(String, u64),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Fence(#[from] AppendError),
}

impl BackupError {
    pub(super) fn damaged(name: &str, why: &'static str) -> BackupError {
        BackupError::Damaged { name: name.to_owned(), why }
    }
}
