//! The acceptor: what this replica has promised, accepted and knows to be chosen.
//!
//! `Core` calls it for every message of a candidate or leader, for its own proposals, and when a
//! write completes. Its in-memory state runs ahead of the disk. Guarantee: nothing is accepted or
//! promised below the promise; `Promise` and `Accepted` are sent only in the `then` of their own
//! write, or when the state that they report is already durable.

use std::hash::{Hash, Hasher};

use loggos_base::{Ballot, Instant, Slot};

use crate::Value;
use crate::durability::disk_room::DiskRoom;
use crate::durability::pending_persists::{PendingPersists, PersistKind};
use crate::durability::window::{Entry, Window};
use crate::fingerprint::StateFingerprint;
use crate::interface::config::{ACCEPT_AHEAD_SLOTS_LIMIT, Config, ConfigError};
use crate::interface::effect::{Effect, Effects, Outgoing, PersistId, Recovered, Write};
use crate::interface::message::{AcceptedSlot, Message};
use crate::members::group_view::GroupView;
use crate::phase1::election::ROUND_MAX;

/// Why a value was not accepted: there is no room for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoRoom {
    /// The local disk is backlogged or full.
    DiskBehind,
    /// The slot is too far ahead, or too many bytes are already held above a missing slot.
    TooFarAhead,
}

/// The state that a completed write has made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durable {
    Promise(Ballot),
    /// The value currently accepted for this slot, at this ballot.
    Entry(Slot, Ballot),
    /// A value that has been chosen or replaced since its write began.
    Outdated,
}

#[derive(Clone, Debug)]
pub(crate) struct Acceptor<V> {
    /// The highest ballot promised, which may not be durable yet.
    promised: Ballot,
    /// The highest ballot that a restart would find promised.
    promised_durable: Ballot,
    /// Every slot up to here is chosen.
    chosen: Slot,
    /// The accepted values above `chosen`.
    accepted: Window<V>,
    persists: PendingPersists,
    /// The remaining disk space. `None` while there is plenty.
    room: Option<DiskRoom<V>>,
    /// The last chosen slot for which there was no room, and the bytes that it needs.
    declined: (Slot, u64),
    /// The slots whose `Accepted` reply waits for a durable promise. Some may be chosen by now.
    withheld: Vec<Slot>,
    /// The highest ballot whose leader has announced a chosen watermark, and that watermark. Up to
    /// it, any value accepted at that ballot is the chosen one.
    advertised_chosen: (Ballot, Slot),
}

impl<V: Value> Acceptor<V> {
    /// Restores an acceptor from its durable state. The slots in `accepted` must be ascending and
    /// above `chosen`.
    pub(crate) fn new(
        promised: Ballot,
        chosen: Slot,
        accepted: Vec<(Slot, Ballot, V)>,
    ) -> Acceptor<V> {
        let mut window = Window::new(chosen.next());
        for (slot, ballot, value) in accepted {
            let (persist, durable, reply_withheld) = (None, true, false);
            window.put(slot, Entry { ballot, value, persist, durable, reply_withheld });
        }
        Acceptor {
            promised,
            promised_durable: promised,
            chosen,
            accepted: window,
            persists: PendingPersists::default(),
            room: None,
            declined: (Slot::NONE, 0),
            withheld: Vec::new(),
            advertised_chosen: (Ballot::NONE, Slot::NONE),
        }
    }

    pub(crate) fn promised(&self) -> Ballot {
        self.promised
    }

    pub(crate) fn promised_durable(&self) -> Ballot {
        self.promised_durable
    }

    pub(crate) fn chosen(&self) -> Slot {
        self.chosen
    }

    pub(crate) fn persists(&self) -> &PendingPersists {
        &self.persists
    }

    pub(crate) fn set_disk_full(&mut self, now: Instant, is_full: bool) {
        self.persists.set_disk_full(now, is_full);
    }

