//! The commands that operate a cluster.

pub(crate) mod backup;
pub(crate) mod cert;
pub(crate) mod init;
pub(crate) mod kafka;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod migrate;
pub(crate) mod placement;
pub(crate) mod setup;
pub(crate) mod status;
pub(crate) mod tier;
pub(crate) mod tokens;
pub(crate) mod transactions;
pub(crate) mod transfer_leader;
mod warnings;
