//! Key spaces: versioned keys, transactions, leases and watches, modelled on etcd v3.
//!
//! A [`KeySpace`] is created from a [`Client`](crate::Client) and shares its connections. Reads are
//! linearizable unless a weaker level is chosen, and a change takes effect once even if it is
//! retried. [`crate::recipes`] builds locks and elections on top of key spaces.
//!
//! ```no_run
//! use loggos_client::kv::{Compare, Field, KeySpace, KvError, Put, Txn};
//!
//! # async fn example(client: loggos_client::Client) -> Result<(), KvError> {
//! let keys = KeySpace::open(&client, "default").await?;
//! let revision = keys.put("colour", "blue").await?;
//! let is_unchanged = Compare::equal("colour", Field::ModRevision(revision));
//! let swapped = keys.txn(Txn::when(is_unchanged, Put::new("colour", "green"))).await?;
//! assert!(swapped.value.succeeded);
//! # Ok(())
//! # }
//! ```

mod import;
mod space;
mod txn;
mod watch;

pub use import::{Import, ImportError};
pub use loggos_protocol::kv::{
    Alarm, AlarmKind, Change, Compare, DEFAULT_SPACE, Delete, Event, Field, KeyRange, KeyValue,
    LeaseId, LeaseStatus, Once, Op, OpResult, Outcome, Put, Range, RangeResult, Rejection,
    Relation, Revision, Settings, SortBy, SpaceStatus, Txn, TxnResult,
};
pub use space::{KeySpace, ResultLimit};
pub use watch::Watch;

use crate::{ClientError, ErrorCode, NodeId};

/// The metadata of a key space reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The revision of the key space, after the change if there was one.
    pub revision: Revision,
    /// The slot of the change; for a query, the last one that was applied.
    pub slot: u64,
    /// The round of the leader's ballot, as currently known to the replying node.
    pub term: u64,
    /// The leader, if the replying node knows one.
    pub leader: Option<NodeId>,
}

/// A result, with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replied<T> {
    /// The metadata of the reply.
    pub header: Header,
    /// The result of the request.
    pub value: T,
}

/// Why a key space call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KvError {
    /// The key space rejected the request. No effect.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The cluster has not answered, or has refused this client.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl KvError {
    /// Whether the change definitely had no effect and never will.
    pub fn had_no_effect(&self) -> bool {
        !matches!(
            self,
            KvError::Client(
                ClientError::OutcomeUnknown { .. }
                    | ClientError::BadAnswer { .. }
                    | ClientError::Server { code: ErrorCode::OutcomeUnknown, .. }
            )
        )
    }

    /// Whether a retry may succeed once the cluster has a leader and spare capacity.
    pub fn is_transient(&self) -> bool {
        match self {
            KvError::Client(ClientError::Server { code, .. }) => {
                code.is_retryable()
                    || matches!(code, ErrorCode::OutcomeUnknown | ErrorCode::DiskFull)
            }
            KvError::Client(
                ClientError::Unavailable { .. } | ClientError::OutcomeUnknown { .. },
            ) => true,
            _ => false,
        }
    }
}
