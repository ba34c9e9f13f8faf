//! Dispatches each client request to the node or the read path, or answers it directly. Also sends
//! the replies to requests that the node accepted.

use std::time::Duration;

use loggos_base::{
    AccessRequest, Action, AppendConditions, Instant, LogConfig, LogId, MemberChange, Slot, Token,
    TokenId,
};
use loggos_io::{ConnId, Io};
use loggos_protocol::compaction::CompactionRequest;
use loggos_protocol::cut::split_query;
use loggos_protocol::mail::MailRequest;
use loggos_protocol::placement::PlacementRequest;
use loggos_protocol::tier::TierRequest;
use loggos_protocol::transaction::TransactionRequest;
use loggos_protocol::{ClockStatus, LimitStatus, has_block_header, spanning};
use loggos_state::{Command, CommandKind, CommandOutcome, PositionRange};

use super::Server;
use crate::node::{Rejection, Reply, RequestHandle};
use crate::server::access::{admit_in_session, check_log, check_request, level_of_denial};
use crate::server::accounts::Principal;
use crate::server::acl_limits::check_acl_limits;
use crate::server::append_checks::{
    check_append, check_append_with_header, check_huge_record, check_huge_size,
};
use crate::server::authorizer::Caller;
use crate::server::backups::{RestoreLimits, largest_block};
use crate::server::commands::{change_response, invalid_argument};
use crate::server::error::RequestError;
use crate::server::internal_logs::{locks_gateway_out, protect_internal_logs};
use crate::server::keys::{admit_query, check_change, respond};
use crate::server::log_numbers::NO_LOG;
use crate::server::read_index::AwaitingReadIndex;
use crate::server::record_read::RecordRead;
use crate::server::restore_gate::{passes_gate, unfinished_restore};
use crate::server::side_effects::{HeldRequest, check_side_effects};
use crate::wire::client::decode_request;
use crate::wire::status::{ActivityStatus, MemberRole, ResourceStatus, SecurityStatus};
use crate::wire::{
    ErrorCode, Frame, NodeStatus, ReadLevel, Request, RequestId, Response, WireError,
};

/// The longest that a request to found the cluster waits, whatever the client asks for.
const INIT_WAIT_MAX: Duration = Duration::from_mins(10);

