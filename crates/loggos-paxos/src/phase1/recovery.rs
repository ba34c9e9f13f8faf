//! The second half of phase 1: which value a new leader proposes in every slot that earlier
//! ballots may have touched.
//!
//! `Candidacy` calls it once a prepare quorum has promised. First the prefix that a member of the
//! quorum knows to be chosen is learnt. Then, for every slot up to the greatest that any of them
//! reports, the value of the highest ballot is taken (and fetched, where only its checksum is
//! known); where none is reported nothing can have been chosen, and a no-op is used. All of these
//! are proposed under the new ballot before any client's value (*Paxos Made Simple*, sections 2.2
//! and 3).

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};

use loggos_base::{Ballot, Checksum, Instant, Slot};

use crate::Value;
use crate::durability::acceptor::Acceptor;
use crate::fingerprint::StateFingerprint;
use crate::interface::counters::CoreCounters;
use crate::interface::message::AcceptedSlot;
use crate::members::group_view::GroupView;
use crate::members::quorum::Votes;

/// A candidate gives up after this many election timeouts without progress. The member that
/// reported a value may be down, and a new campaign collects promises from live members.
const STUCK_TIMEOUTS: u32 = 2;

/// The merged promise reports for one slot.
#[derive(Clone, Debug)]
struct Report<V> {
    /// The highest ballot reported.
    ballot: Ballot,
    checksum: Checksum,
    /// The members that reported the highest ballot.
    reporters: Votes,
    /// The members that reported a value at any ballot.
    holders: Votes,
    value: Option<V>,
    asked_at: Option<Instant>,
    asks_count: usize,
}

/// The accepted values that the promises have reported, by slot.
#[derive(Clone, Debug)]
pub(crate) struct Reports<V> {
    slots: BTreeMap<Slot, Report<V>>,
    /// Slots that get a no-op, although some member has accepted a value.
    discarded: BTreeSet<Slot>,
}

impl<V> Default for Reports<V> {
    fn default() -> Reports<V> {
        Reports { slots: BTreeMap::new(), discarded: BTreeSet::new() }
    }
}

impl<V> Reports<V> {
    /// Merges one member's promise, keeping the highest ballot for each slot.
    pub(crate) fn merge(&mut self, peer: usize, accepted: &[AcceptedSlot]) {
        for reported in accepted {
            let fresh = Report {
                ballot: reported.ballot,
                checksum: reported.checksum,
                reporters: Votes::only(peer),
                holders: Votes::only(peer),
                value: None,
                asked_at: None,
                asks_count: 0,
            };
            let Some(report) = self.slots.get_mut(&reported.slot) else {
                self.slots.insert(reported.slot, fresh);
                continue;
            };
            report.holders.add(peer);
            if reported.ballot > report.ballot {
                *report = Report { holders: report.holders, ..fresh };
            } else if reported.ballot == report.ballot {
                report.add_reporter(peer, reported);
            }
        }
    }

    /// Records the sender of a late promise as another source for the values already reported.
    fn add_reporter(&mut self, peer: usize, accepted: &[AcceptedSlot]) {
        for reported in accepted {
            if let Some(report) = self.slots.get_mut(&reported.slot)
                && reported.ballot == report.ballot
            {
                report.add_reporter(peer, reported);
            }
        }
    }

    /// The greatest slot reported.
    pub(crate) fn last(&self) -> Option<Slot> {
        self.slots.last_key_value().map(|(slot, _)| *slot).max(self.discarded.last().copied())
    }

    /// The value to propose again in `slot`, considering the reports and this replica's `own`
    /// value. `None` if nothing can have been chosen. All needed values must have been fetched.
    pub(crate) fn take_value(&mut self, slot: Slot, own: Option<(Ballot, V)>) -> Option<V>
    where
        V: Value,
    {
        if self.discarded.contains(&slot) {
            return None;
        }
        let Some(report) = self.slots.remove(&slot) else { return own.map(|(_, value)| value) };
        match own {
            Some((ballot, value)) if ballot >= report.ballot => {
                if ballot == report.ballot {
                    let checksum = value.checksum();
                    assert_eq!(report.checksum, checksum, "one value at ballot {ballot}");
                }
                Some(value)
            }
            _ => Some(report.value.expect("nothing is missing")),
        }
    }
}

impl<V: Value> Reports<V> {
    /// Discards the values above `target` that cannot have been chosen, so that they need no disk
    /// space. No member among the `promises` may know a slot above `target` as chosen.
    ///
    /// Each slot is a Paxos instance of its own, whose phase 1 may use any prepare quorum. If the
    /// members that promised and report nothing for a slot are such a quorum, any value may be
    /// proposed.
    pub(crate) fn discard_unchosen(
        &mut self,
        promises: Votes,
        target: Slot,
        acceptor: &Acceptor<V>,
        view: &GroupView,
    ) {
        let own = acceptor.report().into_iter().map(|accepted| accepted.slot);
        // Never discard slot 1, which may hold the record that founds the cluster.
        let above = target.max(acceptor.chosen()).max(Slot(1));
        let is_unchosen = |slot: &Slot| {
            let mut holders = self.slots.get(slot).map_or(Votes::NONE, |report| report.holders);
            if acceptor.accepted_ballot(*slot).is_some() {
                holders.add(view.own());
            }
            let without = view.votes_where(|member| promises.has(member) && !holders.has(member));
            *slot > above && view.is_prepare_quorum(without)
        };
        self.discarded = self.slots.keys().copied().chain(own).filter(is_unchosen).collect();
        self.slots.retain(|slot, _| !self.discarded.contains(slot));
    }

