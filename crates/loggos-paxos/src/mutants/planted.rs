//! Mutants that alter the core's initial state, inputs and effects.
//!
//! Nodes call this through `node/seam.rs`; the explorer and the core's chaos tests, which step the
//! core alone, call it themselves. The mutants are stateless, so that the explorer can backtrack.

use loggos_base::{Ballot, Instant, NodeId, Slot};

use crate::{
    Config, Core, Effect, Effects, Input, Message, Outgoing, Recovered, Release, Role, Truncation,
    Value, Write,
};

// ---- initial state ----

/// Lets the active mutant alter the replica's initial state.
pub fn start<V>(config: &mut Config, recovered: &mut Recovered<V>, now: &mut Instant) {
    let accepted = recovered.accepted.iter().map(|(_, ballot, _)| *ballot).max();
    let accepted = accepted.unwrap_or_default();
    if recovered.promised > accepted && mutant!(PromiseForgottenAtRestart) {
        recovered.promised = accepted;
    }
    if recovered.promised.node == config.id && mutant!(BallotReusedAfterRestart) {
        // Lower the round by one, so that the next campaign reuses the last ballot.
        let last = recovered.promised;
        let lowered = Ballot { round: last.round - 1, node: last.node };
        recovered.promised = lowered;
        for (_, ballot, _) in &mut recovered.accepted {
            *ballot = if *ballot == last { lowered } else { *ballot };
            recovered.promised = recovered.promised.max(*ballot);
        }
    }
    if recovered.truncation == Some(Truncation::Damaged) && mutant!(VoteWithoutMemory) {
        recovered.truncation = None;
    }
    config.may_campaign |= !config.may_campaign && mutant!(BlankNodeCampaigns);
    // Pretend to have started long ago, which skips the wait for leases granted before a restart.
    if mutant!(GrantForgottenAtRestart) {
        *now = Instant(0);
    }
}

// ---- inputs ----

/// The inputs that the core receives in place of `input`, in order.
pub fn inputs<V: Value>(
    core: &Core<V>,
    input: Input<V>,
) -> impl Iterator<Item = Input<V>> + use<V> {
    let (before, input) = match input {
        Input::PeerLost(id) if mutant!(InboundLossDisconnects) => {
            (vec![Input::PeerDisconnected(id)], Input::PeerLost(id))
        }
        Input::Tick if core.role() == Role::Leader && mutant!(IsolatedLeaderStays) => {
            (others(core).map(|peer| sign_of_life(core, peer)).collect(), Input::Tick)
        }
        Input::Message { from, message } => {
            let (before, message) = received(core, from, message);
            let before = before.map(|(from, message)| Input::Message { from, message });
            (before.into_iter().collect(), Input::Message { from, message })
        }
        input => (Vec::new(), input),
    };
    before.into_iter().chain(std::iter::once(input))
}

fn others<V: Value>(core: &Core<V>) -> impl Iterator<Item = NodeId> {
    let members = core.config().members.iter().copied();
    members.filter(|member| *member != core.id())
}

/// The peer after `peer`, or the first one.
fn neighbour<V: Value>(core: &Core<V>, peer: NodeId) -> NodeId {
    others(core).find(|other| *other > peer).or_else(|| others(core).next()).unwrap_or(peer)
}

/// A fake reply whose only effect is to make the peer look alive to the leader.
fn sign_of_life<V: Value>(core: &Core<V>, from: NodeId) -> Input<V> {
    let message = Message::Accepted { ballot: core.ballot(), slot: Slot::NONE };
    Input::Message { from, message }
}

/// An optional fake message to deliver first, and the real message, possibly altered.
type Received<V> = (Option<(NodeId, Message<V>)>, Message<V>);

