//! Members remember each other's durable progress in order to reject an older copy of a disk.
//!
//! Owned by [`super::links::Peers`]. Example: somebody restores yesterday's disk image of a member.
//! The directory is the member's own, but it lacks promises and acceptances that leaders have
//! counted since. If the member were let in, it could help to elect a leader that knows nothing of
//! them, and acknowledged records would be lost.
//!
//! Each member therefore reports its durable progress ([`Extent`]) four times per election timeout
//! and in every handshake. The others relay the reports, so that they survive the loss of one
//! recipient. Peers reject a member that starts with less than they remember from its earlier lives
//! (process runs). Once rejected, it stops talking to all members, even those that remember
//! nothing.
//!
//! The comparison uses the extent at the *start* of a life, because an older copy also grows once
//! some peer admits it. Each life has its own random number, so that a delayed handshake is not
//! held against its sender.
//!
//! A node that has truncated a torn write has lost nothing that it had reported. One that truncates
//! damaged entries first records the loss in its promise file. So neither is refused. (A device
//! that loses what it had flushed and leaves it blank looks like a torn write, and is detected
//! here.)
//!
//! # What cannot be proved
//!
//! The reports are kept only in memory. An older copy is accepted if no reachable member knows of
//! the later state, or if the copy was made after the member's last report (sent every quarter of
//! an election timeout). Never restore an older copy.

use loggos_base::{Extent, NodeId};
use tracing::error;

use crate::wire::{RefuseReason, Standing};

/// The advice in the error for a member that runs from an older copy of its disk.
const REMEDY: &str = "it runs from an older copy of its disk, or the disk has lost writes: put \
    back the latest disk, or replace the node with `loggos member replace`";

/// The members' durable progress, as known to one node.
#[derive(Debug)]
pub(crate) struct PeerDurability {
    node: NodeId,
    /// This node's durable progress when the process started.
    initial: Extent,
    current: Extent,
    /// The last known durable progress of each other member.
    others: Vec<(NodeId, Extent)>,
    /// Whether a peer remembers more progress by this node than its disk holds.
    runs_from_older_copy: bool,
    /// Whether a new report may have made [`PeerDurability::is_outdated`] true for some member.
    has_changed: bool,
}

/// Whether a process that started at `initial` lacks progress that an earlier process reported.
fn is_overtaken(initial: &Extent, known: &Extent) -> bool {
    known.life != 0 && known.life != initial.life && initial.lacks(known)
}

impl PeerDurability {
    pub(crate) fn new(node: NodeId, initial: Extent) -> PeerDurability {
        PeerDurability {
            node,
            initial,
            current: initial,
            others: Vec::new(),
            runs_from_older_copy: false,
            has_changed: false,
        }
    }

    /// Updates this node's durable progress.
    pub(crate) fn advance(&mut self, current: Extent) {
        self.current = current;
    }

    /// This node's durable progress when the process started.
    pub(crate) fn initial(&self) -> Extent {
        self.initial
    }

    /// The member's last known durable progress, or the default if it is unknown.
    pub(crate) fn known(&self, node: NodeId) -> Extent {
        let known = self.others.iter().find(|(known, _)| *known == node);
        known.map_or(Extent::default(), |(_, extent)| *extent)
    }

    /// Adds to a handshake this node's progress at startup, and the last known progress of `to`.
    pub(crate) fn fill(&self, to: NodeId, standing: &mut Standing) {
        (standing.holds, standing.remembers) = (self.initial, self.known(to));
    }

    /// Checks a member's handshake. Fails if either node runs from an older copy of its disk.
    pub(crate) fn check(
        &self,
        node: NodeId,
        theirs: &Standing,
    ) -> Result<(), (RefuseReason, String)> {
        let known = self.known(node);
        if self.runs_from_older_copy || is_overtaken(&self.initial, &theirs.remembers) {
            let text = format!(
                "node {} has lost data that it had reported as durable: {REMEDY}",
                self.node
            );
            return Err((RefuseReason::RunsFromOlderCopy, text));
        }
        if is_overtaken(&theirs.holds, &known) {
            let Extent { promises, entries, .. } = theirs.holds;
            let text = format!(
                "node {node} holds {promises} promises and {entries} entries of its log, but had \
                 reported {} and {}: {REMEDY}",
                known.promises, known.entries
            );
            return Err((RefuseReason::OlderCopy, text));
        }
        Ok(())
    }

    /// Records the durable progress that a member stated in its handshake.
    pub(crate) fn on_handshake(&mut self, node: NodeId, theirs: &Standing) {
        self.learn_one(node, theirs.holds);
    }

