//! Phase 2, the leader's side: its proposals, their votes, and the stream to each peer at its own
//! pace.
//!
//! Each `Leadership` owns one. Guarantee: one value per slot at this ballot; a slot is chosen when
//! an accept quorum has it on disk, each member counted once.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Ballot, Instant, Slot};

use crate::Value;
use crate::fingerprint::StateFingerprint;
use crate::interface::counters::CoreCounters;
use crate::interface::effect::Effects;
use crate::interface::message::Message;
use crate::members::group_view::GroupView;
use crate::members::quorum::Votes;

/// The leader's replication state for one peer.
#[derive(Clone, Debug)]
struct Progress {
    /// The next slot to send.
    next: Slot,
    /// The leader awaits no acknowledgement up to this slot. The peer fetches any that it lacks.
    acked: Slot,
    /// The bytes of the slots between `acked` and `next` that are not yet acknowledged.
    inflight_bytes: usize,
    /// The number of slots between `acked` and `next` that are not yet acknowledged.
    inflight_slots: u64,
    /// Limits the slots in flight after the peer has rejected one. Grows by one with each
    /// acknowledgement.
    inflight_slots_max: Option<u64>,
    /// The greatest chosen watermark sent on this connection.
    advertised_chosen: Slot,
    /// The leader sends the peer every slot from this one on. The peer must fetch earlier ones.
    stream_first: Slot,
    /// Set after a timeout: only the oldest unacknowledged slot is sent, until the peer answers.
    is_probing: bool,
    /// Set when the peer has rejected `next` for lack of room. Each heartbeat reply retries one
    /// slot.
    is_blocked: bool,
    /// When `acked` last advanced, or the slot after it was sent. Starts the resend timeout.
    progress_at: Instant,
}

impl Progress {
    fn new(chosen: Slot, now: Instant) -> Progress {
        Progress {
            next: chosen.next(),
            acked: chosen,
            inflight_bytes: 0,
            inflight_slots: 0,
            inflight_slots_max: None,
            advertised_chosen: Slot::NONE,
            stream_first: chosen.next(),
            is_probing: false,
            is_blocked: false,
            progress_at: now,
        }
    }

    /// Estimates the peer's chosen watermark between heartbeat replies. Unless it has a gap, the
    /// peer knows every slot that it has acknowledged and that was advertised to it as chosen.
    fn chosen_estimate(&self, reported: Slot) -> Slot {
        if reported.next() < self.stream_first {
            return reported;
        }
        reported.max(self.advertised_chosen.min(self.acked))
    }

    fn rewind(&mut self) {
        self.next = self.acked.next();
        (self.inflight_bytes, self.inflight_slots) = (0, 0);
    }

    /// Pauses the stream because the peer has no room.
    fn block(&mut self) {
        (self.is_blocked, self.inflight_slots_max) = (true, Some(1));
    }

    /// Removes a slot of `size` bytes from the in-flight counts.
    fn answered(&mut self, size: usize) {
        self.inflight_bytes -= size;
        self.inflight_slots -= 1;
    }
}

/// An exponential moving average of the time from proposing a slot to choosing it. Only one slot is
/// timed at once.
#[derive(Clone, Copy, Debug, Default)]
struct CommitLatency {
    timed: Option<(Slot, Instant)>,
    mean: Duration,
}

impl CommitLatency {
    fn proposed(&mut self, slot: Slot, now: Instant) {
        self.timed.get_or_insert((slot, now));
    }

    fn chosen(&mut self, chosen: Slot, now: Instant) {
        let Some((_, since)) = self.timed.take_if(|(timed, _)| *timed <= chosen) else { return };
        let took = now.since(since);
        self.mean = if self.mean.is_zero() { took } else { (self.mean * 7 + took) / 8 };
    }
}

#[derive(Clone, Debug)]
struct Proposal<V> {
    value: V,
    /// The members that have this proposal on disk.
    votes: Votes,
}

