//! Options for connecting, appending and reading.

use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::{
    APPEND_RECORDS_MAX, FenceToken, Position, ReadLevel, SESSION_WINDOW_MAX, Secret, SessionConfig,
};

use crate::error::ClientError;
use crate::network::connection::INFLIGHT_MAX;
use crate::network::root_tokens::RootTokens;
use crate::network::transport::{Purpose, Special, Tcp, Transport};

/// The configuration of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The expected cluster name. Nodes of other clusters are rejected. `None` accepts any cluster.
    pub cluster: Option<String>,
    /// The time limit for an operation, including retries and reconnects.
    pub operation_timeout: Duration,
    /// A node that does not complete the handshake within this time is skipped.
    pub connect_timeout: Duration,
    /// If an address has not completed the handshake within this time, the next one is tried in
    /// parallel. The first to answer is used.
    pub attempt_delay: Duration,
    /// If requests are pending and the connection has been silent for this long, the client asks
    /// the other members for the leader, and disconnects if another node leads. Set this to about
    /// the cluster's election timeout.
    pub probe_after: Duration,
    /// If requests are pending and the connection has been silent for this long, the client
    /// disconnects. A long poll waits at most half of this time, and a huge append gets this
    /// much for every 2 MiB.
    pub stall_timeout: Duration,
    /// The maximum number of requests in flight on the connection. Further requests wait.
    pub inflight_max: usize,
    /// Connect only to the given targets instead of moving to the leader. These replicas serve
    /// reads at every level, but appends fail unless one of them is the leader.
    pub pin_to_targets: bool,
    /// Allow connecting to a blank node, whose cluster is not yet founded, in order to query its
    /// status or to found the cluster.
    pub allow_blank: bool,
    /// Append exactly once: each append gets a sequence number in a session, and is retried until
    /// its outcome is known. If disabled, an append is retried only when it is known to have had no
    /// effect.
    pub exactly_once: bool,
    /// The session expires after this long without an append, counting only time during which the
    /// cluster has a leader. The client then opens a new session. Must be between 1 s and 24 h.
    pub session_timeout: Duration,
    /// The [`Transport`] that opens connections, such as TLS, a tunnel or a simulated network. The
    /// default is [`Tcp`].
    pub transport: Arc<dyn Transport>,
    /// The access token used to authenticate with every node. Without TLS it is sent in plaintext.
    pub token: Option<Secret>,
    /// Seeds the client's backoff and its choice among the targets. The default is random; set it
    /// to make a test reproducible. Clients never share a session, even if they have the same id.
    pub client_id: Option<u128>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        ClientOptions {
            cluster: None,
            operation_timeout: Duration::from_secs(10),
            connect_timeout: Duration::from_secs(2),
            attempt_delay: Duration::from_millis(250),
            probe_after: Duration::from_millis(400),
            stall_timeout: Duration::from_secs(4),
            inflight_max: 1024,
            pin_to_targets: false,
            allow_blank: false,
            exactly_once: true,
            session_timeout: Duration::from_mins(5),
            transport: Arc::new(Tcp),
            token: None,
            client_id: None,
        }
    }
}

impl ClientOptions {
    /// The options of a restore, which is the only client that a partly restored cluster serves.
    #[doc(hidden)]
    #[must_use]
    pub fn for_restore(self) -> ClientOptions {
        self.with_purpose(Purpose::Restore)
    }

    /// The options of a client that inspects or repairs the cluster, and so may use the connections
    /// that nodes reserve for that.
    #[doc(hidden)]
    #[must_use]
    pub fn for_control(self) -> ClientOptions {
        self.with_purpose(Purpose::Control)
    }

    /// The options of a node's own client, which presents whichever root token a member accepts.
    #[doc(hidden)]
    #[must_use]
    pub fn with_root_tokens(self, tokens: Arc<RootTokens>) -> ClientOptions {
        self.with_purpose(Purpose::Node(tokens))
    }

    fn with_purpose(self, purpose: Purpose) -> ClientOptions {
        ClientOptions { transport: Arc::new(Special(self.transport, purpose)), ..self }
    }

    pub(crate) fn validate(&self) -> Result<(), ClientError> {
        let rules = [
            (!self.operation_timeout.is_zero(), "operation_timeout must be above zero"),
            (!self.connect_timeout.is_zero(), "connect_timeout must be above zero"),
            (!self.attempt_delay.is_zero(), "attempt_delay must be above zero"),
            (!self.probe_after.is_zero(), "probe_after must be above zero"),
            (self.stall_timeout.as_millis() >= 2, "stall_timeout must be at least 2 ms"),
            (
                (1..=INFLIGHT_MAX).contains(&self.inflight_max),
                "inflight_max must be from 1 to 65536",
            ),
            (self.session_config().validate().is_ok(), "session_timeout must be from 1 s to 24 h"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(ClientError::Options(rule)),
            None => Ok(()),
        }
    }

    pub(crate) fn session_config(&self) -> SessionConfig {
        SessionConfig {
            timeout_ms: self.session_timeout.as_millis().min(u128::from(u32::MAX)) as u32,
            window: self.inflight_max.min(SESSION_WINDOW_MAX) as u32,
            nonce: 0,
        }
    }
}

/// The conditions for an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendOptions {
    /// Append only if the log's tail is at this position, so that these records start there.
    pub if_tail: Option<Position>,
    /// Append only if the log has not accepted a higher fencing token. The log then adopts this
    /// token, and rejects later appends that have a lower token or none.
    pub fence: Option<FenceToken>,
}

/// The consistency level and size limits of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// The consistency level of the read.
    pub level: ReadLevel,
    /// The maximum number of records to return.
    pub records_max: u32,
    /// The maximum number of record bytes to return. The first record is returned even if it is
    /// larger.
    pub bytes_max: u32,
    /// How long the server may wait for the first record before returning an empty batch. Capped at
    /// half of the client's `stall_timeout` and half of its `operation_timeout`.
    pub wait: Duration,
}

impl Default for ReadOptions {
    fn default() -> Self {
        ReadOptions {
            level: ReadLevel::ReadIndex,
            records_max: APPEND_RECORDS_MAX as u32,
            bytes_max: 1024 * 1024,
            wait: Duration::ZERO,
        }
    }
}
