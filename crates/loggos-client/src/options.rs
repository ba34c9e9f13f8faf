//! How a client connects, appends and reads.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use loggos_protocol::{
    APPEND_RECORDS_MAX, FenceToken, Position, ReadLevel, SESSION_WINDOW_MAX, Secret, SessionConfig,
};

use crate::connection::INFLIGHT_MAX;
use crate::error::ClientError;
use crate::transport::{Tcp, Transport};

/// How a client behaves.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// The cluster's name; a node of another cluster is refused. Without it any will do.
    pub cluster: Option<String>,
    /// An operation has failed after this long, retries and reconnects included.
    pub operation_timeout: Duration,
    /// A node that has not answered the hello after this long is passed over.
    pub connect_timeout: Duration,
    /// While one address has not answered the hello after this long, the next one is tried beside
    /// it; the first to answer is taken.
    pub attempt_delay: Duration,
    /// A connection on which requests wait and nothing has come for this long is looked into: the
    /// other members are asked who leads, and the connection is given up if another one does. About
    /// the cluster's election timeout.
    pub probe_after: Duration,
    /// A connection on which requests wait and nothing has come for this long is given up. A
    /// long poll waits at most half of it.
    pub stall_timeout: Duration,
    /// The most requests in flight on the connection; more wait their turn.
    pub inflight_max: usize,
    /// Stay with the targets given instead of moving to the leader: reads come from these
    /// replicas, at every level; appends find no leader unless one of them is it.
    pub pin_to_targets: bool,
    /// A blank node is good enough: one whose cluster is not yet founded. For its status, and to
    /// found it.
    pub allow_blank: bool,
    /// Append exactly once: each append is numbered in a session of the cluster, and is sent
    /// again until its answer is known. Without, an append is sent again only after an answer
    /// that says that it had no effect.
    pub exactly_once: bool,
    /// The session ends after this long, in time during which the cluster has a leader, without
    /// an append. The client then opens another. From 1 s to 24 h.
    pub session_timeout: Duration,
    /// Where connections come from: [`Tcp`], unless another [`Transport`] is given (TLS, a tunnel,
    /// a simulated network).
    pub transport: Arc<dyn Transport>,
    /// The token that is shown to every node. Without TLS it crosses the network as it is.
    pub token: Option<Secret>,
    /// A number that no other client of the cluster has: its sessions are known by it, and its
    /// pauses are drawn from it. Random, unless a test that must repeat itself gives one.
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
            session_timeout: Duration::from_secs(300),
            transport: Arc::new(Tcp),
            token: None,
            client_id: None,
        }
    }
}

impl ClientOptions {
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

    /// What names the client's sessions: 128 bits of the standard library's random keys, if none
    /// was given.
    pub(crate) fn session_nonce(&self) -> u128 {
        let half = |half: u8| u128::from(RandomState::new().hash_one((std::process::id(), half)));
        // 0 stands for none.
        self.client_id.unwrap_or_else(|| half(0) << 64 | half(1)).max(1)
    }

    pub(crate) fn session_config(&self) -> SessionConfig {
        SessionConfig {
            timeout_ms: self.session_timeout.as_millis().min(u128::from(u32::MAX)) as u32,
            window: self.inflight_max.min(SESSION_WINDOW_MAX) as u32,
            nonce: 0,
        }
    }
}

/// On what conditions to append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppendOptions {
    /// Only if the log's tail is here, so that these are the next records.
    pub if_tail: Option<Position>,
    /// Only if the log has taken no higher token; it takes this one then, and from then on
    /// nothing from those who show a lower one, or none.
    pub fence: Option<FenceToken>,
}

/// How fresh a read is, and how much it brings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// How fresh the records must be.
    pub level: ReadLevel,
    /// The most records at a time.
    pub records_max: u32,
    /// The most bytes at a time (one record comes even if larger).
    pub bytes_max: u32,
    /// How long the server may wait for the first record before it answers with none. At most
    /// half the client's `stall_timeout` and `operation_timeout`.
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