/// The proposals of one leadership.
#[derive(Clone, Debug)]
pub(crate) struct Replication<V> {
    ballot: Ballot,
    /// The slot of the first of `proposals`.
    first: Slot,
    /// The proposals that are not yet chosen, and the chosen ones that some peer has not
    /// acknowledged.
    proposals: VecDeque<Proposal<V>>,
    /// Bytes of the slots proposed and not yet chosen.
    inflight_bytes: usize,
    /// The bytes of the chosen slots that are kept in memory for lagging peers.
    retained_bytes: usize,
    /// Indexed by member. This replica's own entry is unused.
    progress: Vec<Progress>,
    latency: CommitLatency,
}

impl<V: Value> Replication<V> {
    /// Creates the state of a new leader, whose first proposal gets the slot after `chosen`.
    pub(crate) fn new(ballot: Ballot, chosen: Slot, view: &GroupView) -> Replication<V> {
        Replication {
            ballot,
            first: chosen.next(),
            proposals: VecDeque::new(),
            inflight_bytes: 0,
            retained_bytes: 0,
            progress: vec![Progress::new(chosen, view.now()); view.member_count()],
            latency: CommitLatency::default(),
        }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        self.ballot
    }

    fn get(&self, slot: Slot) -> Option<&Proposal<V>> {
        self.proposals.get(slot.0.checked_sub(self.first.0)? as usize)
    }

    // ---- proposing and choosing ----

    /// The last slot proposed, or the initial chosen watermark if there is none yet.
    pub(crate) fn last(&self) -> Slot {
        Slot(self.first.0 + self.proposals.len() as u64 - 1)
    }

    /// Whether the window has room for one more value. The bytes in flight may exceed
    /// `window_bytes_max` by the one value that is let in last.
    pub(crate) fn has_room(&self, chosen: Slot, view: &GroupView) -> bool {
        chosen.distance_to(self.last()) < view.config().window_slots_max
            && self.inflight_bytes < view.config().window_bytes_max
    }

    /// Whether every proposal has been sent to an accept quorum.
    pub(crate) fn is_all_sent(&self, view: &GroupView) -> bool {
        view.has_accept_quorum(|peer| self.progress[peer].next > self.last())
    }

    /// Proposes `value` in the next slot; [`Replication::stream`] sends it.
    pub(crate) fn propose(&mut self, value: V, now: Instant) -> Slot {
        self.inflight_bytes += value.size();
        self.proposals.push_back(Proposal { value, votes: Votes::NONE });
        let slot = self.last();
        self.latency.proposed(slot, now);
        slot
    }

    /// Records that `member` has durably accepted the proposal for `slot`.
    pub(crate) fn add_vote(&mut self, slot: Slot, member: usize) {
        let index = slot.0.checked_sub(self.first.0).map(|index| index as usize);
        if let Some(proposal) = index.and_then(|index| self.proposals.get_mut(index)) {
            proposal.votes.add(member);
        }
    }

    /// Whether an accept quorum has the slot after `chosen` on disk.
    pub(crate) fn is_next_chosen(&self, chosen: Slot, view: &GroupView) -> bool {
        let has_quorum = |slot: Slot| {
            self.get(slot).is_some_and(|proposal| view.is_accept_quorum(proposal.votes))
        };
        let next = chosen.next();
        next <= self.last() && has_quorum(next)
    }

    /// Moves a newly chosen slot's size from `inflight_bytes` to `retained_bytes`.
    pub(crate) fn note_chosen(&mut self, slot: Slot) {
        let size = self.get(slot).expect("a leader has proposed what is chosen").value.size();
        self.inflight_bytes -= size;
        self.retained_bytes += size;
    }

    /// Updates the commit latency after votes have advanced the watermark to `chosen`.
    pub(crate) fn note_committed(&mut self, chosen: Slot, now: Instant) {
        self.latency.chosen(chosen, now);
    }

    /// The average time from proposing a slot to choosing it.
    pub(crate) fn commit_latency(&self) -> Duration {
        self.latency.mean
    }

    // ---- replies from peers ----

