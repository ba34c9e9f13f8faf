//! The errors that stop a migration.

use std::io;
use std::path::{Path, PathBuf};

use loggos_client::{AppendError, ClientError};

/// Why the old directories cannot be read, or the new cluster cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum MigrateError {
    #[error("cannot read {}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("{} is in use by another process: stop every old node first", .0.display())]
    InUse(PathBuf),
    #[error("{} has format {found}, but `loggos migrate` reads only format 2", path.display())]
    OtherFormat { path: PathBuf, found: u32 },
    #[error("{} and {} belong to different clusters: {why}", first.display(), second.display())]
    DifferentClusters { first: PathBuf, second: PathBuf, why: String },
    #[error("{} and {} are both directories of node {node}", first.display(), second.display())]
    SameNode { first: PathBuf, second: PathBuf, node: u16 },
    #[error(
        "too few directories for a quorum: the cluster had {members} members, so at least {} are \
         needed, not {given}. With fewer, acknowledged records could be missing",
        members / 2 + 1
    )]
    NoQuorum { given: usize, members: usize },
    #[error(
        "{} is damaged: {why}. Leave this node's directory out if the others are a majority",
        path.display()
    )]
    Damaged { path: PathBuf, why: String },
    #[error("slot {slot} of group {group} was chosen, but none of the directories holds it")]
    MissingSlot { group: u16, slot: u64 },
    #[error("slot {slot} in {} holds commands that this version cannot migrate", path.display())]
    UnknownCommand { path: PathBuf, slot: u64 },
    #[error("the log name {name:?} cannot be used: {why}. Choose another with --rename OLD=NEW")]
    Name { name: String, why: &'static str },
    #[error("cannot rename {name:?}: {why}")]
    Rename { name: String, why: &'static str },
    #[error("the target holds conflicting data: its log {name:?} {why}")]
    Conflict { name: String, why: String },
    #[error("cannot append to the log {name:?}: {source}")]
    Append { name: String, source: AppendError },
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl MigrateError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(io::Error) -> MigrateError {
        move |source| MigrateError::Io { path: path.to_owned(), source }
    }

    pub(crate) fn damaged(path: &Path, why: impl Into<String>) -> MigrateError {
        MigrateError::Damaged { path: path.to_owned(), why: why.into() }
    }
}
