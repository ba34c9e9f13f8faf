//! Promises and acceptances are kept.
//!
//! Property, read from what nodes send each other and from what they recover from their disks:
//! - on one connection, promised ballots never go down, and after a restart no promise is below one
//!   that was sent before;
//! - an Accepted below a promise that was sent names a slot that the promise reported (at that
//!   ballot or above) or counted as chosen;
//! - a candidate never uses a ballot again that it had used before a restart;
//! - one (ballot, slot) has one value;
//! - after a restart a node finds every promise and every acceptance that it had sent, or it starts
//!   without a vote. Then it promises nothing until it has recovered what it lost.

use std::collections::BTreeMap;

use loggos_base::{Ballot, Batch, BlockPool, Checksum, Instant, NodeId, Slot};
use loggos_io::ConnId;
use loggos_node::node::RecoveredState;
use loggos_node::wire::{FrameDecoder, FrameKind, decode_alive, decode_message};
use loggos_paxos::Message;
use loggos_protocol::decode_routed_hello;

use super::elections::Elections;
use super::epochs::Epochs;
use super::leases::Leases;
use super::quorums::Quorums;
use super::rounds::Rounds;
use super::transfers::Transfers;
use super::{SentMessages, Violation};
use crate::parts::coverage::{Branch, Check, Coverage};
use crate::parts::history::History;
use crate::parts::time::Time;

const NAME: &str = "promises";

/// What a node has sent. `chosen` and `reported` are those of its highest promise.
#[derive(Default)]
struct NodeRecord {
    promised: Ballot,
    chosen: Slot,
    reported: BTreeMap<Slot, Ballot>,
    /// The highest ballot of an Accepted, by slot.
    accepted: BTreeMap<Slot, Ballot>,
    /// The highest ballot of a promise or acceptance before the last restart.
    floor: Ballot,
    /// The node started without a vote, and has not regained it.
    voteless: bool,
    was_voteless: bool,
    /// The acceptances that the node sent and then lost from its disk.
    lost: BTreeMap<Slot, Ballot>,
    /// The highest ballot of an Accepted in any slot.
    accepted_at: Ballot,
    /// The highest ballot of a Prepare sent. The next field is its value at the last restart.
    prepared: Ballot,
    prepared_before: Ballot,
}

struct Stream {
    node: NodeId,
    decoder: FrameDecoder,
    promised: Ballot,
    /// The node relays a client's bytes, which may have been corrupted before they reached it.
    is_relayed: bool,
}

/// Reads everything that nodes send on the connections that they dialled.
pub(super) struct Promises {
    nodes: Vec<NodeRecord>,
    streams: BTreeMap<ConnId, Stream>,
    proposed: BTreeMap<(Slot, Ballot), Checksum>,
    epochs: Epochs,
    elections: Elections,
    transfers: Transfers,
    quorums: Quorums,
    leases: Leases,
    rounds: Rounds,
    pool: BlockPool,
}

impl Promises {
    pub(super) fn new(nodes: usize, founders: usize) -> Promises {
        Promises {
            nodes: (0..nodes).map(|_| NodeRecord::default()).collect(),
            streams: BTreeMap::new(),
            proposed: BTreeMap::new(),
            epochs: Epochs::new(founders),
            elections: Elections::default(),
            transfers: Transfers::new(nodes),
            quorums: Quorums::new(nodes),
            leases: Leases::new(nodes),
            rounds: Rounds::default(),
            pool: BlockPool::new(1 << 20),
        }
    }

    /// Checks the state that a node recovered from its disk at startup.
    ///
    /// # Errors
    /// When a promise or acceptance that the node had sent is missing.
    pub(super) fn recovered(
        &mut self,
        node: NodeId,
        found: &RecoveredState,
        chosen: &Chosen<'_>,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.streams.retain(|_, stream| stream.node != node);
        let record = &mut self.nodes[usize::from(node.0) - 1];
        let due = record.due();
        if found.promised < due {
            let text = format!("node {node} had sent ballot {due} and finds {}", found.promised);
            return Err(Violation::new(NAME, text));
        }
        coverage.add(Check::PromiseChecked, u64::from(due > Ballot::NONE));
        record.voteless = !found.votes;
        record.was_voteless |= record.voteless;
        if !record.was_voteless {
            self.epochs.recovered(node, found)?;
        }
        while record.voteless
            && let Some((slot, ballot)) = missing(&record.accepted, found, chosen)
        {
            record.accepted.remove(&slot);
            record.lost.insert(slot, ballot);
            coverage.hit(Branch::AcceptanceLost);
        }
        if let Some((slot, ballot)) = missing(&record.accepted, found, chosen) {
            let text = format!("node {node} had accepted slot {slot} at ballot {ballot}");
            return Err(Violation::new(NAME, format!("{text}, which it does not find")));
        }
        coverage.add(Check::AcceptanceChecked, record.accepted.len() as u64);
        record.floor = due;
        record.prepared_before = record.prepared;
        Ok(())
    }

