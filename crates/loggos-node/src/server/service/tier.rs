//! Serves the requests that manage the tier. Tiered records are served by [`crate::server::reads`].

use std::sync::Arc;

use loggos_base::{Action, LogId, Position, Token};
use loggos_io::Io;
use loggos_io::tier::{Lineage, ObjectId, TierOutput, TierResult, TierTask, TierView};
use loggos_protocol::tier::{
    FEATURE_LEVEL, HEADS_FEATURE_LEVEL, MOVE_FEATURE_LEVEL, MaintenanceReport,
    PRESET_FEATURE_LEVEL, REWRITE_FEATURE_LEVEL, TierEnvelope, TierMaintenance, TierReply,
    TierRequest, TieredLog, Verified, check_url,
};
use loggos_state::{Command, Tier, TierChange};
use serde_json::json;

use super::Server;
use crate::node::{JobOwner, RequestHandle, required_silence};
use crate::server::access::{check_log, denied};
use crate::server::append_checks::check_level;
use crate::server::audit_log::AuditEntry;
use crate::server::authorizer::Caller;
use crate::server::commands::invalid_argument;
use crate::server::error::RequestError;
use crate::server::read_index::AwaitingReadIndex;
use crate::server::reads::tiered_range;
use crate::wire::{ErrorCode, ReadLevel, RequestId, Response};

fn unknown_request() -> RequestError {
    RequestError::new(ErrorCode::Unsupported, "this node does not support that tier request")
}