    pub(crate) fn restart_disk_full(&mut self, now: Instant) {
        self.persists.restart_disk_full(now);
    }

    pub(crate) fn set_room(&mut self, room: Option<DiskRoom<V>>) {
        self.room = room;
    }

    pub(crate) fn room(&self) -> Option<&DiskRoom<V>> {
        self.room.as_ref()
    }

    /// Whether to drop `value`, the fetched value of the next slot, for lack of disk space.
    pub(crate) fn declines_chosen(&mut self, ballot: Ballot, value: &V) -> bool {
        let slot = self.chosen.next();
        match &self.room {
            Some(room) if self.lacks_chosen(slot, ballot, value) => {
                self.declined = (slot, room.needed_for(value));
                self.lacks_room_to_learn()
            }
            _ => false,
        }
    }

    /// Whether the next slot's value was dropped for lack of disk space, and still would not fit.
    pub(crate) fn lacks_room_to_learn(&self) -> bool {
        let (slot, needed) = self.declined;
        self.room.as_ref().is_some_and(|room| {
            slot == self.chosen.next() && (room.learn_bytes == 0 || room.bytes < needed)
        })
    }

    // ---- phase 1 ----

    /// Promises `ballot` in memory and asks for it to become durable before `then` is sent.
    pub(crate) fn promise(
        &mut self,
        ballot: Ballot,
        then: Vec<Outgoing<V>>,
        now: Instant,
        fx: &mut Effects<V>,
    ) {
        assert!(ballot > self.promised, "a promise rises");
        self.promised = ballot;
        let id = self.persists.start(PersistKind::Promise(ballot), now);
        fx.push(Effect::Persist { id, write: Write::Promise(ballot), then });
    }

    /// Promises the ballot of a sender that already has a quorum of promises, so that older leaders
    /// are rejected from now on.
    pub(crate) fn raise_promise(&mut self, ballot: Ballot, now: Instant, fx: &mut Effects<V>) {
        if ballot > self.promised {
            self.promise(ballot, Vec::new(), now, fx);
        }
    }

    /// The slots to report in a promise: all those accepted above the watermark.
    ///
    /// Values that are not yet durable are included, because their `Accepted` may be sent after
    /// this promise and be counted. Crash example: a value accepted at ballot 3 but left out here
    /// could reach a quorum after the candidate of ballot 4 has put a no-op in its place.
    pub(crate) fn report(&self) -> Vec<AcceptedSlot> {
        self.accepted
            .iter()
            .map(|(slot, entry)| {
                let checksum = entry.value.checksum();
                AcceptedSlot { slot, ballot: entry.ballot, checksum }
            })
            .collect()
    }

    // ---- phase 2 ----

    /// Handles a leader's proposal of `value` for `slot`. `ballot` must not be below the promise.
    pub(crate) fn accept(
        &mut self,
        ballot: Ballot,
        slot: Slot,
        value: V,
        view: &GroupView,
        fx: &mut Effects<V>,
    ) -> Result<(), NoRoom> {
        let (config, now) = (view.config(), view.now());
        if slot <= self.chosen {
            self.accept_chosen(ballot, slot, now, fx);
            return Ok(());
        }
        match self.accepted.get(slot) {
            Some(held) if held.ballot == ballot => {
                let (own, proposed) = (held.value.checksum(), value.checksum());
                assert_eq!(own, proposed, "slot {slot} has one value at ballot {ballot}");
                if self.promised_durable < ballot {
                    self.withhold_reply(slot);
                } else if held.durable {
                    fx.push(accepted(ballot, slot));
                }
            }
            _ if self.persists.is_backlogged(config)
                || self.room().is_some_and(|room| room.bytes < room.needed_for(&value)) =>
            {
                self.reject(ballot, slot, now, fx);
                return Err(NoRoom::DiskBehind);
            }
            _ if !self.has_room_for(slot, value.size(), config) => {
                self.reject(ballot, slot, now, fx);
                return Err(NoRoom::TooFarAhead);
            }
            _ => {
                let is_promised = self.promised_durable >= ballot;
                let reply =
                    Outgoing { to: ballot.node, message: Message::Accepted { ballot, slot } };
                let then = if is_promised { vec![reply] } else { Vec::new() };
                self.store((slot, ballot), value, (false, then), now, fx);
                if !is_promised {
                    self.withhold_reply(slot);
                }
            }
        }
        Ok(())
    }

