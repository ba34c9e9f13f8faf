//! Membership changes: computes the next configuration, and decides when a leader may propose it.
//!
//! The node calls [`next_step`] for each operator request, and keeps no state between requests.
//! Agreement does not depend on this module (see `membership.rs` in `loggos-paxos`). These rules
//! keep the group available, and its records on enough disks:
//!
//! - Members join and leave as learners. So the voters of an epoch are members in the epochs before
//!   and after it, and a former voter still sends what the new ones lack.
//! - An epoch is *established* once an accept quorum of its voters durably holds the start of the
//!   epoch and every retained record before it. Every prepare quorum then includes one of these
//!   voters, and no former voter is needed. Only then is a change done, and the next one proposed.
//! - A dead voter beside a full one would prevent that for ever. So three changes need no
//!   established epoch, because none of them drops a copy that a quorum may need: adding a learner,
//!   promoting one that holds everything, and cancelling a move. The promotion must take another
//!   member's vote, or complete a quorum that holds everything.
//! - Nor does it take an established epoch to demote or remove a replica whose files are gone. Only
//!   the controller can vouch for that, because a silent replica may merely be restarting.
//! - A learner gets its vote when it holds all that too, and is close behind the leader.
//! - The responsive voters must form both quorums of the new configuration, the leader among them.
//!   A voter whose disk hangs does not count. Nor may a change make a full voter necessary.
//! - A voter whose address changes does not count as responsive, because the new address may be
//!   wrong. The caller must have tested the address only if every voter is needed.
//! - The feature level rises only if every member supports the new level. A silent member is judged
//!   by the version that formatted its directory, unless it was last seen with an older one. If it
//!   was rolled back unseen, it stops at the new level until it is upgraded, and loses nothing.

use loggos_base::limits::MEMBERS_MAX;
use loggos_base::{Configuration, Epoch, Member, MemberChange, NodeId};

/// A learner may become a voter when it lags by at most this many slots.
const LAG_SLOTS_MAX: u64 = 100;

/// Why a membership change is rejected. The messages suggest a remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRefusal {
    #[error("the epoch is {0} now: check `loggos member list` again")]
    EpochMoved(Epoch),
    #[error("node {0} is not a member: see `loggos member list`")]
    NoMember(NodeId),
    #[error(
        "the id {0} was used before: run `loggos format --join` without --node to get a new one"
    )]
    IdUsed(NodeId),
    #[error("node {0} was added as another kind of member: only a new node can take its place")]
    OtherKind(NodeId),
    #[error("{0:?} is not an address: give HOST:PORT, without a scheme or a path")]
    NoAddress(String),
    #[error(
        "the leader's --addresses overrides the address of node {0}: restart the leader without \
         that flag"
    )]
    AddressGiven(NodeId),
    #[error("a cluster has {MEMBERS_MAX} members at most: remove one first")]
    TooMany,
    #[error("node {0} still votes: demote it first")]
    StillVotes(NodeId),
    #[error("node {0} cannot replace itself")]
    OwnPlace(NodeId),
    #[error("no voter would be left that keeps the records: add or promote another one first")]
    LastVoter,
    #[error("witnesses alone would be an accept quorum: add a voter, or remove a witness first")]
    TooManyWitnesses,
    #[error("an accept quorum must be from 2 to the number of voters, which is {0}")]
    QuorumSize(usize),
    #[error("node {0} does not answer, and the feature level needs every member: start it first")]
    Silent(NodeId),
    #[error("node {0} does not support that feature level: upgrade it first")]
    OldVersion(NodeId),
    #[error("node {0} cannot use the tier's store: check its mounts and credentials")]
    NoStore(NodeId),
    #[error(
        "only {answering} of the voters would be reachable, but {needed} are needed: start the \
         others first"
    )]
    NoQuorum { answering: usize, needed: usize },
    #[error("the voters would have no quorum without node {0}, whose disk hangs: replace it first")]
    NeedsHung(NodeId),
    #[error(
        "the voters would have no quorum without node {0}, whose disk is full: free space on it, \
         or replace it first"
    )]
    NeedsFull(NodeId),
}

