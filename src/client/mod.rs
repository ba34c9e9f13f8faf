//! The client library under the paths and names of version 0.1. New programs should depend on the
//! crate `loggos-client` instead.
//!
//! Most types are re-exports. The options and the two clients are thin wrappers, because fields and
//! methods have been renamed since. `docs/upgrading.md` lists what differs from version 0.1.

#![allow(deprecated, reason = "the deprecated items are defined here, and refer to each other")]

use std::ops::Deref;
use std::time::Duration;

use loggos_client::{GroupId, LogConfig, LogId, NodeId};

pub use loggos_client::{
    AppendError, AppendOptions, Appended, ClientError, ErrorCode, Follower, LogStatus, NodeStatus,
    ReadLevel, ReadOptions, Record, RecordBatch, RefuseReason,
};

pub mod blocking;

/// Exactly-once appends without sockets.
pub mod appends {
    pub use loggos_client::{
        AppendQueue, AppendReply, AppendRequest as AppendAsk, ToSend, Verdict,
    };
}

/// The client protocol without sockets.
pub mod connection {
    pub use loggos_client::{
        ClientConnection, ConnectionError, INFLIGHT_MAX, Incoming, ReadRequest as ReadAsk,
        SubmitError,
    };
}

/// The options that version 0.1 had. See [`loggos_client::ClientOptions`] for their meaning.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The name of the cluster, if nodes of other clusters should be rejected.
    pub cluster: Option<String>,
    /// The time limit of an operation, including retries.
    pub operation_timeout: Duration,
    /// The time limit of the handshake with one node.
    pub connect_timeout: Duration,
    /// How long a connection may be silent while requests wait.
    pub stall_timeout: Duration,
    /// The maximum number of requests in flight.
    pub inflight_max: usize,
    /// The former name of [`loggos_client::ClientOptions::pin_to_targets`].
    pub stay: bool,
    /// Whether appends use a session, so that retries take effect once.
    pub exactly_once: bool,
    /// How long an idle session lives.
    pub session_timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        let current = loggos_client::ClientOptions::default();
        ClientOptions {
            cluster: current.cluster,
            operation_timeout: current.operation_timeout,
            connect_timeout: current.connect_timeout,
            stall_timeout: current.stall_timeout,
            inflight_max: current.inflight_max,
            stay: current.pin_to_targets,
            exactly_once: current.exactly_once,
            session_timeout: current.session_timeout,
        }
    }
}

impl From<ClientOptions> for loggos_client::ClientOptions {
    fn from(old: ClientOptions) -> loggos_client::ClientOptions {
        loggos_client::ClientOptions {
            cluster: old.cluster,
            operation_timeout: old.operation_timeout,
            connect_timeout: old.connect_timeout,
            stall_timeout: old.stall_timeout,
            inflight_max: old.inflight_max,
            pin_to_targets: old.stay,
            exactly_once: old.exactly_once,
            session_timeout: old.session_timeout,
            ..Default::default()
        }
    }
}

/// The settings of a new log: a [`LogConfig`] without a retention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogTerms {
    /// The name of the log.
    pub name: String,
    /// The size of the largest record that the log accepts.
    pub record_bytes_max: u32,
}

impl LogTerms {
    /// A log that accepts records of any size that the cluster does.
    pub fn named(name: &str) -> LogTerms {
        let LogConfig { name, record_bytes_max, .. } = LogConfig::named(name);
        LogTerms { name, record_bytes_max }
    }

    /// The reason why no log can be created with these settings, if there is one.
    pub fn fault(&self) -> Option<&'static str> {
        self.to_config().validate().err()
    }

    fn to_config(&self) -> LogConfig {
        LogConfig { record_bytes_max: self.record_bytes_max, ..LogConfig::named(&self.name) }
    }
}

/// The async client. It dereferences to [`loggos_client::Client`], which has the other methods.
#[derive(Clone, Debug)]
pub struct Client(loggos_client::Client);

impl Client {
    /// See [`loggos_client::Client::connect`], also for the errors.
    pub async fn connect<T: Into<String>>(
        targets: impl IntoIterator<Item = T>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        loggos_client::Client::connect(targets, options.into()).await.map(Client)
    }

    /// A client of another log of the same cluster.
    pub fn of_log(&self, log: LogId) -> Client {
        Client(self.0.of_log(log))
    }

    /// A client of a group, for calls that are not about a log.
    pub fn of_group(&self, group: GroupId) -> Client {
        Client(self.0.of_group(group))
    }

    /// See [`loggos_client::Client::create_log`], also for the errors.
    pub async fn create_log(&self, config: &LogTerms) -> Result<LogId, ClientError> {
        self.0.create_log(&config.to_config()).await
    }

    /// The former name of [`loggos_client::Client::transfer_leadership`].
    pub async fn lead(&self, node: NodeId) -> Result<(), ClientError> {
        self.0.transfer_leadership(node).await
    }
}

impl Deref for Client {
    type Target = loggos_client::Client;

    fn deref(&self) -> &loggos_client::Client {
        &self.0
    }
}