    /// Whether the disk has room to propose all values again. They must all have been fetched.
    pub(crate) fn fit_disk(&self, acceptor: &Acceptor<V>) -> bool {
        let Some(room) = acceptor.room() else { return true };
        let last = acceptor.last_accepted().max(self.last()).unwrap_or(Slot::NONE);
        let mut reports = self.clone();
        let costs = (acceptor.chosen().next().0..=last.0).map(Slot).map(|slot| {
            let value = reports.take_value(slot, acceptor.accepted_value(slot));
            (room.cost)(&value.unwrap_or_else(V::noop))
        });
        costs.sum::<u64>() <= room.recovery_bytes
    }
}

impl<V> Report<V> {
    fn add_reporter(&mut self, peer: usize, reported: &AcceptedSlot) {
        let AcceptedSlot { slot, ballot, checksum } = reported;
        assert_eq!(self.checksum, *checksum, "slot {slot} has one value at ballot {ballot}");
        self.reporters.add(peer);
    }

    /// Whether the reported value must be fetched. `own` is the ballot of the local value, if any.
    fn lacks_value(&self, own: Option<Ballot>) -> bool {
        self.value.is_none() && own.is_none_or(|own| own < self.ballot)
    }
}

/// What a candidate with a quorum of promises still needs before it leads.
pub(crate) enum Needs<V> {
    /// The candidate must fetch slots that a member of its quorum knows to be chosen.
    ChosenPrefix,
    /// The candidate must fetch accepted values that the promises have reported.
    Values,
    /// Nothing is missing. The reported values can be proposed again.
    Nothing(Reports<V>),
}

/// The state of a candidate that has a quorum of promises, and is fetching missing values.
#[derive(Clone, Debug)]
pub(crate) struct Recovery<V> {
    ballot: Ballot,
    reports: Reports<V>,
    /// The quorum's highest chosen watermark. The candidate must reach it before it proposes.
    target: Slot,
    /// No value is missing before this slot. Avoids rescanning from the start after each fetch,
    /// since lagging members may report tens of thousands of slots.
    lacking_from: Slot,
    heartbeat_at: Instant,
    progress_at: Instant,
}

impl<V: Value> Recovery<V> {
    pub(crate) fn new(
        ballot: Ballot,
        target: Slot,
        reports: Reports<V>,
        view: &GroupView,
    ) -> Recovery<V> {
        let heartbeat_at = view.now() + view.config().heartbeat_interval;
        let lacking_from = Slot::NONE;
        Recovery { ballot, reports, target, lacking_from, heartbeat_at, progress_at: view.now() }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    pub(crate) fn heartbeat_at(&self) -> Instant {
        self.heartbeat_at
    }

    /// Returns whether heartbeats are due, and if so schedules the next ones.
    pub(crate) fn take_heartbeat(&mut self, view: &GroupView) -> bool {
        let is_due = view.now() >= self.heartbeat_at;
        if is_due {
            self.heartbeat_at = view.now() + view.config().heartbeat_interval;
        }
        is_due
    }

    pub(crate) fn note_progress(&mut self, now: Instant) {
        self.progress_at = now;
    }

    pub(crate) fn is_stuck(&self, view: &GroupView) -> bool {
        let timeout = view.config().election_timeout * STUCK_TIMEOUTS;
        view.now().since(self.progress_at) >= timeout
    }

    /// Records a promise that arrived after the quorum was reached.
    pub(crate) fn add_promise(&mut self, peer: usize, accepted: &[AcceptedSlot]) {
        self.reports.add_reporter(peer, accepted);
    }

    pub(crate) fn needs(&mut self, acceptor: &Acceptor<V>) -> Needs<V> {
        let chosen = acceptor.chosen();
        self.reports.slots = self.reports.slots.split_off(&chosen.next());
        if chosen < self.target {
            return Needs::ChosenPrefix;
        }
        let mut rest = self.reports.slots.range(self.lacking_from..);
        let lacking =
            rest.find(|(slot, report)| report.lacks_value(acceptor.accepted_ballot(**slot)));
        if let Some((slot, _)) = lacking {
            self.lacking_from = *slot;
            return Needs::Values;
        }
        Needs::Nothing(std::mem::take(&mut self.reports))
    }

    /// The (peer, slot) pairs to fetch next. The number in flight is bounded, and retries rotate
    /// through the members that reported the value.
    pub(crate) fn next_fetches(
        &mut self,
        acceptor: &Acceptor<V>,
        view: &GroupView,
        counters: &mut CoreCounters,
    ) -> Vec<(usize, Slot)> {
        let (mut fetches, mut inflight_count) = (Vec::new(), 0);
        for (slot, report) in self.reports.slots.range_mut(self.lacking_from..) {
            if !report.lacks_value(acceptor.accepted_ballot(*slot)) {
                continue;
            }
            if inflight_count == view.config().recovery_fetches_max {
                break;
            }
            inflight_count += 1;
            // While other values arrive, this one may be queued behind them.
            let is_awaited = report.asked_at.is_some_and(|asked_at| {
                view.now().since(asked_at.max(self.progress_at)) < view.config().resend_timeout
            });
            if is_awaited {
                continue;
            }
            let turn = report.asks_count % report.reporters.count();
            let peer = report.reporters.iter().nth(turn).expect("a report has a reporter");
            counters.recovery_asked_again += u64::from(report.asked_at.is_some());
            report.asked_at = Some(view.now());
            report.asks_count += 1;
            fetches.push((peer, *slot));
        }
        fetches
    }

    /// Stores a fetched value, which a peer accepted for `slot` at the ballot `accepted`.
    pub(crate) fn add_value(&mut self, slot: Slot, accepted: Ballot, value: V, now: Instant) {
        if let Some(report) = self.reports.slots.get_mut(&slot)
            && report.ballot == accepted
            && report.value.is_none()
        {
            let (reported, sent) = (report.checksum, value.checksum());
            assert_eq!(reported, sent, "slot {slot} has one value at ballot {accepted}");
            report.value = Some(value);
            self.progress_at = now;
        }
    }
}

impl<V: Hash> StateFingerprint for Reports<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        // Skip `discarded` and `holders`: they matter only on full disks, which the model checker
        // does not simulate.
        let Reports { slots, discarded: _ } = self;
        slots.len().hash(hasher);
        for (slot, report) in slots {
            let Report { ballot, checksum, reporters, holders: _, value, asked_at, asks_count } =
                report;
            (slot, ballot, checksum, reporters, value).hash(hasher);
            (asked_at.is_some(), asks_count).hash(hasher);
        }
    }
}

