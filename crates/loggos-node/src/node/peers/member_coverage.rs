//! Tracks the slots that each member's checkpoints cover, so that the log can drop slots that no
//! peer will request.
//!
//! Owned by [`super::links::Peers`]. Each member reports the slot up to which both of its
//! checkpoints reach ([`loggos_log::Log::covered`]), four times per election timeout. It holds
//! everything up to there durably and has applied it, even after a restart: it never asks a peer
//! for those slots again. A member's last report therefore stays true while it is down.
//!
//! This does not hold for a fresh directory under the same id, or for an older copy of the member's
//! directory. Peers reject an older copy when they can detect it (`peer_durability.rs`).

use loggos_base::{Epoch, Incarnation, NodeId, Slot};

/// A member's report of which slots are safe on its disk; see [`crate::wire::Alive`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    pub covered: Slot,
    pub held: Epoch,
}

/// The latest coverage reported by one member.
#[derive(Clone, Copy, Debug, Default)]
struct Covered {
    node: NodeId,
    /// The id of the member's data directory. `None` until the member's first report.
    incarnation: Option<Incarnation>,
    through: Slot,
    /// The newest epoch for which the member reports that it holds all earlier records.
    held: Epoch,
    /// The value of `through` when the member last reported that it held every record.
    whole_through: Slot,
}

/// The slots that the members' checkpoints cover, as far as one node knows.
#[derive(Debug)]
pub(crate) struct MemberCoverage {
    own: Holdings,
    others: Vec<Covered>,
}

impl MemberCoverage {
    pub(crate) fn new(others: impl Iterator<Item = NodeId>) -> MemberCoverage {
        let mut coverage = MemberCoverage { own: Holdings::default(), others: Vec::new() };
        coverage.set_members(others);
        coverage
    }

    /// Replaces the set of other members.
    pub(crate) fn set_members(&mut self, others: impl Iterator<Item = NodeId>) {
        self.others = others.map(|node| self.of(node)).collect();
    }

    fn of(&self, node: NodeId) -> Covered {
        let known = self.others.iter().find(|known| known.node == node).copied();
        known.unwrap_or(Covered { node, ..Covered::default() })
    }

    pub(crate) fn set_own(&mut self, own: Holdings) {
        self.own = Holdings { covered: self.own.covered.max(own.covered), ..own };
    }

    pub(crate) fn own(&self) -> Holdings {
        self.own
    }

    /// Called when a member reports what its checkpoints cover.
    pub(crate) fn learn(&mut self, node: NodeId, incarnation: Incarnation, through: Slot) {
        let Some(known) = self.others.iter_mut().find(|known| known.node == node) else { return };
        if known.incarnation != Some(incarnation) {
            (known.incarnation, known.through) = (Some(incarnation), Slot::NONE);
        }
        known.through = known.through.max(through);
    }

    /// Records the [`crate::wire::Alive::held`] of a keepalive. Call this after `learn`.
    pub(crate) fn learn_held(&mut self, node: NodeId, held: Epoch) {
        let Some(known) = self.others.iter_mut().find(|known| known.node == node) else { return };
        known.held = held;
        if held > Epoch(0) {
            known.whole_through = known.through;
        }
    }

    pub(crate) fn held_by(&self, node: NodeId) -> Epoch {
        self.of(node).held
    }

    /// The slot up to which all of `nodes` have every retained record on disk. A checkpoint alone
    /// does not prove this, because a snapshot's records are fetched afterwards.
    pub(crate) fn complete_at_all_members(&self, nodes: impl Iterator<Item = NodeId>) -> Slot {
        nodes.map(|node| self.of(node).whole_through).min().unwrap_or_default()
    }

    /// The other member whose checkpoints are furthest behind, and the last slot that they cover.
    pub(crate) fn last(&self) -> Option<(NodeId, Slot)> {
        let last = self.others.iter().min_by_key(|known| known.through)?;
        Some((last.node, last.through))
    }

    /// The slot up to which every other member's checkpoints reach.
    pub(crate) fn by_all_others(&self) -> Slot {
        self.others.iter().map(|known| known.through).min().unwrap_or(Slot::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_member_decides() {
        let mut coverage = MemberCoverage::new([NodeId(2), NodeId(3)].into_iter());
        let report = |coverage: &mut MemberCoverage, node, incarnation, through| {
            coverage.learn(NodeId(node), Incarnation(incarnation), Slot(through));
            coverage.by_all_others().0
        };
        assert_eq!(report(&mut coverage, 2, 20, 70), 0, "the other one is unknown");
        assert_eq!(coverage.last(), Some((NodeId(3), Slot::NONE)));
        assert_eq!(report(&mut coverage, 3, 30, 50), 50);
        assert_eq!(report(&mut coverage, 3, 30, 0), 50, "it has restarted, and covers them still");
        assert_eq!(report(&mut coverage, 3, 30, 90), 70);
        assert_eq!(report(&mut coverage, 3, 31, 10), 10, "another directory");
        assert_eq!(report(&mut coverage, 9, 90, 1), 10, "no member");
        assert_eq!(MemberCoverage::new([].into_iter()).by_all_others(), Slot::MAX);
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn member_left_behind_is_caught() {
        use loggos_mutants::{Mutant, is_caught};
        assert!(is_caught(Mutant::MemberLeftBehind, lowest_member_decides));
    }
}