fn received<V: Value>(core: &Core<V>, from: NodeId, mut message: Message<V>) -> Received<V> {
    let counts_twice = match &message {
        Message::Promise { .. } => mutant!(PromiseCountedTwice),
        Message::Accepted { .. } => mutant!(AcceptedCountedTwice),
        _ => false,
    };
    if counts_twice {
        return (Some((neighbour(core, from), message.clone())), message);
    }
    match &mut message {
        Message::PreVoteReply { granted, .. } if !*granted && mutant!(PreVoteIgnored) => {
            *granted = true;
        }
        Message::Prepare { release, .. }
            if *release != Release::NONE && mutant!(ReleaseOfLaterLeases) =>
        {
            release.sequence = u64::MAX;
        }
        Message::Promise { ballot, chosen, accepted, .. } => {
            if *chosen > core.chosen() && mutant!(RecoverySkipsPrefix) {
                *chosen = core.chosen();
            }
            if mutant!(LowestBallotTaken) {
                accepted.iter_mut().for_each(|told| told.ballot = turned(told.ballot, *ballot));
            }
            let hole = (chosen.0 + 1..).zip(&*accepted).position(|(slot, told)| told.slot.0 > slot);
            if let Some(hole) = hole.filter(|_| mutant!(RecoveryStopsAtHole)) {
                accepted.truncate(hole);
            }
        }
        Message::AcceptedValue { ballot, accepted, .. } if mutant!(LowestBallotTaken) => {
            *accepted = turned(*accepted, *ballot);
        }
        Message::Accepted { ballot, .. }
            if core.role() == Role::Leader
                && *ballot < core.ballot()
                && mutant!(AcceptedOfOtherBallot) =>
        {
            *ballot = core.ballot();
        }
        Message::ReadIndexReply { index, .. }
            if *index > core.chosen() && mutant!(FollowerReadsUnapplied) =>
        {
            *index = core.chosen();
        }
        Message::HeartbeatReply { granted, sequence, .. } if mutant!(RoundMatchedWithoutId) => {
            let (is_granted, answered) = (*granted, *sequence);
            (*granted, *sequence) = (false, u64::MAX);
            let later = message.clone();
            if let Message::HeartbeatReply { granted, sequence, .. } = &mut message {
                (*granted, *sequence) = (is_granted, answered);
            }
            return (Some((from, later)), message);
        }
        // Hide the lease request from the core. `sent` still tells the leader that it was granted.
        Message::Heartbeat { lease_ms, .. } if *lease_ms > 0 && mutant!(GrantIgnored) => {
            *lease_ms = 0;
        }
        _ => {}
    }
    (None, message)
}

/// Reverses the order of the ballots below `campaign`, so that the lowest looks highest.
fn turned(ballot: Ballot, campaign: Ballot) -> Ballot {
    let round = campaign.round.saturating_sub(ballot.round).max(1);
    Ballot { round, node: NodeId(1) }
}

// ---- effects ----

/// Lets the active mutant alter the core's effects.
pub fn effects<V>(effects: &mut Effects<V>) {
    let mut index = 0;
    while index < effects.len() {
        let early = match &mut effects[index] {
            Effect::Send(out) => {
                sent(out);
                Vec::new()
            }
            Effect::Persist { write, then, .. } => {
                then.iter_mut().for_each(sent);
                let is_early = !then.is_empty()
                    && match write {
                        Write::Promise(_) => mutant!(PromiseBeforeDurable),
                        Write::Entry { .. } => mutant!(AcceptedBeforeDurable),
                    };
                if is_early { std::mem::take(then) } else { Vec::new() }
            }
            _ => Vec::new(),
        };
        let count = early.len();
        effects.splice(index..index, early.into_iter().map(Effect::Send));
        index += count + 1;
    }
}

fn sent<V>(out: &mut Outgoing<V>) {
    match &mut out.message {
        Message::Promise { accepted, .. }
            if !accepted.is_empty() && mutant!(PromiseOmitsFirstSlot) =>
        {
            accepted.remove(0);
        }
        Message::HeartbeatReply { granted, .. } if !*granted && mutant!(GrantIgnored) => {
            *granted = true;
        }
        Message::AcceptedValue { slot, .. } if mutant!(LearnUnchosen) => {
            let nothing = Message::Fetch { first: *slot, last: *slot };
            let held = std::mem::replace(&mut out.message, nothing);
            if let Message::AcceptedValue { slot, accepted, value, .. } = held {
                out.message = Message::Learn { slot, ballot: accepted, value };
            }
        }
        _ => {}
    }
}
