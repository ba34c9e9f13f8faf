//! How long the controller has been waiting for nodes, replicas and moves.
//!
//! Only time during which the controller was working counts. A new controller, or one that was
//! paused or cut off, therefore never concludes at once that others are gone.

use std::collections::BTreeMap;
use std::time::Duration;

use loggos_client::{GroupId, NodeId};
use tokio::time::Instant;

/// The most time that one round counts for.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// The bounds of the time after which a stuck move is cancelled.
const STUCK_MIN: Duration = Duration::from_secs(15);
const STUCK_MAX: Duration = Duration::from_mins(1);
/// How long other nodes are preferred to one at which a move has failed.
const AVOID_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    Node(NodeId),
    Replica(GroupId, NodeId),
    Disk(GroupId, NodeId),
    Move(GroupId, NodeId),
    Activation(GroupId),
}

pub(super) struct Timers {
    last_round: Instant,
    /// The time for which the controller has worked.
    clock: Duration,
    /// When each wait began, and when it was last confirmed. A wait ends if a round omits it.
    waits: BTreeMap<Awaited, (Duration, Duration)>,
    avoided_until: BTreeMap<NodeId, Duration>,
}

impl Timers {
    pub(super) fn new() -> Timers {
        let (clock, waits, avoided_until) = Default::default();
        Timers { last_round: Instant::now(), clock, waits, avoided_until }
    }

    pub(super) fn begin_round(&mut self, now: Instant) {
        self.waits.retain(|_, (_, confirmed)| *confirmed == self.clock);
        self.clock += (now - std::mem::replace(&mut self.last_round, now)).min(ROUND_MAX);
        self.avoided_until.retain(|_, until| *until > self.clock);
    }

    fn wait(&mut self, awaited: Awaited) -> Duration {
        self.waits.entry(awaited).or_insert((self.clock, self.clock)).1 = self.clock;
        self.waited(awaited)
    }

    fn waited(&self, awaited: Awaited) -> Duration {
        self.waits.get(&awaited).map_or(Duration::ZERO, |(began, _)| self.clock - *began)
    }

    /// Notes whether the node was heard in this round, and returns how long it has been silent.
    pub(super) fn node_silence(&mut self, node: NodeId, is_heard: bool) -> Duration {
        if is_heard {
            self.waits.remove(&Awaited::Node(node));
            return Duration::ZERO;
        }
        self.wait(Awaited::Node(node))
    }

    pub(super) fn silence_of(&self, node: NodeId) -> Duration {
        self.waited(Awaited::Node(node))
    }

    pub(super) fn await_replica(&mut self, group: GroupId, id: NodeId) {
        self.wait(Awaited::Replica(group, id));
    }

    pub(super) fn replica_silence(&self, group: GroupId, id: NodeId) -> Duration {
        self.waited(Awaited::Replica(group, id))
    }

    pub(super) fn await_disk(&mut self, group: GroupId, id: NodeId) {
        self.wait(Awaited::Disk(group, id));
    }

    pub(super) fn disk_silence(&self, group: GroupId, id: NodeId) -> Duration {
        self.waited(Awaited::Disk(group, id))
    }

    /// Notes that a move is stuck, and returns whether to keep waiting for it.
    pub(super) fn await_move(&mut self, group: GroupId, id: NodeId, limit: Duration) -> bool {
        let limit = limit.clamp(STUCK_MIN, STUCK_MAX);
        self.wait(Awaited::Move(group, id)) < limit
    }

    /// Notes that a new group is not active yet, and returns whether that is still normal.
    pub(super) fn await_activation(&mut self, group: GroupId) -> bool {
        self.wait(Awaited::Activation(group)) < STUCK_MIN
    }

    pub(super) fn avoid(&mut self, node: NodeId) {
        self.avoided_until.insert(node, self.clock + AVOID_FOR);
    }

    pub(super) fn avoids(&self, node: NodeId) -> bool {
        self.avoided_until.contains_key(&node)
    }
}
