//! Serves the requests that manage the tier. Tiered records are served by [`crate::server::reads`].

use loggos_base::{Action, LogId, Position, Token};
use loggos_io::Io;
use loggos_io::tier::{TierOutput, TierResult, TierTask};
use loggos_protocol::tier::{
    FEATURE_LEVEL, TierEnvelope, TierReply, TierRequest, TieredLog, Verified, check_url,
};
use loggos_state::{Command, TierChange};
use serde_json::json;

use super::Server;
use crate::node::{JobOwner, RequestHandle};
use crate::server::access::{check_log, denied};
use crate::server::audit_log::AuditEntry;
use crate::server::authorizer::Caller;
use crate::server::commands::{check_level, invalid_argument};
use crate::server::error::RequestError;
use crate::server::read_index::AwaitingReadIndex;
use crate::wire::{ErrorCode, ReadLevel, RequestId, Response};

fn unknown_request() -> RequestError {
    RequestError::new(ErrorCode::Unsupported, "this node does not know that request about the tier")
}

impl Server {
    pub(super) fn on_tier_request<I: Io>(
        &mut self,
        io: &mut I,
        handle: RequestHandle,
        json: &[u8],
    ) {
        let (conn, request) = (handle.conn, RequestId(handle.request));
        let Ok(asked) = serde_json::from_slice::<Box<TierRequest>>(json) else {
            return self.clients.fail(conn, request, unknown_request());
        };
        let level = match *asked {
            TierRequest::Status { is_linearizable: false }
            | TierRequest::Logs(_)
            | TierRequest::Check(_) => ReadLevel::Local,
            _ => ReadLevel::Lease,
        };
        self.await_read_index(io, level, AwaitingReadIndex::Tier { conn, request, asked });
    }

