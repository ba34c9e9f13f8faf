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

mod appends;
mod block_headers;
mod connection;
mod error;
mod headers;
mod inflight;
mod new_record;
mod reused_buffer;
#[doc(hidden)]
pub mod runs;
pub mod send_window;

#[cfg(feature = "tokio")]
mod addresses;
#[cfg(feature = "blocking")]
pub mod blocking;
#[cfg(feature = "tokio")]
mod callers;
#[cfg(feature = "tokio")]
mod client;
#[cfg(feature = "tokio")]
mod cluster_status;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub mod copy;
#[cfg(feature = "tokio")]
mod detour;
#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "tokio")]
mod find_time;
#[cfg(feature = "tokio")]
mod follower;
#[cfg(feature = "tokio")]
mod founding;
#[cfg(feature = "tokio")]
mod handshake;
#[cfg(feature = "tokio")]
pub mod health;
#[cfg(feature = "tokio")]
mod inbox;
#[cfg(feature = "tokio")]
pub mod kv;
#[cfg(feature = "tokio")]
mod lanes;
#[cfg(feature = "tokio")]
mod link;
#[cfg(feature = "tokio")]
mod member_status;
#[doc(hidden)]
#[cfg(feature = "tokio")]
pub mod meters;
#[cfg(feature = "tokio")]
mod operator;
#[cfg(feature = "tokio")]
mod options;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub mod pipe;
#[cfg(feature = "tokio")]
mod probe;
#[cfg(feature = "tokio")]
mod quorum_status;
#[cfg(feature = "tokio")]
pub mod recipes;
#[cfg(feature = "tokio")]
mod records;
#[cfg(feature = "tokio")]
mod replica;
#[cfg(feature = "tokio")]
mod route;
#[cfg(feature = "tokio")]
mod sequences;
#[cfg(feature = "tokio")]
mod session;
#[cfg(feature = "tokio")]
mod sessionless;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub mod stored;
#[cfg(all(test, feature = "tokio"))]
mod tests;
#[cfg(feature = "tokio")]
pub mod tier;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "tokio")]
mod transport;

pub use appends::{AppendQueue, AppendReply, AppendRequest, ToSend, Verdict};
pub use connection::{
    ClientConnection, ConnectionError, INFLIGHT_MAX, Incoming, ReadRequest, SubmitError,
};
pub use error::{AppendError, ClientError, ProduceError, TrimError};
pub use headers::Headers;
pub use new_record::{AsRecord, NewRecord};
// What users of the above name.
pub use loggos_protocol::{
    AccessRequest, Action, AppendConditions, ClockStatus, ClusterDigest, ClusterId, Compression,
    Epoch, ErrorCode, FenceGuard, FenceToken, GroupId, HeaderList, KeySpaceStatus, LOST_HEADER,
    LimitStatus, Limits, LogConfig, LogId, LogStatus, Member, MemberChange, MemberRole, NodeId,
    NodeStatus, Position, ProducerBatch, Quota, ReadLevel, RecordParts, RefuseReason, RequestId,
    Response, Retention, Secret, Sequence, SessionConfig, SessionId, StoredToken, Token, Welcome,
    WireError,
};

#[cfg(feature = "tokio")]
pub use callers::QueuedAppend;
#[cfg(feature = "tokio")]
pub use client::{Appended, Client};
#[cfg(feature = "tokio")]
pub use cluster_status::{Answers, ClusterStatus, GroupStatus, MemberReport};
#[cfg(feature = "tokio")]
pub use follower::Follower;
#[cfg(feature = "tls")]
pub use loggos_tls::{Certificates, TlsError, TlsFiles};
#[cfg(feature = "tokio")]
pub use operator::ChangeOptions;
#[cfg(feature = "tokio")]
pub use options::{AppendOptions, ClientOptions, ReadOptions};
#[cfg(feature = "tokio")]
pub use quorum_status::{QuorumState, QuorumStatus};
#[cfg(feature = "tokio")]
pub use records::{Record, RecordBatch};
#[cfg(feature = "tokio")]
pub use replica::{Replica, ReplicaError, StateMachine};
#[cfg(feature = "tls")]
pub use tls::Tls;
#[cfg(feature = "tokio")]
pub use transport::{Connection, Dialing, Tcp, Transport};

/// Compiles the README's example with the doc tests.
#[cfg(all(doctest, feature = "blocking"))]
#[doc = include_str!("../README.md")]
struct Readme;
