//! Fetches, in the background, missing applied slots that have retained records. This completes a
//! snapshot and repairs damaged entries.
//!
//! Owned by [`super::snapshots`]. The log knows what it lacks ([`Log::missing_from`]), even after a
//! restart. The slots come in order, from any peer that has them, each with its layout: the state
//! machine is past them, and cannot recompute their positions. Only a few slots are requested until
//! the previous ones are durable, so client appends keep most of the disk bandwidth and no queue
//! builds up.

use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::MIB;
use loggos_base::{Ballot, Batch, Instant, NodeId, Slot, SlotLayout};
use loggos_log::{AppendId, Entry, Log, RoomLevel, decode_layout, layout_bytes_max};
use loggos_paxos::{FetchTimer, Message, SnapshotMessage};
use loggos_state::{Logs, StateMachine, stated_counts};
use tracing::{debug, info};

use super::gaps::{Gaps, Restorable};
use crate::node::peers::links::Peers;

/// The approximate size of the values in one request.
const FETCH_BYTES: usize = MIB;
/// The maximum number of slots that are asked for at a time.
const FETCH_SLOTS_MAX: u64 = 256;

/// The minimum number of attempts before a slot is skipped until the next pass. With more peers
/// than this, there is one attempt per peer.
const ATTEMPTS_MIN: usize = 4;
/// The pause before slots that no peer had are asked for again.
const ROUND_PAUSE: Duration = Duration::from_secs(5);
/// How often the older copies of missing records are reviewed, which visits all of them.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// How long fetching waits for older copies to be restored if none is. They may be stuck behind a
/// record that must first be fetched or abandoned.
const RESTORING_WAIT: Duration = Duration::from_secs(10);
/// How long a holder that has stalled keeps the lead if it gets it again. An operator has probably
/// transferred it, and needs time to abandon the records that block the copies.
const OPERATOR_WAIT: Duration = Duration::from_mins(1);

/// The outstanding request for slots.
#[derive(Clone, Copy, Debug)]
struct Asked {
    last: Slot,
    /// When to give up and ask another peer.
    deadline: Instant,
    /// Whether the peer has answered that it lacks the slot.
    is_refused: bool,
}

/// Fetches the applied slots that are missing from the local log.
#[derive(Debug)]
pub(crate) struct Backfill {
    answer_timeout: Duration,
    timer: FetchTimer,
    /// The peer that is asked, or was asked last.
    source: Option<NodeId>,
    asked: Option<Asked>,
    /// The record positions of the next slot. A peer sends them just before the slot's value.
    layout: Option<(Slot, Rc<SlotLayout>)>,
    /// The last append that is not yet durable. The next request waits for it.
    unwritten: Option<AppendId>,
    /// The size of the last fetched value, used to estimate how many slots to request. The first
    /// request is for one slot, because nothing is known about the sizes or the link yet.
    typical_bytes: usize,
    /// The number of consecutive requests that failed to deliver a slot.
    attempts: usize,
    /// The slot at which this pass over the missing slots resumes: just after the last slot that no
    /// peer could supply. `Slot::NONE` at the start of a pass.
    from: Slot,
    pause_until: Option<Instant>,
    fetched: u64,
    /// Whether a peer was disconnected or timed out during this pass over the missing slots.
    has_silent_peer: bool,
    /// Whether, in the last pass, every peer replied that it lacks all of the missing slots.
    is_exhausted: bool,
    /// The records in the missing slots, if the members that had them may be gone.
    gaps: Option<Gaps>,
    review_at: Instant,
    /// Whether the last review found that another member has all the missing records.
    is_spared: bool,
    /// Whether another member reports that it lacks nothing. Its checkpoints may not prove it yet.
    has_whole_peer: bool,
    /// The number of older copies at the last review.
    older_copies: u64,
    /// Fetching waits for them until then. `None` until a review has counted some.
    wait_until: Option<Instant>,
    /// When restoring counts as stalled. It is set while this replica leads.
    stalls_at: Option<Instant>,
    /// Whether this replica led at the last review.
    leads: bool,
    /// What the last review found, if there was anything [`Backfill::to_restore`].
    restorable: Option<Restorable>,
}

