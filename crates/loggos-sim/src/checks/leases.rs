//! Leases: while a leader may answer reads alone, no other leader can be elected.
//!
//! Property:
//! - while a leader with a reliable clock holds a lease, an accept quorum, itself included, is
//!   bound by grants to its ballot that the leader has not released. A node with an unreliable
//!   clock (`clock.rs`) counts as bound, though by its own clock the grant may be over;
//! - a replica that is bound by a grant neither campaigns nor promises a higher ballot of another
//!   node, unless it has seen the release of that grant, or another leader was elected since
//!   without it (so that the old leader has no lease left). A restart does not change that.
//!
//! Together these keep a lease exclusive. They are checked at every turn and every message, so a
//! lease that is too long is found before a client gets a stale reply.

use std::collections::BTreeMap;

use loggos_base::{Ballot, Epoch, Instant, NodeId};
use loggos_paxos::{Granted, Message, Release};

use super::Violation;
use super::epochs::Voters;
use crate::parts::coverage::{Branch, Check, Coverage};

const NAME: &str = "leases";

/// The present time by a node's clock.
pub(super) type Clock<'a> = dyn Fn(NodeId) -> Instant + 'a;
/// Whether a node's clock is too unreliable for leader leases.
pub(super) type Doubted<'a> = dyn Fn(NodeId) -> bool + 'a;

/// The grants of all nodes.
pub(crate) struct Leases {
    /// Each node's latest grant per ballot. Expired grants are dropped lazily.
    grants: Vec<BTreeMap<Ballot, Granted>>,
    /// The release of each ballot's leader.
    released: BTreeMap<Ballot, Release>,
    /// The greatest release that the candidate of a ballot has sent. A candidate that repeats its
    /// campaign may send a smaller one while the first message, or its reply, is still in transit.
    shown: BTreeMap<Ballot, Release>,
    /// The highest ballot that a quorum has promised.
    elected: Ballot,
}

impl Leases {
    pub(crate) fn new(nodes: usize) -> Leases {
        Leases {
            grants: vec![BTreeMap::new(); nodes],
            released: BTreeMap::new(),
            shown: BTreeMap::new(),
            elected: Ballot::NONE,
        }
    }

    /// Records the grant that binds a node after its turn.
    pub(crate) fn granted(&mut self, node: NodeId, grant: Granted, clock: &Clock<'_>) {
        let grants = &mut self.grants[usize::from(node.0) - 1];
        let now = clock(node);
        grants.retain(|_, grant| grant.until > now);
        grants.insert(grant.asked.ballot, grant);
    }

    /// Checks the lease that a leader holds after its turn.
    ///
    /// # Errors
    /// When no quorum of the newest epoch is bound by it.
    pub(crate) fn held(
        &self,
        (leader, ballot, epoch): (NodeId, Ballot, Epoch),
        voters: &Voters,
        clock: &Clock<'_>,
        doubted: &Doubted<'_>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        coverage.hit(Check::LeaseChecked);
        let given_up = self.released.get(&ballot).copied().unwrap_or(Release::NONE);
        let is_bound = |node: NodeId| {
            let is_running = |grant: &Granted| grant.asked > given_up && grant.until > clock(node);
            doubted(node)
                || self.grants[usize::from(node.0) - 1].get(&ballot).is_some_and(is_running)
        };
        if epoch == voters.configuration.epoch && voters.accept_with(leader, is_bound) {
            return Ok(());
        }
        let text = format!("node {leader} holds a lease at {ballot} in epoch {epoch}");
        Err(Violation::new(NAME, format!("{text}, and no quorum of {voters:?} is bound")))
    }