fn refusal(text: String) -> RequestError {
    RequestError::new(ErrorCode::BadRequest, text)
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
            | TierRequest::Probe { writes: false, .. }
            | TierRequest::Recognize(_)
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
        self.check_tier_client(caller, &asked)?;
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
                self.node.tier().start_job(owner, Some(&url), TierTask::Check)?;
            }
            TierRequest::Probe { id, url, writes } => {
                check_url(&url).map_err(invalid_argument)?;
                self.node.tier().start_job(owner, Some(&url), TierTask::Probe { id, writes })?;
            }
            TierRequest::Recognize(url) => {
                check_url(&url).map_err(invalid_argument)?;
                let tier = self.existing_tier()?;
                let (root, lineage) = (tier.root().clone(), Lineage::decode(tier.lineage()));
                let view = Arc::new(TierView { root, lineage, ..TierView::default() });
                let task = TierTask::Takeover { view, is_dry_run: true };
                self.node.tier().start_job(owner, Some(&url), task)?;
            }
            TierRequest::Watch(url) => {
                check_url(&url).map_err(invalid_argument)?;
                // An added group looks for heads before it gets a tier.
                if !self.postmark().is_added() || self.node.machine().tier().is_some() {
                    self.existing_tier()?;
                    self.node.tier().into_leading()?;
                }
                let task = TierTask::Inspect { head_number: 0, lists_objects: false };
                self.node.tier().start_job(owner, Some(&url), task)?;
            }
            TierRequest::Claim { url, takes_over: false } => {
                check_url(&url).map_err(invalid_argument)?;
                self.node.tier().start_job(owner, Some(&url), TierTask::Claim)?;
            }
            TierRequest::Claim { url, takes_over: true } => self.take_over_tier(caller, &url)?,
            TierRequest::Maintain { id, task } => {
                let report = self.maintain_tier(caller, Some(id), task)?;
                self.respond_tier(caller.handle, TierReply::Maintenance(report));
            }
            TierRequest::Move { id, url, switches } => {
                self.move_tier(caller, id, &url, switches)?
            }
            TierRequest::Redirect(url) => self.redirect_tier(caller, url)?,
            TierRequest::UnknownObjects { after } => {
                self.tier_url()?;
                let after = after.as_deref().and_then(ObjectId::parse);
                let unknown = self.node.tier().into_leading()?.upkeep.garbage.unknown();
                let rest = &unknown[unknown.partition_point(|object| Some(*object) <= after)..];
                let names = rest.iter().take(TierRequest::OBJECTS_MAX).map(|of| of.file_name());
                let reply = TierReply::Objects(names.collect());
                self.respond_tier(caller.handle, reply);
            }
            TierRequest::DeleteUnknown(names) => self.delete_unknown_objects(caller, &names)?,
            TierRequest::Configure(settings) => {
                settings.validate().map_err(invalid_argument)?;
                if settings.erasure_ms.is_some() {
                    check_level(&self.node, "an erasure period", REWRITE_FEATURE_LEVEL)?;
                }
                let entry = AuditEntry::new("set-tier", &settings.url, json!(settings));
                self.change_tier(caller, LogId(0), &TierChange::Configure(settings), &entry)?;
            }
            TierRequest::SetLocalRetention { log, local } => {
                let (log, name) = self.existing_log(log)?;
                let entry = AuditEntry::new("set-local-retention", name, json!({"local": local}));
                let change = if self.node.machine().tier().is_some() {
                    TierChange::SetLocalRetention(local)
                } else {
                    let feature = "a local retention in a cluster that has no tier";
                    check_level(&self.node, feature, PRESET_FEATURE_LEVEL)?;
                    TierChange::PresetLocalRetention(local)
                };
                self.change_tier(caller, log, &change, &entry)?;
            }
            TierRequest::Verify { log, from, clears_cache } => {
                let (log, _) = self.existing_log(log)?;
                let first = self.node.machine().logs().first(log).unwrap_or_default();
                match tiered_range(&self.node, log, first.max(Position(from))) {
                    Some(range) => self.node.tier().start_job(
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

    fn existing_tier(&self) -> Result<&Tier, RequestError> {
        self.node.machine().tier().ok_or_else(|| invalid_argument("the cluster has no tier"))
    }

    fn tier_url(&self) -> Result<String, RequestError> {
        Ok(self.existing_tier()?.settings().url.clone())
    }

    fn maintain_tier(
        &mut self,
        caller: Caller,
        id: Option<u64>,
        task: TierMaintenance,
    ) -> Result<MaintenanceReport, RequestError> {
        let url = self.tier_url()?;
        let action = match task {
            _ if !self.node.tier().into_leading()?.upkeep.maintenance.would_start(id) => None,
            TierMaintenance::Takeover => Some("take-over-tier"),
            TierMaintenance::Rebuild => Some("rebuild-tier"),
            TierMaintenance::Purge => Some("purge-tier"),
            _ => None,
        };
        if let Some(action) = action {
            self.audit_change(caller, &AuditEntry::new(action, &url, json!(null)))?;
        }
        self.node.maintain_tier(caller.now, id, task)?.map_err(refusal)
    }

    fn move_tier(
        &mut self,
        caller: Caller,
        id: u64,
        url: &str,
        switches: bool,
    ) -> Result<(), RequestError> {
        check_url(url).map_err(invalid_argument)?;
        check_level(&self.node, "moving a tier that holds records", MOVE_FEATURE_LEVEL)?;
        let from = self.tier_url()?;
        if self.node.tier().into_leading()?.upkeep.maintenance.would_start(Some(id)) {
            self.audit_change(caller, &AuditEntry::new("move-tier", url, json!({"from": from})))?;
        }
        let report = self.node.move_tier(caller.now, id, url, switches)?.map_err(refusal)?;
        self.respond_tier(caller.handle, TierReply::Maintenance(report));
        Ok(())
    }

    /// Points the tier at a replica of its store. The lineage (the record of this group's writes)
    /// is unchanged, so if the replica is behind or ahead of it, the leader does not write there
    /// until a take-over.
    fn redirect_tier(&mut self, caller: Caller, url: String) -> Result<(), RequestError> {
        check_url(&url).map_err(invalid_argument)?;
        check_level(&self.node, "taking over a replica of the tier", MOVE_FEATURE_LEVEL)?;
        let tier = self.existing_tier()?;
        let entry = AuditEntry::new("move-tier", &url, json!({"from": tier.settings().url}));
        let (base_version, lineage) = (tier.version(), tier.lineage().clone());
        self.change_tier(caller, LogId(0), &TierChange::Move { base_version, url, lineage }, &entry)
    }

    /// Handles `tier take-over` from an older client, which polls by retrying after each error.
    fn take_over_tier(&mut self, caller: Caller, url: &str) -> Result<(), RequestError> {
        if self.tier_url()? != url {
            return Err(invalid_argument("a cluster can take over only its own tier"));
        }
        let report = self.maintain_tier(caller, None, TierMaintenance::Takeover)?;
        if !report.is_done {
            let seconds = report.watch_ms.div_ceil(1000).max(1);
            let text = format!("the take-over needs at least {seconds} s more: try again");
            return Err(RequestError::new(ErrorCode::Overloaded, text));
        }
        self.on_tier_result(caller.handle, Ok(TierOutput::Done));
        Ok(())
    }

    fn delete_unknown_objects(
        &mut self,
        caller: Caller,
        names: &[String],
    ) -> Result<(), RequestError> {
        // Below this level, a running copy of the cluster could own the objects without notice.
        check_level(&self.node, "deleting unknown objects", HEADS_FEATURE_LEVEL)?;
        let objects: Option<Vec<_>> = names.iter().map(|name| ObjectId::parse(name)).collect();
        let objects = objects.ok_or_else(|| invalid_argument("an object's name is invalid"))?;
        let details = json!({"objects": names.len(), "first": names.first()});
        self.audit_change(caller, &AuditEntry::new("clean-tier", &self.tier_url()?, details))?;
        self.node.tier().into_leading()?.upkeep.discard(caller.now, &objects).map_err(refusal)?;
        self.on_tier_result(caller.handle, Ok(TierOutput::Done));
        Ok(())
    }

    /// Rejects a change to the whole tier from a program that would overlook the added groups. Such
    /// a program begins with group 0, and predates the gaps of feature level 8 too.
    fn check_tier_client(&self, caller: Caller, asked: &TierRequest) -> Result<(), RequestError> {
        let is_for_all_groups = matches!(
            asked,
            TierRequest::Configure(_)
                | TierRequest::Claim { .. }
                | TierRequest::Maintain { .. }
                | TierRequest::Move { .. }
                | TierRequest::Redirect(_)
        );
        if is_for_all_groups
            && self.node.machine().added_groups().next().is_some()
            && !self.clients.codecs(caller.handle.conn).has_gaps()
        {
            let text = "the cluster has added groups, so a change of its tier needs a newer client";
            return Err(RequestError::new(ErrorCode::Unsupported, text));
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

    /// Resolves a client's log number to the log's number within this group, and its name.
    pub(super) fn existing_log(&self, number: u32) -> Result<(LogId, &str), RequestError> {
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
        found.local = machine.tier_or_presets().and_then(|tier| tier.own_retention(log));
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
        self.audit_change(caller, entry)?;
        let (block, token) = (change.encode(), caller.principal.token());
        let command = Command { token, ..Command::new(TierChange::KIND, log, &block) };
        Ok(self.node.submit(caller.now, caller.handle, &command)?)
    }

    pub(super) fn audit_change(
        &mut self,
        caller: Caller,
        entry: &AuditEntry,
    ) -> Result<(), RequestError> {
        // This may run after `Node::end_turn`, so another turn must propose the audit record.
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
            Ok(TierOutput::Inspected(store)) => {
                let silence = self.node.machine().tier().map(|tier| required_silence(&store, tier));
                let silence_ms = silence.unwrap_or_default().as_millis() as u64;
                let number = store.head.map(|head| head.number);
                self.respond_tier(handle, TierReply::Head { number, silence_ms })
            }
            Ok(_) => self.clients.respond(handle.conn, &Response::Done { request }),
            Err(error) => {
                let error = RequestError::from(error).with_leader(self.node.leading_node());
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
