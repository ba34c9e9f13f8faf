//! Access control: who may connect, and what an access token permits.
//!
//! Used by the [`super::Server`], at each handshake and for each request. The state machine checks
//! every command again in log order; reads are checked only here.
//!
//! Guarantee: no part of a hello is trusted before [`AccessOptions::check_channel`] has accepted
//! it. A peer's hello carries a configuration, which the node would adopt.

use std::time::Duration;

use loggos_base::{Action, LogId, Quota, Secret, Token};
use loggos_io::Channel;
use loggos_protocol::tier::TierRequest;
use loggos_state::{Logs, SecretHash, Tokens};
use ring::digest::{SHA256, digest};

use super::accounts::Principal;
use super::error::{RequestError, refusal};
use crate::wire::{ErrorCode, HelloReply, HelloRole, RefuseReason, Request};

/// A secret that is not known is refused after so long. That slows guessing down. And a follower
/// learns of a new token meanwhile, whose holder may be faster than the next heartbeat.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(250);

/// What a server asks of those who connect. The default: nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessOptions {
    /// The hashes of the root tokens. With one, every client needs a token.
    pub root: Vec<SecretHash>,
    /// Connections without TLS are refused.
    pub requires_tls: bool,
    /// Clients need a certificate that names this cluster.
    pub requires_client_certificate: bool,
    /// Of each address without a token, and of each token where it has no limit of its own.
    pub quota: Quota,
}

/// What is kept of a secret. Secrets are random, so a slow hash would add nothing.
pub fn hash_secret(secret: &Secret) -> SecretHash {
    let hash = digest(&SHA256, secret.expose().as_bytes());
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl AccessOptions {
    pub(super) fn requires_token(&self) -> bool {
        !self.root.is_empty()
    }

    /// The refusal, if the connection does not prove what its hello says.
    pub(super) fn check_channel(&self, channel: Channel, role: &HelloRole) -> Option<HelloReply> {
        let (reason, text) = match (channel, role) {
            (Channel::Plain, _) if self.requires_tls => {
                (RefuseReason::TlsRequired, "this node accepts only TLS: use --tls-ca".to_owned())
            }
            (Channel::Plain, HelloRole::Peer { .. }) => return None,
            (_, HelloRole::Peer { node, .. }) if channel != Channel::Node(*node) => {
                let text = format!("its certificate is not that of node {node} of this cluster");
                (RefuseReason::WrongCertificate, text)
            }
            (Channel::Plain | Channel::Anonymous, _) if self.requires_client_certificate => {
                let text = "a client needs a certificate of this cluster: give --tls-cert";
                (RefuseReason::WrongCertificate, text.to_owned())
            }
            _ => return None,
        };
        Some(refusal(reason, text))
    }

    /// Whose secret this is, if it is valid.
    pub(super) fn identify(
        &self,
        secret: &Secret,
        tokens: &Tokens,
        now_ms: u64,
    ) -> Option<Principal> {
        let hash = hash_secret(secret);
        if self.root.contains(&hash) {
            return Some(Principal::Root);
        }
        tokens.find(&hash).filter(|id| tokens.valid(*id, now_ms).is_some()).map(Principal::Token)
    }
}

pub(super) fn denied(token: &Token, what: &str) -> RequestError {
    RequestError::new(ErrorCode::Denied, format!("the token `{}` may not {what}", token.name))
}

/// Checks that the token may do `action` to a log; without one, that it may know of the log. A log
/// that this replica does not have passes: the request fails for that, or is checked when applied.
pub(super) fn check_log(
    token: &Token,
    action: Option<Action>,
    logs: &Logs,
    log: LogId,
) -> Result<(), RequestError> {
    let sees = logs.name(log).is_none_or(|name| token.sees(name));
    match action {
        Some(action) if !sees || !token.has(action) => {
            Err(denied(token, &format!("{} this log", action.name())))
        }
        None if !sees => Err(denied(token, "use this log")),
        _ => Ok(()),
    }
}

/// Checks what can be checked when a request arrives.
pub(super) fn check_request(
    token: &Token,
    logs: &Logs,
    request: &Request<'_>,
) -> Result<(), RequestError> {
    let on = |action, log: LogId| check_log(token, Some(action), logs, log.within_group());
    let (is_permitted, what) = match *request {
        // The state machine checks the log: a denied append must take its turn in its session.
        Request::Append { .. } | Request::OpenSession { .. } | Request::CloseSession { .. } => {
            (token.has(Action::Append), "append")
        }
        Request::Read { log, .. } | Request::Follow { log, .. } => return on(Action::Read, log),
        Request::Trim { log, .. } => return on(Action::Trim, log),
        Request::DeleteLog { log, .. } | Request::SetRetention { log, .. } => {
            return on(Action::Manage, log);
        }
        Request::CreateLog { name, .. } => (token.permits(Action::Manage, name), "create this log"),
        Request::FindLog { name, .. } => (token.sees(name), "use this log"),
        // There is one listing for backups at a time.
        Request::ListLogs { logs_max: u32::MAX, .. } => {
            (token.permits(Action::Read, "*"), "read every log")
        }
        // `keys.rs` checks them, where it has the name of the key space.
        Request::ChangeKeys { .. } | Request::QueryKeys { .. } => return Ok(()),
        // `service/tier.rs` checks them, once they are decoded.
        Request::Access { asked: [TierRequest::KIND, ..], .. } => return Ok(()),
        Request::Tail { .. }
        | Request::ListLogs { .. }
        | Request::Status { .. }
        | Request::Credit { .. }
        | Request::Unfollow { .. } => return Ok(()),
        Request::Access { .. }
        | Request::Abandon { .. }
        | Request::ConfirmClock { .. }
        | Request::ChangeMembers { .. }
        | Request::Init { .. }
        | Request::Restore { .. }
        | Request::TransferLeadership { .. } => {
            (token.has(Action::Admin), "administer the cluster")
        }
    };
    if is_permitted { Ok(()) } else { Err(denied(token, what)) }
}
