//! A snapshot's state that has arrived, and what the receiver must ask its peers before it installs
//! that state: the layouts of the skipped slots, and which of its own accepted values were chosen.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use loggos_base::{Batch, Checksum, Instant, NodeId, Slot, SlotLayout};
use loggos_log::ConfirmedSlots;
use loggos_paxos::{AcceptedSlot, FetchTimer, Message, SnapshotMessage};
use loggos_state::StateMachine;
use tracing::warn;

use super::layout_fetch::LayoutFetch;
use super::layout_table::{LayoutTable, TABLE_BYTES_MAX};
use crate::node::peers::links::Peers;

/// After this many unanswered requests in a row, a received state is abandoned for a newer one.
const QUESTIONS_MAX: u32 = 16;

/// A state that was received and verified.
#[derive(Debug)]
pub(crate) struct CompleteState {
    pub slot: Slot,
    pub machine: StateMachine,
    /// The record positions of the slots that this node will skip by installing the state.
    pub layouts: LayoutTable,
    /// Tracks which rows of `layouts` have yet to arrive.
    fetch: LayoutFetch,
    /// The unapplied slots for which the log is known to hold the chosen value.
    pub confirmed: ConfirmedSlots,
    /// The checksum and layout of the chosen value, as reported by peers, for slots that the log
    /// holds.
    known: BTreeMap<Slot, (Checksum, Rc<SlotLayout>)>,
    /// The slots whose chosen values have been requested.
    requested: BTreeSet<Slot>,
    /// The slot that was requested last, and the peers that have refused it.
    refusals: Option<(Slot, BTreeSet<NodeId>)>,
    /// The slots whose chosen values no survivor of a recovery knows.
    skipped: BTreeSet<Slot>,
    asked: Option<NodeId>,
    ask_at: Instant,
    questions: u32,
    timer: FetchTimer,
}

impl CompleteState {
    /// Takes the state after `slot`, for a node that has applied the slots up to `applied`.
    pub(super) fn new(now: Instant, slot: Slot, machine: StateMachine, applied: Slot) -> Self {
        // Fetch layouts only for unapplied slots that still hold retained records.
        let lowest = machine.first_needed_slot().max(applied.next());
        CompleteState {
            slot,
            fetch: LayoutFetch::new(lowest, slot, TABLE_BYTES_MAX),
            machine,
            layouts: LayoutTable::default(),
            confirmed: ConfirmedSlots::new(),
            known: BTreeMap::new(),
            requested: BTreeSet::new(),
            refusals: None,
            skipped: BTreeSet::new(),
            asked: None,
            ask_at: now,
            questions: 0,
            timer: FetchTimer::default(),
        }
    }

    /// Whether so many requests have failed that a newer state should be fetched instead.
    pub(super) fn is_unanswered(&self) -> bool {
        self.questions > QUESTIONS_MAX
    }

