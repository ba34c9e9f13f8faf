//! The audit log: who has asked to create, delete, trim or fence a log, or to change members or
//! tokens.
//!
//! Used by the [`super::Server`] when access tokens are required. Each group has one, an ordinary
//! log ([`Token::audit_log`]) whose records are JSON. The leader proposes the record just before
//! the command. A record therefore shows that a request was made and authorized; the command may
//! still fail a condition.

use std::net::SocketAddr;

use loggos_base::records::push_record;
use loggos_base::{Instant, LogConfig, LogId, MemberChange, Retention, Token};
use loggos_state::{Command, CommandKind, Logs};
use serde_json::{Value, json};
use tracing::warn;

use super::error::RequestError;
use crate::node::{Node, Rejection, RequestHandle};
use crate::wire::{ErrorCode, Request};

/// The retention of a new audit log. `loggos log set` can change it.
const RETENTION: Retention = Retention { age_s: Some(400 * 24 * 3600), bytes: None, records: None };

/// An audited action that a client requests.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct AuditEntry {
    action: String,
    subject: String,
    detail: Value,
    /// Whether the entry is accepted even on a full disk.
    frees_space: bool,
}

impl AuditEntry {
    pub(super) fn new(action: &str, subject: &str, detail: Value) -> AuditEntry {
        let (action, subject) = (action.to_owned(), subject.to_owned());
        AuditEntry { action, subject, detail, frees_space: true }
    }

    /// Makes a full disk reject this entry, as it rejects the audited command. Otherwise entries
    /// for failed commands would use up the disk's reserve.
    pub(super) fn needing_space(self) -> AuditEntry {
        AuditEntry { frees_space: false, ..self }
    }

    /// The entry for a request, unless it needs none.
    pub(super) fn of(request: &Request<'_>, node: &Node) -> Option<AuditEntry> {
        let logs = node.machine().logs();
        let name = |log: LogId| {
            logs.name(log.within_group()).map_or_else(|| format!("#{log}"), str::to_owned)
        };
        Some(match *request {
            Request::Append { log, conditions, .. } => {
                let fence = conditions.fence?;
                let taken = logs.get(log.within_group()).map(|log| log.fence);
                let detail = (Some(fence) > taken).then(|| json!({"fence": fence.0}))?;
                AuditEntry::new("fence", &name(log), detail).needing_space()
            }
            Request::CreateLog { name, retention, .. } => {
                AuditEntry::new("create-log", name, json!({"retention": retention})).needing_space()
            }
            Request::DeleteLog { log, .. } => {
                AuditEntry::new("delete-log", &name(log), Value::Null)
            }
            Request::SetRetention { log, retention, .. } => {
                AuditEntry::new("set-retention", &name(log), json!({"retention": retention}))
            }
            Request::Trim { log, before, fence, .. } => {
                let detail = json!({"before": before.0, "fence": fence.map(|fence| fence.0)});
                AuditEntry::new("trim", &name(log), detail)
            }
            Request::Abandon { slot, .. } => {
                AuditEntry::new("abandon", &format!("slot {slot}"), Value::Null)
            }
            Request::ConfirmClock { .. } => AuditEntry::new("confirm-clock", "clocks", Value::Null),
            Request::ChangeMembers { change, .. } => {
                let change = describe(&MemberChange::decode(change).ok()?, node);
                AuditEntry::new(
                    "change-members",
                    &change,
                    json!({"epoch": node.machine().epoch().0}),
                )
            }
            _ => return None,
        })
    }

    /// Whether clients send the same request many times before it has taken effect.
    pub(super) fn comes_repeatedly(&self) -> bool {
        matches!(&*self.action, "fence" | "change-members")
    }
}

/// Whether `init` or a restore is raising the feature level of a group that has no timestamp yet.
/// This is not audited: timestamps never go back, so the audit record would force the current time
/// on every restored record.
pub(super) fn prepares_new_group(node: &Node, request: &Request<'_>) -> bool {
    let Request::ChangeMembers { change, .. } = *request else { return false };
    matches!(MemberChange::decode(change), Ok(MemberChange::RaiseFeatureLevel(_)))
        && node.machine().timestamp_ms() == 0
}