    /// Records the peer's acceptance of `slot`, and resumes sending to the peer if that was paused.
    ///
    /// The reply shows that the peer has room, even if the slot is no longer retained. Under load
    /// all replies of a lagging peer are that late, because it is sent the oldest slot and the next
    /// commit evicts that slot. Ignoring them would leave its stream paused, and it would never
    /// catch up.
    pub(crate) fn note_accepted(&mut self, peer: usize, slot: Slot, view: &GroupView) {
        let index = slot.0.checked_sub(self.first.0);
        let proposal = index.and_then(|index| self.proposals.get_mut(index as usize));
        let progress = &mut self.progress[peer];
        if proposal.is_none() && slot >= progress.stream_first {
            return;
        }
        progress.is_blocked = false;
        if let Some(proposal) = proposal {
            if !proposal.votes.add(peer) || slot <= progress.acked || slot >= progress.next {
                return;
            }
            progress.answered(proposal.value.size());
        } else {
            progress.is_probing = false;
        }
        let more = progress.inflight_slots_max.map(|count| count + 1);
        progress.inflight_slots_max = more.filter(|count| *count <= view.config().window_slots_max);
    }

    /// Handles a peer's rejection of this slot for lack of room. The stream rewinds to the slot and
    /// pauses until the peer's next reply. It then resumes with one slot in flight and allows one
    /// more per acknowledgement, to avoid repeatedly sending values that the peer must drop.
    pub(crate) fn note_rejected(&mut self, peer: usize, slot: Slot) {
        let waits = |slot| self.get(slot).filter(|proposal| !proposal.votes.has(peer));
        let progress = &self.progress[peer];
        if slot < progress.stream_first {
            return self.progress[peer].block();
        }
        if slot <= progress.acked || slot >= progress.next || waits(slot).is_none() {
            return;
        }
        let dropped = (slot.0..progress.next.0).filter_map(|slot| waits(Slot(slot)));
        let (slots, bytes) = dropped
            .fold((0, 0), |(slots, bytes), proposal| (slots + 1, bytes + proposal.value.size()));
        let progress = &mut self.progress[peer];
        progress.inflight_slots -= slots;
        progress.inflight_bytes -= bytes;
        progress.next = slot;
        progress.block();
    }

    /// Stops waiting for the peer to acknowledge the slots up to `chosen`, which are already
    /// chosen.
    pub(crate) fn settle(&mut self, peer: usize, chosen: Slot, now: Instant) {
        while self.progress[peer].acked < chosen {
            let slot = self.progress[peer].acked.next();
            let waits = self.get(slot).filter(|proposal| !proposal.votes.has(peer));
            let size = waits.map(|proposal| proposal.value.size());
            let progress = &mut self.progress[peer];
            if let Some(size) = size.filter(|_| slot < progress.next) {
                progress.answered(size);
            }
            progress.acked = slot;
            progress.progress_at = now;
        }
    }

    /// Advances the peer's `acked` over the consecutive slots that it has accepted.
    pub(crate) fn advance(&mut self, peer: usize, now: Instant) {
        while self
            .get(self.progress[peer].acked.next())
            .is_some_and(|proposal| proposal.votes.has(peer))
        {
            let progress = &mut self.progress[peer];
            progress.acked = progress.acked.next();
            (progress.is_probing, progress.progress_at) = (false, now);
        }
        let progress = &mut self.progress[peer];
        progress.next = progress.next.max(progress.acked.next());
    }

    /// Drops the chosen proposals that every peer has acknowledged, and evicts others if the
    /// retention limits are exceeded. Peers must fetch evicted slots. Returns the number evicted.
    pub(crate) fn release_chosen(&mut self, chosen: Slot, view: &GroupView) -> u64 {
        let mut evicted_count = 0;
        while self.first <= chosen {
            let slot = self.first;
            let slots = slot.distance_to(chosen) + 1;
            let is_over = self.retained_bytes > view.config().retained_bytes_max
                || slots > view.config().retained_slots_max;
            let is_answered = view.peer_indices().all(|peer| self.progress[peer].acked >= slot);
            if !is_answered && !is_over {
                break;
            }
            evicted_count += u64::from(!is_answered);
            let proposal = self.proposals.pop_front().expect("a leader holds what it has proposed");
            self.first = slot.next();
            let size = proposal.value.size();
            self.retained_bytes -= size;
            for peer in view.peer_indices() {
                let progress = &mut self.progress[peer];
                if progress.acked >= slot {
                    continue;
                }
                if progress.next > slot && !proposal.votes.has(peer) {
                    progress.answered(size);
                }
                progress.acked = slot;
                progress.next = progress.next.max(slot.next());
                progress.stream_first = slot.next();
            }
        }
        if evicted_count > 0 {
            view.peer_indices().for_each(|peer| self.advance(peer, view.now()));
        }
        evicted_count
    }