/// What the leader knows of a member, itself included.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemberProgress {
    /// Whether the member is connected, was heard from recently, and has not lost its vote to
    /// damage.
    pub answers: bool,
    pub is_hung: bool,
    pub is_full: bool,
    /// The newest epoch for which the member has reported that it holds all earlier records.
    pub held: Epoch,
    /// How many slots the member is behind. `None` while it is still fetching missing slots.
    pub lag: Option<u64>,
    /// The highest feature level announced on the current connection; 0 if disconnected.
    pub feature_level_max: u16,
    /// The highest feature level announced on the most recent connection.
    pub announced_level: Option<u16>,
}

impl MemberProgress {
    /// The highest feature level that the member is taken to support.
    fn supported_level(self, member: &Member) -> u16 {
        let formatted = member.incarnation.formatted_level();
        let presumed = self.announced_level.map_or(formatted, |last| last.min(formatted));
        if self.answers { self.feature_level_max.max(presumed) } else { presumed }
    }
}

/// The leader's next step in a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeStep {
    /// The change is applied, and a quorum of the new voters holds all earlier records.
    Done,
    Propose(Configuration),
    /// The change takes away the leader's vote, so this member must become the leader first.
    Transfer(NodeId),
    /// Wait until a quorum of the current voters holds all records from before this epoch. This
    /// voter is one of those that lack some.
    AwaitVoter(NodeId),
    /// This learner must catch up.
    AwaitLearner(NodeId),
    /// This learner cannot catch up, because its disk is full or hangs.
    AwaitDisk(NodeId),
}

/// Whether an accept quorum holds everything up to the beginning of the epoch.
pub(crate) fn is_established(
    current: &Configuration,
    progress: &impl Fn(NodeId) -> MemberProgress,
) -> bool {
    let holders = current.voters().filter(|member| progress(member.node).held >= current.epoch);
    holders.count() >= current.accept_quorum()
}

/// Decides the next step of a change, for the `leader` of the `current` configuration.
///
/// # Errors
/// When the change is invalid, or unsafe in the members' current state.
pub(crate) fn next_step(
    current: &Configuration,
    (change, if_epoch): (&MemberChange, Option<Epoch>),
    (leader, drops_no_copy): (NodeId, bool),
    progress: &impl Fn(NodeId) -> MemberProgress,
) -> Result<ChangeStep, ChangeRefusal> {
    let holds = |member: &&Member| progress(member.node).held >= current.epoch;
    let awaited = current.voters().filter(|member| !holds(member));
    let awaited = awaited.max_by_key(|member| progress(member.node).answers);
    let awaited = awaited.filter(|_| !is_established(current, progress));
    let awaited = awaited.filter(|_| !matches!(change, MemberChange::Add(_)));
    let wait = awaited.map(|member| ChangeStep::AwaitVoter(member.node));
    let mut next = changed(current, change)?;
    if next == *current {
        return Ok(wait.unwrap_or(ChangeStep::Done));
    }
    if if_epoch.is_some_and(|epoch| epoch != current.epoch) {
        return Err(ChangeRefusal::EpochMoved(current.epoch));
    }
    next.epoch.0 += 1;
    let is_ready = |member: &&Member| {
        let MemberProgress { answers, lag, .. } = progress(member.node);
        answers && holds(member) && lag.is_some_and(|lag| lag <= LAG_SLOTS_MAX)
    };
    let is_new = |member: &&Member| current.voters().all(|voter| voter.node != member.node);
    let promoted = next.voters().find(is_new);
    if let Some(behind) = promoted.filter(|member| !is_ready(member)) {
        let MemberProgress { is_full, is_hung, .. } = progress(behind.node);
        let step =
            if is_full || is_hung { ChangeStep::AwaitDisk } else { ChangeStep::AwaitLearner };
        return Ok(step(behind.node));
    }
    let answers = |member: &&Member| progress(member.node).answers;
    let answering = next.voters().filter(answers).count();
    let needed = next.accept_quorum().max(next.prepare_quorum());
    if answering < needed {
        return Err(ChangeRefusal::NoQuorum { answering, needed });
    }
    check_disks((current, &next), progress)?;
    if let MemberChange::SetAddress(moved, _) = change {
        let others = || next.voters().filter(|member| member.node != *moved);
        let (answering, needed) = (others().filter(answers).count(), needed.min(others().count()));
        if answering < needed {
            return Err(ChangeRefusal::NoQuorum { answering, needed });
        }
    }
    let is_old = |member: &&Member| !next.permits(progress(member.node).supported_level(member));
    if next.feature_level > current.feature_level
        && let Some(old) = next.members.iter().find(is_old)
    {
        let refusal = if answers(&old) { ChangeRefusal::OldVersion } else { ChangeRefusal::Silent };
        return Err(refusal(old.node));
    }
    let mends = promoted.is_some()
        && (next.voters().count() == current.voters().count()
            || next.voters().filter(holds).count() >= next.accept_quorum());
    if let Some(wait) = wait.filter(|_| !mends && !drops_no_copy) {
        return Ok(wait);
    }
    if next.member(leader).is_some_and(Member::may_lead) {
        return Ok(ChangeStep::Propose(next));
    }
    let able = next.voters().filter(|member| member.may_lead() && !is_new(member));
    let fitness = |member: &&Member| {
        let MemberProgress { is_hung, is_full, .. } = progress(member.node);
        (!is_hung, !is_full, is_ready(member))
    };
    match (able.filter(answers).max_by_key(fitness), promoted) {
        (Some(successor), _) => Ok(ChangeStep::Transfer(successor.node)),
        // Only the new voter can succeed the leader, so promote it first and demote the leader
        // later.
        (None, Some(promoted)) => {
            let first = MemberChange::SetVotes { promote: Some(promoted.node), demote: None };
            next_step(current, (&first, None), (leader, false), progress)
        }
        (None, None) => Err(ChangeRefusal::LastVoter),
    }
}

