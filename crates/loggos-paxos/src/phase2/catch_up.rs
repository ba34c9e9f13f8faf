//! Learning chosen slots that a replica missed, from any member that knows them.
//!
//! `Core` calls it whenever a peer's watermark is above its own, and on its timer. One member is
//! asked at a time, for at most `fetch_slots_max` slots, and for more as soon as half of them have
//! arrived, so that it always has something to read. A learnt value is a chosen value, whoever
//! sends it: nothing here can harm agreement.
//!
//! *A replica catches up even under sustained load*, provided that its disk writes faster than
//! values are chosen. A leader has at most one window in flight, for at least a round trip and a
//! write. Learnt values have their own budget of two windows in the disk queue, which values
//! accepted above the gap do not consume. More are requested before the queue drops below one
//! window, so the disk always has as much to write as the leader has in flight. With a shared
//! budget, accepted values would fill it for as long as the load lasted, and nothing would be
//! fetched. The same ratio applies to slot counts: `fetch_slots_max` is twice `window_slots_max`.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Instant, Slot};

use super::fetch_pace::FetchPace;
use super::fetch_timer::FetchTimer;
use crate::Value;
use crate::durability::acceptor::Acceptor;
use crate::fingerprint::StateFingerprint;
use crate::interface::config::Config;
use crate::interface::counters::CoreCounters;
use crate::interface::effect::Effects;
use crate::interface::message::Message;
use crate::members::group_view::GroupView;

/// How many times the fetch timeout may double. Fetches back off because each retry adds to the
/// load that is delaying the replies.
const TIMEOUT_DOUBLINGS_MAX: u32 = 3;

/// After this many unanswered fetches of a slot, a snapshot is requested from a peer that has
/// trimmed the slot.
const UNANSWERED_BEFORE_SNAPSHOT: u32 = 3;

/// The fetch that is outstanding.
#[derive(Clone, Debug)]
struct Fetch {
    peer: usize,
    /// The last slot asked for.
    last: Slot,
    deadline: Instant,
    /// Whether any of the requested slots has arrived.
    has_progressed: bool,
    /// The number of consecutive unanswered fetches, including this one.
    unanswered: u32,
}

/// Fetches the chosen slots that this replica lacks.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatchUp {
    fetch: Option<Fetch>,
    /// The size of the last fetched value, used to estimate how many slots to request.
    learnt_size: usize,
    /// The peer to ask for a snapshot. Set when no peer can send the next slot.
    snapshot_source: Option<usize>,
    /// A slot that some peer has trimmed, and how many fetches of it from other peers have timed
    /// out.
    withheld: (Slot, u32),
    /// Set while fetches must leave room for other traffic.
    pace: Option<FetchPace>,
    timer: FetchTimer,
}

impl CatchUp {
    /// Forgets everything about the peers, whose indices have changed.
    pub(crate) fn restart(&mut self) {
        *self = CatchUp { pace: self.pace.take(), ..CatchUp::default() };
    }

    pub(crate) fn set_paced(&mut self, is_paced: bool) {
        self.pace = is_paced.then(|| self.pace.take().unwrap_or_default());
    }

    /// When to repeat a fetch. A replica that is paced, or whose values arrive slowly, waits longer
    /// than `usual`: its slots are probably still queued, and the peer would send them again.
    fn retry_at(&self, usual: Duration, view: &GroupView) -> Instant {
        let paced = self.pace.as_ref().map_or(Duration::ZERO, |_| view.config().election_timeout);
        self.timer.deadline(view.now(), usual.max(paced))
    }

