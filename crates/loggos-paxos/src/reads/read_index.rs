//! Linearizable reads by a quorum round, on the leader and, through it, on any replica.
//!
//! `Core` calls it. A read that arrives ([`crate::Input::Read`]) waits for the next round: a
//! heartbeat to all, sent after it arrived and shared by every read that waits. When an accept
//! quorum has answered a heartbeat of this sequence or a later one at this ballot, nobody can have
//! led at a higher ballot before the round began, so the watermark of that moment covers every
//! append acknowledged before the read. A follower asks the leader for that slot and waits until it
//! has caught up to it.
//!
//! Guarantee: each read gets one [`Effect::ReadReady`] or one [`Effect::ReadFailed`], never before
//! this replica knows every slot up to the read's index. Answers are matched by ballot, sequence
//! and sender, and a sender counts once. A leader that has just won answers nothing before it knows
//! everything that earlier leaders can have chosen.
//!
//! Source: Ongaro's thesis (2014), section 6.4.

use std::collections::VecDeque;

use loggos_base::{Instant, NodeId, Slot};

use crate::interface::config::Config;
use crate::interface::counters::CoreCounters;
use crate::interface::effect::{Effect, Effects, Outgoing, ReadId};
use crate::interface::message::Message;
use crate::members::group_view::GroupView;

/// The maximum number of rounds (on a leader) or read index requests (on a follower) in flight.
/// Later reads wait and share the next one.
const READ_ROUNDS_MAX: usize = 2;

/// A read fails after waiting for this many election timeouts.
const READ_TIMEOUTS: u32 = 5;