    pub(super) fn chosen(&mut self, slot: Slot, coverage: &mut Coverage) -> Result<(), Violation> {
        let voters = self.epochs.newest();
        self.quorums.chosen(
            slot,
            voters,
            |ballot| self.elections.is_elected(ballot, voters),
            coverage,
        )
    }

    pub(super) fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    pub(super) fn epochs_mut(&mut self) -> &mut Epochs {
        &mut self.epochs
    }

    pub(super) fn note_renewal(&mut self, ballot: Ballot) {
        self.elections.note_renewal(ballot);
    }

    pub(super) fn leases(&self) -> &Leases {
        &self.leases
    }

    pub(super) fn check_promised(&self, node: NodeId, promised: Ballot) -> Result<(), Violation> {
        self.quorums.promised(node, promised)
    }

    pub(super) fn check_rounds(
        &self,
        history: &History,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.rounds.check(history, &self.epochs, coverage)
    }

    pub(super) fn leases_mut(&mut self) -> &mut Leases {
        &mut self.leases
    }

    /// Whether the node has started without a vote, and was not seen with one since.
    pub(super) fn is_voteless(&self, node: NodeId) -> bool {
        self.nodes[usize::from(node.0) - 1].voteless
    }

    pub(super) fn vote_regained(&mut self, node: NodeId) -> Option<BTreeMap<Slot, Ballot>> {
        let record = &mut self.nodes[usize::from(node.0) - 1];
        std::mem::take(&mut record.voteless).then(|| std::mem::take(&mut record.lost))
    }

    /// Whether a damaged disk still holds everything that the node has sent. After a truncation the
    /// node has no vote, and only the promise counts.
    pub(super) fn holds_sent(
        &self,
        node: NodeId,
        found: &RecoveredState,
        chosen: &Chosen<'_>,
    ) -> bool {
        let record = &self.nodes[usize::from(node.0) - 1];
        let accepted = || missing(&record.accepted, found, chosen).is_none();
        found.promised >= record.due() && (!found.votes || accepted())
    }

    /// A node sends these bytes at `at`, while its clock shows `now`, on a connection to `to` that
    /// it dialled.
    ///
    /// # Errors
    /// When a message breaks a promise.
    pub(super) fn sent(
        &mut self,
        node: NodeId,
        (at, now): (Time, Instant),
        (conn, to): (ConnId, NodeId),
        bytes: &[u8],
        coverage: &mut Coverage,
    ) -> Result<SentMessages, Violation> {
        let mut found = SentMessages::default();
        let fresh = || Stream {
            node,
            decoder: FrameDecoder::new(),
            promised: Ballot::default(),
            is_relayed: false,
        };
        let stream = self.streams.entry(conn).or_insert_with(fresh);
        let mut rest = bytes;
        loop {
            let record = &mut self.nodes[usize::from(node.0) - 1];
            let frame = match stream.decoder.next(&mut rest, &self.pool) {
                Ok(None) => return Ok(found),
                Ok(Some(frame)) => frame,
                Err(_) if stream.is_relayed => return Ok(found),
                Err(error) => {
                    let text = format!("node {node} sends what is no frame: {error}");
                    return Err(Violation::new(NAME, text));
                }
            };
            if frame.kind == FrameKind::Hello {
                stream.is_relayed =
                    decode_routed_hello(&frame).is_ok_and(|(.., routing)| routing.origin.is_some());
            }
            if self.epochs.all().len() > 1
                && let Ok(alive) = decode_alive(&frame)
            {
                self.epochs.note_held(node, alive.held);
            }
            if !frame.kind.is_peer() || frame.kind == FrameKind::Alive {
                continue;
            }
            let message = decode_message(frame, &self.pool).map_err(|error| {
                Violation::new(NAME, format!("node {node} sends a damaged message: {error}"))
            })?;
            coverage.hit(Check::MessageSeen);
            tracing::debug!(%node, ?conn, ?message, "sends");
            if let Some(branch) = branch_of(&message) {
                coverage.hit(branch);
            }
            self.elections.sent((node, to), &message, &self.epochs, coverage)?;
            self.quorums.sent(node, &message);
            self.rounds.sent(node, &message, at);
            self.leases.sent(node, &message, now, coverage)?;
            record.sent(node, &message, &mut stream.promised)?;
            if let Message::Accepted { ballot, .. } = message
                && ballot > record.accepted_at
            {
                record.accepted_at = ballot;
                found.first_acceptance = Some(ballot);
            }
            self.transfers.sent(node, to, &message);
            if let Message::TimeoutNow { release, chosen, .. } = &message {
                found.timeout_now = true;
                // The leader cannot know that its successor has just restarted on a damaged disk.
                let successor = &self.nodes[usize::from(to.0) - 1];
                let mut accepted = successor.lost.clone();
                accepted.extend(&successor.accepted);
                self.transfers.timeout_now_sent(
                    (release.ballot, *chosen),
                    to,
                    &accepted,
                    coverage,
                )?;
            }
            if let Message::Accept { ballot, slot, value, .. } = message {
                check_one_value(&mut self.proposed, ballot, slot, &value, coverage)?;
            }
        }
    }
}

