//! Serves the requests that manage compaction by key.

use loggos_base::{Action, LogId, Token};
use loggos_io::{ConnId, Io};
use loggos_protocol::compaction::{CompactedLog, CompactedLogs, CompactionRequest};
use loggos_protocol::internal_logs::is_internal;
use loggos_state::{Cleaning, CleaningChange, Command, CommandKind};
use serde_json::json;

use super::Server;
use crate::node::RequestHandle;
use crate::server::access::check_log;
use crate::server::append_checks::check_level;
use crate::server::audit_log::AuditEntry;
use crate::server::authorizer::Caller;
use crate::server::commands::invalid_argument;
use crate::server::error::RequestError;
use crate::server::read_index::AwaitingReadIndex;
use crate::wire::{ErrorCode, ReadLevel, RequestId, Response};

fn unknown_request() -> RequestError {
    RequestError::new(ErrorCode::Unsupported, "this node does not support that compaction request")
}

impl Server {
    pub(super) fn on_compaction_request<I: Io>(
        &mut self,
        io: &mut I,
        handle: RequestHandle,
        json: &[u8],
    ) {
        let (conn, request) = (handle.conn, RequestId(handle.request));
        let Ok(asked) = serde_json::from_slice(json) else {
            return self.clients.fail(conn, request, unknown_request());
        };
        let is_local = matches!(asked, CompactionRequest::List { is_linearizable: false, .. });
        let level = if is_local { ReadLevel::Local } else { ReadLevel::ReadIndex };
        self.await_read_index(io, level, AwaitingReadIndex::Compaction { conn, request, asked });
    }

    /// Answers the request, or submits the command whose result answers it.
    pub(super) fn serve_compaction_request(
        &mut self,
        caller: Caller,
        asked: CompactionRequest,
    ) -> Result<(), RequestError> {
        let token = self.authorizer.token_of(&self.node, caller.principal)?;
        let logs = self.node.machine().logs();
        match asked {
            CompactionRequest::Set { log, settings } => {
                let (log, name) = self.existing_log(log)?;
                token.map_or(Ok(()), |token| check_log(token, Some(Action::Manage), logs, log))?;
                settings.unwrap_or_default().validate().map_err(invalid_argument)?;
                if is_internal(name)
                    || ["s2/", Token::AUDIT_PREFIX].iter().any(|of| name.starts_with(of))
                {
                    return Err(invalid_argument(
                        "internal logs and S2 streams cannot be compacted",
                    ));
                }
                check_level(&self.node, "compaction by key", self.limits.compaction_feature_level)?;
                let entry =
                    AuditEntry::new("set-compaction", name, json!({"compaction": settings}));
                self.audit_change(caller, &entry)?;
                let (block, token) =
                    (CleaningChange::Set(settings).encode(), caller.principal.token());
                let command =
                    Command { token, ..Command::new(CommandKind::SetRetention, log, &block) };
                Ok(self.node.submit(caller.now, caller.handle, &command)?)
            }
            CompactionRequest::List { first, last, includes_stopped, .. } => {
                let found = logs
                    .cleanings()
                    .starting_at(LogId(first).within_group())
                    .take_while(|(log, _)| *log <= LogId(last).within_group())
                    .filter(|(log, cleaning)| {
                        cleaning.settings.is_some() || (includes_stopped && logs.has_gaps(*log))
                    })
                    .filter_map(|(log, cleaning)| self.compacted_log(log, cleaning))
                    .filter(|log| token.is_none_or(|token| token.sees(&log.name)));
                let mut reply = CompactedLogs::default();
                reply.compacted.extend(found.take(CompactedLogs::MAX));
                let (request, json) =
                    (RequestId(caller.handle.request), serde_json::to_vec(&reply));
                self.respond_json(caller.handle.conn, request, json, |json| {
                    Response::StatusReply { request, json }
                });
                Ok(())
            }
            _ => Err(unknown_request()),
        }
    }

    fn compacted_log(&self, log: LogId, cleaning: &Cleaning) -> Option<CompactedLog> {
        let (logs, mut found) = (self.node.machine().logs(), CompactedLog::default());
        let backlog = logs.backlog(log).unwrap_or_default();
        found.settings = cleaning.settings.unwrap_or_default();
        found.is_stopped = cleaning.settings.is_none();
        found.last_cleaning_ms = cleaning.cleaned_ms();
        (found.log, found.name) = (self.numbers.for_clients(log).0, logs.name(log)?.to_owned());
        (found.cleaned, found.purged) = (cleaning.cleaned().0, cleaning.purged.0);
        (found.cleaned_bytes, found.uncleaned_bytes) = (backlog.cleaned_bytes, backlog.bytes);
        Some(found)
    }

    /// Rejects a backup client that is too old to notice when compaction by key removes records
    /// during the backup, or to visit the added groups. Once the group has used transactions, this
    /// rejects every client, and a new one asks for the listing with the undecided records instead.
    pub(super) fn check_backup_client(&self, conn: ConnId) -> Result<(), RequestError> {
        if self.node.machine().coordinator().is_some() {
            let text = "the cluster has used transactions, which need a newer `loggos backup`";
            return Err(RequestError::new(ErrorCode::Unsupported, text));
        }
        if self.node.machine().mail().is_some() && !self.clients.codecs(conn).has_added_groups() {
            let text = "the cluster has added groups, which need a newer `loggos backup`";
            return Err(RequestError::new(ErrorCode::Unsupported, text));
        }
        if self.node.machine().logs().cleanings().count() > 0
            && !self.clients.codecs(conn).has_gaps()
        {
            let text = "the cluster has compacted logs, which need a newer `loggos backup`";
            return Err(RequestError::new(ErrorCode::Unsupported, text));
        }
        Ok(())
    }
}
