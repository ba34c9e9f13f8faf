//! Watches one group, and carries out its move.
//!
//! No phase is stored: each step follows from the plan and the group's current members. A move ends
//! with its id either voting or retired, so a deposed controller that reads the group's state finds
//! nothing left to do, and a step from an older state fails its `if_epoch`.

use std::time::Duration;

use loggos_client::{Client, ClientError, ErrorCode, Member, MemberChange, NodeId};
use loggos_protocol::Incarnation;
use loggos_protocol::placement::{GroupState, Move, ReplicaProgress};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::catch_up::CatchUp;
use crate::describe;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const MOVING_INTERVAL: Duration = Duration::from_millis(150);
/// A few refusals in a row are normal, for example when the epoch has just changed.
const PASSING_REFUSALS_MAX: u64 = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Order {
    pub plan: Move,
    /// The incarnation and address of the new replica, once its node has reported it.
    pub newcomer: Option<(Incarnation, String)>,
    /// The id of the old replica, if its files are gone and a voter has all records.
    pub empty: Option<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Sighting {
    /// The group's last known state, and when it was asked for.
    pub state: Option<(GroupState, Instant)>,
    /// Why the leader keeps refusing the next step, or cannot take it.
    pub refusal: Option<String>,
    /// The refusal, or else a delay for which the move is not cancelled.
    pub obstacle: Option<String>,
}

pub(super) async fn run(
    client: Client,
    mut orders: watch::Receiver<Option<Order>>,
    sightings: watch::Sender<Sighting>,
) {
    let (mut refusals, mut catch_up) = (0, CatchUp::default());
    loop {
        let (order, asked_at) = (orders.borrow_and_update().clone(), Instant::now());
        if let Ok(state) = describe(&client, client.log().group()).await {
            let mut refusal = None;
            if let Some(order) = &order
                && let Some(step) = next_step(order, &state)
                && let Err(ClientError::Server { code, text }) =
                    client.step_move(&step, state.epoch, order.empty).await
            {
                refusal =
                    matches!(code, ErrorCode::BadRequest | ErrorCode::DiskFull).then_some(text);
            }
            let refusal = refusal.or_else(|| unreachable_newcomer(order.as_ref()?, &state));
            refusals = if refusal.is_some() { refusals + 1 } else { 0 };
            let refusal = refusal.filter(|_| refusals > PASSING_REFUSALS_MAX);
            let stall =
                order.as_ref().and_then(|of| catch_up.observe(asked_at, of.plan.id, &state));
            let obstacle =
                refusal.clone().or(stall).or_else(|| stuck_quorum(&order.as_ref()?.plan, &state));
            sightings.send_replace(Sighting { state: Some((state, asked_at)), refusal, obstacle });
        }
        let pause = if order.is_some() { MOVING_INTERVAL } else { IDLE_INTERVAL };
        if let Ok(Err(_)) = timeout(pause, orders.changed()).await {
            return;
        }
    }
}

fn lacking_voters(state: &GroupState) -> impl Iterator<Item = &ReplicaProgress> {
    state.members.iter().filter(|member| member.votes && !member.holds_all)
}

/// Whether too few voters can ever get all records, unless one is replaced or mended.
pub(super) fn lacks_whole_quorum(state: &GroupState) -> bool {
    let voters = || state.members.iter().filter(|member| member.votes);
    let able = voters().filter(|voter| voter.holds_all || voter.handicap().is_none());
    !state.is_established && able.count() <= voters().count() / 2
}

/// Names such a voter, unless a learner is on its way.
fn stuck_quorum(plan: &Move, state: &GroupState) -> Option<String> {
    let is_stuck = lacks_whole_quorum(state) && plan.to.is_none();
    let handicaps = lacking_voters(state).filter_map(|of| Some((of.node, of.handicap()?)));
    let (node, handicap) = handicaps.last().filter(|_| is_stuck)?;
    Some(format!("no quorum has all records, and node {node} {handicap}"))
}

fn unreachable_newcomer(order: &Order, state: &GroupState) -> Option<String> {
    let node = state.member(order.plan.id).filter(|member| !member.answers)?.node;
    let (_, address) = order.newcomer.as_ref()?;
    Some(format!("node {node} runs, but the group's leader cannot reach it at {address}"))
}

/// The replica that the move removes. A later one on the same node is none of its business.
fn leaver<'a>(plan: &Move, state: &'a GroupState) -> Option<&'a ReplicaProgress> {
    state.member_on(plan.from?).filter(|member| member.id < plan.id)
}

/// Whether the move's id votes or is retired. It cannot be cancelled or continued after that.
fn is_decided(plan: &Move, state: &GroupState) -> bool {
    state.member(plan.id).map_or(plan.id < state.next_id, |newcomer| newcomer.votes)
}

/// A move that cannot establish its epoch ends early, and leaves the old replica as a learner. That
/// makes way for the move that replaces the next voter.
pub(super) fn is_over(plan: &Move, state: &GroupState) -> bool {
    let is_complete = leaver(plan, state).is_none_or(|old| old.votes) && state.is_established;
    is_decided(plan, state) && (is_complete || lacks_whole_quorum(state))
}