/// The coverage branch that a message proves was taken.
fn branch_of(message: &Message<Batch>) -> Option<Branch> {
    match message {
        Message::PreVoteReply { granted: false, .. } => Some(Branch::PreVoteRefused),
        Message::Nack { .. } => Some(Branch::StaleBallotRefused),
        Message::FetchAccepted { .. } => Some(Branch::AcceptedFetched),
        Message::Fetch { .. } => Some(Branch::CaughtUp),
        Message::Promise { accepted, .. } if !accepted.is_empty() => Some(Branch::PromiseReports),
        _ => None,
    }
}

fn check_one_value(
    proposed: &mut BTreeMap<(Slot, Ballot), Checksum>,
    ballot: Ballot,
    slot: Slot,
    value: &Batch,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let checksum = value.checksum();
    if !proposed.contains_key(&(slot, ballot)) {
        let mut earlier = proposed.range((slot, Ballot::NONE)..(slot, ballot));
        let again = earlier.any(|(_, earlier)| *earlier == checksum);
        coverage.add(Branch::ValueProposedAgain, u64::from(again));
    }
    let first = *proposed.entry((slot, ballot)).or_insert(checksum);
    if first == checksum {
        return Ok(());
    }
    let text = format!("ballot {ballot} proposes {first} and {checksum} for slot {slot}");
    Err(Violation::new(NAME, text))
}

/// The checksum of the value that was chosen for a slot, if any was.
pub(super) type Chosen<'a> = dyn Fn(Slot) -> Option<Checksum> + 'a;

/// The first of these slots that was not found at its ballot or above, nor as chosen. A replica
/// that knew a slot to be chosen may have accepted it again without writing it again: then its
/// value is found, at the ballot that it was written at.
fn missing(
    due: &BTreeMap<Slot, Ballot>,
    found: &RecoveredState,
    chosen: &Chosen<'_>,
) -> Option<(Slot, Ballot)> {
    let held: BTreeMap<Slot, (Ballot, Checksum)> =
        found.accepted.iter().map(|(slot, at, checksum)| (*slot, (*at, *checksum))).collect();
    let is_held = |slot: &Slot, ballot: &Ballot| {
        held.get(slot)
            .is_some_and(|(at, checksum)| at >= ballot || chosen(*slot) == Some(*checksum))
    };
    due.range(found.chosen.next()..)
        .find(|(slot, ballot)| !is_held(slot, ballot))
        .map(|(slot, ballot)| (*slot, *ballot))
}

impl NodeRecord {
    /// The highest ballot that the disk must hold.
    fn due(&self) -> Ballot {
        let accepted = self.accepted.values().copied().max().unwrap_or_default();
        self.promised.max(accepted).max(self.floor).max(self.prepared)
    }

    fn sent(
        &mut self,
        node: NodeId,
        message: &Message<Batch>,
        on_stream: &mut Ballot,
    ) -> Result<(), Violation> {
        let bad = |text: String| Err(Violation::new(NAME, format!("node {node}: {text}")));
        match message {
            Message::Promise { ballot, chosen, accepted, truncated: _ } => {
                if self.voteless {
                    return bad(format!("promises {ballot} without a vote"));
                }
                if ballot < on_stream || *ballot < self.floor {
                    let text = format!("promises {ballot} after {}", self.floor.max(*on_stream));
                    return bad(text);
                }
                *on_stream = *ballot;
                if *ballot > self.promised {
                    self.promised = *ballot;
                    self.chosen = *chosen;
                    self.reported = accepted.iter().map(|slot| (slot.slot, slot.ballot)).collect();
                }
                Ok(())
            }
            Message::Accepted { ballot, slot } => {
                let reported = self.reported.get(slot);
                let covered =
                    *slot <= self.chosen || reported.is_some_and(|reported| reported >= ballot);
                if *ballot < self.promised && !covered {
                    let promised = self.promised;
                    let text = format!("accepts slot {slot} at {ballot} after promising");
                    return bad(format!("{text} {promised} with {reported:?} reported for it"));
                }
                let highest = self.accepted.entry(*slot).or_default();
                *highest = (*highest).max(*ballot);
                Ok(())
            }
            Message::Prepare { ballot, .. } => {
                if *ballot <= self.prepared_before {
                    let before = self.prepared_before;
                    return bad(format!("prepares {ballot}, before its restart {before}"));
                }
                self.prepared = self.prepared.max(*ballot);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