    /// Stores a value that was accepted, or `learnt` as chosen, and requests its write. `then` is
    /// sent once the value is durable. Holding a value implies a promise of its ballot. That
    /// promise is written separately, once per ballot, so that it survives damage to the entry (see
    /// `truncation`).
    pub(crate) fn store(
        &mut self,
        (slot, ballot): (Slot, Ballot),
        value: V,
        (learnt, then): (bool, Vec<Outgoing<V>>),
        now: Instant,
        fx: &mut Effects<V>,
    ) {
        assert!(slot > self.chosen, "a chosen slot is not written again");
        if ballot > self.promised {
            self.promise(ballot, Vec::new(), now, fx);
        }
        if let Some(room) = &mut self.room {
            room.take(&value);
        }
        let kind = PersistKind::Entry { slot, ballot, size: value.size(), learnt };
        let id = self.persists.start(kind, now);
        let (held, persist) = (value.clone(), Some(id));
        let entry = Entry { ballot, value: held, persist, durable: false, reply_withheld: false };
        self.accepted.put(slot, entry);
        let write = Write::Entry { slot, ballot, chosen: self.chosen, value };
        fx.push(Effect::Persist { id, write, then });
    }

    /// Whether the limits allow accepting `size` bytes for `slot`, replacing any current value.
    ///
    /// Values above a missing slot must leave room for the values that fill the gap. Example: of
    /// three replicas one is down and one has a full window of values above slots that nobody has
    /// chosen; those slots are chosen only if it accepts them. So the first missing slot has a
    /// budget of its own, and the next one to be chosen is always accepted.
    fn has_room_for(&self, slot: Slot, size: usize, config: &Config) -> bool {
        let ahead = self.chosen.distance_to(slot);
        if ahead > config.accept_ahead_slots_max {
            return false;
        }
        let held = self.accepted.get(slot).map_or(0, |entry| entry.value.size());
        let bytes = self.accepted.bytes() - held + size;
        let bytes_max = config.accept_ahead_bytes_max;
        size <= held
            || bytes <= bytes_max
            || slot == self.chosen.next()
            || (bytes <= bytes_max * 2 && slot == self.accepted.first_missing())
    }

    /// Rejects a proposal for lack of room, so that the leader sends it again. Without this reply
    /// the leader would consider the slot in flight, and could stall until its resend timeout.
    fn reject(&mut self, ballot: Ballot, slot: Slot, now: Instant, fx: &mut Effects<V>) {
        self.raise_promise(ballot, now, fx);
        let message = Message::AcceptRejected { ballot, slot };
        fx.push(Effect::Send(Outgoing { to: ballot.node, message }));
    }

    /// Handles an `Accept` for a slot that this replica already knows to be chosen. That happens if
    /// a reply was lost, or if the leader's quorum did not know that the slot was chosen.
    ///
    /// Nothing is written, and the reply is safe: any proposal above the ballot that chose a slot
    /// carries the chosen value. This replica's promises report the slot as chosen or, after a
    /// restart with an older watermark, as accepted with that same value. It still acknowledges
    /// only a value that is durable locally.
    fn accept_chosen(&mut self, ballot: Ballot, slot: Slot, now: Instant, fx: &mut Effects<V>) {
        if self.persists.has_entry(slot) {
            return self.reject(ballot, slot, now, fx);
        }
        if ballot > self.promised {
            let message = Message::Accepted { ballot, slot };
            self.promise(ballot, vec![Outgoing { to: ballot.node, message }], now, fx);
        } else if self.promised_durable >= ballot {
            fx.push(accepted(ballot, slot));
        }
    }