/// Refuses a change after which the quorums would need a hung voter, or newly need a full one.
fn check_disks(
    (current, next): (&Configuration, &Configuration),
    progress: &impl Fn(NodeId) -> MemberProgress,
) -> Result<(), ChangeRefusal> {
    let count = |of: &Configuration, counts_full: bool| {
        let voters = of.voters().map(|member| progress(member.node));
        voters.filter(|of| of.answers && !of.is_hung && (counts_full || !of.is_full)).count()
    };
    let has_room = |of: &Configuration| count(of, false) >= of.accept_quorum();
    let find = |test: fn(MemberProgress) -> bool| {
        next.voters().map(|member| member.node).find(|node| test(progress(*node)))
    };
    if count(next, true) < next.accept_quorum().max(next.prepare_quorum())
        && let Some(hung) = find(|of| of.answers && of.is_hung)
    {
        return Err(ChangeRefusal::NeedsHung(hung));
    }
    match find(|of| of.answers && of.is_full) {
        Some(full) if has_room(current) && !has_room(next) => Err(ChangeRefusal::NeedsFull(full)),
        _ => Ok(()),
    }
}

/// Applies the extra rules of placement. Replica ids only grow, so a node can tell that its replica
/// will never be a member. And removing an id that was never added retires it, which cancels a
/// move: for that, the id is treated as a learner's.
///
/// Returns whether the change removes the newest replica. As a learner, that has either never
/// voted, or has lost its vote without a successor. Every quorum then has a copy of its slots.
pub(crate) fn prepare_for_move(
    current: &mut Configuration,
    change: &MemberChange,
) -> Result<bool, ChangeRefusal> {
    let is_unused = |id: NodeId| current.next_node().is_some_and(|next| id >= next);
    match change {
        MemberChange::Add(new) if current.member(new.node).is_none() && !is_unused(new.node) => {
            return Err(ChangeRefusal::IdUsed(new.node));
        }
        MemberChange::Remove(id) if is_unused(*id) => {
            current.members.push(Member { node: *id, votes: false, ..current.members[0].clone() });
        }
        _ => {}
    }
    let is_newest = |id: NodeId| current.next_node().is_some_and(|next| next.0 - 1 == id.0);
    Ok(matches!(change, MemberChange::Remove(id) if is_newest(*id)))
}

