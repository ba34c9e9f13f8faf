//! Tests of which values a replica rejects on a full disk, and which a new leader may discard.

use loggos_base::{Ballot, Instant, NodeId, Slot};

use super::{config_of, effects_of};
use crate::testkit::Text;
use crate::{AcceptedSlot, Core, DiskRoom, Effect, Input, Message, Recovered, Role, Value, Write};

const OLD: Ballot = Ballot { round: 1, node: NodeId(2) };
const NEW: Ballot = Ballot { round: 2, node: NodeId(1) };
const CHOSEN: Slot = Slot(1);

fn value() -> Text {
    Text::new("large")
}

fn room(bytes: u64) -> Option<DiskRoom<Text>> {
    Some(DiskRoom {
        cost: |value| value.size() as u64,
        bytes,
        kept_bytes: 2,
        small_size_max: 1,
        recovery_bytes: bytes,
        learn_bytes: 0,
    })
}

/// Replica 1 of three, which has accepted slots 2 to 4. Its peers' disks are full.
struct Fixture {
    core: Core<Text>,
    now: Instant,
    /// The slot and the size of each value that the replica has written.
    written: Vec<(u64, usize)>,
}

impl Fixture {
    fn new() -> Fixture {
        let accepted = (2..=4).map(|slot| (Slot(slot), OLD, value())).collect();
        let recovered =
            Recovered { promised: OLD, chosen: CHOSEN, accepted, ..Recovered::default() };
        let mut core = Core::new(config_of(1), recovered, Instant(0), 1).unwrap();
        core.set_full_peers(|id| id != NodeId(1), true);
        let mut test = Fixture { core, now: Instant(0), written: Vec::new() };
        (2..=3).for_each(|peer| test.step(Input::PeerConnected(NodeId(peer))));
        test
    }

    fn campaigning() -> Fixture {
        let mut test = Fixture::new();
        test.tick();
        test.says(
            2,
            Message::PreVoteReply { ballot: NEW, granted: true, promised: OLD, chosen: CHOSEN },
        );
        test
    }

    /// Steps the core, and completes the resulting writes immediately.
    fn step(&mut self, input: Input<Text>) {
        for effect in effects_of(&mut self.core, self.now, input) {
            let Effect::Persist { id, write, .. } = effect else { continue };
            if let Write::Entry { slot, value, .. } = write {
                self.written.push((slot.0, value.size()));
            }
            self.step(Input::Persisted(id));
        }
    }

    fn tick(&mut self) {
        self.now = self.core.next_deadline().unwrap();
        self.step(Input::Tick);
    }

    fn says(&mut self, from: u16, message: Message<Text>) {
        self.step(Input::Message { from: NodeId(from), message });
    }

    fn promises(&mut self, from: u16, slots: &[u64], truncated: bool) {
        let report = |slot: &u64| AcceptedSlot {
            slot: Slot(*slot),
            ballot: OLD,
            checksum: value().checksum(),
        };
        let accepted = slots.iter().map(report).collect();
        self.says(from, Message::Promise { ballot: NEW, chosen: CHOSEN, accepted, truncated });
    }
}

#[test]
fn discards_only_what_a_prepare_quorum_lacks() {
    let mut test = Fixture::campaigning();
    test.promises(2, &[2], false);
    assert_eq!(test.core.role(), Role::Candidate, "it waits for the last promise");
    test.promises(3, &[4], false);
    assert_eq!(test.written, [(2, 5), (3, 0), (4, 5)]);
}

#[test]
fn keeps_what_a_silent_or_truncated_member_may_have_accepted() {
    for is_silent in [true, false] {
        let mut test = Fixture::campaigning();
        test.promises(2, &[], false);
        if is_silent {
            test.tick()
        } else {
            test.promises(3, &[], true)
        }
        assert_eq!(test.written, [(2, 5), (3, 5), (4, 5)]);
    }
}

#[test]
fn does_not_lead_without_room_for_the_earlier_values() {
    let mut test = Fixture::campaigning();
    test.core.set_disk_room(room(9));
    test.promises(2, &[2, 3], false);
    test.promises(3, &[], false);
    assert_eq!((test.core.role(), test.written), (Role::Follower { leader: None }, vec![]));
}

#[test]
fn steps_down_only_if_a_new_election_can_discard_the_value() {
    for (answering, stays) in [(2..=3, false), (2..=2, true)] {
        let mut test = Fixture::campaigning();
        test.promises(2, &[], false);
        test.tick();
        let until = test.now + test.core.config().disk_stall_timeout * 2;
        while test.now < until {
            for peer in answering.clone() {
                test.says(peer, Message::AcceptRejected { ballot: NEW, slot: Slot(2) });
            }
            test.tick();
        }
        assert_eq!(test.core.role() == Role::Leader, stays);
    }
}

#[test]
fn keeps_its_last_room_for_small_proposals() {
    let mut test = Fixture::new();
    test.core.set_disk_room(room(6));
    for (slot, value) in [(5, value()), (6, Text::new("t"))] {
        test.says(2, Message::Accept { ballot: OLD, slot: Slot(slot), chosen: Slot(4), value });
    }
    let learn = Message::Learn { slot: Slot(5), ballot: OLD, value: value() };
    test.says(2, learn.clone());
    assert!(test.core.lacks_room_to_learn());
    assert_eq!(test.written, [(6, 1)]);
    test.core.set_disk_room(None);
    test.says(2, learn);
    assert_eq!(test.core.chosen(), Slot(5));
}