    // ---- the stream to each peer ----

    /// Whether the stream to the peer is paused after a rejection; see
    /// [`Replication::note_rejected`].
    pub(crate) fn is_blocked(&self, peer: usize) -> bool {
        self.progress[peer].is_blocked
    }

    /// Sends the peer as many proposals as it has room for, up to `count`.
    pub(crate) fn stream(
        &mut self,
        peer: usize,
        count: usize,
        chosen: Slot,
        view: &GroupView,
        counters: &mut CoreCounters,
        fx: &mut Effects<V>,
    ) {
        if view.peer(peer).is_full() {
            self.skip_chosen(peer, chosen, view.now());
            if !view.needs_reserves() {
                return;
            }
        }
        if view.peer(peer).is_congested() {
            counters.blocked_full += 1;
            return;
        }
        let (last, ballot) = (self.last(), self.ballot);
        let progress = &mut self.progress[peer];
        let mut sent_count = 0;
        while progress.next <= last && sent_count < count {
            let slot = progress.next;
            let index = slot.0.checked_sub(self.first.0).map(|index| index as usize);
            let proposal = index.and_then(|index| self.proposals.get(index));
            let proposal = proposal.expect("what is proposed and unanswered is held");
            if proposal.votes.has(peer) {
                progress.next = slot.next();
                continue;
            }
            let bytes = progress.inflight_bytes + proposal.value.size();
            let is_full = progress.inflight_bytes > 0 && bytes > view.config().peer_bytes_max;
            let is_limited =
                progress.inflight_slots_max.is_some_and(|max| progress.inflight_slots >= max);
            let is_probing = progress.is_probing && slot > progress.acked.next();
            // The peer would reject a slot too far above its watermark until it has filled its gap.
            let estimate = progress.chosen_estimate(view.peer(peer).chosen());
            let is_beyond = estimate.distance_to(slot) > view.config().accept_ahead_slots_max;
            if is_full || is_limited || is_probing || is_beyond {
                counters.blocked_full += u64::from(is_full);
                counters.blocked_probing += u64::from(is_probing);
                counters.blocked_beyond += u64::from(is_beyond);
                break;
            }
            if slot == progress.acked.next() {
                progress.progress_at = view.now();
            }
            let chosen = chosen.min(Slot(slot.0 - 1));
            let value = proposal.value.clone();
            view.send(peer, Message::Accept { ballot, slot, chosen, value }, fx);
            progress.advertised_chosen = progress.advertised_chosen.max(chosen);
            progress.inflight_bytes = bytes;
            progress.inflight_slots += 1;
            progress.next = slot.next();
            sent_count += 1;
        }
    }

    /// Stops sending already chosen slots to a peer with a full disk. The peer fetches as many of
    /// them as it has space for.
    #[cold]
    fn skip_chosen(&mut self, peer: usize, chosen: Slot, now: Instant) {
        if self.progress[peer].acked < chosen {
            self.settle(peer, chosen, now);
            self.advance(peer, now);
            self.progress[peer].stream_first = chosen.next();
        }
    }

    /// Whether enough peers with full disks lack the slot after `chosen` that a new phase 1 could
    /// replace its value with a no-op.
    pub(crate) fn is_next_declined(&self, chosen: Slot, view: &GroupView) -> bool {
        let next = self.get(chosen.next()).filter(|next| next.value.size() > 0);
        next.is_some_and(|next| {
            view.is_prepare_quorum(view.votes_where(|member| {
                let peer = view.peer(member);
                let may_prove = view.is_available(member) && peer.truncation().is_none();
                peer.is_full() && may_prove && !next.votes.has(member)
            }))
        })
    }

    /// Rewinds to the oldest unacknowledged slot once it is overdue, even if later slots have been
    /// acknowledged.
    ///
    /// The peer may have dropped only that slot. For example, a follower that is catching up has no
    /// room for a new leader's first slot, but has room for the following ones a moment later. It
    /// keeps acknowledging them, yet none can be chosen without the first.
    pub(crate) fn resend(&mut self, peer: usize, view: &GroupView) {
        let progress = &mut self.progress[peer];
        let waits = progress.acked.next() < progress.next;
        if waits && view.now().since(progress.progress_at) >= view.config().resend_timeout {
            progress.rewind();
            (progress.is_probing, progress.is_blocked) = (true, false);
            progress.progress_at = view.now();
        }
    }