    /// Records the durable progress that a member reports for itself and for others.
    pub(crate) fn learn(&mut self, extents: &[(NodeId, Extent)]) {
        extents.iter().for_each(|(node, extent)| self.learn_one(*node, *extent));
    }

    fn learn_one(&mut self, node: NodeId, reported: Extent) {
        if reported.life == 0 {
            return;
        }
        if node == self.node {
            if is_overtaken(&self.initial, &reported) {
                self.on_refused();
            }
            return;
        }
        match self.others.iter_mut().find(|(known, _)| *known == node) {
            None => self.others.push((node, reported)),
            // Ignore a stale report, or one from an older copy.
            Some((_, known)) if reported.lacks(known) => {}
            Some((_, known)) => {
                self.has_changed |= known.life != reported.life;
                *known = reported;
            }
        }
    }

    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.others.retain(|(node, _)| is_member(*node));
    }

    /// Called when a peer remembers more progress by this node than its disk holds.
    pub(crate) fn on_refused(&mut self) {
        if !std::mem::replace(&mut self.runs_from_older_copy, true) {
            self.has_changed = true;
            error!("this node has lost data that it had reported as durable: {REMEDY}");
        }
    }

    /// Whether [`PeerDurability::is_outdated`] may have changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Whether a connection to the member that sent `theirs` must be closed. Either this node runs
    /// from an older copy, or the member has restarted or runs from one. The next handshake tells
    /// which.
    pub(crate) fn is_outdated(&self, node: NodeId, theirs: &Standing) -> bool {
        self.runs_from_older_copy || is_overtaken(&theirs.holds, &self.known(node))
    }

    /// The known durable progress of all members, including this node, to send in keepalives.
    pub(crate) fn report(&self) -> Vec<(NodeId, Extent)> {
        self.others.iter().copied().chain([(self.node, self.current)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(life: u64, entries: u64) -> Extent {
        Extent { life, losses: 0, promises: 3, entries }
    }

    fn standing(holds: Extent) -> Standing {
        Standing { holds, ..Standing::default() }
    }

    fn reason(durability: &PeerDurability, node: u16, theirs: &Standing) -> Option<RefuseReason> {
        durability.check(NodeId(node), theirs).err().map(|(reason, _)| reason)
    }

    #[test]
    fn refuses_only_older_copies() {
        let mut durability = PeerDurability::new(NodeId(1), at(1, 50));
        durability.on_handshake(NodeId(2), &standing(at(20, 100)));
        durability.learn(&[(NodeId(2), at(20, 130)), (NodeId(3), at(30, 70))]);
        assert_eq!(
            reason(&durability, 2, &standing(at(20, 100))),
            None,
            "a late handshake of the same life"
        );
        assert_eq!(reason(&durability, 2, &standing(at(21, 130))), None);
        let older = standing(at(21, 129));
        assert_eq!(reason(&durability, 2, &older), Some(RefuseReason::OlderCopy));
        assert_eq!(reason(&durability, 3, &standing(at(31, 60))), Some(RefuseReason::OlderCopy));
        // A member may have less than before if it has recorded a truncation of damaged entries.
        let cut = Extent { losses: 1, ..at(21, 90) };
        assert_eq!(reason(&durability, 2, &standing(cut)), None);
    }

    #[test]
    fn older_copy_talks_to_nobody() {
        let mut older = PeerDurability::new(NodeId(2), at(21, 40));
        let knows = Standing { remembers: at(20, 41), ..standing(at(1, 1)) };
        let refused = Some(RefuseReason::RunsFromOlderCopy);
        assert_eq!(reason(&older, 1, &knows), refused);
        let ignorant = standing(at(3, 1));
        assert_eq!(reason(&older, 3, &ignorant), None);
        older.learn(&[(NodeId(2), at(20, 41))]);
        assert!(older.take_changed() && older.is_outdated(NodeId(3), &ignorant));
        assert_eq!(reason(&older, 3, &ignorant), refused);
    }

    /// Node 3 admits an older copy, and only later learns of the progress that the copy lacks.
    #[test]
    fn late_report_ends_the_connection() {
        let mut durability = PeerDurability::new(NodeId(3), at(3, 1));
        let older = standing(at(21, 40));
        durability.on_handshake(NodeId(2), &older);
        durability.take_changed();
        durability.learn(&[(NodeId(2), at(21, 45)), (NodeId(2), at(20, 90))]);
        assert!(durability.take_changed() && durability.is_outdated(NodeId(2), &older));
        // A later report from the older copy must not lower the known progress.
        durability.learn(&[(NodeId(2), at(21, 60))]);
        assert_eq!(durability.known(NodeId(2)), at(20, 90));
    }
}