/// Whether the change only demotes or removes the replica that the controller knows to be `empty`.
pub(crate) fn drops_empty_replica(change: &MemberChange, empty: Option<NodeId>) -> bool {
    match *change {
        MemberChange::Remove(id) | MemberChange::SetVotes { promote: None, demote: Some(id) } => {
            empty == Some(id)
        }
        _ => false,
    }
}

/// Applies `change` to the configuration, without advancing the epoch.
fn changed(current: &Configuration, change: &MemberChange) -> Result<Configuration, ChangeRefusal> {
    let mut next = current.clone();
    match change {
        MemberChange::Add(Member { address, .. }) | MemberChange::SetAddress(_, address)
            if loggos_protocol::split_address(address).is_none() =>
        {
            return Err(ChangeRefusal::NoAddress(address.clone()));
        }
        MemberChange::Add(new) => add(&mut next, new)?,
        MemberChange::SetVotes { promote: Some(node), demote } if *demote == Some(*node) => {
            return Err(ChangeRefusal::OwnPlace(*node));
        }
        MemberChange::SetVotes { promote, demote } => {
            if let Some(node) = promote {
                member_mut(&mut next, *node)?.votes = true;
            }
            if let Some(node) = demote.filter(|node| current.member(*node).is_some()) {
                member_mut(&mut next, node)?.votes = false;
            }
        }
        MemberChange::Remove(node) => match current.member(*node) {
            Some(member) if member.votes => return Err(ChangeRefusal::StillVotes(*node)),
            Some(_) => next.remove(*node),
            // Nothing to do: the node is already removed, or was only added to other groups.
            None => {}
        },
        MemberChange::SetAddress(node, address) => {
            member_mut(&mut next, *node)?.address.clone_from(address);
        }
        MemberChange::SetLease(ms) => next.lease_ms = (*ms < u8::MAX).then_some(*ms),
        MemberChange::RaiseFeatureLevel(level) => {
            next.feature_level = current.feature_level.max(*level)
        }
        MemberChange::SetAcceptQuorum(size) => {
            let voters = current.voters().count();
            // Reject a quorum of 1, with which one failed disk could lose acknowledged records.
            if *size == 1 || usize::from(*size) > voters {
                return Err(ChangeRefusal::QuorumSize(voters));
            }
            next.accept_quorum_wanted = *size;
        }
    }
    if !next.members.iter().any(Member::may_lead) {
        return Err(ChangeRefusal::LastVoter);
    }
    let witnesses = next.voters().filter(|member| member.is_witness).count();
    if witnesses >= next.accept_quorum().min(next.prepare_quorum()) {
        return Err(ChangeRefusal::TooManyWitnesses);
    }
    Ok(next)
}

fn add(next: &mut Configuration, new: &Member) -> Result<(), ChangeRefusal> {
    match next.member(new.node) {
        Some(known) if known.incarnation != new.incarnation => Err(ChangeRefusal::IdUsed(new.node)),
        Some(known) if known.is_witness != new.is_witness => {
            Err(ChangeRefusal::OtherKind(new.node))
        }
        Some(_) => Ok(()),
        None if next.has_removed(new.node) => Err(ChangeRefusal::IdUsed(new.node)),
        None if next.members.len() == MEMBERS_MAX => Err(ChangeRefusal::TooMany),
        None => {
            next.members.push(Member { votes: false, ..new.clone() });
            next.members.sort_unstable_by_key(|member| member.node);
            Ok(())
        }
    }
}

fn member_mut(of: &mut Configuration, node: NodeId) -> Result<&mut Member, ChangeRefusal> {
    of.members.iter_mut().find(|member| member.node == node).ok_or(ChangeRefusal::NoMember(node))
}

#[cfg(test)]
mod tests {
    use loggos_base::Incarnation;

    use super::ChangeRefusal::*;
    use super::*;

    const EPOCH: Epoch = Epoch(5);

    /// Builds a member. `role` is V (voter), L (learner), W (witness) or w (non-voting witness).
    fn member(node: u16, role: char) -> Member {
        Member {
            node: NodeId(node),
            incarnation: Incarnation(node.into()),
            votes: "VW".contains(role),
            is_witness: "Ww".contains(role),
            address: format!("host-{node}:1"),
        }
    }

