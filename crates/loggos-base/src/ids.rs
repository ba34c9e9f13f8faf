//! Identifiers internal to nodes: slots and ballots. Identifiers that clients also see are in
//! `loggos-protocol`.
//!
//! Guarantee: each type has one meaning (see the words in `docs/architecture.md`), and meaningless
//! arithmetic on it does not compile.

use std::fmt;

use loggos_protocol::{Incarnation, NodeId};

macro_rules! number {
    ($(#[$doc:meta])* $vis:vis $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        $vis struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number!(
    /// One Paxos instance, from 1. As a watermark, `Slot(0)` means "none yet".
    pub Slot(u64)
);

number!(
    /// Identifies an access token within its group. Ids start at 1 and are never reused.
    pub TokenId(u64)
);

impl TokenId {
    /// Marks an unrestricted command, issued with the root token or by the node itself.
    pub const NONE: TokenId = TokenId(0);
}

impl Slot {
    /// The watermark before the first slot.
    pub const NONE: Slot = Slot(0);

    /// The highest valid slot, enough for a million slots a second for 146,000 years. Decoders
    /// reject higher slots as damaged or forged.
    pub const MAX: Slot = Slot(1 << 62);

    /// The slot after this one.
    #[inline]
    pub fn next(self) -> Slot {
        Slot(self.0.checked_add(1).expect("slot numbers do not run out"))
    }

    /// How many slots lie in `(self, upper]`; 0 when `upper` is not above `self`.
    pub fn distance_to(self, upper: Slot) -> u64 {
        upper.0.saturating_sub(self.0)
    }
}

/// A proposal number: totally ordered by round, then node; never used twice, not even after a
/// crash (Lamport, *Paxos Made Simple*, section 2.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// Chosen by the candidate above every round it has promised or seen. 0 = no ballot yet.
    pub round: u64,
    /// The candidate, so that no two nodes ever share a ballot.
    pub node: NodeId,
}

impl Ballot {
    /// Below every ballot that a candidate can use.
    pub const NONE: Ballot = Ballot { round: 0, node: NodeId(0) };

    /// The ballot of `node` in the round after this one.
    pub fn next_for(self, node: NodeId) -> Ballot {
        Ballot { round: self.round.checked_add(1).expect("rounds do not run out"), node }
    }
}

impl fmt::Display for Ballot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.round, self.node)
    }
}

/// An operator's decision to go on without a quorum (`loggos recover`). Both lists are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Abandonment {
    /// The members that are permanently lost. Empty if none was ever abandoned.
    pub abandoned: Vec<NodeId>,
    /// The remaining members at the time of the decision.
    pub survivors: Vec<NodeId>,
}

impl Abandonment {
    /// Whether these members still include an abandoned one.
    pub fn concerns(&self, members: &[NodeId]) -> bool {
        self.abandoned.iter().any(|node| members.contains(node))
    }
}

/// The 64-bit digest of an [`Incarnation`], which binds every header on disk to the directory that
/// it was written in.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IncarnationTag(pub u64);

impl IncarnationTag {
    /// The digest of `incarnation`, for headers in which 16 bytes would not fit. The upper half
    /// is random, and therefore so is the digest.
    pub fn of(incarnation: Incarnation) -> IncarnationTag {
        IncarnationTag((incarnation.0 >> 64) as u64 ^ incarnation.0 as u64)
    }
}

impl fmt::Display for IncarnationTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ballots_order_by_round_then_node() {
        let low = Ballot { round: 3, node: NodeId(9) };
        let high = Ballot { round: 4, node: NodeId(1) };
        assert!(low < high);
        assert!(Ballot { round: 4, node: NodeId(2) } > high);
        assert!(Ballot::NONE < low);
        assert_eq!(low.next_for(NodeId(2)), Ballot { round: 4, node: NodeId(2) });
    }

    #[test]
    fn distance_is_zero_when_not_above() {
        assert_eq!(Slot(5).distance_to(Slot(9)), 4);
        assert_eq!(Slot(9).distance_to(Slot(5)), 0);
    }
}
