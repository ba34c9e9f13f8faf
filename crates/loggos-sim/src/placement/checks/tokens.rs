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
}

impl Tokens {
    pub(crate) fn set_stage(&mut self, name: &str, stage: TokenStage) -> Result<(), Violation> {
        self.stages.insert(name.to_owned(), stage);
        self.held.keys().try_for_each(|group| self.check(*group))
    }

    pub(super) fn have_reached(&self, group: GroupId) -> bool {
        self.held.contains_key(&group)
    }

    pub(super) fn has_revocation_begun(&self, name: &str) -> bool {
        self.stages.get(name).is_some_and(|stage| *stage != TokenStage::Created)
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
        for (name, stage) in &self.stages {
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