    /// Answers the request, or starts the job or the command whose result answers it.
    pub(super) fn serve_tier_request(
        &mut self,
        caller: Caller,
        asked: TierRequest,
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, caller.principal)?;
        token.map_or(Ok(()), |token| self.check_tier_access(token, &asked))?;
        let owner = JobOwner::Request(caller.handle);
        match asked {
            TierRequest::Status { .. } => {
                let status = Box::new(self.node.tier_status(caller.now));
                self.respond_tier(caller.handle, TierReply::Status(status));
            }
            TierRequest::Logs(logs) if logs.len() > TierRequest::LOGS_MAX => {
                return Err(invalid_argument("the request names too many logs"));
            }
            TierRequest::Logs(logs) => {
                let logs = logs.into_iter().filter_map(|log| self.tiered_log(token, log)).collect();
                self.respond_tier(caller.handle, TierReply::Logs(logs));
            }
            TierRequest::Check(url) => {
                check_url(&url).map_err(invalid_argument)?;
                self.node.start_tier_job(owner, Some(&url), TierTask::Check)?;
            }
            TierRequest::Claim { url, takes_over } => {
                check_url(&url).map_err(invalid_argument)?;
                if takes_over {
                    if self.node.machine().tier().is_none_or(|tier| tier.settings().url != url) {
                        return Err(invalid_argument("a cluster can take over only its own tier"));
                    }
                    self.audit_tier(caller, &AuditEntry::new("take-over-tier", &url, json!(null)))?;
                }
                self.node.start_tier_job(owner, Some(&url), TierTask::Claim { takes_over })?;
            }
            TierRequest::Configure(settings) => {
                settings.validate().map_err(invalid_argument)?;
                let entry = AuditEntry::new("set-tier", &settings.url, json!(settings));
                self.change_tier(caller, LogId(0), &TierChange::Configure(settings), &entry)?;
            }
            TierRequest::SetLocalRetention { log, local } => {
                let (log, name) = self.existing_log(log)?;
                let entry = AuditEntry::new("set-local-retention", name, json!({"local": local}));
                self.change_tier(caller, log, &TierChange::SetLocalRetention(local), &entry)?;
            }
            TierRequest::Verify { log, from, clears_cache } => {
                let (log, _) = self.existing_log(log)?;
                let first = self.node.machine().logs().first(log).unwrap_or_default();
                match self.node.tiered_range(log, first.max(Position(from))) {
                    Some(range) => self.node.start_tier_job(
                        owner,
                        None,
                        TierTask::Verify { range, clears_cache },
                    )?,
                    None => {
                        self.respond_tier(caller.handle, TierReply::Verified(Verified::default()))
                    }
                }
            }
            TierRequest::ManifestRoot => {
                let root = self.node.machine().tier().map(|tier| tier.root().to_vec());
                self.respond_tier(caller.handle, TierReply::ManifestRoot(root.unwrap_or_default()));
            }
            _ => return Err(unknown_request()),
        }
        Ok(())
    }

    fn check_tier_access(&self, token: &Token, asked: &TierRequest) -> Result<(), RequestError> {
        match asked {
            TierRequest::Status { .. } | TierRequest::Logs(_) => Ok(()),
            TierRequest::SetLocalRetention { log, .. } => {
                let (logs, log) = (self.node.machine().logs(), LogId(*log).within_group());
                check_log(token, Some(Action::Manage), logs, log)
            }
            _ if token.has(Action::Admin) => Ok(()),
            _ => Err(denied(token, "administer the cluster")),
        }
    }

    /// The number within the group and the name of the log that clients know by this number.
    fn existing_log(&self, number: u32) -> Result<(LogId, &str), RequestError> {
        let log = self.numbers.for_append(LogId(number));
        let name = self.node.machine().logs().name(log);
        Ok((log, name.ok_or_else(|| RequestError::no_such_log(LogId(number)))?))
    }

    fn tiered_log(&self, token: Option<&Token>, number: u32) -> Option<TieredLog> {
        let ((log, name), machine) = (self.existing_log(number).ok()?, self.node.machine());
        let placed =
            machine.logs().tier_split(log).filter(|_| token.is_none_or(|of| of.sees(name)))?;
        let mut found = TieredLog::default();
        (found.log, found.first_local) = (number, placed.first_local.0);
        (found.local_bytes, found.tiered_bytes) = (placed.local_bytes, placed.tiered_bytes);
        found.local = machine.tier().and_then(|tier| tier.own_retention(log));
        Some(found)
    }

    fn change_tier(
        &mut self,
        caller: Caller,
        log: LogId,
        change: &TierChange,
        entry: &AuditEntry,
    ) -> Result<(), RequestError> {
        check_level(&self.node, "tiering", FEATURE_LEVEL)?;
        self.audit_tier(caller, entry)?;
        let (block, token) = (change.encode(), caller.principal.token());
        let command = Command { token, ..Command::new(TierChange::KIND, log, &block) };
        Ok(self.node.submit(caller.now, caller.handle, &command)?)
    }

    fn audit_tier(&mut self, caller: Caller, entry: &AuditEntry) -> Result<(), RequestError> {
        // The read index may have been confirmed after the node had ended its turn.
        self.needs_turn = true;
        let from = self.clients.address(caller.handle.conn);
        self.authorizer.write(&mut self.node, from, caller, entry)
    }

    pub(super) fn on_tier_result(&mut self, handle: RequestHandle, result: TierResult) {
        let request = RequestId(handle.request);
        match result {
            Ok(TierOutput::Verified(found)) => {
                self.respond_tier(handle, TierReply::Verified(found))
            }
            Ok(_) => self.clients.respond(handle.conn, &Response::Done { request }),
            Err(error) => {
                let error = RequestError::from(error).with_leader(self.node.core().leader());
                self.clients.fail(handle.conn, request, error);
            }
        }
    }

    fn respond_tier(&mut self, handle: RequestHandle, tier: TierReply) {
        let (request, json) =
            (RequestId(handle.request), serde_json::to_vec(&TierEnvelope { tier }));
        self.respond_json(handle.conn, request, json, |json| Response::StatusReply {
            request,
            json,
        });
    }
}
