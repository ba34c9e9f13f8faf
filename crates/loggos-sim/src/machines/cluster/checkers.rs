//! The checkers of all groups, and the queries that span them.
//!
//! The cluster feeds each group's checker. Phases and the report of a run read the totals.

use std::ops::{Deref, DerefMut};

use loggos_base::{GroupId, LogId, NodeId};

use crate::checks::Checker;
use crate::parts::history::History;
use crate::plan::Plan;

/// One checker for each group of the plan, indexed by group.
pub(crate) struct Checkers {
    groups: Vec<Checker>,
}

impl Checkers {
    pub(super) fn new(plan: &Plan) -> Checkers {
        Checkers { groups: (0..plan.groups).map(|group| Checker::new(plan, group)).collect() }
    }

    /// Whether a node started without its vote in any group, and was not seen with it since.
    pub(crate) fn is_voteless(&self, id: NodeId) -> bool {
        self.groups.iter().any(|checker| checker.is_voteless(id))
    }

    /// Whether a node is a member of every group, by the newest configurations.
    pub(crate) fn is_member(&self, id: NodeId) -> bool {
        self.groups.iter().all(|of| of.epochs().newest().configuration.member(id).is_some())
    }

    /// The number of slots chosen so far.
    pub(crate) fn slots(&self) -> usize {
        self.groups.iter().map(Checker::slots).sum()
    }

    /// The number of operations that clients have invoked.
    pub(crate) fn operations(&self) -> usize {
        self.groups.iter().map(|checker| checker.history().operations.len()).sum()
    }

    /// The history of all groups, with the numbers of logs as clients know them.
    pub(crate) fn take_history(&mut self) -> History {
        let in_sessions = self.groups[0].history().in_sessions;
        let mut whole = History { in_sessions, ..History::default() };
        for (group, checker) in (0..).map(GroupId).zip(&mut self.groups) {
            for mut operation in checker.history_mut().operations.drain(..) {
                operation.log = LogId::of_group(group, operation.log);
                whole.operations.push(operation);
            }
        }
        whole.operations.sort_by_key(|operation| operation.invoked);
        whole
    }
}

impl Deref for Checkers {
    type Target = [Checker];

    fn deref(&self) -> &[Checker] {
        &self.groups
    }
}

impl DerefMut for Checkers {
    fn deref_mut(&mut self) -> &mut [Checker] {
        &mut self.groups
    }
}
