//! Priority-based leadership transfers, and how long a leader waits for a member that cannot keep
//! the leadership.

use std::time::Duration;

use loggos_base::{Ballot, Instant, NodeId, Slot};

use super::{config_of, effects_of};
use crate::testkit::Text;
use crate::{
    Core, Effect, Fitness, Input, Message, Outgoing, Recovered, Release, Role, TransferStage, Write,
};

const TIMEOUT: Duration = Duration::from_millis(400);
/// The default maximum transfer back-off, in election timeouts (four minutes).
const SETTLED_TIMEOUTS: u32 = 640;
/// The member with the higher priority. Replica 1 is the one under test.
const PREFERRED: NodeId = NodeId(2);
const OTHER: NodeId = NodeId(3);

/// Replica 1 of three, with a fast disk. The test acts as its peers.
struct Fixture {
    core: Core<Text>,
    now: Instant,
    /// The disk health and readiness to lead that the peers report in heartbeat replies.
    fitness: Fitness,
}

impl Fixture {
    fn new() -> Fixture {
        let mut config = config_of(1);
        config.election_timeout = TIMEOUT;
        let core = Core::new(config, Recovered::default(), Instant(0), 1).unwrap();
        let mut test = Fixture { core, now: Instant(0), fitness: Fitness::default() };
        test.step(Input::PeerConnected(PREFERRED));
        test.step(Input::PeerConnected(OTHER));
        test
    }

    /// Steps the core. Returns the messages sent, and the target and outcome of any transfer that
    /// ended.
    fn step(&mut self, input: Input<Text>) -> (Vec<Outgoing<Text>>, Option<(NodeId, bool)>) {
        let (mut inputs, mut sent, mut ended) = (vec![input, Input::EndOfTurn], vec![], None);
        while !inputs.is_empty() {
            for effect in effects_of(&mut self.core, self.now, inputs.remove(0)) {
                match effect {
                    Effect::Persist { id, then, write: Write::Promise(_) } => {
                        sent.extend(then);
                        inputs.push(Input::Persisted(id));
                    }
                    Effect::Send(message) => sent.push(message),
                    Effect::TransferEnded { to, taken_over } => ended = Some((to, taken_over)),
                    _ => {}
                }
            }
        }
        (sent, ended)
    }

    fn says(&mut self, from: NodeId, message: Message<Text>) {
        self.step(Input::Message { from, message });
    }

    /// Fires the next timer and delivers the replies of replica 3, and those of the preferred
    /// member if it `lives`.
    fn tick(&mut self, lives: bool) -> (Vec<Outgoing<Text>>, Option<(NodeId, bool)>) {
        self.now = self.now.max(self.core.next_deadline().unwrap());
        let (sent, ended) = self.step(Input::Tick);
        let mut waiting = sent.clone();
        while !waiting.is_empty() {
            let Outgoing { to, message } = waiting.remove(0);
            let chosen = Slot::NONE;
            let answer = match message {
                _ if to == PREFERRED && !lives => continue,
                Message::PreVote { ballot, .. } => {
                    let promised = Ballot::NONE;
                    Message::PreVoteReply { ballot, granted: true, promised, chosen }
                }
                Message::Prepare { ballot, .. } => {
                    Message::Promise { ballot, chosen, accepted: Vec::new(), truncated: false }
                }
                Message::Heartbeat { ballot, sequence, .. } if sequence > 0 => {
                    let priority = u8::from(to == PREFERRED);
                    let granted = false;
                    let fitness = self.fitness;
                    Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness }
                }
                _ => continue,
            };
            waiting.extend(self.step(Input::Message { from: to, message: answer }).0);
        }
        (sent, ended)
    }

    fn elect(&mut self) {
        while self.core.role() != Role::Leader {
            self.tick(false);
        }
    }

    /// Measures how many election timeouts pass before the leader sends `TimeoutNow` to the
    /// preferred member.
    fn backoff(&mut self) -> u64 {
        let start = self.now;
        loop {
            self.tick(true);
            assert_eq!(self.core.role(), Role::Leader);
            if self.core.transfer_stage() == Some(TransferStage::TimeoutNowSent) {
                return (self.now.since(start).as_millis() / TIMEOUT.as_millis()) as u64;
            }
        }
    }

    /// Lets the preferred member lead for this many election timeouts.
    fn is_led(&mut self, timeouts: u32) {
        let ballot = self.core.promised().next_for(PREFERRED);
        let until = self.now + TIMEOUT * timeouts;
        while self.now < until {
            let chosen = Slot::NONE;
            let heartbeat = Message::Heartbeat { ballot, chosen, sequence: 0, lease_ms: 0 };
            self.says(PREFERRED, heartbeat);
            self.now = self.now + TIMEOUT / 2;
        }
    }
}