    /// When the current request must be repeated.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.asked.map(|_| self.ask_at)
    }

    /// Requests the information needed to install the state: the layouts, and which accepted slots
    /// hold the chosen value. Returns whether all of it has arrived.
    pub(super) fn prepare(
        &mut self,
        now: Instant,
        source: Option<NodeId>,
        accepted: &[AcceptedSlot],
        answer_timeout: Duration,
        peers: &mut Peers,
    ) -> bool {
        let question = if let Some((first, last)) = self.fetch.awaited() {
            SnapshotMessage::FetchLayouts { first, last }
        } else if let Some(slot) = self.confirm(accepted) {
            self.request(slot)
        } else {
            self.asked = None;
            return true;
        };
        if self.ask_at <= now {
            let known = self.known_to_answer(source).filter(|peer| peers.is_connected(*peer));
            self.asked = known.or_else(|| peers.connected_after(self.asked));
            if self.questions == 0 {
                self.timer.begin_wait(now);
            } else {
                self.timer.note_timeout(now);
            }
            self.questions += 1;
            self.ask_at = self.timer.deadline(now, answer_timeout);
            if let Some(peer) = self.asked {
                peers.push(peer, &Message::Snapshot(question));
            }
        }
        false
    }

    /// The request for the chosen value of `slot`.
    fn request(&mut self, slot: Slot) -> SnapshotMessage<Batch> {
        if self.requested.insert(slot) {
            self.refusals = Some((slot, BTreeSet::new()));
        }
        SnapshotMessage::FetchCovered { first: slot, last: slot }
    }

    /// Handles a peer's reply that it does not have the requested slot.
    pub(super) fn on_refused(&mut self, (now, timeout): (Instant, Duration), from: NodeId) {
        if self.asked != Some(from) {
            return;
        }
        self.refusals.iter_mut().for_each(|(_, peers)| _ = peers.insert(from));
        // All peers may have deleted the slot since the snapshot was taken. Move on quickly, so
        // that finding this out takes one timeout in total instead of one per request.
        self.ask_at = self.ask_at.min(now + timeout / QUESTIONS_MAX);
    }

    /// Stops asking for the requested slot if all other `survivors` of a recovery have refused it.
    /// The members that had it are gone, so nobody can tell whether the local copy was chosen.
    pub(super) fn skip_if_refused_by(&mut self, now: Instant, survivors: &[NodeId]) {
        let have_all_refused = |peers: &BTreeSet<_>| survivors.iter().all(|id| peers.contains(id));
        if let Some((slot, _)) = self.refusals.take_if(|(_, peers)| have_all_refused(peers)) {
            warn!(%slot, "dropping an accepted value, because no survivor knows if it was chosen");
            self.skipped.insert(slot);
            (self.ask_at, self.questions) = (now, 0);
        }
    }

    /// The peer that is known to respond: initially the snapshot's `source`, and later the peer
    /// that answered the last request. Preferring it avoids a timeout for each slot.
    fn known_to_answer(&self, source: Option<NodeId>) -> Option<NodeId> {
        self.asked.map_or(source, |asked| (self.questions == 0).then_some(asked))
    }

    /// Determines which `accepted` slots covered by the state hold the chosen value. These copies
    /// may be part of an accept quorum. If they were dropped before being fetched again, losing one
    /// disk could lose an acknowledged record. Returns the first slot that is still undetermined.
    fn confirm(&mut self, accepted: &[AcceptedSlot]) -> Option<Slot> {
        self.confirmed.clear();
        let covered = self.machine.first_needed_slot()..=self.slot;
        for held in accepted.iter().filter(|held| covered.contains(&held.slot)) {
            let chosen = self.layouts.get(held.slot);
            let layout = match (chosen, self.known.get(&held.slot)) {
                (Some(chosen), _) if held.ballot >= chosen.ballot => &chosen.layout,
                (_, Some((checksum, layout))) if *checksum == held.checksum => layout,
                (_, Some(_)) => continue,
                (_, None) if self.skipped.contains(&held.slot) => continue,
                (_, None) => return Some(held.slot),
            };
            self.confirmed.insert(held.slot, layout.clone());
        }
        None
    }

    /// Records the chosen value of a slot. A duplicate answers no request, so it only extends the
    /// wait for the reply that is queued behind it.
    pub(super) fn on_slot(
        &mut self,
        (now, timeout): (Instant, Duration),
        slot: Slot,
        chosen: (Checksum, Rc<SlotLayout>),
    ) {
        if !self.requested.contains(&slot) {
            // The value is for the backfill of an earlier snapshot.
            return;
        }
        if self.questions > 0 {
            self.timer.note_value(now, timeout);
        }
        if self.known.insert(slot, chosen).is_none() {
            (self.ask_at, self.questions) = (now, 0);
        } else if self.questions > 0 {
            self.ask_at = self.timer.deadline(now, timeout);
        }
    }

    /// Handles a peer's layouts for the slots from `first` to `last`. If more were requested, waits
    /// up to `timeout` for them.
    pub(super) fn on_layouts(
        &mut self,
        (now, timeout): (Instant, Duration),
        (first, last): (Slot, Slot),
        layouts: &[u8],
    ) {
        if !self.fetch.awaits(first) || last < first {
            return;
        }
        if let Err(why) = self.layouts.add_rows(layouts) {
            return warn!(%first, %last, why, "dropping layouts");
        }
        let is_answered = self.fetch.on_rows(last, &mut self.layouts);
        (self.ask_at, self.questions) = (if is_answered { now } else { now + timeout }, 0);
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Ballot;

    use super::*;
    use crate::node::catch_up::layout_table::{ChosenSlot, put_row};

    fn ballot(round: u64) -> Ballot {
        Ballot { round, node: NodeId(1) }
    }

    /// A received snapshot of slot 4, without any layouts yet.
    fn complete() -> CompleteState {
        CompleteState::new(Instant(0), Slot(4), StateMachine::new(), Slot::NONE)
    }

    /// A locally accepted value counts as chosen only if its ballot proves that, or a peer sends
    /// the same value. Until then, the snapshot is not installed.
    #[test]
    fn accepted_copies_are_confirmed_or_asked_for() {
        let mut rows = Vec::new();
        for (slot, round) in [(1, 2), (2, 5), (3, 5)] {
            let chosen = ChosenSlot { ballot: ballot(round), layout: Rc::default() };
            put_row(Slot(slot), &chosen, &mut rows);
        }
        let mut state = complete();
        state.on_layouts((Instant(0), Duration::ZERO), (Slot(2), Slot(4)), &rows);
        assert!(state.fetch.awaits(Slot(1)), "an answer to another question");
        state.on_layouts((Instant(0), Duration::ZERO), (Slot(1), Slot(4)), &rows);
        assert_eq!(state.fetch.awaited(), None);
        let accepted = [1, 2, 3, 4, 9].map(|slot| AcceptedSlot {
            slot: Slot(slot),
            ballot: ballot(3),
            checksum: Checksum(slot as u32),
        });
        assert_eq!(state.confirm(&accepted), Some(Slot(2)), "accepted below the chosen ballot");
        state.known.insert(Slot(2), (Checksum(2), Rc::default()));
        state.known.insert(Slot(3), (Checksum(77), Rc::default()));
        assert_eq!(state.confirm(&accepted), Some(Slot(4)), "nobody has said where it is");
        state.known.insert(Slot(4), (Checksum(4), Rc::default()));
        assert_eq!(state.confirm(&accepted), None);
        let confirmed: Vec<u64> = state.confirmed.keys().map(|slot| slot.0).collect();
        assert_eq!(confirmed, [1, 2, 4], "slot 3 has another value, and slot 9 is not covered");
    }

    /// If only two of six peers have the slots, sending each request to the next peer would cost
    /// several timeouts per slot.
    #[test]
    fn peer_that_answers_is_asked_again() {
        let (mut state, source) = (complete(), Some(NodeId(2)));
        assert_eq!(state.known_to_answer(source), source);
        (state.asked, state.questions) = (Some(NodeId(3)), 1);
        assert_eq!(state.known_to_answer(source), None, "it has not answered");
        state.on_layouts((Instant(0), Duration::ZERO), (Slot(1), Slot(4)), &[]);
        assert_eq!(state.known_to_answer(source), Some(NodeId(3)));
    }

    #[test]
    fn only_duplicates_of_requested_values_extend_the_wait() {
        let (mut state, timeout) = (complete(), Duration::from_secs(1));
        let (now, chosen) = (Instant(7), (Checksum(2), Rc::default()));
        state.requested.insert(Slot(2));
        state.on_slot((now, timeout), Slot(2), chosen.clone());
        assert_eq!(state.ask_at, now, "the next request is due");
        state.questions = 1;
        for _ in 0..2 {
            state.on_slot((now, timeout), Slot(1), chosen.clone());
        }
        assert_eq!((state.ask_at, state.questions), (now, 1));
        state.on_slot((now, timeout), Slot(2), chosen);
        assert_eq!((state.ask_at, state.questions), (now + timeout, 1));
    }

    /// After a recovery, the only survivor that has applied the slots may be a witness that has
    /// dropped them.
    #[test]
    fn slot_that_every_survivor_refuses_is_skipped() {
        let (mut state, now, survivors) = (complete(), Instant(0), [NodeId(2), NodeId(3)]);
        state.on_layouts((now, Duration::ZERO), (Slot(1), Slot(4)), &[]);
        let accepted = [1, 2].map(|slot| AcceptedSlot {
            slot: Slot(slot),
            ballot: ballot(3),
            checksum: Checksum(0),
        });
        for (slot, from, next) in [(1, 2, 1), (1, 2, 1), (1, 3, 2), (2, 3, 2)] {
            state.request(Slot(slot));
            state.asked = Some(NodeId(from));
            state.on_refused((now, Duration::ZERO), NodeId(from));
            state.skip_if_refused_by(now, &survivors);
            assert_eq!(state.confirm(&accepted), Some(Slot(next)), "slot {slot} from {from}");
        }
        assert!(state.confirmed.is_empty());
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn mutants_are_caught() {
        use loggos_mutants::{Mutant, is_caught};
        assert!(is_caught(Mutant::AnyCopyConfirmed, accepted_copies_are_confirmed_or_asked_for));
    }
}
