//! The client library for [Loggos](https://docs.rs/loggos), a replicated log. It finds the leader,
//! reconnects, retries, and pipelines concurrent calls.
//!
//! An append takes effect once, no matter how often it is retried. If its outcome cannot be
//! determined, the client returns [`AppendError::OutcomeUnknown`] rather than guessing.
//!
//! - `Client`: async, on `tokio` (feature `tokio`, on by default). Cheap to clone; concurrent calls
//!   share one connection.
//! - `blocking::Client`: the same methods in blocking form (feature `blocking`, on by default).
//! - `kv::KeySpace`: keys, transactions, leases and watches, modelled on etcd. `recipes` builds
//!   locks, elections, barriers, counters and a service registry on them.
//! - `Replica`: a `StateMachine` of your own over a log, with snapshots and effects.
//! - `Tls`: the transport for a cluster that has certificates (feature `tls`).
//! - [`ClientConnection`] and [`AppendQueue`]: the protocol without sockets, clock or runtime, for
//!   use with your own runtime. They need no feature.
//!
#![cfg_attr(feature = "tokio", doc = "```no_run")]
#![cfg_attr(not(feature = "tokio"), doc = "```ignore")]
//! use loggos_client::{Client, ClientOptions, Position};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(["127.0.0.1:7101"], ClientOptions::default()).await?;
//! let appended = client.append(&["first", "second"]).await?;
//! println!("{} records from position {}", appended.count, appended.first);
//!
//! let mut follower = client.follow(Position(0));
//! loop {
//!     let record = follower.next().await?;
//!     println!("{}: {} bytes", record.position, record.bytes.len());
//! }
//! # }
//! ```

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod error;
mod headers;
mod new_record;

#[cfg(feature = "tokio")]
mod admin;
mod appending;
#[cfg(feature = "blocking")]
pub mod blocking;
#[cfg(feature = "tokio")]
mod client;
#[cfg(feature = "tokio")]
mod idle_ids;
#[cfg(feature = "tokio")]
pub mod kv;
#[doc(hidden)]
#[cfg(feature = "tokio")]
pub mod meters;
mod network;
#[cfg(feature = "tokio")]
mod options;
#[cfg(feature = "tokio")]
mod reading;
#[cfg(feature = "tokio")]
pub mod recipes;
#[cfg(feature = "tokio")]
mod replica;
#[cfg(feature = "tokio")]
mod sequences;
#[doc(hidden)]
#[cfg(feature = "tokio")]
pub mod snapshot;
#[cfg(all(test, feature = "tokio"))]
mod tests;
#[cfg(feature = "tokio")]
pub mod transaction;

#[cfg(feature = "tokio")]
pub use admin::compaction;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use admin::copy;
#[cfg(feature = "tokio")]
pub use admin::health;
#[cfg(feature = "tokio")]
pub use admin::tier;
pub use appending::appends::{AppendQueue, AppendReply, AppendRequest, ToSend, Verdict};
#[doc(hidden)]
pub use appending::runs;
pub use appending::send_window;
pub use error::{AppendError, ClientError, ProduceError, TrimError};
pub use headers::Headers;
pub use network::connection::{
    ClientConnection, ConnectionError, INFLIGHT_MAX, Incoming, ReadRequest, SubmitError,
};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use network::pipe;
pub use new_record::{AsRecord, NewRecord};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use reading::stored;
// Re-exports, including the protocol types that appear in the public API.
pub use loggos_protocol::{
    AccessRequest, Action, AppendConditions, ClockStatus, ClusterDigest, ClusterId, Compression,
    Epoch, ErrorCode, FenceGuard, FenceToken, GroupId, HeaderList, KeySpaceStatus, LOST_HEADER,
    LimitStatus, Limits, LogConfig, LogId, LogStatus, Member, MemberChange, MemberRole, NodeId,
    NodeStatus, Permission, Position, ProducerBatch, Quota, ReadLevel, RecordParts, RefuseReason,
    RequestId, Response, Retention, Rule, Secret, Sequence, SessionConfig, SessionId, StoredToken,
    TOMBSTONE_HEADER, Token, Welcome, WireError,
};

#[cfg(feature = "tokio")]
pub use admin::cluster_status::{Answers, ClusterStatus, GroupStatus, MemberReport};
#[cfg(feature = "tokio")]
pub use admin::operator::ChangeOptions;
#[cfg(feature = "tokio")]
pub use admin::quorum_status::{QuorumState, QuorumStatus};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use admin::replicas::ReplicaConnection;
#[cfg(feature = "tokio")]
pub use appending::callers::QueuedAppend;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use appending::chain::AppendChain;
#[cfg(feature = "tokio")]
pub use client::{Appended, Client};
#[cfg(feature = "tls")]
pub use loggos_tls::{Certificates, TlsError, TlsFiles};
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub use network::root_tokens::RootTokens;
#[cfg(feature = "tls")]
pub use network::tls::Tls;
#[cfg(feature = "tokio")]
pub use network::transport::{Connection, Dialing, Tcp, Transport};
#[cfg(feature = "tokio")]
pub use options::{AppendOptions, ClientOptions, ReadOptions};
#[cfg(feature = "tokio")]
pub use reading::follower::Follower;
#[cfg(feature = "tokio")]
pub use reading::records::{Record, RecordBatch};
#[cfg(feature = "tokio")]
pub use replica::{Replica, ReplicaError, StateMachine};

/// Compiles the README's example with the doc tests.
#[cfg(all(doctest, feature = "blocking"))]
#[doc = include_str!("../README.md")]
struct Readme;