    /// Fetches missing chosen slots, unless a fetch is outstanding. Asks `prefer` if it has them.
    pub(crate) fn start<V: Value>(
        &mut self,
        prefer: Option<usize>,
        acceptor: &Acceptor<V>,
        view: &GroupView,
        fx: &mut Effects<V>,
    ) {
        if self.fetch.is_some() || !may_fetch(acceptor, view.config()) {
            return;
        }
        let next = acceptor.chosen().next();
        self.snapshot_source = self.find_snapshot_source(next, view);
        if self.snapshot_source.is_some() {
            return;
        }
        let has_next = |peer: &usize| view.peer(*peer).has_slot(next);
        let found = prefer.filter(has_next);
        let found = found.or_else(|| furthest(view.peer_indices().filter(has_next), view));
        if let Some(peer) = found {
            self.ask(peer, view.peer(peer).chosen(), 0, acceptor, view, fx);
        }
    }

    /// Asks `peer` for the slots after the local watermark, at most up to `known`, a watermark that
    /// some peer has reported.
    fn ask<V: Value>(
        &mut self,
        peer: usize,
        known: Slot,
        unanswered: u32,
        acceptor: &Acceptor<V>,
        view: &GroupView,
        fx: &mut Effects<V>,
    ) {
        self.snapshot_source = None;
        let first = acceptor.chosen().next();
        let mut last = known.min(self.last_wanted(acceptor, view.config()));
        if let Some(pace) = &mut self.pace {
            let chosen = acceptor.chosen();
            last = Slot(chosen.0 + pace.next(view.now(), known, chosen.distance_to(last)));
        }
        let doublings = unanswered.min(TIMEOUT_DOUBLINGS_MAX);
        let deadline = self.retry_at(view.config().resend_timeout * (1 << doublings), view);
        let (has_progressed, unanswered) = (false, unanswered + 1);
        self.fetch = Some(Fetch { peer, last, deadline, has_progressed, unanswered });
        self.timer.begin_wait(view.now());
        view.send(peer, Message::Fetch { first, last }, fx);
    }

    /// How many slots after the watermark to request: as many as fit in the disk queue, assuming
    /// they are the size of the last learnt value. Values that do not fit would be dropped on
    /// arrival.
    fn slots_wanted<V: Value>(&self, acceptor: &Acceptor<V>, config: &Config) -> u64 {
        let queued = acceptor.persists().learnt().bytes;
        let room = learnt_bytes_max(config).saturating_sub(queued);
        let slots = room / self.learnt_size.max(1);
        (slots as u64).clamp(1, config.fetch_slots_max)
    }

    fn last_wanted<V: Value>(&self, acceptor: &Acceptor<V>, config: &Config) -> Slot {
        let slots = self.slots_wanted(acceptor, config);
        Slot(acceptor.chosen().0.saturating_add(slots))
    }

    /// Whether the disk queue has room for a fetched value. If not, the value is fetched again once
    /// a write completes.
    pub(crate) fn accepts_value<V: Value>(
        &mut self,
        size: usize,
        acceptor: &Acceptor<V>,
        config: &Config,
    ) -> bool {
        if acceptor.persists().learnt().bytes >= learnt_bytes_max(config) {
            self.fetch = None;
            return false;
        }
        self.learnt_size = size;
        true
    }

    /// Called after a chosen value from the peer has been handled. Requests more slots once half of
    /// the requested ones have arrived.
    pub(crate) fn note_answer<V: Value>(
        &mut self,
        peer: usize,
        acceptor: &Acceptor<V>,
        view: &GroupView,
        fx: &mut Effects<V>,
    ) {
        if let Some(fetch) = self.fetch.take_if(|fetch| fetch.peer == peer) {
            let config = view.config();
            self.timer.note_value(view.now(), config.resend_timeout);
            // The peer may send only part of the range, so use a shorter timeout than for its first
            // reply before requesting the rest.
            let deadline =
                self.retry_at(config.heartbeat_interval.min(config.resend_timeout), view);
            self.fetch = Some(Fetch { deadline, has_progressed: true, unanswered: 0, ..fetch });
        }
        self.note_chosen(acceptor.chosen());
        self.ask_for_more(acceptor, view, fx);
    }

