//! Key spaces: keys with versions, transactions, leases and watches, as etcd v3 has them.
//!
//! A [`KeySpace`] is made from a [`Client`](crate::Client), and shares its connections. Guarantee:
//! reads are linearizable unless a weaker level is chosen, and a change takes effect once, however
//! often it had to be sent. [`crate::recipes`] builds locks and elections on it.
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

mod space;
mod watch;

pub use loggos_protocol::kv::{
    Change, Compare, DEFAULT_SPACE, Delete, Event, Field, KeyRange, KeyValue, LeaseId, LeaseStatus,
    Once, Op, OpResult, Outcome, Put, Range, RangeResult, Rejection, Relation, Revision, Settings,
    SortBy, SpaceStatus, Txn, TxnResult,
};
pub use space::KeySpace;
pub use watch::Watch;

use crate::{ClientError, ErrorCode, NodeId};

/// When and where a key space has replied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// The revision of the key space, after the change if there was one.
    pub revision: Revision,
    /// The slot of the change; for a query, the last one that was applied.
    pub slot: u64,
    /// The round of the leader's ballot, as the node that has replied knows it now.
    pub term: u64,
    /// The leader, if that node knows one.
    pub leader: Option<NodeId>,
}

/// A result, with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replied<T> {
    /// When and where it was made.
    pub header: Header,
    /// What was asked for.
    pub value: T,
}

/// Why a call of a key space has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KvError {
    /// The key space has refused it. No effect.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The cluster has not answered, or has refused this client.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl KvError {
    /// Whether the change certainly has had no effect and never will.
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

    /// Whether the same call may succeed once the cluster has a leader, and room.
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
