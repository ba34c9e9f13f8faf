//! Tests of the limits on the values that a follower accepts.

use loggos_base::{Ballot, Instant, NodeId, Slot};

use super::{config_of, effects_of};
use crate::testkit::Text;
use crate::{ACCEPT_AHEAD_SLOTS_LIMIT, Core, Effect, Input, Message, Recovered, Write};

/// A follower's write queue stays bounded while its disk hangs and the others keep choosing slots.
#[test]
fn hanging_disk_bounds_what_is_accepted() {
    let leader = NodeId(1);
    let mut config = config_of(2);
    (config.window_slots_max, config.retained_slots_max) = (8, 16);
    let mut core = Core::new(config, Recovered::default(), Instant(0), 1).unwrap();
    let ballot = Ballot { round: 1, node: leader };
    let mut held = Vec::new();
    let mut step = |core: &mut Core<Text>, input| {
        for effect in effects_of(core, Instant(0), input) {
            match effect {
                Effect::Persist { id, write: Write::Entry { .. }, .. } => held.push(id),
                // Only the log hangs. Writes to the promise file still complete.
                Effect::Persist { id, write: Write::Promise(_), .. } => {
                    core.step(Instant(0), Input::Persisted(id), &mut Vec::new());
                }
                _ => {}
            }
        }
        std::mem::take(&mut held)
    };
    step(&mut core, Input::PeerConnected(leader));
    let accept = |slot: u64| {
        let value = Text::new(&slot.to_string());
        let chosen = Slot(slot - 1);
        let message = Message::Accept { ballot, slot: Slot(slot), chosen, value };
        Input::Message { from: leader, message }
    };
    let mut writes = Vec::new();
    for slot in 1..=100 {
        writes.extend(step(&mut core, accept(slot)));
    }
    assert_eq!(writes.len(), 16);
    assert_eq!(core.chosen(), Slot(16), "what it holds it knows as chosen");
    // Each write that completes makes room for the next slot.
    step(&mut core, Input::Persisted(writes[0]));
    assert_eq!(step(&mut core, accept(17)).len(), 1);
    assert_eq!(step(&mut core, accept(18)).len(), 0);
}

/// The values accepted above a gap are bounded, and leave room for the values that fill it.
#[test]
fn values_above_a_gap_leave_room_to_fill_it() {
    let leader = NodeId(1);
    let mut config = config_of(2);
    config.accept_ahead_bytes_max = 50;
    let mut core = Core::new(config, Recovered::default(), Instant(0), 1).unwrap();
    let ballot = Ballot { round: 1, node: leader };
    let mut takes = |slot: u64, size, chosen| {
        let value = Text { text: slot.to_string(), size };
        let (slot, chosen) = (Slot(slot), Slot(chosen));
        let message = Message::Accept { ballot, slot, chosen, value };
        let mut effects = Vec::new();
        core.step(Instant(0), Input::Message { from: leader, message }, &mut effects);
        let is_rejected = |effect: &Effect<Text>| match effect {
            Effect::Send(out) => matches!(out.message, Message::AcceptRejected { .. }),
            _ => false,
        };
        !effects.iter().any(is_rejected)
    };
    assert!((11..=15).all(|slot| takes(slot, 10, 0)), "no prefix is needed");
    assert!(!takes(16, 10, 0), "what is held above the gap is bounded");
    assert!(!takes(3, 10, 0), "and nothing but the first slot that is missing has more room");
    assert!((1..=5).all(|slot| takes(slot, 10, 0)));
    assert!(!takes(6, 10, 0), "its room is bounded, too");
    assert!(takes(5, 10, 4), "slots 1 to 4 are chosen and leave");
    assert!((6..=9).all(|slot| takes(slot, 10, 4)));
    assert!(takes(5, 10, 4) && !takes(10, 10, 4));
    assert!(takes(9, 10, 9) && takes(10, 1000, 9), "the next one to be chosen is always taken");
    assert!(!takes(15 + ACCEPT_AHEAD_SLOTS_LIMIT, 0, 9), "a promise tells of a bounded run");
}

/// Missing slots are still fetched while values above the gap use up their share of the disk queue.
#[test]
fn fetches_while_accepted_values_fill_the_disk_queue() {
    let mut config = config_of(2);
    (config.window_bytes_max, config.retained_bytes_max) = (100, 100);
    let mut core = Core::<Text>::new(config, Recovered::default(), Instant(0), 7).unwrap();
    let ballot = Ballot { round: 1, node: NodeId(1) };
    let mut accept = |slot: u64, chosen| {
        let value = Text { text: slot.to_string(), size: 10 };
        let message = Message::Accept { ballot, slot: Slot(slot), chosen: Slot(chosen), value };
        let mut effects = Vec::new();
        let input = Input::Message { from: NodeId(1), message };
        core.step(Instant(0), input, &mut effects);
        let has = |wanted: fn(&Message<Text>) -> bool| {
            effects.iter().any(|effect| match effect {
                Effect::Send(out) => wanted(&out.message),
                _ => false,
            })
        };
        let is_rejected = has(|message| matches!(message, Message::AcceptRejected { .. }));
        (is_rejected, has(|message| matches!(message, Message::Fetch { .. })))
    };
    assert!((101..=110).all(|slot| accept(slot, 0) == (false, false)));
    assert_eq!(accept(111, 100), (true, true));
}