    fn ask_for_more<V: Value>(
        &mut self,
        acceptor: &Acceptor<V>,
        view: &GroupView,
        fx: &mut Effects<V>,
    ) {
        let slots = self.slots_wanted(acceptor, view.config());
        let last_wanted = self.last_wanted(acceptor, view.config());
        let Some(fetch) = &mut self.fetch else { return };
        let awaited = acceptor.chosen().distance_to(fetch.last);
        if !may_fetch(acceptor, view.config()) || awaited > slots / 2 || self.pace.is_some() {
            return;
        }
        let (peer, first) = (fetch.peer, fetch.last.next());
        let last = view.peer(peer).chosen().min(last_wanted);
        if first <= last {
            fetch.last = last;
            view.send(peer, Message::Fetch { first, last }, fx);
        }
    }

    /// Ends the outstanding fetch once the watermark has reached its last slot.
    pub(crate) fn note_chosen(&mut self, chosen: Slot) {
        _ = self.fetch.take_if(|fetch| chosen >= fetch.last);
    }

    pub(crate) fn cancel(&mut self) {
        self.fetch = None;
    }

    /// Makes the outstanding fetch overdue, however slowly earlier values arrived. Called when a
    /// campaign has failed for lack of values, so that the next does not wait for the same peer.
    pub(crate) fn stop_waiting(&mut self, now: Instant) {
        self.timer = FetchTimer::default();
        if let Some(fetch) = &mut self.fetch {
            (fetch.deadline, fetch.has_progressed) = (now, false);
            self.timer.begin_wait(now);
        }
    }

    /// Stops relying on this peer for a fetch or a snapshot. Returns whether a fetch was cancelled.
    pub(crate) fn cancel_of(&mut self, peer: usize) -> bool {
        _ = self.snapshot_source.take_if(|source| *source == peer);
        self.fetch.take_if(|fetch| fetch.peer == peer).is_some()
    }

    /// Like [`CatchUp::cancel_of`], for a peer that has connected or disconnected.
    pub(crate) fn forget_link_to(&mut self, peer: usize) -> bool {
        let is_cancelled = self.cancel_of(peer);
        if is_cancelled {
            // The next request may go to the same peer, which may be dead.
            self.timer = FetchTimer::default();
        }
        is_cancelled
    }

    /// The peer to ask for a snapshot, if no peer can send the next slot.
    pub(crate) fn snapshot_source(&self) -> Option<usize> {
        self.snapshot_source.filter(|_| self.fetch.is_none())
    }

    /// Picks a snapshot source if the slot `next` cannot be fetched. That includes the case where
    /// only a connected peer with a hung disk still has the slot: waiting for that peer would stall
    /// any quorum that needs this replica.
    fn find_snapshot_source(&self, next: Slot, view: &GroupView) -> Option<usize> {
        let is_withheld = self.times_withheld(next) >= UNANSWERED_BEFORE_SNAPSHOT;
        snapshot_source(next, view)
            .or_else(|| is_withheld.then(|| live_peer_that_trimmed(next, view))?)
    }

    fn times_withheld(&self, slot: Slot) -> u32 {
        if self.withheld.0 == slot { self.withheld.1 } else { 0 }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.fetch.as_ref().map(|fetch| fetch.deadline)
    }