/// Names nodes, also where placement has given their replicas other ids.
fn describe(change: &MemberChange, node: &Node) -> String {
    let (identity, is_placed) = (node.identity(), node.map().is_some());
    match change {
        MemberChange::Add(member) => {
            format!("add {}={}", member.incarnation.node().unwrap_or(member.node), member.address)
        }
        MemberChange::SetVotes { promote, demote } => {
            let [promote, demote] = [promote, demote].map(|id| id.map(|id| identity.node_of(id)));
            let promote = promote.iter().map(|node| format!("promote {node}"));
            Vec::from_iter(promote.chain(demote.map(|node| format!("demote {node}")))).join(", ")
        }
        MemberChange::Remove(id) if identity.is_member(*id) || !is_placed => {
            format!("remove {}", identity.node_of(*id))
        }
        MemberChange::Remove(id) => format!("retire replica {id}"),
        MemberChange::SetAddress(node, address) => format!("set-address {node}={address}"),
        MemberChange::SetAcceptQuorum(size) => format!("accept-quorum {size}"),
        MemberChange::RaiseFeatureLevel(level) => format!("feature-level {level}"),
        MemberChange::SetLease(ms) => format!("lease {ms} ms"),
    }
}

/// The audit log of one group.
#[derive(Debug)]
pub(super) struct AuditLog {
    name: String,
    /// The audit log's number, cached once known. The log cannot be deleted while auditing is on.
    log: Option<LogId>,
}

impl AuditLog {
    pub(super) fn new(node: &Node) -> AuditLog {
        // No name hashes to the control group, unless it is counted.
        let group = node.options().group;
        AuditLog { name: Token::audit_log(group, node.identity().group_count), log: None }
    }

    /// Whether `log` is the audit log, which may have been created since the last call.
    pub(super) fn is(&mut self, logs: &Logs, log: LogId) -> bool {
        log != LogId(0) && self.find(logs) == Some(log)
    }

    fn find(&mut self, logs: &Logs) -> Option<LogId> {
        if self.log.is_none() {
            self.log = logs.find(&self.name).map(|(log, _)| log);
        }
        self.log
    }

    /// Proposes an audit record saying that `by` requests `entry`. Returns `false` if the group is
    /// at its limit of logs and so cannot create the audit log. That is not an error, because
    /// deleting a log must remain possible.
    ///
    /// # Errors
    /// When the node takes no such command now. The request must then fail too.
    pub(super) fn write(
        &mut self,
        node: &mut Node,
        (now, handle): (Instant, RequestHandle),
        (by, from): (&str, SocketAddr),
        entry: &AuditEntry,
    ) -> Result<bool, RequestError> {
        let AuditEntry { action, subject, detail, frees_space } = entry;
        let Some(log) = self.find(node.machine().logs()) else {
            if !node.machine().has_room_for_log() {
                warn!(by, %from, action, subject, "there is no room for the audit log");
                return Ok(false);
            }
            // Create the audit log only now, because a restore needs a cluster without logs.
            let config =
                LogConfig { retention: RETENTION, ..LogConfig::named(&self.name) }.encode();
            let create = Command::new(CommandKind::CreateLog, LogId(0), &config);
            node.submit_as(now, RequestHandle::NOBODY, &create, *frees_space)?;
            return Err(RequestError::new(ErrorCode::Overloaded, "the audit log is being created"));
        };
        let record = json!({
            "by": by, "from": from, "action": action, "subject": subject, "detail": detail,
        });
        let mut block = Vec::new();
        push_record(&mut block, record.to_string().as_bytes());
        if block.len() > node.options().append_bytes_max {
            return Err(Rejection::Overloaded.into());
        }
        node.submit_as(now, handle, &Command::append(log, 1, &block), *frees_space)?;
        Ok(true)
    }
}