    pub(crate) fn postpone_resend(&mut self, peer: usize, now: Instant) {
        self.progress[peer].progress_at = now;
    }

    /// Rewinds the stream to a peer that has reconnected. Unacknowledged proposals may have been
    /// lost.
    pub(crate) fn reconnect(&mut self, peer: usize) {
        let progress = &mut self.progress[peer];
        progress.rewind();
        (progress.is_probing, progress.is_blocked) = (false, false);
        progress.inflight_slots_max = None;
        progress.advertised_chosen = Slot::NONE;
    }

    /// The chosen watermark to advertise to the peer. It is capped at the last slot sent, so the
    /// peer can treat any missing slot below it as lost rather than late.
    fn watermark_for(&self, peer: usize, chosen: Slot) -> Slot {
        chosen.min(Slot(self.progress[peer].next.0 - 1))
    }

    /// Whether there is a newer watermark to advertise to the peer.
    pub(crate) fn lacks_watermark(&self, peer: usize, chosen: Slot) -> bool {
        self.progress[peer].advertised_chosen < self.watermark_for(peer, chosen)
    }

    /// Sends a heartbeat. A nonzero sequence number asks for a reply.
    pub(crate) fn heartbeat(
        &mut self,
        peer: usize,
        chosen: Slot,
        (sequence, lease_ms): (u64, u32),
        view: &GroupView,
        fx: &mut Effects<V>,
    ) {
        let (ballot, chosen) = (self.ballot, self.watermark_for(peer, chosen));
        view.send(peer, Message::Heartbeat { ballot, chosen, sequence, lease_ms }, fx);
        self.progress[peer].advertised_chosen = chosen;
    }

    // ---- the progress of peers ----

    /// The last slot for which the leader no longer awaits the peer's acknowledgement.
    pub(crate) fn acked(&self, peer: usize) -> Slot {
        self.progress[peer].acked
    }

    /// The proposals after [`Replication::acked`].
    pub(crate) fn unacknowledged(&self, peer: usize) -> impl Iterator<Item = &V> {
        let acked = self.progress[peer].acked.next().0.saturating_sub(self.first.0);
        self.proposals.iter().skip(acked as usize).map(|proposal| &proposal.value)
    }

    /// Whether a peer whose watermark is `chosen` gets all later slots without having to fetch any.
    fn joins(&self, peer: usize, chosen: Slot) -> bool {
        chosen.next() >= self.progress[peer].stream_first
    }

    /// The peer's `acked` slot, provided that it has no gap to fetch below that. A peer that has
    /// truncated its log may lack slots that it once acknowledged.
    pub(crate) fn acked_without_gap(&self, peer: usize, view: &GroupView) -> Option<Slot> {
        let state = view.peer(peer);
        let is_whole = state.truncation().is_none() && self.joins(peer, state.chosen());
        is_whole.then_some(self.progress[peer].acked)
    }

    /// Whether the member gets all slots after its reported watermark without having to fetch any.
    pub(crate) fn joins_stream(&self, member: usize, view: &GroupView) -> bool {
        self.joins(member, view.peer(member).chosen())
    }
}

impl<V: Hash> StateFingerprint for Replication<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let Replication {
            ballot,
            first,
            proposals,
            inflight_bytes,
            retained_bytes,
            progress,
            latency: _,
        } = self;
        (ballot, first, proposals.len(), inflight_bytes, retained_bytes).hash(hasher);
        for Proposal { value, votes } in proposals {
            (value, votes).hash(hasher);
        }
        for progress in progress {
            let Progress {
                next,
                acked,
                inflight_bytes,
                inflight_slots,
                inflight_slots_max,
                advertised_chosen,
                stream_first,
                is_probing,
                is_blocked,
                progress_at: _,
            } = progress;
            (next, acked, inflight_bytes, advertised_chosen, stream_first).hash(hasher);
            (inflight_slots, inflight_slots_max, is_probing, is_blocked).hash(hasher);
        }
    }
}