    /// Retries an overdue fetch, with the same peer or another one.
    pub(crate) fn tick<V: Value>(
        &mut self,
        acceptor: &Acceptor<V>,
        view: &GroupView,
        counters: &mut CoreCounters,
        fx: &mut Effects<V>,
    ) {
        let Some(fetch) = self.fetch.take_if(|fetch| view.now() >= fetch.deadline) else { return };
        counters.fetches_expired += 1;
        let wanted = acceptor.chosen().next();
        if !fetch.has_progressed && live_peer_that_trimmed(wanted, view).is_some() {
            self.withheld = (wanted, self.times_withheld(wanted) + 1);
        }
        self.timer.note_timeout(view.now());
        if fetch.has_progressed || self.find_snapshot_source(wanted, view).is_some() {
            let earlier_wait = self.timer.clone();
            self.start(Some(fetch.peer), acceptor, view, fx);
            // This repeats the request, so the wait goes on. Any later request begins a new one.
            self.timer = earlier_wait;
            return;
        }
        // The peer may be unable to read its log, so try the next one. Any peer may have the slot
        // without having reported it, since a follower hears only the leader's watermark.
        let (count, chosen) = (view.member_count(), acceptor.chosen());
        let next = (1..count)
            .map(|step| (fetch.peer + step) % count)
            .filter(|peer| *peer != view.own() && !view.peer(*peer).lacks_slot(chosen.next()))
            .find(|peer| view.peer(*peer).is_connected() || view.peer(*peer).chosen() > chosen);
        let known = view.peer_indices().map(|peer| view.peer(peer).chosen()).max();
        match (next, known) {
            (Some(peer), Some(known)) if may_fetch(acceptor, view.config()) && known > chosen => {
                counters.fetches_next_peer += u64::from(peer != fetch.peer);
                self.ask(peer, known, fetch.unanswered, acceptor, view, fx);
            }
            _ => self.start(Some(fetch.peer), acceptor, view, fx),
        }
    }
}

/// The peer with the highest chosen watermark. Silent peers rank last, because each request to them
/// would cost a timeout.
fn furthest(peers: impl Iterator<Item = usize>, view: &GroupView) -> Option<usize> {
    peers.max_by_key(|peer| (view.was_heard_lately(*peer), view.peer(*peer).chosen()))
}

/// The peer to ask for a snapshot, if every connected peer that knows `next` as chosen has trimmed
/// it. Disconnected peers are ignored, because they may never return.
fn snapshot_source(next: Slot, view: &GroupView) -> Option<usize> {
    let knows_next =
        |peer: &usize| view.peer(*peer).is_connected() && view.peer(*peer).chosen() >= next;
    let knowing = || view.peer_indices().filter(knows_next);
    let is_dropped = knowing().all(|peer| view.peer(peer).lacks_slot(next));
    if is_dropped { furthest(knowing(), view) } else { None }
}

/// A responsive peer that knows the slot as chosen but has trimmed it.
fn live_peer_that_trimmed(slot: Slot, view: &GroupView) -> Option<usize> {
    let has_dropped = |index: &usize| {
        let peer = view.peer(*index);
        peer.is_connected() && peer.chosen() >= slot && peer.lacks_slot(slot)
    };
    furthest(view.peer_indices().filter(has_dropped), view)
        .filter(|peer| view.was_heard_lately(*peer))
}

/// Whether more slots may be requested now. If not, the fetch is retried once a write completes.
/// Half of the disk queue is reserved for replies to earlier requests.
fn may_fetch<V: Value>(acceptor: &Acceptor<V>, config: &Config) -> bool {
    let learnt = acceptor.persists().learnt();
    learnt.bytes < learnt_bytes_max(config) / 2
        && learnt.count < config.retained_slots_max
        && !acceptor.lacks_room_to_learn()
}

/// The limit on bytes of learnt values queued for the local disk.
fn learnt_bytes_max(config: &Config) -> usize {
    config.retained_bytes_max.max(config.window_bytes_max * 2)
}

