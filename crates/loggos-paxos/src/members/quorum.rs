//! Counts votes, and decides whether they form a quorum for a pre-vote, phase 1 or phase 2.
//!
//! Guarantee: every accept quorum intersects every prepare quorum, checked when the rule is
//! constructed; and a member is counted once, however often it answers.
//!
//! Source: Howard, Malkhi, Spiegelman, *Flexible Paxos* (2016): only quorums of different phases
//! need to intersect.

use loggos_base::NodeId;
use loggos_base::limits::MEMBERS_MAX;

use crate::members::membership::Membership;

/// A set of members, by their index in the member list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Votes(u32);

const _: () = assert!(MEMBERS_MAX <= 32);

impl Votes {
    pub(crate) const NONE: Votes = Votes(0);

    /// All of the first `count` members.
    #[cfg(test)]
    pub(crate) fn all(count: usize) -> Votes {
        assert!(count <= MEMBERS_MAX);
        Votes((1 << count) - 1)
    }

    pub(crate) fn only(index: usize) -> Votes {
        let mut votes = Votes::NONE;
        votes.add(index);
        votes
    }

    /// Adds a member to the set. Returns `false` if it was already there.
    pub(crate) fn add(&mut self, index: usize) -> bool {
        assert!(index < MEMBERS_MAX);
        let fresh = !self.has(index);
        self.0 |= 1 << index;
        fresh
    }

    pub(crate) fn has(self, index: usize) -> bool {
        self.0 & (1 << index) != 0
    }

    pub(crate) fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The members that are in both sets.
    pub(crate) fn and(self, other: Votes) -> Votes {
        Votes(self.0 & other.0)
    }

    /// The members' indices, ascending.
    pub(crate) fn iter(self) -> impl Iterator<Item = usize> {
        (0..MEMBERS_MAX).filter(move |index| self.has(*index))
    }
}

/// The voters, and how many of them each phase needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Quorum {
    voters: Votes,
    accept: usize,
    prepare: usize,
}

impl Quorum {
    /// The quorum rule of an epoch, with votes indexed by position in `members`. Voters missing
    /// from `members` never contribute a vote.
    ///
    /// # Panics
    /// When an accept quorum and a prepare quorum could miss each other.
    pub(crate) fn new(membership: &Membership, members: &[NodeId]) -> Quorum {
        let (accept, prepare) = (membership.accept_quorum, membership.prepare_quorum);
        let count = membership.voters.len();
        assert!(accept + prepare > count, "an accept and a prepare quorum could miss each other");
        let mut voters = Votes::NONE;
        for index in membership.voters.iter().filter_map(|id| members.binary_search(id).ok()) {
            voters.add(index);
        }
        Quorum { voters, accept, prepare }
    }

    /// Whether these members' acceptances choose a value.
    pub(crate) fn is_accept_quorum(&self, votes: Votes) -> bool {
        votes.and(self.voters).count() >= self.accept
    }

    /// Whether these members' promises make a leader.
    pub(crate) fn is_prepare_quorum(&self, votes: Votes) -> bool {
        votes.and(self.voters).count() >= self.prepare
    }

    pub(crate) fn is_unanimous(&self, votes: Votes) -> bool {
        votes.and(self.voters) == self.voters
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(count: u16) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    fn sized(voters: u16, accept_quorum: usize, prepare_quorum: usize) -> Membership {
        Membership { accept_quorum, prepare_quorum, ..Membership::of_founders(ids(voters)) }
    }

    #[test]
    fn member_counts_once() {
        let mut votes = Votes::only(2);
        assert!(!votes.add(2) && votes.add(0));
        assert_eq!(votes.iter().collect::<Vec<_>>(), [0, 2]);
    }

    #[test]
    fn quorums_meet_in_a_voter_whatever_learners_say() {
        let majorities = (1..=6).map(|voters| Membership::of_founders(ids(voters)));
        for membership in majorities.chain([sized(5, 2, 4), sized(4, 2, 3), sized(3, 3, 2)]) {
            let quorum = Quorum::new(&membership, &ids(7));
            let voters = Votes::all(membership.voters.len());
            assert!(quorum.is_accept_quorum(voters) && quorum.is_prepare_quorum(voters));
            let sets = || (0..1 << 7).map(Votes);
            for accepts in sets().filter(|votes| quorum.is_accept_quorum(*votes)) {
                let mut promises = sets().filter(|votes| quorum.is_prepare_quorum(*votes));
                assert!(promises.all(|votes| votes.and(accepts).and(voters) != Votes::NONE));
            }
        }
    }

    #[test]
    #[should_panic(expected = "could miss each other")]
    fn quorums_that_could_miss_each_other_are_refused() {
        Quorum::new(&sized(5, 2, 3), &ids(5));
    }
}
