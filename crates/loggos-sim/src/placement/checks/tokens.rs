//! Access tokens reach every group.
//!
//! Property: once a creation is acknowledged, every group that accepts tokens has the token. Once a
//! revocation is acknowledged, no group has it. Commands are authorized when they are applied, so
//! none can then take effect with that token.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::GroupId;
use loggos_state::{Mail, StateMachine};

use super::ensure;
use crate::checks::Violation;

/// What the administrator knows about a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenStage {
    Created,
    Revoking,
    Revoked,
}

#[derive(Default)]
pub(crate) struct Tokens {
    stages: BTreeMap<String, TokenStage>,
    /// The tokens in the newest state of each group that accepts tokens.
    held: BTreeMap<GroupId, BTreeSet<String>>,
    /// The tokens of which a home has applied a creation after their revocation began. It cannot
    /// tell a delayed copy of a retried request from a new request, so these are not checked.
    recreated: BTreeSet<String>,
}

impl Tokens {
    pub(crate) fn set_stage(&mut self, name: &str, stage: TokenStage) -> Result<(), Violation> {
        self.stages.insert(name.to_owned(), stage);
        self.held.keys().try_for_each(|group| self.check(*group))
    }

    pub(crate) fn is_recreated(&self, name: &str) -> bool {
        self.recreated.contains(name)
    }

    pub(super) fn have_reached(&self, group: GroupId) -> bool {
        self.held.contains_key(&group)
    }

    /// Notes that a home has applied a client's creation. Returns whether it comes too late.
    pub(super) fn on_creation(&mut self, name: String) -> bool {
        let is_late = self.stages.get(&name).is_some_and(|stage| *stage != TokenStage::Created);
        is_late && self.recreated.insert(name)
    }

    pub(super) fn on_state(
        &mut self,
        group: GroupId,
        machine: &StateMachine,
        homes: u16,
    ) -> Result<(), Violation> {
        if group.0 >= homes && !machine.mail().is_some_and(Mail::has_tokens) {
            return Ok(());
        }
        let names = machine.tokens().by_name_after("").map(|token| token.name.clone());
        self.held.insert(group, names.collect());
        self.check(group)
    }

    fn check(&self, group: GroupId) -> Result<(), Violation> {
        for (name, stage) in self.stages.iter().filter(|(name, _)| !self.is_recreated(name)) {
            let is_held = self.held[&group].contains(name);
            match stage {
                TokenStage::Created => ensure!(is_held, "tokens", "group {group} lacks {name}"),
                TokenStage::Revoking => {}
                TokenStage::Revoked => {
                    ensure!(!is_held, "tokens", "group {group} accepts the revoked {name}");
                }
            }
        }
        Ok(())
    }
}