/// The origin of a group of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    /// This replica's own reads, from the first to the last id.
    Own { first: ReadId, last: ReadId },
    /// A follower's read index request.
    Peer { peer: NodeId, id: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadStage {
    /// The reads wait for the next round of heartbeats, or the next request to the leader.
    New,
    /// On a leader: a heartbeat of this sequence, or a later one, must be answered by a quorum.
    Round { sequence: u64, index: Slot },
    /// On a follower: the leader has been asked.
    Asked { id: u64, at: Instant },
    /// The read index is known. Local reads wait for the chosen watermark to reach it.
    Known(Slot),
}

/// Reads that share one read index, and are confirmed together.
#[derive(Clone, Copy, Debug)]
struct ReadGroup {
    reader: Reader,
    /// Whether the leader may rely on its lease instead of a round of heartbeats.
    by_lease: bool,
    stage: ReadStage,
    since: Instant,
}

impl ReadGroup {
    fn is_new(&self, by_lease: bool) -> bool {
        self.stage == ReadStage::New && self.by_lease == by_lease
    }
}

/// The reads that wait, oldest first.
#[derive(Clone, Debug)]
pub(crate) struct ReadIndex {
    groups: VecDeque<ReadGroup>,
    /// The id of this replica's last read index request. It starts at a random number, so that
    /// replies to a previous process do not match.
    last_id: u64,
}

impl ReadIndex {
    pub(crate) fn new(random: u64) -> ReadIndex {
        ReadIndex { groups: VecDeque::new(), last_id: random >> 1 }
    }

    /// Whether the queue has room for another local read.
    pub(crate) fn has_room(&self, by_lease: bool, view: &GroupView) -> bool {
        let joins = |group: &ReadGroup| {
            group.is_new(by_lease) && matches!(group.reader, Reader::Own { .. })
        };
        self.groups.len() < view.config().waiting_reads_max || self.groups.back().is_some_and(joins)
    }

    /// Queues a local read. Returns false if too many reads are waiting.
    pub(crate) fn add_own(&mut self, id: ReadId, by_lease: bool, view: &GroupView) -> bool {
        if let Some(group) = self.groups.back_mut().filter(|group| group.is_new(by_lease))
            && let Reader::Own { last, .. } = &mut group.reader
            && last.0 + 1 == id.0
        {
            *last = id;
            return true;
        }
        self.add(Reader::Own { first: id, last: id }, by_lease, view)
    }

    /// Queues a follower's read index request. If the queue is full, the request is dropped and the
    /// follower retries.
    pub(crate) fn add_peer_request(
        &mut self,
        peer: NodeId,
        id: u64,
        by_lease: bool,
        view: &GroupView,
    ) {
        let reader = Reader::Peer { peer, id };
        if !self.groups.iter().any(|group| group.reader == reader) {
            self.add(reader, by_lease, view);
        }
    }

    fn add(&mut self, reader: Reader, by_lease: bool, view: &GroupView) -> bool {
        let has_room = self.groups.len() < view.config().waiting_reads_max;
        if has_room {
            let (stage, since) = (ReadStage::New, view.now());
            self.groups.push_back(ReadGroup { reader, by_lease, stage, since });
        }
        has_room
    }

    // ---- on a leader ----

    /// Whether there are new reads, and the limit allows another round of heartbeats for them.
    pub(crate) fn wants_round(&self) -> bool {
        let rounds = self.groups.iter().filter_map(|group| match group.stage {
            ReadStage::Round { sequence, .. } => Some(sequence),
            _ => None,
        });
        let has_new = self.groups.iter().any(|group| group.stage == ReadStage::New);
        has_new && count_runs(rounds) < READ_ROUNDS_MAX
    }

    /// Assigns all new reads to the heartbeat just sent with this sequence. Their read index will
    /// be `index`.
    pub(crate) fn start_round(&mut self, sequence: u64, index: Slot) {
        for group in self.groups.iter_mut().filter(|group| group.stage == ReadStage::New) {
            group.stage = ReadStage::Round { sequence, index };
        }
    }

    /// Ends the rounds that a quorum has answered: `answered` has the last heartbeat that each
    /// member has answered, by index.
    pub(crate) fn confirm(&mut self, answered: &[u64], view: &GroupView) {
        for group in &mut self.groups {
            let ReadStage::Round { sequence, index } = group.stage else { continue };
            if view.has_accept_quorum(|peer| answered[peer] >= sequence) {
                group.stage = ReadStage::Known(index);
            }
        }
    }

    // ---- on a follower ----

    /// Requests a read index from the leader for the new reads.
    pub(crate) fn ask_leader<V>(&mut self, leader: usize, view: &GroupView, fx: &mut Effects<V>) {
        for by_lease in [true, false] {
            let asked = self.groups.iter().filter_map(|group| match group.stage {
                ReadStage::Asked { id, .. } if group.by_lease == by_lease => Some(id),
                _ => None,
            });
            let has_new = self.groups.iter().any(|group| group.is_new(by_lease));
            if !has_new || count_runs(asked) >= READ_ROUNDS_MAX {
                continue;
            }
            self.last_id += 1;
            let (id, at) = (self.last_id, view.now());
            for group in self.groups.iter_mut().filter(|group| group.is_new(by_lease)) {
                group.stage = ReadStage::Asked { id, at };
            }
            view.send(leader, Message::ReadIndex { id, lease: by_lease }, fx);
        }
    }

    /// Records the leader's reply to the read index request `id`.
    pub(crate) fn note_index(&mut self, id: u64, index: Slot) {
        for group in &mut self.groups {
            if matches!(group.stage, ReadStage::Asked { id: asked, .. } if asked == id) {
                group.stage = ReadStage::Known(index);
            }
        }
    }

    // ---- on both ----

    /// Replies to the followers' confirmed requests, and releases local reads whose index is at
    /// most `chosen`.
    pub(crate) fn release<V>(&mut self, chosen: Slot, fx: &mut Effects<V>) {
        self.groups.retain(|group| match (group.stage, group.reader) {
            (ReadStage::Known(index), Reader::Peer { peer, id }) => {
                let message = Message::ReadIndexReply { id, index };
                fx.push(Effect::Send(Outgoing { to: peer, message }));
                false
            }
            (ReadStage::Known(index), Reader::Own { first, last }) if index <= chosen => {
                fx.push(Effect::ReadReady { first, last });
                false
            }
            _ => true,
        });
    }

    /// Restarts the unconfirmed reads after a change of role or leader.
    pub(crate) fn restart(&mut self, counters: &mut CoreCounters) {
        self.groups.retain_mut(|group| match (group.stage, group.reader) {
            // Drop a follower's request. The follower will retry with the new leader.
            (ReadStage::New | ReadStage::Round { .. }, Reader::Peer { .. }) => false,
            (ReadStage::Round { .. } | ReadStage::Asked { .. }, Reader::Own { .. }) => {
                group.stage = ReadStage::New;
                counters.reads_restarted += 1;
                true
            }
            _ => true,
        });
    }

    /// Fails the reads that have timed out, and marks unanswered requests for resending.
    pub(crate) fn tick<V>(
        &mut self,
        view: &GroupView,
        counters: &mut CoreCounters,
        fx: &mut Effects<V>,
    ) {
        let (now, config) = (view.now(), view.config());
        self.groups.retain_mut(|group| {
            if let ReadStage::Asked { at, .. } = group.stage
                && now.since(at) >= config.resend_timeout
            {
                group.stage = ReadStage::New;
            }
            let is_over = now.since(group.since) >= config.election_timeout * READ_TIMEOUTS;
            if is_over && let Reader::Own { first, last } = group.reader {
                counters.reads_expired += 1;
                fx.push(Effect::ReadFailed { first, last });
            }
            !is_over
        });
    }

    /// The next time at which a waiting read must be retried or failed.
    pub(crate) fn deadline(&self, config: &Config) -> Option<Instant> {
        let timeout = config.election_timeout * READ_TIMEOUTS;
        let oldest = self.groups.front().map(|group| group.since + timeout);
        let asked = self.groups.iter().filter_map(|group| match group.stage {
            ReadStage::Asked { at, .. } => Some(at + config.resend_timeout),
            _ => None,
        });
        asked.chain(oldest).min()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}

/// Counts the runs of consecutive equal numbers.
fn count_runs(numbers: impl Iterator<Item = u64>) -> usize {
    let mut last = None;
    numbers.filter(|number| last.replace(*number) != Some(*number)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> GroupView {
        let members = [1, 2, 3].map(NodeId);
        GroupView::new(Config::new(members[0], members.to_vec()), Instant(1))
    }

    fn released(reads: &mut ReadIndex, chosen: u64) -> Vec<Effect<()>> {
        let mut fx = Vec::new();
        reads.release(Slot(chosen), &mut fx);
        fx
    }

    #[test]
    fn confirmed_read_outlives_a_change_of_leader() {
        let mut reads = ReadIndex::new(0);
        assert!(reads.add_own(ReadId(1), false, &view()));
        reads.groups[0].stage = ReadStage::Known(Slot(5));
        reads.restart(&mut CoreCounters::default());
        assert!(matches!(released(&mut reads, 5)[..], [Effect::ReadReady { .. }]));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn dropped_read_is_caught() {
        use loggos_mutants::{Mutant, is_caught};
        assert!(is_caught(
            Mutant::ConfirmedReadDropped,
            confirmed_read_outlives_a_change_of_leader
        ));
    }

    #[test]
    fn round_answers_reads_that_came_before_it() {
        let (mut reads, view) = (ReadIndex::new(0), view());
        assert!(!reads.wants_round());
        assert!((1..=3).all(|id| reads.add_own(ReadId(id), false, &view)));
        assert!(reads.wants_round());
        reads.start_round(7, Slot(5));
        assert!(!reads.wants_round());
        reads.add_own(ReadId(4), false, &view);
        reads.confirm(&[0, 6, 0], &view);
        assert_eq!(released(&mut reads, 9), [], "an earlier heartbeat says nothing");
        reads.confirm(&[0, 7, 0], &view);
        assert_eq!(released(&mut reads, 4), [], "the replica lacks slot 5");
        let ready = Effect::ReadReady { first: ReadId(1), last: ReadId(3) };
        assert_eq!(released(&mut reads, 5), [ready]);
        assert!(reads.wants_round(), "the fourth came after the round had begun");
    }

    #[test]
    fn rounds_in_flight_are_bounded() {
        let (mut reads, view) = (ReadIndex::new(0), view());
        for sequence in 1..=2 {
            reads.add_own(ReadId(sequence), false, &view);
            assert!(reads.wants_round());
            reads.start_round(sequence, Slot::NONE);
        }
        reads.add_own(ReadId(3), false, &view);
        assert!(!reads.wants_round());
    }
}
