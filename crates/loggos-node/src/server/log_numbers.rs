//! Converts between the log numbers of clients, which include the group, and the group-local
//! numbers used by the state machine and on disk.
//!
//! Used by the [`super::Server`] for every request about a log. A request by name goes to the
//! name's home, and one by number to the group that holds the log.

use loggos_base::{GroupId, LogId};
use loggos_protocol::internal_logs::is_per_group;

use super::error::RequestError;
use crate::wire::{ErrorCode, Request};

/// A log number that never exists. The state machine rejects appends that are redirected to it.
pub(super) const NO_LOG: LogId = LogId(u32::MAX);

const _: () = assert!(NO_LOG.0 > LogId::WITHIN_GROUP_MAX);

/// Translates the log numbers of one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogNumbers {
    group: GroupId,
    group_count: u16,
}

impl LogNumbers {
    pub(super) fn new(group: GroupId, group_count: u16) -> LogNumbers {
        LogNumbers { group, group_count }
    }

    /// The number within this group; `None` if the log belongs to another group.
    fn within_group(self, log: LogId) -> Option<LogId> {
        // `default` is log 0 of group 0. Log 0 of the control group holds the map, and the other
        // groups have none.
        let exists =
            log == LogId(0) || log.within_group().0 > 0 || self.group.0 == self.group_count;
        (log.group() == self.group && exists).then_some(log.within_group())
    }

    /// Converts an append's log number for the state machine. Another group's log is [`NO_LOG`].
    ///
    /// An append to another group's log must be rejected by the state machine, like one to a
    /// deleted log. It must consume its sequence number, or the session's later appends would be
    /// out of order.
    pub(super) fn for_append(self, log: LogId) -> LogId {
        self.within_group(log).unwrap_or(NO_LOG)
    }

    /// Whether clients may append to a log with this number within the group.
    pub(super) fn is_valid(self, log: LogId) -> bool {
        log != LogId(0) || self.group == GroupId(0)
    }

    /// The number that clients use for a log of this group.
    pub(super) fn for_clients(self, log: LogId) -> LogId {
        LogId::of_group(self.group, log)
    }

    /// Whether the name is that of an added group's own log, which is found only by asking it.
    pub(super) fn is_homeless(self, name: &str) -> bool {
        self.group.0 > self.group_count && is_per_group(name)
    }

    /// Checks that the request is about a log of this group, or about none.
    pub(super) fn check(self, request: &Request<'_>) -> Result<(), RequestError> {
        if let Some(log) = request.log()
            && self.within_group(log).is_none()
        {
            return Err(RequestError::no_such_log(log));
        }
        if let Some(name) = request.log_name() {
            let group = GroupId::of_log_name(name, self.group_count);
            if group != self.group && !self.is_homeless(name) {
                let text = format!("a log of the name {name:?} is in group {group}");
                return Err(RequestError::new(ErrorCode::BadRequest, text));
            }
        }
        Ok(())
    }

    /// The error for a log of this group that does not exist. `log`: its number within the group.
    pub(super) fn no_such_log(self, log: LogId) -> RequestError {
        if log.0 > LogId::WITHIN_GROUP_MAX {
            let text = format!("group {} has no such log", self.group);
            return RequestError::new(ErrorCode::NoSuchLog, text);
        }
        RequestError::no_such_log(self.for_clients(log))
    }
}