    // ---- replies that wait for the promise ----

    /// Delays this slot's `Accepted` until the promise of its ballot is durable too, because the
    /// promise file must cover every entry that the log may lose (see `truncation`). Crash example:
    /// a follower acknowledges an entry at ballot 5 before it has written that promise. The entry
    /// is corrupted, and after a restart the follower would accept ballot 4 again.
    fn withhold_reply(&mut self, slot: Slot) {
        let entry = self.accepted.get_mut(slot).expect("it is held");
        if !std::mem::replace(&mut entry.reply_withheld, true) {
            self.withheld.push(slot);
        }
    }

    /// Called when a promise is durable. Sends the `Accepted` replies that were waiting for it.
    pub(crate) fn send_withheld_replies(&mut self, fx: &mut Effects<V>) {
        for slot in std::mem::take(&mut self.withheld) {
            self.send_withheld_reply(slot, fx);
            // Keep the slot in the list only if it waits for a later promise. A reply that waits
            // only for its entry is sent when that write completes.
            let promised = self.promised_durable;
            let waits = |entry: &Entry<V>| entry.reply_withheld && entry.ballot > promised;
            if self.accepted.get(slot).is_some_and(waits) {
                self.withheld.push(slot);
            }
        }
    }

    /// Sends the slot's delayed `Accepted`, if its entry and its ballot's promise are both durable.
    pub(crate) fn send_withheld_reply(&mut self, slot: Slot, fx: &mut Effects<V>) {
        let promised = self.promised_durable;
        let is_due = |entry: &&mut Entry<V>| {
            entry.reply_withheld && entry.durable && entry.ballot <= promised
        };
        if let Some(entry) = self.accepted.get_mut(slot).filter(is_due) {
            entry.reply_withheld = false;
            fx.push(accepted(entry.ballot, slot));
        }
    }

    /// Records that a write has completed, and returns the state that is now durable.
    pub(crate) fn persisted(&mut self, id: PersistId, now: Instant) -> Durable {
        match self.persists.finish(id, now) {
            PersistKind::Promise(ballot) => {
                self.promised_durable = self.promised_durable.max(ballot);
                Durable::Promise(ballot)
            }
            PersistKind::Entry { slot, ballot, .. } => {
                let entry = self.accepted.get_mut(slot);
                let Some(entry) = entry.filter(|entry| entry.persist == Some(id)) else {
                    return Durable::Outdated;
                };
                entry.durable = true;
                Durable::Entry(slot, ballot)
            }
        }
    }

    // ---- accepted values ----

    /// The ballot at which a value is held for a slot above the watermark.
    pub(crate) fn accepted_ballot(&self, slot: Slot) -> Option<Ballot> {
        self.accepted.get(slot).map(|entry| entry.ballot)
    }

    /// The value held for a slot above the watermark, and its ballot.
    pub(crate) fn accepted_value(&self, slot: Slot) -> Option<(Ballot, V)> {
        self.accepted.get(slot).map(|entry| (entry.ballot, entry.value.clone()))
    }

    /// The value held for the slot after the watermark.
    pub(crate) fn next_value(&self) -> Option<&V> {
        self.accepted.get(self.chosen.next()).map(|entry| &entry.value)
    }

    /// The greatest slot above the watermark for which a value is held.
    pub(crate) fn last_accepted(&self) -> Option<Slot> {
        self.accepted.last()
    }

    // ---- chosen slots ----