/// A broken incoming connection must not mark the peer as unreachable: the outgoing one stays open,
/// so no `PeerConnected` would follow.
#[test]
fn peer_is_reachable_without_its_own_connection() {
    let mut test = Fixture::new();
    test.elect();
    test.step(Input::PeerLost(PREFERRED));
    assert!(test.core.is_connected(PREFERRED));
    let (_, ended) = test.step(Input::TransferTo(PREFERRED));
    assert_ne!(ended, Some((PREFERRED, false)), "it is refused as if it were gone");
}

#[test]
fn no_transfer_to_a_disconnected_peer() {
    let mut test = Fixture::new();
    test.elect();
    test.step(Input::PeerDisconnected(PREFERRED));
    let (_, ended) = test.step(Input::TransferTo(PREFERRED));
    assert_eq!(ended, Some((PREFERRED, false)));
}

/// The leader waits for a freshly started target, which would decline the transfer.
#[test]
fn target_that_has_just_started_is_waited_for() {
    let mut test = Fixture::new();
    test.elect();
    test.fitness.bound = true;
    test.step(Input::TransferTo(PREFERRED));
    for _ in 0..4 {
        test.tick(true);
        assert_eq!(test.core.transfer_stage(), Some(TransferStage::CatchingUp));
    }
    test.fitness.bound = false;
    test.tick(true);
    assert_eq!(test.core.transfer_stage(), Some(TransferStage::TimeoutNowSent));
}

#[test]
fn backoff_doubles_with_each_leadership_lost_soon() {
    let mut test = Fixture::new();
    test.elect();
    for wanted in [10, 20, 40, 80, 160, 320, 640, 640] {
        assert_eq!(test.backoff(), wanted);
        test.is_led(SETTLED_TIMEOUTS - 10);
        test.elect();
    }
    test.backoff();
    test.is_led(SETTLED_TIMEOUTS);
    test.elect();
    assert_eq!(test.backoff(), 10, "after a long leadership of the preferred one");
}

#[test]
fn backoff_doubles_with_each_failed_transfer() {
    let mut test = Fixture::new();
    test.elect();
    for wanted in [10, 20, 40, 80, 160, 320, 640, 640] {
        assert_eq!(test.backoff(), wanted);
        while test.tick(true).1 != Some((PREFERRED, false)) {}
    }
}

#[test]
fn leadership_given_away_is_not_lost() {
    let mut test = Fixture::new();
    test.is_led(3);
    let ballot = test.core.promised();
    let release = Release { ballot, sequence: 1 };
    let chosen = Slot::NONE;
    test.says(PREFERRED, Message::TimeoutNow { release, chosen, slow: false });
    test.elect();
    assert_eq!(test.backoff(), 10);
    test.is_led(3);
    test.elect();
    assert_eq!(test.backoff(), 20, "but this one was");
}

/// The preferred member's disk is slow only while that member leads.
#[test]
fn backoff_doubles_when_a_slow_disk_steps_down() {
    let mut test = Fixture::new();
    for wanted in [20, 40, 80, 160] {
        test.is_led(3);
        let release = Release { ballot: test.core.promised(), sequence: 1 };
        let chosen = Slot::NONE;
        test.says(PREFERRED, Message::TimeoutNow { release, chosen, slow: true });
        test.elect();
        assert_eq!(test.backoff(), wanted);
    }
}

#[test]
fn silence_is_no_leadership() {
    let mut test = Fixture::new();
    // The preferred member leads briefly, and then no leader is heard for a long time.
    test.is_led(3);
    test.now = test.now + TIMEOUT * SETTLED_TIMEOUTS;
    test.elect();
    assert_eq!(test.backoff(), 20);
    // The silence does not count as time spent leading, even if the same leader returns.
    test.is_led(3);
    test.now = test.now + TIMEOUT * SETTLED_TIMEOUTS;
    test.is_led(3);
    test.elect();
    assert_eq!(test.backoff(), 40);
}

#[test]
fn another_leader_in_between_changes_no_backoff() {
    let mut test = Fixture::new();
    let heartbeat = |ballot| {
        let chosen = Slot::NONE;
        Message::Heartbeat { ballot, chosen, sequence: 0, lease_ms: 0 }
    };
    for (led, wanted) in [(3, 10), (3, 10), (SETTLED_TIMEOUTS, 10)] {
        test.is_led(led);
        let ballot = test.core.promised().next_for(OTHER);
        test.says(OTHER, heartbeat(ballot));
        test.elect();
        assert_eq!(test.backoff(), wanted);
    }
    test.is_led(3);
    test.elect();
    assert_eq!(test.backoff(), 20);
    test.is_led(SETTLED_TIMEOUTS);
    let ballot = test.core.promised().next_for(OTHER);
    test.says(OTHER, heartbeat(ballot));
    test.elect();
    assert_eq!(test.backoff(), 10);
}