    /// The next step of leader 1. Members are healthy (.), down (x), on an old version (o), missing
    /// records (r), lagging (l), hung (h), full (f), or full and missing records (F).
    fn step(roles: &str, states: &str, change: MemberChange) -> Result<ChangeStep, ChangeRefusal> {
        let members = (1..).zip(roles.chars()).map(|(node, role)| member(node, role)).collect();
        let removed = vec![NodeId(9)];
        let current = Configuration { epoch: EPOCH, members, removed, ..Configuration::default() };
        let progress = |node: NodeId| {
            let state = states.as_bytes()[usize::from(node.0) - 1];
            let held = if b"xrF".contains(&state) { Epoch(4) } else { EPOCH };
            let lag = Some(LAG_SLOTS_MAX + u64::from(state == b'l'));
            MemberProgress {
                answers: state != b'x',
                is_hung: state == b'h',
                is_full: b"fF".contains(&state),
                held,
                lag,
                feature_level_max: u16::from(state != b'o'),
                announced_level: Some(u16::from(state != b'o')),
            }
        };
        next_step(&current, (&change, Some(EPOCH)), (NodeId(1), false), &progress)
    }

    fn votes(promote: u16, demote: u16) -> MemberChange {
        let node = |id: u16| (id > 0).then_some(NodeId(id));
        MemberChange::SetVotes { promote: node(promote), demote: node(demote) }
    }

    fn proposed_voters(step: Result<ChangeStep, ChangeRefusal>) -> Vec<u16> {
        let Ok(ChangeStep::Propose(next)) = step else { panic!("{step:?}") };
        assert_eq!(next.epoch, Epoch(6));
        next.voters().map(|member| member.node.0).collect()
    }

    #[test]
    fn dead_voter_is_replaced_once_the_learner_has_caught_up() {
        let add = MemberChange::Add(member(4, 'V'));
        assert_eq!(proposed_voters(step("VVV", "..x", add)), [1, 2, 3]);
        for states in ["..xx", "..xr", "..xl"] {
            assert_eq!(step("VVVL", states, votes(4, 3)), Ok(ChangeStep::AwaitLearner(NodeId(4))));
        }
        assert_eq!(step("VVVL", "..xF", votes(4, 3)), Ok(ChangeStep::AwaitDisk(NodeId(4))));
        assert_eq!(proposed_voters(step("VVVL", "..x.", votes(4, 3))), [1, 2, 4]);
    }

    #[test]
    fn former_voter_stays_until_the_new_quorum_holds_everything() {
        let remove = MemberChange::Remove(NodeId(3));
        assert_eq!(step("VVLV", ".r.r", votes(4, 3)), Ok(ChangeStep::AwaitVoter(NodeId(4))));
        assert_eq!(step("VVLV", ".r.r", remove.clone()), Ok(ChangeStep::AwaitVoter(NodeId(4))));
        assert_eq!(step("VVLV", ".r..", votes(4, 3)), Ok(ChangeStep::Done));
        assert_eq!(proposed_voters(step("VVLV", ".r..", remove)), [1, 2, 4]);
    }

    #[test]
    fn dead_voter_is_replaced_beside_one_that_lacks_records() {
        let add = MemberChange::Add(member(4, 'L'));
        assert_eq!(proposed_voters(step("VVV", ".xr", add.clone())), [1, 2, 3]);
        assert_eq!(step("VVVL", ".xr.", add), Ok(ChangeStep::Done));
        assert_eq!(proposed_voters(step("VVVL", ".xr.", votes(4, 2))), [1, 3, 4]);
        assert_eq!(step("VVVL", ".xr.", votes(4, 0)), Ok(ChangeStep::AwaitVoter(NodeId(3))));
        assert_eq!(proposed_voters(step("VLVL", ".xr.", votes(4, 0))), [1, 3, 4]);
    }

    #[test]
    fn hung_or_full_voter_is_replaced_beside_the_other() {
        assert_eq!(proposed_voters(step("VVVL", ".hf.", votes(4, 2))), [1, 3, 4]);
        assert_eq!(proposed_voters(step("VVVVV", "...ff", votes(0, 4))), [1, 2, 3, 5]);
    }