    /// Checks an outgoing message against the sender's grants.
    ///
    /// # Errors
    /// When a grant forbids it.
    pub(crate) fn sent<V>(
        &mut self,
        node: NodeId,
        message: &Message<V>,
        now: Instant,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let ballot = match message {
            Message::TimeoutNow { release, .. } => {
                self.released.insert(release.ballot, *release);
                return Ok(());
            }
            Message::Prepare { ballot, release, .. } => {
                let shown = self.shown.entry(*ballot).or_insert(*release);
                *shown = (*shown).max(*release);
                *ballot
            }
            Message::Promise { ballot, .. } => *ballot,
            Message::Heartbeat { ballot, .. } | Message::Accept { ballot, .. } => {
                self.elected = self.elected.max(*ballot);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let shown = self.shown.get(&ballot).copied().unwrap_or(Release::NONE);
        let grants = &mut self.grants[usize::from(node.0) - 1];
        // A released grant does not bind any more, neither in this campaign nor in a later one.
        let before = grants.len();
        grants.retain(|_, grant| grant.asked > shown);
        coverage.add(Branch::GrantReleased, (before - grants.len()) as u64);
        let earlier = grants.range(..ballot).map(|(_, grant)| grant);
        let mut running = earlier.filter(|grant| {
            let Release { ballot: of, .. } = grant.asked;
            grant.until > now && of.node != ballot.node && of >= self.elected
        });
        if let Some(Granted { asked, until }) = running.next() {
            let left = until.since(now);
            let text = format!("node {node} takes part in ballot {ballot}, bound by its grant to");
            return Err(Violation::new(NAME, format!("{text} {} for {left:?}", asked.ballot)));
        }
        coverage.hit(Check::GrantChecked);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Slot;

    use super::*;

    const LEADER: Ballot = Ballot { round: 1, node: NodeId(1) };
    const NEXT: Ballot = Ballot { round: 2, node: NodeId(2) };

    fn grant(sequence: u64, until: u64) -> Granted {
        Granted { asked: Release { ballot: LEADER, sequence }, until: Instant(until) }
    }

    fn prepare(sequence: u64) -> Message<()> {
        let release = match sequence {
            0 => Release::NONE,
            _ => Release { ballot: LEADER, sequence },
        };
        Message::Prepare { ballot: NEXT, chosen: Slot::NONE, release }
    }

    #[test]
    fn finds_lease_without_grants() {
        let coverage = &mut Coverage::default();
        let mut leases = Leases::new(5);
        leases.granted(NodeId(2), grant(7, 100), &|_| Instant(50));
        let held = |leases: &Leases, now| {
            let five = crate::checks::Epochs::new(5);
            leases.held(
                (NodeId(1), LEADER, Epoch(0)),
                five.newest(),
                &|_| Instant(now),
                &|_| false,
                &mut Coverage::default(),
            )
        };
        assert!(held(&leases, 60).is_err(), "one of two");
        leases.granted(NodeId(3), grant(7, 110), &|_| Instant(60));
        assert_eq!(held(&leases, 99), Ok(()));
        assert!(held(&leases, 100).is_err(), "one has run out");
        let take_over = |sequence| Message::<()>::TimeoutNow {
            release: Release { ballot: LEADER, sequence },
            chosen: Slot::NONE,
            slow: false,
        };
        leases.sent(NodeId(1), &take_over(6), Instant(70), coverage).unwrap();
        assert_eq!(held(&leases, 80), Ok(()), "asked for later than what was given up");
        leases.sent(NodeId(1), &take_over(7), Instant(80), coverage).unwrap();
        assert!(held(&leases, 80).is_err());
    }

    #[test]
    fn grant_binds_until_released() {
        let coverage = &mut Coverage::default();
        let mut leases = Leases::new(3);
        leases.granted(NodeId(2), grant(7, 100), &|_| Instant(50));
        assert!(leases.sent(NodeId(2), &prepare(0), Instant(99), coverage).is_err());
        assert!(leases.sent(NodeId(2), &prepare(6), Instant(99), coverage).is_err());
        assert_eq!(leases.sent(NodeId(2), &prepare(7), Instant(99), coverage), Ok(()));
        assert_eq!(leases.sent(NodeId(2), &prepare(0), Instant(99), coverage), Ok(()), "given up");
        leases.granted(NodeId(2), grant(8, 100), &|_| Instant(50));
        assert!(leases.sent(NodeId(2), &prepare(7), Instant(99), coverage).is_err());
        assert_eq!(leases.sent(NodeId(2), &prepare(0), Instant(100), coverage), Ok(()));
        leases.granted(NodeId(3), grant(8, 100), &|_| Instant(50));
        let promise = Message::<()>::Promise {
            ballot: NEXT,
            chosen: Slot::NONE,
            accepted: vec![],
            truncated: false,
        };
        assert!(leases.sent(NodeId(3), &promise, Instant(60), coverage).is_err());
        // The promise may answer an earlier Prepare, whose release was greater than the latest one.
        leases.sent(NodeId(2), &prepare(8), Instant(100), coverage).unwrap();
        leases.sent(NodeId(2), &prepare(0), Instant(100), coverage).unwrap();
        assert_eq!(leases.sent(NodeId(3), &promise, Instant(60), coverage), Ok(()));
    }
}