/// The step to ask for now. `None` if the move must wait, or is over.
fn next_step(Order { plan, newcomer, empty }: &Order, state: &GroupState) -> Option<MemberChange> {
    let old = leaver(plan, state);
    if let Some(old) = old.filter(|old| !old.votes) {
        // Its node may be the only one that can take the replica that completes a quorum.
        if *empty == Some(old.id) {
            return Some(MemberChange::Remove(old.id));
        }
        if lacks_whole_quorum(state) {
            return (!is_decided(plan, state)).then_some(MemberChange::Remove(plan.id));
        }
        // Until every voter that can has all records, the old replica is a useful copy.
        let is_useful = old.handicap().is_none()
            && lacking_voters(state).any(|voter| voter.handicap().is_none());
        return (!is_useful || plan.is_cancelled).then_some(MemberChange::Remove(old.id));
    }
    if is_decided(plan, state) {
        return None;
    }
    if plan.is_cancelled || plan.from.is_some() != old.is_some() {
        return Some(MemberChange::Remove(plan.id));
    }
    let (promote, demote) = (plan.to.map(|_| plan.id), old.map(|old| old.id));
    match plan.to.map(|node| state.member_on(node)) {
        Some(None) => newcomer.clone().map(|(incarnation, address)| {
            let (node, votes, is_witness) = (plan.id, false, false);
            MemberChange::Add(Member { node, incarnation, votes, is_witness, address })
        }),
        Some(Some(other)) if other.id != plan.id => Some(MemberChange::Remove(plan.id)),
        _ => Some(MemberChange::SetVotes { promote, demote }),
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::placement::MoveReason;

    use super::*;

    /// The step of a move from node 1 to replica 4 on node 9. A member is (id, node, votes).
    fn step(members: &[(u16, u16, bool)], next: u16, is_cancelled: bool) -> Option<MemberChange> {
        let member = |&(id, node, votes)| {
            let (id, node) = (NodeId(id), NodeId(node));
            ReplicaProgress {
                id,
                node,
                votes,
                answers: true,
                holds_all: true,
                ..Default::default()
            }
        };
        let (members, next_id) = (members.iter().map(member).collect(), NodeId(next));
        let (from, to) = (Some(NodeId(1)), Some(NodeId(9)));
        let plan = Move { id: NodeId(4), from, to, reason: MoveReason::Drain, is_cancelled };
        let order = Order { plan, newcomer: Some((Incarnation(7), "h:1".to_owned())), empty: None };
        next_step(&order, &GroupState { members, next_id, ..GroupState::default() })
    }

    #[test]
    fn cancelling_retires_the_new_id_until_the_swap_and_finishes_the_move_after_it() {
        let remove = |id| Some(MemberChange::Remove(NodeId(id)));
        assert_eq!(step(&[(1, 1, true)], 4, true), remove(4));
        assert_eq!(step(&[(1, 1, true), (4, 9, false)], 5, true), remove(4));
        assert_eq!(step(&[(1, 1, false), (4, 9, true)], 5, true), remove(1));
    }

    #[test]
    fn old_replica_stays_only_for_a_voter_that_can_catch_up() {
        let member = |id, votes| {
            let (id, node) = (NodeId(id), NodeId(id));
            ReplicaProgress { id, node, votes, answers: true, ..Default::default() }
        };
        let (id, from, to) = (NodeId(4), Some(NodeId(1)), Some(NodeId(4)));
        let plan = Move { id, from, to, reason: MoveReason::Drain, is_cancelled: false };
        let step = |is_full, is_hung| {
            let third = ReplicaProgress { is_full, is_hung, ..member(3, true) };
            let newcomer = ReplicaProgress { holds_all: true, ..member(4, true) };
            let second = ReplicaProgress { holds_all: true, ..member(2, true) };
            let members = vec![member(1, false), second, third, newcomer];
            next_step(
                &Order { plan, newcomer: None, empty: None },
                &GroupState { members, ..Default::default() },
            )
        };
        let remove = Some(MemberChange::Remove(NodeId(1)));
        assert_eq!(step(false, false), None);
        assert_eq!([step(true, false), step(false, true)], [remove.clone(), remove]);
    }

    #[test]
    fn removal_beside_a_full_voter_ends_and_keeps_the_old_copy_unless_it_is_empty() {
        let member = |id, votes, is_full: bool| {
            let (id, node, holds_all) = (NodeId(id), NodeId(id), !is_full);
            ReplicaProgress {
                id,
                node,
                votes,
                answers: true,
                is_full,
                holds_all,
                ..Default::default()
            }
        };
        let (id, from) = (NodeId(4), Some(NodeId(3)));
        let plan = Move { id, from, to: None, reason: MoveReason::Repair, is_cancelled: false };
        let members = vec![member(1, true, false), member(2, true, true), member(3, false, false)];
        let mut state = GroupState { members, next_id: id, ..Default::default() };
        let order = Order { plan, newcomer: None, empty: None };
        assert_eq!(next_step(&order, &state), Some(MemberChange::Remove(id)));
        let emptied = Order { empty: from, ..order.clone() };
        assert_eq!(next_step(&emptied, &state), from.map(MemberChange::Remove));
        state.next_id = NodeId(5);
        assert_eq!((next_step(&order, &state), is_over(&plan, &state)), (None, true));
    }

    #[test]
    fn deposed_controller_cannot_continue_a_move_that_has_ended() {
        assert!(matches!(step(&[(1, 1, true)], 4, false), Some(MemberChange::Add(_))));
        assert_eq!(step(&[(1, 1, true)], 5, false), None, "it was cancelled");
        assert_eq!(step(&[(4, 9, true), (5, 1, false)], 6, false), None, "it is moving back");
    }
}
