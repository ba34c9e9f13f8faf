//! Limits the copies that a node receives and sends at a time, because they compete with appends.
//!
//! Guarantee: a copy that makes no progress never counts against the limits of a more urgent one.

use loggos_client::NodeId;
use loggos_protocol::placement::{ClusterMap, GroupPlacement, Move, MoveReason};

use super::Facts;

/// The most replicas that are copied to one node at a time.
pub(super) const COPIES_MAX: usize = 2;
/// A node sends copies of at most one in this many of its groups at a time, unless they are urgent.
/// A copy takes at least twice its group's rate of appends, so more could fill the sender's link.
const GROUPS_PER_SENT_COPY: usize = 6;
/// A node with few groups may still send this many copies.
pub(super) const SENT_COPIES_MIN: usize = 3;

/// How soon a move should start. The most urgent comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    Urgent,
    Requested,
    Optional,
}

impl Urgency {
    pub(super) fn of(reason: MoveReason) -> Urgency {
        match reason {
            MoveReason::Repair | MoveReason::DiskSpace => Urgency::Urgent,
            MoveReason::Operator | MoveReason::Drain => Urgency::Requested,
            _ => Urgency::Optional,
        }
    }
}

/// Whether this move of `group` may start beside the pending ones.
pub(super) fn may_start(map: &ClusterMap, facts: &Facts, group: usize, plan: &Move) -> bool {
    if plan.to.is_none() {
        return true;
    }
    let urgency = Urgency::of(plan.reason);
    let rivals = map.groups.iter().enumerate().filter_map(|(index, other)| {
        let copy = other.pending.filter(|copy| copy.to.is_some())?;
        let is_as_urgent = Urgency::of(copy.reason) <= urgency;
        let competes = match facts.group(index) {
            // Nothing is sent without a leader, but a new controller may not have found it yet.
            None => is_as_urgent && urgency != Urgency::Urgent,
            // A stalled copy may still be filling the link.
            Some(_) => is_as_urgent || other.obstacle.is_none(),
        };
        competes.then_some((other, copy))
    });
    let rivals = Vec::from_iter(rivals);
    // The leader sends the copy, but any voter that stays may become the leader during the move.
    let mut staying = map.groups[group].nodes.iter().filter(|node| Some(**node) != plan.from);
    rivals.iter().filter(|(_, copy)| copy.to == plan.to).count() < COPIES_MAX
        && (urgency == Urgency::Urgent || staying.all(|node| can_send(map, &rivals, *node)))
}

fn can_send(map: &ClusterMap, copies: &[(&GroupPlacement, Move)], node: NodeId) -> bool {
    let held = map.groups.iter().filter(|group| group.nodes.contains(&node)).count();
    let sent = copies
        .iter()
        .filter(|(group, copy)| group.nodes.contains(&node) && copy.from != Some(node));
    sent.count() < (held / GROUPS_PER_SENT_COPY).max(SENT_COPIES_MIN)
}
