//! Access tokens in the server: identifies each connection's principal, decides when the connection
//! must close, handles token management requests, and produces audit records.
//!
//! Owned by the [`super::Server`]. Guarantee: after this replica has applied a revocation or a
//! withdrawal, it sends nothing more on that token's existing connections. So its holders get no
//! record from a later slot, even from a replica that is far behind or cut off.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use loggos_base::{AccessRequest, Action, GroupId, Instant, LogId, Secret, Token, TokenId};
use loggos_io::{ConnId, Net};
use loggos_protocol::Rule;
use loggos_protocol::token_records::{EditCommand, TokenRecord};
use loggos_state::{Command, CommandKind, StoredToken, TokensVersion};
use serde_json::{Value, json};

use super::access::{AccessOptions, hash_secret};
use super::accounts::Principal;
use super::append_checks::check_level;
use super::audit_log::{AuditEntry, AuditLog, prepares_new_group};
use super::client_hello::ClientHello;
use super::clients::Clients;
use super::commands::invalid_argument;
use super::error::RequestError;
use super::verifiers;
use crate::node::{Node, RequestHandle};
use crate::wire::{ErrorCode, Request, TokenPolicy};

/// The maximum number of tokens in one reply.
const TOKENS_LISTED_MAX: usize = 256;

const ADDED_GROUP: &str = "an added group gets its tokens from group 0";

/// The client of a request that is audited.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller {
    pub handle: RequestHandle,
    pub principal: Principal,
    pub now: Instant,
}

/// A server's access requirements, and the state of its token checks.
#[derive(Debug)]
pub(super) struct Authorizer {
    options: AccessOptions,
    /// Whether tokens were required when the connections were last checked.
    requires_token: bool,
    audit_log: AuditLog,
    /// This host's time of day at the beginning of the turn.
    now_ms: u64,
    /// The version of the token table against which the connections were last checked.
    checked: TokensVersion,
    /// The log patterns and rules of each connected token, as of that check.
    scopes: BTreeMap<TokenId, Vec<String>>,
    /// A lower bound on the time at which any connected client's token expires.
    next_expiry_ms: u64,
}

impl Authorizer {
    pub(super) fn new(options: AccessOptions, node: &Node) -> Authorizer {
        let (audit_log, checked) = (AuditLog::new(node), node.machine().tokens().version());
        Authorizer {
            requires_token: options.token_policy() == TokenPolicy::Required,
            options,
            audit_log,
            now_ms: 0,
            checked,
            scopes: BTreeMap::new(),
            next_expiry_ms: u64::MAX,
        }
    }

    /// Whether this node's settings or the cluster's configuration require a token of every client.
    #[inline]
    pub(super) fn requires_token(&self, node: &Node) -> bool {
        node.requires_tokens() || self.options.token_policy() == TokenPolicy::Required
    }

    pub(super) fn options(&self) -> &AccessOptions {
        &self.options
    }

    pub(super) fn begin_turn(&mut self, time_of_day_ms: u64) {
        self.now_ms = time_of_day_ms;
    }

    /// The principal that a client has proved to be. A secret takes precedence over a certificate,
    /// even if it is invalid.
    pub(super) fn authenticate(&self, node: &Node, client: &ClientHello) -> Option<Principal> {
        let stand_in = match &client.hello.token {
            None => Secret::of_certificate(client.origin.subject.as_deref()?).ok()?,
            Some(secret) => match secret.stand_in() {
                None => return self.identify(node, secret),
                // An anonymous client has full access, so it may vouch like an administrator.
                Some(stand_in) if !self.requires_token(node) => stand_in,
                Some(stand_in) if self.is_admin(node, &secret.voucher()?) => stand_in,
                Some(_) => return None,
            },
        };
        self.identify(node, &stand_in)
    }

    /// Whether the client may be served although it has no valid token. A secret that is presented
    /// must be valid, or a revocation would give its holder full access.
    pub(super) fn admits_anonymously(&self, node: &Node, client: &ClientHello) -> bool {
        !self.requires_token(node) && client.hello.token.is_none()
    }

    fn is_admin(&self, node: &Node, secret: &Secret) -> bool {
        let token = self.identify(node, secret).and_then(|found| self.token_of(node, found).ok());
        token.is_some_and(|token| token.is_none_or(|token| token.has(Action::Admin)))
    }

    /// Returns the principal that owns `secret`. This is not authentication: it also matches
    /// secrets derived from certificate subjects or hashes, which anyone can compute.
    fn identify(&self, node: &Node, secret: &Secret) -> Option<Principal> {
        self.options.identify(secret, node.machine().tokens(), self.now_ms)
    }

