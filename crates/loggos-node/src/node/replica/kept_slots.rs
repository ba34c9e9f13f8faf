//! Which slots a replica must keep, which of them it lacks, and how it reports this to the other
//! members.
//!
//! A full member keeps every slot with a record that is not trimmed. A witness keeps a slot only
//! until every voter that keeps records has it.

use loggos_base::{Batch, Epoch, LogId, NodeId, Position, Slot};
use loggos_log::{Log, PositionLookup};
use loggos_paxos::Core;

use crate::node::apply::applier::Applier;
use crate::node::peers::member_coverage::MemberCoverage;
use crate::node::{Holdings, NodeIdentity};

/// A view of the slots that a replica keeps.
pub struct KeptSlots<'a> {
    pub(super) identity: &'a NodeIdentity,
    pub(super) core: &'a Core<Batch>,
    pub(super) log: &'a Log,
    pub(super) applier: &'a Applier,
    /// What the other members have reported of their disks.
    pub(super) coverage: &'a MemberCoverage,
    /// The epoch that a restart would recover.
    pub(super) durable_epoch: Epoch,
}

impl KeptSlots<'_> {
    /// What this node reports of its disk to the other members.
    pub fn holdings(&self) -> Holdings {
        Holdings { covered: self.log.covered(), held: self.held_epoch() }
    }

    /// The durable epoch if this node may vote and has all its records, and 0 otherwise.
    pub(super) fn held_epoch(&self) -> Epoch {
        let is_whole = || self.holds_all_records() && self.core.has_vote();
        Some(self.durable_epoch).filter(|epoch| epoch.0 > 0 && is_whole()).unwrap_or_default()
    }

    /// Whether the log has every applied slot that this node must keep, and a restart would also
    /// find the slots that were backfilled or repaired.
    pub fn holds_all_records(&self) -> bool {
        self.missing_slots() == 0 && self.log.unrecorded().is_empty()
    }

    /// The number of missing slots that a snapshot covers and that may hold retained records.
    pub fn missing_slots(&self) -> u64 {
        self.log.missing_count_from(self.fetch_from())
    }

    /// The first applied slot from `slot` on that the log lacks.
    pub fn first_missing_from(&self, slot: Slot) -> Option<Slot> {
        self.log.missing_from(slot).map(|(first, _)| first)
    }

    /// The last slot that the log has given up to free space.
    pub fn removed_through(&self) -> Slot {
        self.log.removed_through()
    }

    /// Whether the record at `position` of `log` is in the cache or in the on-disk index.
    pub fn has_record(&self, log: LogId, position: Position) -> bool {
        self.applier.cache().starting_at(log, position).next().is_some()
            || self.log.slot_at(log, position) != PositionLookup::Unknown
    }

    /// The first slot whose records this node keeps.
    pub fn keep_from(&self) -> Slot {
        self.applier
            .machine()
            .first_needed_slot()
            .max(self.held_by_voters().unwrap_or_default().next())
    }

    /// The first slot to fetch if the log lacks it. A witness fetches nothing until it has heard
    /// from every voter. Otherwise it would fill its disk with the whole log after a restart.
    ///
    /// A witness that does not vote yet fetches anyway. It may be replacing the witness that holds
    /// the second copy of records that an absent voter missed, which would leave those records on
    /// one disk.
    pub fn fetch_from(&self) -> Slot {
        let votes = || self.identity.own_member().is_some_and(|member| member.votes);
        let waits = self.held_by_voters() == Some(Slot::NONE) && votes();
        if waits { Slot::MAX } else { self.keep_from() }
    }

    /// The slot up to which no peer needs this node's copies. A witness relies on the voters to
    /// serve learners.
    pub(super) fn covered_elsewhere(&self) -> Slot {
        self.coverage.by_all_others().max(self.held_by_voters().unwrap_or_default())
    }

    /// The slot up to which this node need not restore missing records from older copies, because
    /// another member has them all. A witness never leads, so it cannot restore any.
    pub(super) fn spared_from_restoring(&self) -> Slot {
        if self.identity.is_witness() {
            return Slot::MAX;
        }
        let complete = |node| self.coverage.complete_at_all_members([node].into_iter());
        self.other_full_voters().map(complete).max().unwrap_or_default()
    }

    /// Whether another full voter reports that it has the records of all its applied slots.
    pub(super) fn has_whole_peer(&self) -> bool {
        self.other_full_voters().any(|node| self.coverage.held_by(node) > Epoch(0))
    }

    fn other_full_voters(&self) -> impl Iterator<Item = NodeId> {
        let members = self.identity.configuration.iter().flat_map(|known| &known.members);
        members.filter(|of| of.node != self.identity.node && of.may_lead()).map(|of| of.node)
    }

    /// On a witness, the slot up to which every full voter holds all retained records.
    fn held_by_voters(&self) -> Option<Slot> {
        let known = self.identity.configuration.as_ref().filter(|_| self.identity.is_witness())?;
        let full = known.members.iter().filter(|member| member.may_lead());
        let held = self.coverage.complete_at_all_members(full.map(|member| member.node));
        Some(held.min(self.applier.machine().applied()))
    }
}