impl StateFingerprint for CatchUp {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let CatchUp { fetch, learnt_size: _, snapshot_source, withheld, pace: _, timer: _ } = self;
        (snapshot_source, withheld).hash(hasher);
        fetch.is_some().hash(hasher);
        if let Some(fetch) = fetch {
            let Fetch { peer, last, deadline: _, has_progressed, unanswered } = fetch;
            (peer, last, has_progressed, unanswered).hash(hasher);
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{Ballot, NodeId};

    use super::*;
    use crate::interface::effect::Effect;
    use crate::testkit::Text;

    fn behind_two_peers(connected: &[usize]) -> (GroupView, Acceptor<Text>) {
        let members = [1, 2, 3].map(NodeId);
        let mut view = GroupView::new(Config::new(members[0], members.to_vec()), Instant(1));
        connected.iter().for_each(|peer| view.connected(*peer));
        (1..3).for_each(|peer| view.note_chosen(peer, Slot(20)));
        (view, Acceptor::new(Ballot::NONE, Slot::NONE, Vec::new()))
    }

    /// Only a disconnected member may still have the next slot. The replica must request a snapshot
    /// from another peer instead of waiting for that member.
    #[test]
    fn absent_peer_holds_up_no_snapshot() {
        let (mut view, acceptor) = behind_two_peers(&[1]);
        let timeout = view.config().resend_timeout;
        let (mut catch_up, mut fx) = (CatchUp::default(), Vec::new());
        catch_up.start(None, &acceptor, &view, &mut fx);
        assert_eq!((fx.len(), catch_up.snapshot_source()), (1, None), "it may have the slot");
        view.note_trimmed(1, Slot(9));
        for _ in 0..3 {
            view.advance_clock(view.now() + timeout * 8);
            catch_up.tick(&acceptor, &view, &mut CoreCounters::default(), &mut fx);
            assert_eq!((fx.len(), catch_up.snapshot_source()), (1, Some(1)));
        }
    }

    /// The leader has trimmed the next slot, and the only other member's disk hangs. The replica
    /// must give up on that member and request a snapshot, or appends would eventually stall.
    #[test]
    fn peer_that_withholds_a_slot_holds_up_no_snapshot() {
        let (mut view, acceptor) = behind_two_peers(&[1, 2]);
        let (mut catch_up, mut fx) = (CatchUp::default(), Vec::new());
        view.note_trimmed(1, Slot(9));
        catch_up.start(None, &acceptor, &view, &mut fx);
        for asked in 1..=UNANSWERED_BEFORE_SNAPSHOT as usize {
            assert_eq!((fx.len(), catch_up.snapshot_source()), (asked, None));
            view.advance_clock(catch_up.deadline().expect("an answer is awaited"));
            view.note_contact(1);
            catch_up.tick(&acceptor, &view, &mut CoreCounters::default(), &mut fx);
        }
        assert_eq!(catch_up.snapshot_source(), Some(1));
    }

    /// How often a replica repeats its fetch while values arrive after these waits.
    fn retries_during(waits: &[Duration]) -> u64 {
        let (mut view, acceptor) = behind_two_peers(&[1, 2]);
        let (mut catch_up, mut fx) = (CatchUp::default(), Vec::new());
        let mut counters = CoreCounters::default();
        catch_up.start(Some(1), &acceptor, &view, &mut fx);
        for wait in waits {
            let arrival = view.now() + *wait;
            while let Some(deadline) = catch_up.deadline().filter(|deadline| *deadline < arrival) {
                view.advance_clock(deadline);
                catch_up.tick(&acceptor, &view, &mut counters, &mut fx);
            }
            view.advance_clock(arrival);
            catch_up.note_answer(1, &acceptor, &view, &mut fx);
        }
        counters.fetches_expired
    }

    /// Each repeated fetch makes the peer send the rest of the range again.
    #[test]
    fn slow_values_are_not_fetched_again_and_again() {
        let [quick, late, slow] = [1, 55, 400].map(Duration::from_millis);
        assert_eq!(retries_during(&[slow; 16]), 0);
        assert_eq!(retries_during(&[quick, late].repeat(8)), 1);
        assert_eq!(retries_during(&[quick, quick, quick, slow].repeat(4)), 1);
    }

    /// A replica that has waited two seconds for a value from peer 1, and awaits more.
    fn after_a_slow_value() -> (CatchUp, GroupView, Acceptor<Text>) {
        let (mut view, acceptor) = behind_two_peers(&[1, 2]);
        let (mut catch_up, mut fx) = (CatchUp::default(), Vec::new());
        catch_up.start(Some(1), &acceptor, &view, &mut fx);
        view.advance_clock(view.now() + Duration::from_secs(2));
        catch_up.note_answer(1, &acceptor, &view, &mut fx);
        assert_eq!(catch_up.deadline(), Some(view.now() + Duration::from_secs(4)));
        (catch_up, view, acceptor)
    }

    #[test]
    fn disconnect_ends_a_long_wait() {
        let (mut catch_up, view, acceptor) = after_a_slow_value();
        assert!(catch_up.forget_link_to(1));
        catch_up.start(Some(1), &acceptor, &view, &mut Vec::new());
        assert_eq!(catch_up.deadline(), Some(view.now() + view.config().resend_timeout));
    }

    #[test]
    fn long_wait_survives_a_source_that_has_trimmed() {
        let (mut catch_up, view, acceptor) = after_a_slow_value();
        assert!(catch_up.cancel_of(1));
        catch_up.start(Some(2), &acceptor, &view, &mut Vec::new());
        assert_eq!(catch_up.deadline(), Some(view.now() + Duration::from_secs(4)));
    }

    #[test]
    fn unanswered_fetch_is_not_followed_by_another_long_wait() {
        let (mut catch_up, mut view, acceptor) = after_a_slow_value();
        let mut fx = Vec::new();
        catch_up.cancel();
        catch_up.start(Some(1), &acceptor, &view, &mut fx);
        view.advance_clock(view.now() + Duration::from_secs(4));
        catch_up.tick(&acceptor, &view, &mut CoreCounters::default(), &mut fx);
        assert_eq!(catch_up.deadline(), Some(view.now() + view.config().resend_timeout * 2));
    }

    /// The peer stops after one slow value. A candidate cannot afford the long wait that follows.
    #[test]
    fn failed_campaign_ends_a_long_wait() {
        let (mut catch_up, view, acceptor) = after_a_slow_value();
        let mut fx = Vec::new();
        catch_up.stop_waiting(view.now());
        catch_up.tick(&acceptor, &view, &mut CoreCounters::default(), &mut fx);
        assert_eq!(catch_up.deadline(), Some(view.now() + view.config().resend_timeout));
        assert_eq!(catch_up.fetch.map(|fetch| fetch.peer), Some(2));
    }

    #[test]
    fn rest_of_a_quick_reply_is_requested_after_a_heartbeat_interval() {
        let (mut view, acceptor) = behind_two_peers(&[1, 2]);
        let (mut catch_up, mut fx) = (CatchUp::default(), Vec::new());
        catch_up.start(Some(1), &acceptor, &view, &mut fx);
        view.advance_clock(view.now() + Duration::from_millis(1));
        catch_up.note_answer(1, &acceptor, &view, &mut fx);
        assert_eq!(catch_up.deadline(), Some(view.now() + view.config().heartbeat_interval));
    }

    /// A silent member must not be asked first, even if it was far ahead: each fetch would time
    /// out.
    #[test]
    fn silent_peer_is_asked_last() {
        let members = [1, 2, 3].map(NodeId);
        let config = Config::new(members[0], members.to_vec());
        let (timeout, start) = (config.election_timeout, Instant(1));
        let mut view = GroupView::new(config, start);
        let acceptor = Acceptor::<Text>::new(Ballot::NONE, Slot::NONE, Vec::new());
        let mut asked_after = |now: Instant, peer: usize, chosen| {
            view.advance_clock(now);
            view.note_contact(peer);
            view.note_chosen(peer, Slot(chosen));
            let mut fx = Vec::new();
            CatchUp::default().start(None, &acceptor, &view, &mut fx);
            let fetches = fx.into_iter().filter_map(|effect| match effect {
                Effect::Send(out) if matches!(out.message, Message::Fetch { .. }) => Some(out.to),
                _ => None,
            });
            fetches.collect::<Vec<_>>()
        };
        assert_eq!(asked_after(start, 2, 20), [members[2]]);
        assert_eq!(asked_after(start, 1, 9), [members[2]], "both are heard: who knows most");
        let later = start + timeout;
        assert_eq!(asked_after(later, 1, 9), [members[1]]);
        assert_eq!(asked_after(later + timeout, 2, 20), [members[2]], "back again");
    }
}
