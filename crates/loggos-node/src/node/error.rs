//! Why a node cannot start, or must stop. Each message says what the operator can do.

use loggos_base::{GroupId, Slot};
use loggos_log::{IdentityError, LogError, LogFailure};
use loggos_paxos::ConfigError;
use loggos_state::BatchError;

/// A failure that ends the process.
#[derive(Debug, thiserror::Error)]
pub enum NodeFailure {
    /// The log cannot be opened or trusted.
    #[error(transparent)]
    Open(#[from] LogError),
    /// A write or flush of the log failed while serving.
    #[error(transparent)]
    Disk(#[from] LogFailure),
    /// The I/O backend, such as io_uring, has failed.
    #[error("io_uring has failed: {0}")]
    Ring(std::io::Error),
    /// A chosen slot needs a newer Loggos version. It and all later slots remain unapplied.
    #[error(
        "slot {slot} of group {group} needs a newer version: {error}; the slot is kept and nothing \
         of it has been applied: start the node with the version that its peers run"
    )]
    NewerVersion {
        /// The group that cannot continue.
        group: GroupId,
        /// The first slot that is not applied.
        slot: Slot,
        /// The part of the value that this version does not understand.
        error: BatchError,
    },
    /// The cluster's founding record cannot be stored, or does not match this data directory.
    #[error("cluster founding: {0}")]
    Founding(#[source] IdentityError),
    /// The state differs from that of a majority of the members.
    #[error(
        "after slot {slot} of group {group} this replica's state differs from that of nodes \
         {peers:?}, which agree with each other: its data is not what was chosen, or was applied \
         wrongly; keep the data for analysis and replace the node with a new one"
    )]
    Diverged {
        /// The group that cannot continue.
        group: GroupId,
        /// The slot after which the states were compared.
        slot: Slot,
        /// The members that agree with each other.
        peers: Vec<u16>,
    },
    #[error(
        "this node was removed from the cluster, and its data directory may be deleted: to use \
         the host again, make a new node with `loggos format --join`"
    )]
    Removed {
        /// The group that first learned of the removal.
        group: GroupId,
    },
    /// The peers reach another process that runs from the same directory, or from its original.
    #[error(
        "another process of this node is running, and its peers use that one. If this directory is \
         a copy, give it its own cluster id with `loggos recover`. If the node has moved here, end \
         the other process and start this one again"
    )]
    Duplicate,
    #[error(
        "this cluster requires access tokens: start the node with --root-token-file. To turn \
         tokens off, first run every member with --allow-anonymous as well"
    )]
    NoRootToken,
    /// The new member list cannot be written to the data directory.
    #[error("cluster membership: {0}")]
    Members(#[source] IdentityError),
    #[error("invalid configuration: {0}")]
    Config(#[from] ConfigError),
}