impl Backfill {
    pub(crate) fn new(answer_timeout: Duration, gaps: Option<Gaps>) -> Backfill {
        Backfill {
            answer_timeout,
            timer: FetchTimer::default(),
            source: None,
            asked: None,
            layout: None,
            unwritten: None,
            typical_bytes: FETCH_BYTES,
            attempts: 0,
            from: Slot::NONE,
            pause_until: None,
            fetched: 0,
            has_silent_peer: false,
            is_exhausted: false,
            gaps,
            review_at: Instant::default(),
            is_spared: false,
            has_whole_peer: false,
            older_copies: 0,
            wait_until: None,
            stalls_at: None,
            leads: false,
            restorable: None,
        }
    }

    pub(crate) fn fetched(&self) -> u64 {
        self.fetched
    }

    /// The records that the log lacks, once it is certain that no member has them.
    pub(crate) fn lost(&self) -> Option<&Gaps> {
        self.gaps.as_ref().filter(|gaps| self.is_exhausted && gaps.is_exact())
    }

    /// The records that the log lacks, if segment compaction must get past their slots.
    pub(crate) fn to_restore(&self) -> Option<&Gaps> {
        self.gaps.as_ref().filter(|_| self.is_exhausted || self.can_restore())
    }

    /// Whether fetching waits for the older copies to be restored. That frees as much space as it
    /// takes, whereas a fetched record may have to be copied again with the rest of its run.
    fn restores_first(&self, now: Instant) -> bool {
        self.can_restore() && self.wait_until.is_some_and(|until| now < until)
    }

    fn can_restore(&self) -> bool {
        self.gaps.as_ref().is_some_and(|gaps| gaps.restorable() == Restorable::Now)
            && !self.is_spared
            && !self.has_whole_peer
    }

    /// Updates the gaps after a slot is applied, because it may hold copies of missing records.
    pub(crate) fn on_applied(&mut self, layout: &SlotLayout) {
        self.gaps.iter_mut().for_each(|gaps| gaps.note_applied(layout));
    }

    pub(crate) fn gaps(&self) -> Option<&Gaps> {
        self.gaps.as_ref()
    }

    pub(crate) fn gaps_mut(&mut self) -> Option<&mut Gaps> {
        self.gaps.as_mut()
    }

    /// Whether older copies, on this member or another, may be all that is left of some records.
    pub(crate) fn may_need_older_copies(&self) -> bool {
        self.gaps.is_some() && !self.is_spared
    }

    /// The first slot that holds an older copy of a missing record.
    pub(crate) fn older_copies_from(&self) -> Option<Slot> {
        self.gaps.as_ref()?.keep_from()
    }

    pub(crate) fn restorable(&self) -> Option<Restorable> {
        self.restorable
    }

    /// Whether this replica should lead although its disk is full, because only restoring its older
    /// copies can free it. If that has stalled, it gives way to a leader that could take appends.
    pub(crate) fn must_lead(&self, now: Instant, log: &Log) -> bool {
        self.restorable.is_some_and(|restorable| restorable != Restorable::Nothing)
            && log.room_level() >= RoomLevel::Copies
            && (self.stalls_at.is_none_or(|at| now < at) || !log.quorum_has_room())
    }

    /// Called after each review, to measure how long this replica has led without restoring.
    pub(crate) fn note_role(&mut self, now: Instant, leads: bool) {
        let has_led = std::mem::replace(&mut self.leads, leads);
        self.stalls_at = match self.stalls_at {
            None if leads => Some(now + RESTORING_WAIT),
            Some(_) if leads && !has_led => Some(now + OPERATOR_WAIT),
            stalls_at => stalls_at.filter(|at| leads || *at <= now),
        };
    }

    pub(crate) fn is_review_due(&self, now: Instant) -> bool {
        (self.gaps.is_some() || self.restorable.is_some()) && self.review_at <= now
    }

