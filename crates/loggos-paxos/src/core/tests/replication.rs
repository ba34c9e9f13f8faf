//! Tests of replication to a peer that drops or rejects proposals.

use std::time::Duration;

use loggos_base::{Ballot, Instant, NodeId, Slot};
#[cfg(feature = "mutants")]
use loggos_mutants::Mutant;

use super::{config_of, effects_of};
use crate::testkit::Text;
use crate::{Core, Effect, Fitness, Input, Message, PersistId, Recovered, Write};

const PEER: NodeId = NodeId(2);

/// The leader of three members, with instant disk writes. Member 2 replies, and member 3 is down.
struct Led {
    core: Core<Text>,
    now: Instant,
    ballot: Ballot,
    sent: Vec<Slot>,
}

impl Led {
    fn new() -> Led {
        let core = Core::new(config_of(1), Recovered::default(), Instant(0), 1).unwrap();
        let mut led = Led { core, now: Instant(0), ballot: Ballot::NONE, sent: Vec::new() };
        led.step(Input::PeerConnected(PEER));
        led.now = led.core.next_deadline().unwrap();
        led.step(Input::Tick);
        led.ballot = Ballot { round: 1, node: NodeId(1) };
        let (ballot, chosen) = (led.ballot, Slot::NONE);
        let promised = Ballot::NONE;
        led.receive(Message::PreVoteReply { ballot, granted: true, promised, chosen });
        led.receive(Message::Promise { ballot, chosen, accepted: vec![], truncated: false });
        assert_eq!(led.core.leader(), Some(NodeId(1)));
        led
    }

    fn step(&mut self, input: Input<Text>) {
        let mut written: Vec<PersistId> = Vec::new();
        for effect in effects_of(&mut self.core, self.now, input) {
            match effect {
                Effect::Persist { id, write: Write::Entry { .. } | Write::Promise(_), .. } => {
                    written.push(id)
                }
                Effect::Send(out) if out.to == PEER => {
                    if let Message::Accept { slot, .. } = out.message {
                        self.sent.push(slot);
                    }
                }
                _ => {}
            }
        }
        written.into_iter().for_each(|id| self.step(Input::Persisted(id)));
    }

    fn receive(&mut self, message: Message<Text>) {
        self.step(Input::Message { from: PEER, message });
    }

    fn propose(&mut self) -> Slot {
        self.step(Input::Propose(Text::new("value")));
        self.core.proposed()
    }

    fn accepted(&mut self, slot: Slot) {
        self.receive(Message::Accepted { ballot: self.ballot, slot });
    }

    /// Advances the time, ticks the leader and delivers the peer's heartbeat reply.
    fn wait(&mut self, by: Duration) {
        self.now = self.now + by;
        self.step(Input::Tick);
        let (ballot, sequence, chosen) =
            (self.ballot, self.core.replica.heartbeat_sequence, Slot::NONE);
        let (granted, priority) = (false, 0);
        let fitness = Fitness::default();
        let reply =
            Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness };
        self.receive(reply);
    }
}

/// The peer drops slot 1, but keeps acknowledging later slots. The leader must still resend slot 1
/// after the resend timeout.
#[test]
fn resends_oldest_while_later_are_answered() {
    let mut led = Led::new();
    assert_eq!(led.propose(), Slot(1));
    let timeout = led.core.config().resend_timeout;
    let start = led.now;
    while led.sent.iter().filter(|slot| **slot == Slot(1)).count() < 2 {
        assert!(led.now.since(start) <= timeout * 2, "the oldest slot is not sent again");
        let slot = led.propose();
        led.accepted(slot);
        led.wait(Duration::from_millis(20));
    }
    led.accepted(Slot(1));
    assert_eq!(led.core.chosen(), led.core.proposed());
}

#[cfg(feature = "mutants")]
#[test]
fn resend_on_silence_only_is_caught() {
    let test = resends_oldest_while_later_are_answered;
    assert!(loggos_mutants::is_caught(Mutant::ResendOnSilenceOnly, test));
}

/// A rejected slot is resent after the peer's next heartbeat reply, and nothing else is sent until
/// the peer accepts it.
#[test]
fn rejected_accept_is_sent_again_at_next_heartbeat() {
    let mut led = Led::new();
    for _ in 0..3 {
        led.propose();
    }
    let ballot = led.ballot;
    for slot in 1..=3 {
        led.receive(Message::AcceptRejected { ballot, slot: Slot(slot) });
    }
    led.sent.clear();
    led.propose();
    assert_eq!(led.sent, [], "a peer without room is sent nothing");
    let interval = led.core.config().heartbeat_interval;
    led.wait(interval);
    assert_eq!(led.sent, [Slot(1)]);
    led.receive(Message::AcceptRejected { ballot, slot: Slot(1) });
    led.wait(interval);
    assert_eq!(led.sent, [Slot(1), Slot(1)]);
    led.accepted(Slot(1));
    assert_eq!(led.sent[2..], [Slot(2), Slot(3)], "one more than before");
    led.receive(Message::AcceptRejected { ballot, slot: Slot(3) });
    led.accepted(Slot(2));
    assert_eq!(led.sent[4..], [Slot(3), Slot(4)], "from the beginning");
    (3..=4).for_each(|slot| led.accepted(Slot(slot)));
    assert_eq!(led.core.chosen(), Slot(4));
}

/// A leader stops proposing after a membership change, because the new voters have not promised its
/// ballot.
#[test]
fn nothing_is_proposed_behind_a_configuration() {
    let mut led = Led::new();
    for (value, goes_on) in [("epoch-0", true), ("epoch-1", false)] {
        led.step(Input::Propose(Text::new(value)));
        assert_eq!(led.core.can_propose(), goes_on, "{value}");
    }
}

#[cfg(feature = "mutants")]
#[test]
fn proposal_behind_a_configuration_is_caught() {
    let test = nothing_is_proposed_behind_a_configuration;
    assert!(loggos_mutants::is_caught(Mutant::ProposesBehindConfiguration, test));
}
