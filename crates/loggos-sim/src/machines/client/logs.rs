//! The logs that a client uses, and what it has seen of their tails.

use loggos_base::{GroupId, LogId, Position};

use crate::plan::Workload;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownLog {
    /// Its number within the group, once it was created.
    pub id: Option<LogId>,
    /// The highest tail that the client has seen.
    pub tail_seen: u64,
    /// The highest first position that a reply has reported.
    pub first_seen: u64,
    /// The last tail on this connection: a node's tail never goes down.
    pub tail_of_connection: Position,
}

pub(super) struct KnownLogs {
    group: GroupId,
    group_count: u16,
    /// The logs by index. In group 0, the first one is `default`.
    current: Vec<KnownLog>,
    /// Deleted logs. A reply to an earlier request may still name one.
    deleted: Vec<KnownLog>,
}

impl KnownLogs {
    /// Only the `default` log of the first group exists from the beginning.
    pub(super) fn new(workload: &Workload, group: GroupId, group_count: u16) -> KnownLogs {
        let mut current = vec![KnownLog::default(); 1 + workload.logs];
        current[0].id = (group == GroupId(0)).then_some(LogId(0));
        KnownLogs { group, group_count, current, deleted: Vec::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.current.len()
    }

    pub(super) fn get(&self, index: usize) -> KnownLog {
        self.current[index]
    }

    pub(super) fn name(&self, index: usize) -> String {
        log_name(index, self.group, self.group_count)
    }

    /// The first log that does not exist yet.
    pub(super) fn missing(&self) -> Option<usize> {
        self.current.iter().position(|log| log.id.is_none())
    }

    /// The log with the highest tail, and its index.
    pub(super) fn longest(&self) -> (usize, KnownLog) {
        let logs = self.current.iter().copied().enumerate();
        logs.max_by_key(|(_, log)| log.tail_seen).expect("there is one log at least")
    }

    /// A log was created. Returns whether its number is new.
    pub(super) fn created(&mut self, index: usize, log: LogId) -> bool {
        let is_new = self.current.iter().all(|known| known.id != Some(log));
        self.current[index].id = Some(log);
        is_new
    }

    /// The log was deleted, and is to be created again.
    pub(super) fn forget(&mut self, log: LogId) {
        if let Some(known) = self.current.iter_mut().find(|known| known.id == Some(log)) {
            self.deleted.push(std::mem::take(known));
        }
    }

    /// Whether the client has seen this log exist.
    pub(super) fn was_created(&self, log: LogId) -> bool {
        self.current.iter().chain(&self.deleted).any(|known| known.id == Some(log))
    }

    /// The client's state for a log that it has named in a request.
    pub(super) fn requested(&mut self, log: LogId) -> &mut KnownLog {
        let mut all = self.current.iter_mut().chain(&mut self.deleted);
        all.find(|known| known.id == Some(log)).expect("requests name known logs only")
    }

    /// The log begins at `first`, or later.
    pub(super) fn trimmed(&mut self, log: LogId, first: Position) {
        let known = self.requested(log);
        known.first_seen = known.first_seen.max(first.0);
    }

    pub(super) fn begin_connection(&mut self) {
        self.current.iter_mut().for_each(|log| log.tail_of_connection = Position(0));
    }
}

/// A name for the log of this index that maps to the group.
pub(crate) fn log_name(index: usize, group: GroupId, group_count: u16) -> String {
    let name =
        |more: u32| if more == 0 { format!("log-{index}") } else { format!("log-{index}-{more}") };
    let mut names = (0..).map(name);
    let found = names.find(|name| GroupId::of_log_name(name, group_count) == group);
    found.expect("names spread over the groups")
}