    /// The token that restricts a principal; none if it may do everything.
    ///
    /// # Errors
    /// When that token is not valid any more.
    pub(super) fn token_of<'n>(
        &self,
        node: &'n Node,
        principal: Principal,
    ) -> Result<Option<&'n Token>, RequestError> {
        let Principal::Token(id) = principal else { return Ok(None) };
        node.machine()
            .tokens()
            .valid(id, self.now_ms)
            .map(Some)
            .ok_or_else(RequestError::unauthenticated)
    }

    /// Tracks the expiry and the scope of a token that has just been used to connect.
    pub(super) fn watch(&mut self, principal: Principal, token: &Token) {
        self.scopes.entry(principal.token()).or_insert_with(|| token.logs.clone());
        self.next_expiry_ms = self.next_expiry_ms.min(token.expires_ms.unwrap_or(u64::MAX));
    }

    /// Whether a token has changed or expired, or tokens have become required, since the last
    /// [`Authorizer::close_invalid`].
    #[inline]
    pub(super) fn must_check(&self, node: &Node) -> bool {
        node.machine().tokens().version() != self.checked
            || self.next_expiry_ms <= self.now_ms
            || self.requires_token(node) != self.requires_token
    }

    /// Closes the connections whose token has been revoked, has expired or has lost a permission,
    /// and returns them. Their clients learn why when they reconnect and repeat their requests.
    pub(super) fn close_invalid<N: Net>(
        &mut self,
        net: &mut N,
        node: &Node,
        clients: &mut Clients,
    ) -> Vec<ConnId> {
        let version = node.machine().tokens().version();
        (self.checked, self.next_expiry_ms) = (version, u64::MAX);
        self.requires_token = self.requires_token(node);
        let (scopes, mut invalid) = (std::mem::take(&mut self.scopes), Vec::new());
        for principal in clients.accounts().principals() {
            let had = scopes.get(&principal.token()).map_or(&[][..], Vec::as_slice);
            match self.token_of(node, principal) {
                Ok(None) if principal == Principal::Root || !self.requires_token => {}
                Ok(Some(token)) if had.iter().all(|entry| token.logs.contains(entry)) => {
                    self.watch(principal, token);
                }
                _ => invalid.extend(clients.accounts().conns_of(principal)),
            }
        }
        for conn in &invalid {
            net.close(*conn);
            clients.remove(*conn);
        }
        invalid
    }

    // ---- the audit log ----------------------------------------------------------------------

    /// Whether only the server may append to this log, and nobody may delete it.
    #[inline]
    pub(super) fn is_audit_log(&mut self, node: &Node, log: LogId) -> bool {
        self.requires_token(node) && self.audit_log.is(node.machine().logs(), log)
    }

    /// Writes a request to the audit log, if it belongs there.
    ///
    /// # Errors
    /// When the audit record cannot be proposed. The request must then fail too.
    pub(super) fn audit(
        &mut self,
        (node, clients): (&mut Node, &mut Clients),
        caller: Caller,
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        let is_audited = self.requires_token(node);
        let Some(entry) = is_audited.then(|| AuditEntry::of(request, node)).flatten() else {
            return Ok(());
        };
        if prepares_new_group(node, request) {
            return Ok(());
        }
        // Skip a repeated entry only under the same ballot: a leader change may have lost it.
        let (conn, written) = (caller.handle.conn, (node.watermarks().promised, entry));
        if written.1.comes_repeatedly() && clients.last_audited(conn).as_deref() == Some(&written) {
            return Ok(());
        }
        self.write(node, clients.address(conn), caller, &written.1)?;
        *clients.last_audited(conn) = Some(Box::new(written));
        Ok(())
    }

    pub(super) fn write(
        &mut self,
        node: &mut Node,
        from: SocketAddr,
        caller: Caller,
        entry: &AuditEntry,
    ) -> Result<(), RequestError> {
        if self.requires_token(node) {
            let by = self.name_of(node, caller.principal)?;
            self.audit_log.write(node, (caller.now, RequestHandle::NOBODY), (&by, from), entry)?;
        }
        Ok(())
    }

    fn name_of(&self, node: &Node, principal: Principal) -> Result<String, RequestError> {
        let token = self.token_of(node, principal)?;
        Ok(token.map_or(Token::ROOT_NAME, |token| &token.name).to_owned())
    }

    // ---- requests about tokens --------------------------------------------------------------

    /// Submits a command that changes the tokens. The reply follows once it is applied. `seen` is
    /// the condition of [`Command::create_token`].
    pub(super) fn submit(
        &mut self,
        node: &mut Node,
        from: SocketAddr,
        caller: Caller,
        asked: AccessRequest,
        seen: Option<TokenId>,
    ) -> Result<(), RequestError> {
        let keeps_tokens = node.feature_level() >= Token::FEATURE_LEVEL;
        let (kind, block, entry) = match asked {
            AccessRequest::Note { by, action, subject } => {
                let through = self.name_of(node, caller.principal)?;
                let entry = AuditEntry::new(&action, &subject, json!({"through": through}));
                let frees_space = ["trim", "delete", "reconfigure", "revoke", "withdraw"]
                    .map(|of| action.starts_with(of));
                let entry = if frees_space.contains(&true) { entry } else { entry.needing_space() };
                let request = (caller.now, caller.handle);
                let is_written = self.audit_log.write(node, request, (&by, from), &entry)?;
                let full = RequestError::new(ErrorCode::LimitReached, "there is no audit log");
                return if is_written { Ok(()) } else { Err(full) };
            }
            _ if node.options().group.0 > node.identity().group_count => {
                return Err(invalid_argument(ADDED_GROUP));
            }
            // Redirect to the leader, because a follower's feature level may be out of date.
            _ if !keeps_tokens && !node.leads() => return Err(node.gate().not_leader().into()),
            AccessRequest::Create(..) if !keeps_tokens => {
                let text = "tokens need feature level 1: run `loggos cluster upgrade --finalize`";
                return Err(RequestError::new(ErrorCode::Unsupported, text));
            }
            AccessRequest::Create(token, secret) => {
                token.validate().map_err(invalid_argument)?;
                check_level(node, "a token with rules", token.feature_level())?;
                let mut detail = json!(token);
                if let Some(subject) = secret.certificate_subject() {
                    detail["certificate_subject"] = subject.into();
                }
                let entry = AuditEntry::new("create-token", &token.name, detail);
                let record = new_record(node, token, &secret);
                (CommandKind::CreateToken, record.encode(), entry.needing_space())
            }
            AccessRequest::Revoke(name) if keeps_tokens => {
                let entry = AuditEntry::new("revoke-token", &name, Value::Null);
                (CommandKind::RevokeToken, name.into_bytes(), entry)
            }
            AccessRequest::Revoke(_) => return Err(RequestError::no_such_token()),
            AccessRequest::List(_) | AccessRequest::Export(_) | AccessRequest::Check { .. } => {
                unreachable!("they only read")
            }
        };
        self.write(node, from, caller, &entry)?;
        let mut command = match kind {
            CommandKind::CreateToken => Command::create_token(&block, seen),
            _ => Command::new(kind, LogId(0), &block),
        };
        command.token = caller.principal.token();
        Ok(node.submit(caller.now, caller.handle, &command)?)
    }

    /// Submits a change of a token's permissions.
    pub(super) fn submit_edit(
        &mut self,
        node: &mut Node,
        from: SocketAddr,
        caller: Caller,
        asked: &EditCommand,
    ) -> Result<(), RequestError> {
        if node.options().group.0 > node.identity().group_count {
            return Err(invalid_argument(ADDED_GROUP));
        }
        let edit = &asked.edit;
        edit.validate().map_err(invalid_argument)?;
        let action = if edit.is_grant { "grant" } else { "withdraw" };
        let entry = AuditEntry::new(action, &edit.name, json!({"logs": edit.entries}));
        self.write(node, from, caller, &if edit.is_grant { entry.needing_space() } else { entry })?;
        let block = asked.to_block();
        let mut command = Command::new(CommandKind::RevokeToken, LogId(0), &block);
        command.token = caller.principal.token();
        Ok(node.submit(caller.now, caller.handle, &command)?)
    }

    /// The encoded reply to a request that lists tokens or checks a secret.
    pub(super) fn read(&self, node: &Node, asked: &AccessRequest) -> Vec<u8> {
        match asked {
            AccessRequest::List(after) => {
                let listed = node.machine().tokens().by_name_after(after).take(TOKENS_LISTED_MAX);
                listed.flat_map(Token::encode).collect()
            }
            AccessRequest::Export(after) => {
                let listed = node.machine().tokens().stored_after(after).take(TOKENS_LISTED_MAX);
                listed.flat_map(StoredToken::encode).collect()
            }
            AccessRequest::Check { secret, .. } => {
                match self.identify(node, secret).map(|found| self.token_of(node, found)) {
                    Some(Ok(Some(token))) => token.encode(),
                    Some(Ok(None)) => Token::root().encode(),
                    Some(Err(_)) | None => Vec::new(),
                }
            }
            _ => unreachable!("they change something"),
        }
    }
}

/// Adds SCRAM verifiers to a token that Kafka's clients could use. Tokens that are issued through
/// S2 get none, so only an administrator can make a node spend time on deriving them.
fn new_record(node: &Node, token: Token, secret: &Secret) -> TokenRecord {
    let has_verifiers = node.options().group == GroupId(0)
        && node.feature_level() >= Rule::FEATURE_LEVEL
        && token.s2_scope.is_none()
        && secret.stand_in().is_none();
    let verifiers = has_verifiers.then(|| Box::new(verifiers::derive(secret)));
    TokenRecord { stored: StoredToken { hash: hash_secret(secret), token }, verifiers }
}
