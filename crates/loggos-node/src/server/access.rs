//! Access control: who may connect, and what an access token permits.
//!
//! Used by the [`super::Server`], at each handshake and for each request. The state machine checks
//! every command again in log order; reads are checked only here.
//!
//! Guarantee: no part of a hello is trusted before [`AccessOptions::check_channel`] has accepted
//! it. A peer's hello carries a configuration, which the node would adopt.

use std::time::Duration;

use loggos_base::{Action, LogId, Quota, Secret, SessionId, Token, TokenId};
use loggos_io::Channel;
use loggos_protocol::compaction::CompactionRequest;
use loggos_protocol::mail::MailRequest;
use loggos_protocol::placement::PlacementRequest;
use loggos_protocol::tier::TierRequest;
use loggos_protocol::transaction::TransactionRequest;
use loggos_state::{Logs, SecretHash, StateMachine, Tokens};
use ring::digest::{SHA256, digest};

use super::accounts::Principal;
use super::error::{RequestError, refusal};
use crate::wire::{
    ErrorCode, HelloReply, HelloRole, ReadLevel, RefuseReason, Request, TokenPolicy,
};

/// The delay before an unknown secret is rejected. It slows down guessing. It also gives a follower
/// time to learn of a new token, whose holder may connect before the next heartbeat.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(250);

/// The server's requirements for incoming connections. By default there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessOptions {
    /// The hashes of the root tokens. If there are any, every client must present a token.
    pub root: Vec<SecretHash>,
    /// Whether clients may omit the token all the same, unless the cluster requires tokens.
    pub allows_anonymous: bool,
    /// Whether connections without TLS are refused.
    pub requires_tls: bool,
    /// Whether clients need a certificate that names this cluster.
    pub requires_client_certificate: bool,
    /// The default quota. It applies to each address without a token, and wherever a token sets no
    /// limit of its own.
    pub quota: Quota,
}

