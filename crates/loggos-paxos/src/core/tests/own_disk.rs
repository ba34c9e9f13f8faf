//! Tests of a leader whose own disk is slow or full.

use std::num::NonZeroU32;
use std::time::Duration;

use loggos_base::{Ballot, Instant, NodeId, Slot};

use super::{config_of, effects_of};
use crate::durability::own_disk;
use crate::testkit::Text;
use crate::{Config, Core, Effect, Fitness, Input, Message, PersistId, Recovered, Role};

const MS: u64 = 1_000_000;
const PEERS: [NodeId; 2] = [NodeId(2), NodeId(3)];

/// Replica 1 of three, as the leader. The test acts as its peers and its disk.
struct Fixture {
    core: Core<Text>,
    now: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let core = Core::new(config_of(1), Recovered::default(), Instant(0), 1).unwrap();
        let mut test = Fixture { core, now: 0 };
        PEERS.into_iter().for_each(|peer| _ = test.step(Input::PeerConnected(peer)));
        test.now = test.core.next_deadline().unwrap().0;
        test.step(Input::Tick);
        let (promised, chosen) = (Ballot::NONE, Slot::NONE);
        let ballot = Ballot { round: 1, node: NodeId(1) };
        test.says(PEERS[0], Message::PreVoteReply { ballot, granted: true, promised, chosen });
        test.step(Input::Persisted(PersistId(0)));
        test.says(
            PEERS[0],
            Message::Promise { ballot, chosen, accepted: Vec::new(), truncated: false },
        );
        assert_eq!(test.core.role(), Role::Leader);
        test
    }

    fn step(&mut self, input: Input<Text>) -> Vec<Effect<Text>> {
        effects_of(&mut self.core, Instant(self.now), input)
    }

    fn says(&mut self, from: NodeId, message: Message<Text>) {
        self.step(Input::Message { from, message });
    }

    fn propose(&mut self) -> PersistId {
        let effects = self.step(Input::Propose(Text::new("a")));
        let persist = effects.iter().find_map(|effect| match effect {
            Effect::Persist { id, .. } => Some(*id),
            _ => None,
        });
        persist.expect("what is proposed is written")
    }

    fn accepted(&mut self, slot: u64) {
        let (ballot, slot) = (self.core.ballot(), Slot(slot));
        PEERS.into_iter().for_each(|peer| self.says(peer, Message::Accepted { ballot, slot }));
    }

    fn handicap(&self) -> Duration {
        own_disk::election_handicap(self.core.replica.acceptor.persists(), &self.core.replica.view)
    }

    fn write_us(&self) -> Option<NonZeroU32> {
        let persists = self.core.replica.acceptor.persists();
        own_disk::fitness(persists, &self.core.replica.view, (false, false)).write_us
    }

    fn overtakes_at(&self) -> Option<u64> {
        self.core.overtakes_own_disk_at(Instant(self.now)).map(|at| at.0)
    }
}

#[test]
fn overtakes_a_disk_far_behind_the_quorum() {
    let mut test = Fixture::new();
    let began = test.now;
    let first = test.propose();
    assert_eq!(test.overtakes_at(), None, "the quorum is at work");
    test.now += MS;
    test.accepted(1);
    assert_eq!(test.overtakes_at(), Some(began + 5 * MS));
    test.step(Input::Persisted(first));
    assert_eq!(test.overtakes_at(), Some(test.now + 5 * MS), "a sync entry may be in the way");
}

#[test]
fn waits_as_long_as_the_quorum_takes() {
    let mut test = Fixture::new();
    for slot in 1..100 {
        let began = test.now;
        test.propose();
        test.now += 10 * MS;
        test.accepted(slot);
        // The local disk is no slower than the quorum's, so it does not count as lagging.
        if slot == 1 {
            assert_eq!(test.overtakes_at(), Some(began + 40 * MS));
        }
    }
    assert_eq!(test.core.chosen(), Slot(99));
}

#[test]
fn only_a_leader_overtakes_its_disk() {
    let config = Config::new(NodeId(1), vec![NodeId(1), PEERS[0], PEERS[1]]);
    let core: Core<Text> = Core::new(config, Recovered::default(), Instant(0), 1).unwrap();
    assert_eq!(core.overtakes_own_disk_at(Instant(0)), None);
}

#[test]
fn handicap_grows_with_the_write_time() {
    let mut test = Fixture::new();
    assert_eq!(test.handicap(), Duration::ZERO);
    test.propose();
    test.now += 30 * MS;
    test.step(Input::EndOfTurn);
    assert_eq!(test.handicap(), Duration::from_millis(240));
    test.core.set_disk_full(Instant(test.now), true);
    assert_eq!(test.handicap(), Duration::from_millis(800));
}

/// A disk that was slow an hour ago, and idle since, must not delay the replica's campaign.
#[test]
fn no_handicap_for_a_disk_that_was_slow_long_ago() {
    let mut test = Fixture::new();
    for slot in 1..=4 {
        let write = test.propose();
        test.now += 30 * MS;
        test.step(Input::Persisted(write));
        test.accepted(slot);
    }
    assert_eq!(test.handicap(), Duration::from_millis(240));
    assert_eq!(test.write_us().map(NonZeroU32::get), Some(30_000));
    test.now += 3_600_000 * MS;
    test.step(Input::EndOfTurn);
    assert_eq!((test.handicap(), test.write_us()), (Duration::ZERO, None));
}

/// A slow leader stays if its peers have written too little to report a write latency.
#[test]
fn stays_where_no_disk_is_known_to_be_faster() {
    for (write_us, gives_way) in [(None, false), (NonZeroU32::new(100), true)] {
        let mut test = Fixture::new();
        for slot in 1..=100 {
            let write = test.propose();
            test.now += 50 * MS;
            test.step(Input::Persisted(write));
            test.accepted(slot);
            test.step(Input::Tick);
            let (ballot, sequence, chosen) =
                (test.core.ballot(), test.core.replica.heartbeat_sequence, test.core.chosen());
            let (granted, priority) = (false, 0);
            let fitness = Fitness { write_us, ..Fitness::default() };
            for peer in PEERS {
                let reply = Message::HeartbeatReply {
                    ballot,
                    sequence,
                    chosen,
                    granted,
                    priority,
                    fitness,
                };
                test.says(peer, reply);
            }
            let effects = test.step(Input::EndOfTurn);
            let is_told = |effect: &Effect<Text>| match effect {
                Effect::Send(out) => {
                    matches!(out.message, Message::TimeoutNow { slow: true, .. })
                }
                _ => false,
            };
            if effects.iter().any(is_told) {
                assert!(gives_way, "to a member that has told nothing of its disk");
                return;
            }
        }
        assert!(!gives_way);
    }
}