impl<V: Hash> StateFingerprint for Recovery<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        // `lacking_from` is not hashed, because it follows from the reports and the local values.
        let Recovery { ballot, reports, target, lacking_from: _, heartbeat_at: _, progress_at: _ } =
            self;
        (ballot, target).hash(hasher);
        reports.hash_state(hasher);
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::NodeId;

    use super::*;
    use crate::interface::config::Config;
    use crate::testkit::Text;

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(1) }
    }

    fn accepted(slot: u64, round: u64, text: &str) -> AcceptedSlot {
        AcceptedSlot {
            slot: Slot(slot),
            ballot: ballot(round),
            checksum: Text::new(text).checksum(),
        }
    }

    #[test]
    fn highest_ballot_is_proposed_again() {
        let mut reports = Reports::<Text>::default();
        reports.merge(1, &[accepted(1, 1, "old"), accepted(2, 3, "new")]);
        reports.merge(2, &[accepted(1, 2, "mid"), accepted(2, 1, "old")]);
        assert_eq!(reports.last(), Some(Slot(2)));
        let own = |round, text| Some((ballot(round), Text::new(text)));
        assert_eq!(reports.take_value(Slot(1), own(2, "mid")), Some(Text::new("mid")));
        assert_eq!(reports.take_value(Slot(2), own(4, "own")), Some(Text::new("own")));
        assert_eq!(reports.take_value(Slot(3), own(1, "own")), Some(Text::new("own")));
        assert_eq!(reports.take_value(Slot(4), None), None, "nothing can have been chosen there");
    }

    #[test]
    fn values_are_requested_again_only_after_a_silence() {
        let members = [1, 2, 3].map(NodeId);
        let mut view = GroupView::new(Config::new(members[0], members.to_vec()), Instant(1));
        let acceptor = Acceptor::new(Ballot::NONE, Slot::NONE, Vec::new());
        let mut reports = Reports::<Text>::default();
        reports.merge(1, &[accepted(1, 1, "one"), accepted(2, 1, "two")]);
        let mut recovery = Recovery::new(ballot(2), Slot::NONE, reports, &view);
        let (timeout, mut counters) = (view.config().resend_timeout, CoreCounters::default());
        assert_eq!(recovery.next_fetches(&acceptor, &view, &mut counters).len(), 2);

        view.advance_clock(view.now() + timeout);
        recovery.add_value(Slot(1), ballot(1), Text::new("one"), view.now());
        assert_eq!(recovery.next_fetches(&acceptor, &view, &mut counters), []);
        view.advance_clock(view.now() + timeout);
        assert_eq!(recovery.next_fetches(&acceptor, &view, &mut counters), [(1, Slot(2))]);
    }

    #[test]
    #[should_panic(expected = "has one value at ballot")]
    fn two_values_at_one_ballot_panic() {
        let mut reports = Reports::<Text>::default();
        reports.merge(1, &[accepted(1, 1, "one")]);
        reports.merge(2, &[accepted(1, 1, "two")]);
    }
}