    /// Updates which older copies are kept. None is kept for a gap up to slot `spared_through`.
    pub(crate) fn review(
        &mut self,
        now: Instant,
        (spared_through, has_whole_peer): (Slot, bool),
        logs: &Logs,
        log: &Log,
    ) {
        self.has_whole_peer = has_whole_peer;
        self.is_spared = self.gaps.as_ref().is_some_and(|gaps| gaps.last_slot() <= spared_through);
        match &mut self.gaps {
            Some(gaps) if self.is_spared => gaps.forget_older_copies(),
            Some(gaps) => gaps.review(logs, log),
            None => {}
        }
        let count = self.gaps.as_ref().map_or(0, Gaps::restorable_records);
        if count != std::mem::replace(&mut self.older_copies, count) {
            self.stalls_at = None;
            // Fetching also lowers the count, so a wait that has ended must not begin again.
            if self.wait_until.is_none_or(|until| now < until) {
                self.wait_until = Some(now + RESTORING_WAIT);
            }
        }
        self.restorable = self.to_restore().map(Gaps::restorable);
        self.review_at = now + REVIEW_INTERVAL;
    }

    /// Replaces the gaps after a snapshot. The peers have yet to be asked for the new ones.
    pub(crate) fn set_gaps(&mut self, gaps: Option<Gaps>) {
        (self.gaps, self.is_exhausted, self.is_spared) = (gaps, false, false);
        (self.review_at, self.older_copies, self.wait_until) = (Instant::default(), 0, None);
    }

    /// Called when more records may count as lost than an operator has seen. None can be abandoned
    /// until the peers have been asked again, which outlasts any request that is on its way.
    pub(crate) fn ask_again(&mut self) {
        (self.is_exhausted, self.from, self.asked) = (false, Slot::NONE, None);
    }

    /// Whether records may have to be abandoned, which waits until every slot has been refused.
    fn awaits_refusals(&self) -> bool {
        self.may_need_older_copies() && !self.is_exhausted
    }

    /// Whether slots have been asked for, or are being written.
    pub(crate) fn is_busy(&self) -> bool {
        self.asked.is_some() || self.unwritten.is_some()
    }