impl Server {
    /// Serves one request. An error is a violation of the protocol, which ends the connection.
    pub(super) fn on_request<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        principal: Principal,
        frame: &Frame<'_>,
    ) -> Result<(), WireError> {
        let request = decode_request(frame)?;
        let handle = RequestHandle { conn, request: request.id().0 };
        let caller = Caller { handle, principal, now: io.now() };
        // Fast path: an append without a token or a fence needs no authorization or audit.
        if let Request::Append { request: id, log, conditions, records, block } = request
            && conditions.fence.is_none()
            && principal.token() == TokenId::NONE
        {
            let append = Command { conditions, ..Command::append(log, records, block) };
            if let Err(error) =
                self.check(caller, &request).and_then(|()| self.append(caller, append))
            {
                self.clients.fail(conn, id, error);
            }
            return Ok(());
        }
        self.serve_request(io, caller, request)
    }

    /// Checks and serves a request of any kind.
    #[inline(never)]
    fn serve_request<I: Io>(
        &mut self,
        io: &mut I,
        caller: Caller,
        request: Request<'_>,
    ) -> Result<(), WireError> {
        let Caller { handle: RequestHandle { conn, .. }, principal, now } = caller;
        if !matches!(request, Request::Append { .. } | Request::Credit { .. }) {
            self.node.request_upkeep();
        }
        let id = request.id();
        let checked = self.check(caller, &request);
        if checked.is_ok()
            && self.check_side_effects(principal, &request).is_err()
            && let Some(held) = HeldRequest::of(&request)
        {
            let waiting = AwaitingReadIndex::Held { conn, request: id, held };
            self.await_read_index(io, ReadLevel::ReadIndex, waiting);
            return Ok(());
        }
        if let Err(error) = checked.and_then(|()| self.authorize(caller, &request)) {
            self.fail_request(io, caller, level_of_denial(&request), error);
            return Ok(());
        }
        match request {
            Request::Read { request, log, from, records_max, bytes_max, level, wait_ms } => {
                let log = log.within_group();
                let bytes_max =
                    self.clients.memory().budget().ration(self.limits.read_bytes(bytes_max));
                let read = RecordRead::new((conn, request), log, from, records_max, bytes_max);
                let mut read = read.with_codecs(self.clients.codecs(conn));
                read.must_not_be_empty = wait_ms == 0 && level != ReadLevel::Local;
                let wait = Duration::from_millis(u64::from(wait_ms));
                self.await_read_index(io, level, AwaitingReadIndex::Read(read, wait));
            }
            Request::Tail { request, log, level } => {
                let log = log.within_group();
                self.await_read_index(io, level, AwaitingReadIndex::Tail { conn, request, log });
            }
            Request::FindLog { name, .. } | Request::ListLogs { after: name, .. }
                if self.read_index.is_too_long_for(name.len()) =>
            {
                self.clients.fail(conn, id, Rejection::Overloaded);
            }
            Request::Access { asked, .. } if self.read_index.is_too_long_for(asked.len()) => {
                self.clients.fail(conn, id, Rejection::Overloaded);
            }
            Request::FindLog { request, name, level } => {
                let (name, is_linearizable) = (name.to_owned(), level != ReadLevel::Local);
                let waiting = AwaitingReadIndex::FindLog { conn, request, name, is_linearizable };
                self.await_read_index(io, level, waiting);
            }
            Request::ListLogs { request, after, logs_max, level } => {
                let (after, is_linearizable) = (after.to_owned(), level != ReadLevel::Local);
                let waiting =
                    AwaitingReadIndex::ListLogs { conn, request, after, logs_max, is_linearizable };
                self.await_read_index(io, level, waiting);
            }
            Request::Follow { request, log, from, credit_bytes } => {
                let (reads, mut at) = self.reads(io);
                reads.follow(&mut at, (conn, request), (log.within_group(), from), credit_bytes);
            }
            Request::Credit { request, bytes } => {
                let (reads, mut at) = self.reads(io);
                reads.add_credit(&mut at, (conn, request), bytes);
            }
            Request::Unfollow { request } => {
                let (reads, mut at) = self.reads(io);
                reads.unfollow(&mut at, (conn, request));
            }
            Request::Access { asked: [TierRequest::KIND, json @ ..], .. } => {
                self.on_tier_request(io, caller.handle, json)
            }
            Request::Access { asked: [CompactionRequest::KIND, json @ ..], .. } => {
                self.on_compaction_request(io, caller.handle, json)
            }
            Request::Access { asked: [PlacementRequest::KIND, json @ ..], .. } => {
                if let Err(error) = self.on_placement_request(io, caller, json) {
                    self.clients.fail(conn, id, error);
                }
            }
            Request::Access { asked: [MailRequest::KIND, encoded @ ..], .. } => {
                if let Err(error) = self.on_mail_request(io, caller, encoded) {
                    self.fail_request(io, caller, ReadLevel::Lease, error);
                }
            }
            Request::Access { asked: [TransactionRequest::KIND, encoded @ ..], .. } => {
                if let Err(error) = self.on_transaction_request(io, caller, encoded) {
                    self.fail_request(io, caller, ReadLevel::Lease, error);
                }
            }
            Request::Access { asked, .. } => {
                self.on_access(io, caller, AccessRequest::decode(asked)?)
            }
            Request::QueryKeys { query, .. } if let Some((cut, query)) = split_query(query) => {
                if let Err(error) = self.query_cut(caller, cut, query) {
                    self.clients.fail(conn, id, error);
                }
            }
            Request::QueryKeys { request, level, query } => {
                let token = self.authorizer.token_of(&self.node, principal);
                let client = (&mut self.clients, conn);
                match token.and_then(|token| admit_query(&self.node, client, token, query)) {
                    Ok(query) => self.await_read_index(
                        io,
                        level,
                        AwaitingReadIndex::Keys { conn, request, query },
                    ),
                    Err(error) => self.fail_request(io, caller, level, error),
                }
            }
            Request::Init { wait_ms, .. } => {
                let wait = Duration::from_millis(u64::from(wait_ms)).min(INIT_WAIT_MAX);
                self.node.init(now, caller.handle, wait);
            }
            Request::Abandon { request, slot } => match self.node.abandon(Slot(slot)) {
                Ok(true) => self.clients.respond(conn, &Response::Done { request }),
                Ok(false) => {
                    let error = invalid_argument("the leader does not consider this slot lost");
                    self.clients.fail(conn, id, error);
                }
                Err(rejection) => self.clients.fail(conn, id, rejection),
            },
            Request::ConfirmClock { request } => match self.confirm_clock(caller) {
                Ok(true) => self.clients.respond(conn, &Response::Done { request }),
                Ok(false) => {}
                Err(error) => self.clients.fail(conn, id, error),
            },
            Request::ChangeMembers { request, if_epoch, change } => {
                let change = MemberChange::decode(change)?;
                if let Err(error) = self.check_manual_change(&change) {
                    self.clients.fail(conn, id, error);
                    return Ok(());
                }
                let waiting =
                    AwaitingReadIndex::Change { conn, request, change, if_epoch, empty: None };
                self.await_read_index(io, ReadLevel::ReadIndex, waiting);
            }
            Request::Status { request } => {
                let status = serde_json::to_vec(&self.status(now));
                self.respond_json(conn, request, status, |json| Response::StatusReply {
                    request,
                    json,
                });
            }
            request => {
                if let Err(error) = self.submit(&*io, caller, &request) {
                    self.fail_request(io, caller, level_of_denial(&request), error);
                }
            }
        }
        Ok(())
    }

    /// Fails a request. A denial is first confirmed at `level`, because this replica may not have
    /// applied a grant yet, nor the opening of a session that followed it.
    #[cold]
    fn fail_request<I: Io>(
        &mut self,
        io: &mut I,
        caller: Caller,
        level: ReadLevel,
        error: RequestError,
    ) {
        let (conn, request) = (caller.handle.conn, RequestId(caller.handle.request));
        if !matches!(error.code(), ErrorCode::Denied | ErrorCode::SessionExpired) {
            return self.clients.fail(conn, request, error);
        }
        self.node.request_upkeep();
        let tokens = self.node.machine().tokens().version();
        let denial = AwaitingReadIndex::Denial { conn, request, error, tokens };
        self.await_read_index(io, level, denial);
    }

    /// The checks that apply to every request.
    #[inline(always)]
    fn check(&self, caller: Caller, request: &Request<'_>) -> Result<(), RequestError> {
        if self.node.identity().is_blank()
            && !matches!(request, Request::Status { .. } | Request::Init { .. })
        {
            return Err(RequestError::new(
                ErrorCode::NotFounded,
                self.node.identity().not_founded(),
            ));
        }
        if matches!(request, Request::Read { .. } | Request::Follow { .. })
            && self.node.identity().is_witness()
        {
            let error = RequestError::new(ErrorCode::Unavailable, "a witness serves no records");
            return Err(error.with_leader(self.node.leading_node()));
        }
        // The state machine refuses appends to other groups' logs: see `LogNumbers::for_append`.
        if !matches!(request, Request::Append { .. }) {
            self.numbers.check(request)?;
        }
        if self.node.machine().logs().is_being_restored() {
            return self.check_during_restore(caller, request);
        }
        Ok(())
    }

    #[cold]
    fn check_during_restore(
        &self,
        caller: Caller,
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, caller.principal)?;
        let is_restore = self.clients.codecs(caller.handle.conn).is_restoring()
            && token.is_none_or(|token| token.has(Action::Admin));
        if is_restore || passes_gate(self.node.machine().logs(), request) {
            return Ok(());
        }
        Err(unfinished_restore())
    }

    fn check_side_effects(
        &self,
        principal: Principal,
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        // An invalid token can be ignored here, because `authorize` rejects it.
        let Ok(Some(token)) = self.authorizer.token_of(&self.node, principal) else {
            return Ok(());
        };
        check_side_effects(token, &self.node, request)
    }

    /// Checks the request against its client's token, and writes it to the audit log.
    pub(super) fn authorize(
        &mut self,
        caller: Caller,
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        let Server { node, clients, authorizer, .. } = self;
        let token = authorizer.token_of(node, caller.principal)?;
        if let Some(token) = token
            && let Err(denial) = check_request(token, node.machine().logs(), request)
        {
            return admit_in_session(node.machine(), caller.principal, request, denial);
        }
        if let Some(token) = token.filter(|token| token.has_acls()) {
            check_acl_limits(token, clients.is_broker(caller.handle.conn), node, request)?;
        }
        if let Request::Append { log, conditions, .. } = *request {
            let log = self.numbers.for_append(log);
            let is_denied =
                |token| check_log(token, Some(Action::Append), node.machine().logs(), log).is_err();
            // Do not audit an append that sets no fence, or that the state machine will reject.
            if conditions.fence.is_none() || log == NO_LOG || token.is_some_and(is_denied) {
                return Ok(());
            }
        }
        let is_reserved = match *request {
            Request::CreateLog { name, .. } => name.starts_with(Token::AUDIT_PREFIX),
            Request::DeleteLog { log, .. } => authorizer.is_audit_log(node, log.within_group()),
            Request::Trim { log, fence: Some(_), .. } => {
                authorizer.is_audit_log(node, log.within_group())
            }
            _ => false,
        };
        if is_reserved {
            return Err(invalid_argument(
                "an audit log cannot be created, fenced or deleted by hand",
            ));
        }
        protect_internal_logs(node, request)?;
        authorizer.audit((node, clients), caller, request)
    }

    fn on_access<I: Io>(&mut self, io: &mut I, caller: Caller, asked: AccessRequest) {
        let (conn, request) = (caller.handle.conn, RequestId(caller.handle.request));
        let level = match asked {
            AccessRequest::Check { is_linearizable: false, .. } => ReadLevel::Local,
            AccessRequest::Check { .. } => ReadLevel::Lease,
            AccessRequest::List(_) | AccessRequest::Export(_) => ReadLevel::ReadIndex,
            _ => {
                let from = self.clients.address(conn);
                if let Err(error) =
                    self.authorizer.submit(&mut self.node, from, caller, asked, None)
                {
                    self.clients.fail(conn, request, error);
                }
                return;
            }
        };
        self.await_read_index(io, level, AwaitingReadIndex::Tokens { conn, request, asked });
    }

    // ---- changes ----------------------------------------------------------------------------

    /// Handles an operator's confirmation of the clocks. Returns `false` if the group's time must
    /// first be reset by a command, in which case the reply follows later.
    fn confirm_clock(&mut self, caller: Caller) -> Result<bool, RequestError> {
        if !self.node.confirm_clock(caller.now)? {
            return Ok(true);
        }
        if self.node.feature_level() < ClockStatus::FEATURE_LEVEL {
            let text = "the group's time is ahead of the clocks, and setting it back needs feature \
                        level 2: run `loggos cluster upgrade --finalize`, and repeat this";
            return Err(RequestError::new(ErrorCode::Unsupported, text));
        }
        // The command carries no token. The token was already checked against the clock, and might
        // look expired by the group's time.
        let reset = Command::new(CommandKind::ResetTime, LogId(0), &[]);
        self.node.submit(caller.now, caller.handle, &reset)?;
        Ok(false)
    }

    /// Validates and submits an append. `append.log` is still the client's cluster-wide number.
    #[inline(always)]
    fn append(&mut self, caller: Caller, mut append: Command<'_>) -> Result<(), RequestError> {
        let log = self.numbers.for_append(append.log);
        // Clients may not append to the audit log. `NO_LOG` makes the state machine reject them.
        append.log = if self.authorizer.is_audit_log(&self.node, log) { NO_LOG } else { log };
        if has_block_header(append.block) {
            if spanning::split_header(append.block).is_some() {
                return self.append_spanning(caller, append);
            }
            check_append_with_header(&self.node, &self.limits, &append)?;
        } else {
            check_append(&append, self.node.options().large_append_bytes_max())
                .or_else(|error| check_huge_record(&self.node, &self.limits, &append, error))?;
        }
        Ok(self.node.submit(caller.now, caller.handle, &append)?)
    }

    /// Submits a write request to the node. The reply follows when the node has finished it.
    fn submit<I: Io>(
        &mut self,
        io: &I,
        caller @ Caller { handle, principal, now }: Caller,
        request: &Request<'_>,
    ) -> Result<(), RequestError> {
        let token = principal.token();
        let submitted = match *request {
            Request::Append { log, conditions, records, block, .. } => {
                // Redirect a forbidden append to `NO_LOG`, so that it fails but still consumes its
                // sequence number.
                let is_refused =
                    locks_gateway_out(&self.node, self.numbers.for_append(log), conditions.fence);
                let log = if is_refused { NO_LOG } else { log };
                let append = Command { conditions, token, ..Command::append(log, records, block) };
                return self.append(caller, append);
            }
            Request::ChangeKeys { block, .. } => {
                let scope = self.authorizer.token_of(&self.node, principal)?;
                check_change(&self.node, &self.limits, (token, scope), block)?;
                self.key_memory
                    .iter()
                    .try_for_each(|memory| memory.admit(&self.node, token, block))?;
                self.node.submit(
                    now,
                    handle,
                    &command(token, CommandKind::ChangeKeys, LogId(0), block),
                )
            }
            Request::OpenSession { config, .. } => {
                config.validate().map_err(invalid_argument)?;
                let open = config.encode();
                let open = command(token, CommandKind::OpenSession, LogId(0), &open);
                self.node.submit(now, handle, &open)
            }
            Request::CloseSession { session, .. } => {
                let conditions = AppendConditions { session, ..AppendConditions::default() };
                let close = command(token, CommandKind::CloseSession, LogId(0), &[]);
                self.node.submit(now, handle, &Command { conditions, ..close })
            }
            Request::CreateLog { name, record_bytes_max, retention, .. } => {
                let config = LogConfig { name: name.to_owned(), record_bytes_max, retention };
                return self.create_log(caller, config, false);
            }
            Request::DeleteLog { log, .. } => {
                let log = log.within_group();
                if log == LogId(0) {
                    let text = "the log `default` cannot be deleted";
                    return Err(RequestError::new(ErrorCode::BadRequest, text));
                }
                self.node.submit(now, handle, &command(token, CommandKind::DeleteLog, log, &[]))
            }
            Request::SetRetention { log, retention, .. } => {
                retention.validate().map_err(invalid_argument)?;
                let (log, retention) = (log.within_group(), retention.encode());
                self.node.submit(
                    now,
                    handle,
                    &command(token, CommandKind::SetRetention, log, &retention),
                )
            }
            Request::Trim { log, before, fence, .. } => {
                let before = before.0.to_le_bytes();
                let conditions = AppendConditions { fence, ..AppendConditions::default() };
                let trim = command(token, CommandKind::Trim, log.within_group(), &before);
                self.node.submit(now, handle, &Command { conditions, ..trim })
            }
            Request::Restore { values, .. } => {
                let limits = RestoreLimits {
                    group: self.node.options().group,
                    group_count: self.node.identity().group_count,
                    bytes_max: self.node.options().append_bytes_max,
                    time_of_day_ms: io.time_of_day_ms(),
                    feature_level: self.node.feature_level(),
                    backdating_feature_level: self.limits.backdating_feature_level,
                    has_batches: self.node.feature_level() >= self.limits.batches_feature_level,
                    has_gaps: self.node.feature_level() >= self.limits.compaction_feature_level,
                    has_aborts: self.node.feature_level() >= self.limits.transactions_feature_level,
                };
                let values = limits.check(values)?;
                values
                    .iter()
                    .try_for_each(|value| check_huge_size(&self.node, largest_block(value)))?;
                self.spread_restored_logs(caller, &values)?;
                self.node.restore(now, handle, &values)
            }
            Request::TransferLeadership { node, .. } => {
                let replica = self.node.identity().replica_on(node).unwrap_or_default();
                let role = self.node.identity().role_of(replica);
                if role != Some(MemberRole::Voter) {
                    let text = match role {
                        Some(role) => format!("node {node} is a {}, and cannot lead", role.name()),
                        None if self.node.map().is_some() => {
                            format!("node {node} holds no replica of this group")
                        }
                        None => format!("there is no node {node}"),
                    };
                    return Err(RequestError::new(ErrorCode::BadRequest, text));
                }
                self.node.transfer(now, handle, replica)
            }
            _ => unreachable!("the caller serves every other request"),
        };
        submitted.map_err(RequestError::from)
    }

    // ---- reads ------------------------------------------------------------------------------

    /// Serves the request at once, or after a leadership check if its consistency level needs one.
    pub(super) fn await_read_index<I: Io>(
        &mut self,
        io: &mut I,
        level: ReadLevel,
        waiting: AwaitingReadIndex,
    ) {
        let lease = match level {
            ReadLevel::Local => return self.serve_read(io, waiting),
            ReadLevel::ReadIndex => false,
            ReadLevel::Lease => true,
        };
        let (conn, request) = waiting.client();
        let number = self.read_index.next_number();
        let handle = RequestHandle { conn, request: number };
        match self.node.confirm_read(io.now(), handle, lease) {
            Ok(true) => self.serve_read(io, waiting),
            Ok(false) => self.read_index.insert(number, waiting),
            Err(rejection) => self.clients.fail(conn, request, rejection),
        }
    }

    /// Checks a read's permission again, because its log may have been created during the wait.
    fn check_read(
        &self,
        principal: Principal,
        read: &AwaitingReadIndex,
    ) -> Result<(), RequestError> {
        let Some(token) = self.authorizer.token_of(&self.node, principal)? else { return Ok(()) };
        let (action, log) = match read {
            AwaitingReadIndex::Read(read, _) => (Some(Action::Read), read.log),
            AwaitingReadIndex::Tail { log, .. } => (None, *log),
            _ => return Ok(()),
        };
        check_log(token, action, self.node.machine().logs(), log)
    }

    fn serve_read<I: Io>(&mut self, io: &mut I, confirmed: AwaitingReadIndex) {
        let (conn, request) = confirmed.client();
        // The connection may have been closed because its token became invalid. Its request, such
        // as a membership change, must then not run.
        let Some(principal) = self.clients.principal(conn) else { return };
        if let Err(error) = self.check_read(principal, &confirmed) {
            return self.clients.fail(conn, request, error);
        }
        match confirmed {
            AwaitingReadIndex::Tokens { asked, .. } => {
                let tokens = &self.authorizer.read(&self.node, &asked);
                let response = match asked {
                    AccessRequest::Export(_) => Response::StoredTokens { request, tokens },
                    _ => Response::Tokens { request, tokens },
                };
                self.clients.respond(conn, &response);
            }
            AwaitingReadIndex::Tier { asked, .. } => {
                let handle = RequestHandle { conn, request: request.0 };
                let caller = Caller { handle, principal, now: io.now() };
                if let Err(error) = self.serve_tier_request(caller, *asked) {
                    self.clients.fail(conn, request, error);
                }
            }
            AwaitingReadIndex::Compaction { asked, .. } => {
                let caller = Caller {
                    handle: RequestHandle { conn, request: request.0 },
                    principal,
                    now: io.now(),
                };
                if let Err(error) = self.serve_compaction_request(caller, asked) {
                    self.clients.fail(conn, request, error);
                }
            }
            AwaitingReadIndex::Transactions { asked, .. } => {
                let handle = RequestHandle { conn, request: request.0 };
                let caller = Caller { handle, principal, now: io.now() };
                if let Err(error) = self.report_transactions(caller, *asked, io.time_of_day_ms()) {
                    self.clients.fail(conn, request, error);
                }
            }
            AwaitingReadIndex::Describe { .. } => {
                self.describe(io.now(), RequestHandle { conn, request: request.0 })
            }
            AwaitingReadIndex::Keys { query, .. } => {
                let (keys, mut at) = self.keys();
                keys.serve(&mut at, io.now(), (conn, request), query.request);
            }
            AwaitingReadIndex::Read(read, wait) => {
                let (reads, mut at) = self.reads(io);
                reads.start(&mut at, read, wait);
            }
            AwaitingReadIndex::Tail { conn, request, log } => {
                match self.node.machine().logs().tail(log) {
                    Some(tail) => {
                        self.clients.respond(conn, &Response::TailReply { request, tail })
                    }
                    None => self.clients.fail_no_log(conn, request, log),
                }
            }
            AwaitingReadIndex::Change { conn, request, change, if_epoch, empty } => {
                let step = self.node.step_move(io.now(), &change, if_epoch, empty);
                self.needs_turn = true;
                match change_response(request, step) {
                    Ok(response) => self.clients.respond(conn, &response),
                    Err(error) => self.clients.fail(conn, request, error),
                }
            }
            AwaitingReadIndex::Denial { error, tokens, .. } => {
                let is_current = tokens == self.node.machine().tokens().version();
                let retry = || {
                    RequestError::new(ErrorCode::Unavailable, "the tokens have just changed")
                        .with_leader(self.node.leading_node())
                };
                let error = if is_current { error } else { retry() };
                self.clients.fail(conn, request, error);
            }
            AwaitingReadIndex::Held { held, .. } => {
                let handle = RequestHandle { conn, request: request.0 };
                let caller = Caller { handle, principal, now: io.now() };
                let asked = held.as_request(request);
                let submitted = self
                    .check_side_effects(principal, &asked)
                    .and_then(|()| self.authorize(caller, &asked))
                    .and_then(|()| self.submit(&*io, caller, &asked));
                self.needs_turn = true;
                if let Err(error) = submitted {
                    self.clients.fail(conn, request, error);
                }
            }
            AwaitingReadIndex::FindLog { name, is_linearizable, .. } => {
                let asked = (io.now(), RequestHandle { conn, request: request.0 });
                if let Err(error) = self.find_log(asked, name, is_linearizable) {
                    self.clients.fail(conn, request, error);
                }
            }
            AwaitingReadIndex::ListLogs { after, logs_max, is_linearizable, .. } => {
                let asked = (io.now(), RequestHandle { conn, request: request.0 });
                let page = (after.as_str(), logs_max);
                if let Err(error) = self.list_logs(asked, page, is_linearizable) {
                    self.clients.fail(conn, request, error);
                }
            }
            AwaitingReadIndex::Guests { logs, .. } => {
                self.describe_guests(RequestHandle { conn, request: request.0 }, &logs)
            }
            AwaitingReadIndex::Token { name, .. } => {
                self.describe_token(RequestHandle { conn, request: request.0 }, &name)
            }
            AwaitingReadIndex::Groups { .. } => {
                self.list_groups(RequestHandle { conn, request: request.0 })
            }
        }
    }

    pub(super) fn respond_json(
        &mut self,
        conn: ConnId,
        request: RequestId,
        json: serde_json::Result<Vec<u8>>,
        response: impl for<'a> FnOnce(&'a [u8]) -> Response<'a>,
    ) {
        match json {
            Ok(json) => self.clients.respond(conn, &response(&json)),
            Err(error) => {
                let error = RequestError::new(ErrorCode::Unavailable, error.to_string());
                self.clients.fail(conn, request, error);
            }
        }
    }

    fn status(&self, now: Instant) -> NodeStatus {
        let resources = ResourceStatus {
            block_bytes_live: self.node.options().pool.live_bytes() as u64,
            client_connections: (self.clients.admission().clients() + self.relays.connections())
                as u32,
            uptime_ms: now.since(self.started).as_millis() as u64,
            ..(self.resources)()
        };
        let failures = self.clients.failures();
        let security = SecurityStatus {
            requires_tls: self.authorizer.options().requires_tls,
            requires_token: self.authorizer.requires_token(&self.node),
            tokens: self.node.machine().tokens().count() as u32,
            ..self.clients.security_status()
        };
        let activity = self.activity();
        let mut status = self.node.report().status(now);
        status.limits.extend(self.key_memory.as_ref().map(|memory| memory.status()));
        status.limits.extend(self.clients.memory().status());
        // List the default quota, which standalone gateways apply to their own clients. Usage is
        // per client, so none is reported.
        let quota = self.authorizer.options().quota;
        for (name, rate) in [
            ("client_requests_per_s", quota.requests_per_s),
            ("client_write_bytes_per_s", quota.write_bytes_per_s),
        ] {
            let limit = |max| LimitStatus { name: name.to_owned(), max, ..LimitStatus::default() };
            status.limits.extend(rate.map(limit));
        }
        // Report no usage for the commit window: it is full under any heavy load, which is
        // harmless.
        let (name, max) =
            ("commit_window_bytes".to_owned(), self.node.gate().admitted_bytes_max().max(1) as u64);
        status.limits.push(LimitStatus { name, max, ..LimitStatus::default() });
        NodeStatus { resources, failures, security, activity, ..status }
    }

    fn activity(&self) -> ActivityStatus {
        let (own, gauges, log) = (self.counters(), self.gauges(), self.node.log().stats());
        let (core, node) = (self.node.core().counters(), self.node.report().counters());
        ActivityStatus {
            elections: core.elections,
            transfers: core.transfers,
            step_downs: core.stepped_down_quorum_lost + core.stepped_down_disk_stalled,
            retention_trims: node.retention_trims,
            reclaimed_segments: log.removed_segments + log.recycled_segments,
            checkpoints: log.checkpoints,
            snapshots_installed: node.snapshots.installed,
            reads: own.reads,
            cache_hits: own.cache_hits,
            cache_misses: own.cache_misses,
            client_pauses: own.clients_held_back,
            peer_pauses: core.blocked_full + node.peer_queue_full,
            backpressured_clients: gauges.backpressured_clients as u64,
            waiting_readers: (gauges.followers + gauges.waiting_reads) as u64,
        }
    }

    // ---- replies of the node ----------------------------------------------------------------

    /// Called when the node has finished a request.
    pub(super) fn on_reply<I: Io>(&mut self, io: &mut I, reply: Reply) {
        let (handle, response) = match reply {
            Reply::Read { handle, result } => {
                self.limit_caches();
                let (reads, mut at) = self.reads(io);
                return reads.on_disk_read(&mut at, handle, result);
            }
            Reply::Records { handle, block } => {
                let (reads, mut at) = self.reads(io);
                return reads.on_disk_records(&mut at, handle, &block);
            }
            Reply::TierRead { number, result } => {
                let (reads, mut at) = self.reads(io);
                return reads.on_tier_read(&mut at, number, *result);
            }
            Reply::TierRequest { handle, result } => return self.on_tier_result(handle, *result),
            Reply::ReadIndex { handle, confirmed } => {
                return self.on_read_index(io, handle, confirmed);
            }
            Reply::Parts { handle, outcomes } => return self.respond_parts(handle, &outcomes),
            Reply::Keys { handle, reply } => {
                let asker = (handle.conn, RequestId(handle.request));
                return respond(&self.node, &mut self.clients, asker, &reply);
            }
            Reply::Command { handle, result: Ok(CommandOutcome::Appended(range)) } => {
                let (request, PositionRange { first, records }) =
                    (RequestId(handle.request), range);
                (handle, Ok(Response::Appended { request, first, records }))
            }
            Reply::Command { handle, result } => {
                return self.on_command_result(io.now(), handle, result);
            }
            Reply::Transfer { handle, to, taken_over: true } => {
                let request = RequestId(handle.request);
                let node = self.node.identity().node_of(to);
                (handle, Ok(Response::LeadershipTransferred { request, node }))
            }
            Reply::Transfer { handle, to, taken_over: false } => {
                let text = format!("node {} has not taken over", self.node.identity().node_of(to));
                let error = RequestError::new(ErrorCode::Unavailable, text);
                (handle, Err(error.with_leader(self.node.leading_node())))
            }
            Reply::Founded { handle, result } => {
                let request = RequestId(handle.request);
                let response = result.map(|cluster| Response::Founded { request, cluster });
                (handle, response.map_err(RequestError::from))
            }
        };
        match response {
            Ok(response) => self.clients.respond(handle.conn, &response),
            Err(error) => self.clients.fail(handle.conn, RequestId(handle.request), error),
        }
    }

    fn on_read_index<I: Io>(&mut self, io: &mut I, handle: RequestHandle, confirmed: bool) {
        self.node.request_upkeep();
        let waiting = self.read_index.take(handle.request);
        if confirmed {
            return self.serve_read(io, waiting);
        }
        let (conn, request) = waiting.client();
        let text = "no leader has confirmed the read in time";
        let error = RequestError::new(ErrorCode::Unavailable, text);
        self.clients.fail(conn, request, error.with_leader(self.node.leading_node()));
    }
}

/// Builds a client command without records.
fn command(token: TokenId, kind: CommandKind, log: LogId, arguments: &[u8]) -> Command<'_> {
    Command { token, ..Command::new(kind, log, arguments) }
}
