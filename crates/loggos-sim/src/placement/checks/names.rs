//! Names and logs match.
//!
//! Property: a name has at most one log, and its home has that log or a pointer to the holder. A
//! log ends only if a client deletes it. A reply includes each log that existed throughout its
//! request, and none that was deleted before.
//!
//! The truth is the newest state that any replica of each group has applied. Clients alone could
//! not know it, because a retried creation may take effect again after a deletion.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::{DEFAULT_LOG_NAME, GroupId, LogId};
use loggos_client::LogStatus;
use loggos_state::{Pointer, StateMachine};

use super::ensure;
use crate::checks::Violation;

/// A point in the order in which the checker has seen the groups' states.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(u64);

#[derive(Default)]
struct Life {
    name: String,
    /// When the home learned the log's id.
    named_at: Option<Moment>,
    deleted_at: Option<Moment>,
}

#[derive(Default)]
pub(crate) struct Names {
    now: Moment,
    logs: BTreeMap<LogId, Life>,
    pointers: BTreeMap<String, Pointer>,
    /// The logs that clients have asked to delete.
    pub doomed: BTreeSet<LogId>,
}

fn is_from_client(name: &str) -> bool {
    name != DEFAULT_LOG_NAME && !name.starts_with("loggos/")
}

impl Names {
    pub(crate) fn now(&self) -> Moment {
        self.now
    }

    fn live(&self) -> impl Iterator<Item = (&LogId, &Life)> {
        self.logs.iter().filter(|(_, life)| life.deleted_at.is_none())
    }

    /// Takes a group's newest state, and checks it against those of the other groups.
    pub(super) fn on_state(
        &mut self,
        group: GroupId,
        machine: &StateMachine,
        homes: u16,
    ) -> Result<(), Violation> {
        self.now.0 += 1;
        for (log, state) in machine.logs().by_name_after("") {
            if is_from_client(&state.config.name) {
                let new = || Life { name: state.config.name.clone(), ..Life::default() };
                let life = self.logs.entry(LogId::of_group(group, log)).or_insert_with(new);
                let is_same = life.name == state.config.name && life.deleted_at.is_none();
                ensure!(is_same, "names", "log {log} has returned or has changed its name");
            }
        }
        self.pointers.retain(|name, _| GroupId::of_log_name(name, homes) != group);
        let pointers = machine.mail().into_iter().flat_map(|mail| mail.pointers().after(""));
        self.pointers.extend(pointers.map(|(name, pointer)| (name.clone(), *pointer)));

        for (&log, life) in self.logs.iter_mut().filter(|(_, life)| life.deleted_at.is_none()) {
            let (name, holder) = (&life.name, log.group());
            if holder == group && machine.logs().name(log.within_group()).is_none() {
                ensure!(self.doomed.contains(&log), "names", "{name} is gone without a deletion");
                life.deleted_at = Some(self.now);
                continue;
            }
            let pointer = self.pointers.get(name);
            let leads_here = match pointer {
                Some(pointer) => pointer.id().map_or(pointer.holder == holder, |id| id == log),
                None => holder == GroupId::of_log_name(name, homes),
            };
            ensure!(leads_here, "names", "{name} is in group {holder}; its home has {pointer:?}");
            if pointer.is_none_or(|pointer| pointer.log.is_some()) {
                life.named_at.get_or_insert(self.now);
            }
        }
        Ok(())
    }

    /// Checks a log in the reply to a request that was sent at `began`.
    pub(crate) fn check_id(&self, name: &str, log: LogId, began: Moment) -> Result<(), Violation> {
        let life = self.logs.get(&log).filter(|life| life.name == name);
        let existed = life.is_some_and(|life| life.deleted_at.is_none_or(|at| at > began));
        ensure!(existed, "names", "a reply gives {name} the wrong or deleted log {log}");
        Ok(())
    }

    /// Checks the logs of a reply, and returns the names that a complete listing would also have.
    pub(crate) fn check_listed(
        &self,
        listed: &[LogStatus],
        began: Moment,
    ) -> Result<Vec<String>, Violation> {
        let mut seen = BTreeSet::new();
        for LogStatus { name, log, .. } in listed.iter().filter(|log| is_from_client(&log.name)) {
            self.check_id(name, LogId(*log), began)?;
            ensure!(seen.insert(name), "names", "a reply lists {name} twice");
        }
        let due = self.live().filter(|(_, life)| life.named_at.is_some_and(|at| at <= began));
        Ok(due.map(|(_, life)| &life.name).filter(|name| !seen.contains(name)).cloned().collect())
    }

    /// Checks that an acknowledged deletion has removed the log and freed its name.
    pub(crate) fn check_deleted(&self, log: LogId) -> Result<(), Violation> {
        let is_gone = self.live().all(|(id, _)| *id != log)
            && self.pointers.values().all(|pointer| pointer.id() != Some(log));
        ensure!(is_gone, "names", "log {log} or its pointer has outlived its deletion");
        Ok(())
    }

    /// Describes a pointer without a log. None may remain once all mail has been delivered.
    pub(crate) fn find_dangling(&self) -> Option<String> {
        let (name, pointer) = self.pointers.iter().find(|(name, pointer)| {
            !self.live().any(|(log, life)| pointer.id() == Some(*log) && life.name == **name)
        })?;
        Some(format!("{name} has {pointer:?}, but no such log"))
    }
}