/// Hashes a secret for storage. Secrets are random, so a slow hash would add nothing.
pub fn hash_secret(secret: &Secret) -> SecretHash {
    let hash = digest(&SHA256, secret.expose().as_bytes());
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl AccessOptions {
    pub(super) fn token_policy(&self) -> TokenPolicy {
        match (self.root.is_empty(), self.allows_anonymous) {
            (true, _) => TokenPolicy::Off,
            (false, true) => TokenPolicy::Optional,
            (false, false) => TokenPolicy::Required,
        }
    }

    /// Returns a refusal if the connection lacks the TLS or certificate that `role` requires.
    pub(super) fn check_channel(&self, channel: Channel, role: &HelloRole) -> Option<HelloReply> {
        let (reason, text) = match (channel, role) {
            (Channel::Plain, _) if self.requires_tls => {
                (RefuseReason::TlsRequired, "this node accepts only TLS: use --tls-ca".to_owned())
            }
            (Channel::Plain, HelloRole::Peer { .. }) => return None,
            (_, HelloRole::Peer { node, standing, .. }) => {
                let node = standing.incarnation.node().unwrap_or(*node);
                if channel == Channel::Node(node) {
                    return None;
                }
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

    /// The principal that owns this secret, if the secret is valid.
    pub(super) fn identify(
        &self,
        secret: &Secret,
        tokens: &Tokens,
        now_ms: u64,
    ) -> Option<Principal> {
        let hash = secret.known_hash().unwrap_or_else(|| hash_secret(secret));
        // Nobody can vouch for the root token.
        if self.root.contains(&hash) && secret.known_hash().is_none() {
            return Some(Principal::Root);
        }
        tokens.find(&hash).filter(|id| tokens.valid(*id, now_ms).is_some()).map(Principal::Token)
    }
}

pub(super) fn denied(token: &Token, what: &str) -> RequestError {
    RequestError::new(ErrorCode::Denied, format!("the token `{}` may not {what}", token.name))
}

/// Checks that the token permits `action` on a log or, if `action` is `None`, may see the log. A
/// log that this replica lacks counts as visible: the request then fails anyway, or is checked when
/// applied.
pub(super) fn check_log(
    token: &Token,
    action: Option<Action>,
    logs: &Logs,
    log: LogId,
) -> Result<(), RequestError> {
    let name = logs.name(log);
    let permits = |action| match name {
        Some(name) => token.permits_on_log(action, name),
        None if action == Action::Manage => token.has_without_acls(action),
        None => token.has(action),
    };
    match action {
        Some(action) if !permits(action) => {
            Err(denied(token, &format!("{} this log", action.name())))
        }
        None if name.is_some_and(|name| !token.sees(name)) => Err(denied(token, "use this log")),
        _ => Ok(()),
    }
}

/// Performs the permission checks that are possible when a request arrives.
pub(super) fn check_request(
    token: &Token,
    logs: &Logs,
    request: &Request<'_>,
) -> Result<(), RequestError> {
    let on = |action, log: LogId| check_log(token, Some(action), logs, log.within_group());
    let (is_permitted, what) = match *request {
        // The state machine checks access to the log, because a denied append must still consume
        // its sequence number.
        Request::Append { .. } | Request::OpenSession { .. } | Request::CloseSession { .. } => {
            (token.has(Action::Append), "append")
        }
        Request::Read { log, .. } | Request::Follow { log, .. } => return on(Action::Read, log),
        Request::Trim { log, .. } => return on(Action::Trim, log),
        Request::DeleteLog { log, .. } | Request::SetRetention { log, .. } => {
            return on(Action::Manage, log);
        }
        Request::CreateLog { name, .. } => {
            (token.permits_on_log(Action::Manage, name), "create this log")
        }
        Request::FindLog { name, .. } => (token.sees(name), "use this log"),
        // A backup's listing cancels any other backup's, so it needs read access to every log.
        Request::ListLogs { logs_max: u32::MAX, .. } => {
            (token.permits(Action::Read, "*"), "read every log")
        }
        // Checked in `keys.rs`, which decodes the name of the key space.
        Request::ChangeKeys { .. } | Request::QueryKeys { .. } => return Ok(()),
        // Their handlers check these after decoding.
        Request::Access { asked: [MailRequest::KIND | TransactionRequest::KIND, ..], .. } => {
            return Ok(());
        }
        Request::Access {
            asked: [TierRequest::KIND | CompactionRequest::KIND | PlacementRequest::KIND, ..],
            ..
        } => {
            return Ok(());
        }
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

/// How current the tokens must be to deny a request: as current as the state that would serve it.
pub(super) fn level_of_denial(request: &Request<'_>) -> ReadLevel {
    match *request {
        Request::Read { level, .. }
        | Request::FindLog { level, .. }
        | Request::ListLogs { level, .. } => level,
        Request::Append { .. }
        | Request::OpenSession { .. }
        | Request::CloseSession { .. }
        | Request::Trim { .. }
        | Request::CreateLog { .. }
        | Request::DeleteLog { .. }
        | Request::SetRetention { .. }
        | Request::ChangeKeys { .. } => ReadLevel::Lease,
        // Subscriptions are local, and the rest need `admin`, which cannot be granted later.
        _ => ReadLevel::Local,
    }
}

/// Overrules the `denial` of an append whose token has lost `append` since it opened its session.
/// The client takes a denial to have consumed a sequence number, so only the state machine may give
/// one. It also knows whether an earlier attempt was stored.
#[cold]
pub(super) fn admit_in_session(
    machine: &StateMachine,
    principal: Principal,
    request: &Request<'_>,
    denial: RequestError,
) -> Result<(), RequestError> {
    match request {
        Request::Append { conditions, .. } if conditions.session != SessionId::NONE => {
            if machine.has_session(conditions.session, principal.token()) {
                Ok(())
            } else if machine.has_session(conditions.session, TokenId::NONE) {
                // The client may become anonymous again, so its session must not seem to have
                // ended: older clients would reopen it, and take its results for new ones.
                Err(RequestError::new(ErrorCode::Unavailable, denial.text().to_owned()))
            } else {
                Err(RequestError::new(ErrorCode::SessionExpired, "the session has ended"))
            }
        }
        _ => Err(denial),
    }
}