    #[test]
    fn leader_transfers_before_it_loses_its_vote() {
        assert_eq!(step("VVV", "..l", votes(0, 1)), Ok(ChangeStep::Transfer(NodeId(2))));
        assert_eq!(step("VVVVVV", "....fh", votes(0, 1)), Ok(ChangeStep::Transfer(NodeId(4))));
        assert_eq!(proposed_voters(step("VL", "..", votes(2, 1))), [1, 2]);
    }

    #[test]
    fn silent_member_supports_the_level_of_its_directory_unless_it_was_rolled_back() {
        let new = Member { incarnation: Incarnation::generate(0, 4), ..member(3, 'V') };
        let supported = |announced_level| {
            MemberProgress { announced_level, ..MemberProgress::default() }.supported_level(&new)
        };
        assert_eq!([None, Some(5), Some(1)].map(supported), [4, 4, 1]);
    }

    fn moved(node: u16, address: &str) -> MemberChange {
        MemberChange::SetAddress(NodeId(node), address.to_owned())
    }

    #[test]
    fn address_changes_while_the_other_voters_are_a_quorum() {
        for (roles, states, node) in [
            ("VVV", "...", 1),
            ("VVV", "..x", 3),
            ("VVVL", "..x.", 4),
            ("VV", "..", 2),
            ("V", ".", 1),
        ] {
            let step = step(roles, states, moved(node, "[::1]:7400"));
            assert!(matches!(step, Ok(ChangeStep::Propose(_))), "{roles} {states}: {step:?}");
        }
    }

    #[test]
    fn harmful_changes_are_refused() {
        let misplaced = Member { address: "host".to_owned(), ..member(3, 'L') };
        let wiped = Member { incarnation: Incarnation(77), ..member(2, 'L') };
        for (roles, states, change, refusal) in [
            ("VVV", "..x", votes(0, 2), NoQuorum { answering: 1, needed: 2 }),
            ("VVV", "..h", votes(0, 2), NeedsHung(NodeId(3))),
            ("VVVVV", "...ff", votes(0, 2), NeedsFull(NodeId(4))),
            ("VVV", "..f", MemberChange::SetAcceptQuorum(3), NeedsFull(NodeId(3))),
            ("VVL", "..o", MemberChange::RaiseFeatureLevel(1), OldVersion(NodeId(3))),
            ("VVV", "..x", MemberChange::RaiseFeatureLevel(1), Silent(NodeId(3))),
            ("VVV", "..x", moved(2, "other:1"), NoQuorum { answering: 1, needed: 2 }),
            ("VVV", "..x", moved(1, "other:1"), NoQuorum { answering: 1, needed: 2 }),
            ("VVV", "...", moved(2, "other:1/"), NoAddress("other:1/".to_owned())),
            ("VV", "..", MemberChange::Add(misplaced), NoAddress("host".to_owned())),
            ("VW", "..", votes(0, 1), LastVoter),
            ("VWw", "...", votes(3, 0), TooManyWitnesses),
            ("VV", "..", votes(7, 0), NoMember(NodeId(7))),
            ("VV", "..", votes(2, 2), OwnPlace(NodeId(2))),
            ("VV", "..", MemberChange::Remove(NodeId(2)), StillVotes(NodeId(2))),
            ("VV", "..", MemberChange::Add(wiped), IdUsed(NodeId(2))),
            ("VV", "..", MemberChange::Add(member(9, 'L')), IdUsed(NodeId(9))),
            ("VV", "..", MemberChange::Add(member(2, 'w')), OtherKind(NodeId(2))),
            ("VVV", "...", MemberChange::SetAcceptQuorum(1), QuorumSize(3)),
            ("VVV", "..x", MemberChange::SetAcceptQuorum(3), NoQuorum { answering: 2, needed: 3 }),
        ] {
            assert_eq!(step(roles, states, change), Err(refusal));
        }
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn feature_level_raised_early_is_caught() {
        use loggos_mutants::{Mutant, is_caught};
        assert!(is_caught(Mutant::FeatureLevelRaisedEarly, harmful_changes_are_refused));
    }
}