    /// Whether a chosen value received from a peer must be written. A value held at this ballot or
    /// above already is the chosen one, because its ballot is not below the one that chose the
    /// slot.
    pub(crate) fn lacks_chosen(&self, slot: Slot, ballot: Ballot, value: &V) -> bool {
        let Some(held) = self.accepted.get(slot).filter(|held| held.ballot >= ballot) else {
            return true;
        };
        let (own, learnt) = (held.value.checksum(), value.checksum());
        assert_eq!(own, learnt, "slot {slot} has one chosen value (ballot {ballot})");
        false
    }

    /// Records the claim by the leader of `ballot` that every slot up to `chosen` is chosen.
    pub(crate) fn note_advertised_chosen(&mut self, ballot: Ballot, chosen: Slot) {
        let (known, greatest) = &mut self.advertised_chosen;
        if ballot > *known {
            self.advertised_chosen = (ballot, chosen);
        } else if ballot == *known {
            *greatest = (*greatest).max(chosen);
        }
    }

    /// Whether a leader has advertised the next slot as chosen, and its value is held at that
    /// leader's ballot. A value of another ballot is not known to be the chosen one: it is fetched.
    pub(crate) fn is_next_chosen(&self) -> bool {
        let (ballot, chosen) = self.advertised_chosen;
        self.chosen < chosen
            && self.accepted.get(self.chosen.next()).is_some_and(|entry| entry.ballot == ballot)
    }

    /// Advances the chosen watermark to `through`, after a durable snapshot has covered those
    /// slots. Values accepted for later slots are kept.
    pub(crate) fn skip_through(&mut self, through: Slot) {
        assert!(through > self.chosen, "the chosen watermark never goes down");
        self.accepted.forget_through(through);
        self.chosen = through;
    }

    /// Marks the slot after the watermark as chosen, with the value held for it.
    pub(crate) fn choose_next(&mut self, fx: &mut Effects<V>) {
        let entry = self.accepted.pop_front();
        let entry = entry.expect("a slot is chosen here once its value is held");
        self.chosen = self.chosen.next();
        let (ballot, value) = (entry.ballot, entry.value);
        fx.push(Effect::Chosen { slot: self.chosen, ballot, value });
    }
}

/// Checks that the recovered state satisfies the acceptor's invariants.
pub(crate) fn check_recovered<V>(recovered: &Recovered<V>) -> Result<(), ConfigError> {
    let mut last = recovered.chosen;
    for (slot, ballot, _) in &recovered.accepted {
        if *slot <= last {
            return Err(ConfigError::Recovered(
                "accepted slots must rise from the chosen watermark",
            ));
        }
        if *ballot > recovered.promised {
            return Err(ConfigError::Recovered("the promise must not be below an accepted ballot"));
        }
        last = *slot;
    }
    let watermark = recovered.unreplayed.map_or(recovered.chosen, |slots| slots.through);
    if last.0.saturating_sub(watermark.0) > ACCEPT_AHEAD_SLOTS_LIMIT {
        return Err(ConfigError::Recovered("an accepted slot is too far above the watermark"));
    }
    if recovered.promised.round > ROUND_MAX {
        return Err(ConfigError::Recovered("the promised round is out of range"));
    }
    Ok(())
}

fn accepted<V>(ballot: Ballot, slot: Slot) -> Effect<V> {
    let message = Message::Accepted { ballot, slot };
    Effect::Send(Outgoing { to: ballot.node, message })
}

impl<V: Value + Hash> StateFingerprint for Acceptor<V> {
    fn hash_state<H: Hasher>(&self, hasher: &mut H) {
        let Acceptor {
            promised,
            promised_durable,
            chosen,
            accepted,
            persists,
            room: _,
            declined: _,
            // Not hashed, because it follows from the entries' `reply_withheld` flags.
            withheld: _,
            advertised_chosen,
        } = self;
        (promised, promised_durable, chosen).hash(hasher);
        // An advertised watermark matters only while it is above the local one.
        (advertised_chosen.1 > *chosen).then_some(advertised_chosen).hash(hasher);
        accepted.hash_without_ids(persists.first(), hasher);
        persists.hash_state(hasher);
    }
}