    /// Requests the next missing slots when due. Slots before `keep_from` hold no retained records,
    /// and are ignored.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        keep_from: Slot,
        log: &mut Log,
        peers: &mut Peers,
    ) {
        if self.gaps.is_some() && log.missing_from(keep_from).is_none() {
            self.gaps = None;
        }
        self.is_exhausted |= peers.count() == 0;
        if self.pause_until.is_some_and(|until| until > now) {
            return;
        }
        self.pause_until = None;
        let Some((first, end)) = log.missing_from(keep_from.max(self.from)) else {
            self.asked = None;
            let is_incomplete = self.from > Slot::NONE && log.missing_from(keep_from).is_some();
            self.pause_until = is_incomplete.then(|| now + ROUND_PAUSE);
            self.is_exhausted = is_incomplete && (!self.has_silent_peer || peers.count() == 0);
            (self.from, self.has_silent_peer) = (Slot::NONE, false);
            return;
        };
        match self.asked {
            Some(asked) if asked.deadline > now => return,
            Some(asked) => {
                let is_silent = !asked.is_refused || !peers.are_all_connected();
                self.has_silent_peer |= is_silent;
                self.source = peers.connected_after(self.source);
                if !asked.is_refused {
                    self.timer.note_timeout(now);
                }
                self.attempts += 1;
                let must_hurry = self.awaits_refusals() && !is_silent;
                if self.attempts >= peers.count().max(if must_hurry { 1 } else { ATTEMPTS_MIN }) {
                    (self.attempts, self.from, self.asked) = (0, first.next(), None);
                    self.pause_until = must_hurry.then_some(now);
                    return log.note_unavailable(first);
                }
            }
            None if self.unwritten.is_some() || self.restores_first(now) => return,
            // A refusal needs no room, and may be what it takes to free some.
            None if !log.takes_missing_entry() && !self.awaits_refusals() => return,
            None => self.timer.begin_wait(now),
        }
        let deadline = self.timer.deadline(now, self.answer_timeout);
        let source = self.source.filter(|source| peers.is_connected(*source));
        self.source = source.or_else(|| peers.connected_after(self.source));
        let count = (FETCH_BYTES / self.typical_bytes.max(1)) as u64;
        let last = end.min(Slot(first.0 + count.clamp(1, FETCH_SLOTS_MAX) - 1));
        self.asked = Some(Asked { last, deadline, is_refused: false });
        if let Some(source) = self.source {
            let fetch = SnapshotMessage::FetchCovered { first, last };
            peers.push(source, &Message::Snapshot(fetch));
        }
    }

    /// Handles a peer's reply that it lacks the slots. The next peer is asked at once.
    pub(crate) fn on_refused(&mut self, now: Instant, from: NodeId) {
        if let Some(asked) = self.asked.as_mut().filter(|_| self.source == Some(from)) {
            (asked.deadline, asked.is_refused) = (now, true);
        }
    }

    /// Stores the layout of the slot whose value arrives next.
    pub(crate) fn on_layout(&mut self, slot: Slot, layout: &Batch) {
        self.layout = decode_layout(layout.value()).ok().map(|layout| (slot, Rc::new(layout)));
    }

    /// Returns the layout stored by [`Backfill::on_layout`], if it belongs to `slot`.
    pub(crate) fn layout_of(&self, slot: Slot) -> Option<Rc<SlotLayout>> {
        self.layout.as_ref().filter(|(of, _)| *of == slot).map(|(_, layout)| layout.clone())
    }

    /// Appends a fetched slot to the log.
    pub(crate) fn on_slot(
        &mut self,
        now: Instant,
        (slot, ballot): (Slot, Ballot),
        value: &Batch,
        machine: &StateMachine,
        log: &mut Log,
    ) {
        let Some((_, layout)) = self.layout.take().filter(|(of, _)| *of == slot) else { return };
        if !log.takes_missing_entry() {
            // Drop the request. The remaining slots are requested again when there is room.
            self.asked = None;
            self.pause_until = self.awaits_refusals().then(|| now + ROUND_PAUSE);
            return;
        }
        if !log.has_room_for_copy(value.value_size()) {
            // The peer does have the slot, so reset the failure count. The request is repeated
            // after its timeout.
            self.attempts = 0;
            return self.timer.begin_wait(now);
        }
        if let Some(asked) = self.asked.as_mut().filter(|asked| !asked.is_refused) {
            // A duplicate counts too, because the requested slots are queued behind it.
            self.timer.note_value(now, self.answer_timeout);
            asked.deadline = self.timer.deadline(now, self.answer_timeout);
        }
        let (commands, logs) = stated_counts(value.value());
        let layout_bytes_max = layout_bytes_max(commands, logs);
        let chosen = machine.applied();
        let entry = Entry { slot, ballot, chosen, batch: value, layout_bytes_max };
        match log.append_missing(entry, layout.clone()) {
            Ok(append) => self.unwritten = Some(append),
            // The slot was requested twice.
            Err(why) => return debug!(%slot, %why, "dropping a slot"),
        }
        self.gaps.iter_mut().for_each(|gaps| gaps.note_fetched(slot, &layout, log, machine.logs()));
        self.fetched += 1;
        self.attempts = 0;
        self.typical_bytes = value.memory_size();
        _ = self.asked.take_if(|asked| slot >= asked.last);
        if log.missing_from(slot).is_none() {
            info!(%slot, "this replica has fetched all of its missing records");
        }
    }

    /// Called when every append up to `upto` is durable.
    pub(crate) fn on_written(&mut self, upto: AppendId) {
        _ = self.unwritten.take_if(|append| *append <= upto);
    }

    /// When [`Backfill::advance`] must next run, even if no event arrives.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.asked.map(|asked| asked.deadline).or(self.pause_until)
    }
}
