//! The commands that append, read, and manage logs and keys.

pub(crate) mod abandon;
pub(crate) mod append;
mod compaction;
pub(crate) mod confirm;
pub(crate) mod keys;
pub(crate) mod locks;
pub(crate) mod logs;
pub(crate) mod printed;
pub(crate) mod read;
pub(crate) mod retention;
pub(crate) mod targets;
mod txn_syntax;
