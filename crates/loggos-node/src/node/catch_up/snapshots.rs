//! Snapshot transfer, for a replica that needs chosen slots which its peers have already removed.
//!
//! Owned by the node. The core says which peer to ask ([`loggos_paxos::Core::snapshot_source`]).
//! Any peer can answer, not only the leader. A snapshot has three parts:
//!
//! 1. The state after the last slot that the sender has applied, as in a checkpoint. The receiver
//!    asks for one chunk after the other, with a pause between them, so that commits keep their
//!    latency. Each frame has a checksum, and so has the state.
//! 2. The positions of the retained records in the newest slots that the state covers
//!    ([`super::complete_state`]). When all of that has arrived and is valid, it is written to both
//!    checkpoints with the state ([`loggos_log::Log::write_snapshot`]); only then does the node
//!    resume from it. Until that point, even across a crash, the node keeps its old state.
//! 3. Those records: see [`super::backfill`]. The node participates fully meanwhile, but cannot
//!    serve them.
//!
//! A lost chunk is requested again from the same peer or another. A sender that lacks the state for
//! that slot starts over with a different snapshot. A state that is not newer than what the node
//! has applied meanwhile is dropped.
//!
//! No part touches a promise, or a value accepted above the snapshot's slot.

use std::time::Duration;

use loggos_base::{Batch, Founding, Instant, NodeId, Slot, SlotLayout};
use loggos_log::{AppendId, CHECKPOINT_STATE_BYTES_MAX, Log};
use loggos_paxos::{AcceptedSlot, Message, SnapshotMessage};
use loggos_state::StateMachine;
use tracing::{info, warn};

use super::backfill::Backfill;
use super::complete_state::CompleteState;
use super::gaps::Gaps;
use crate::node::apply::applier::Applier;
use crate::node::limits::SnapshotCounters;
use crate::node::peers::links::Peers;

/// The pause between two chunks: about 64 MB/s at most.
const CHUNK_PAUSE: Duration = Duration::from_millis(1);
/// An outgoing snapshot is dropped once no peer has requested a chunk for this long.
const STATE_KEPT: Duration = Duration::from_secs(10);

/// The state being sent, shared by all peers that request a snapshot.
#[derive(Debug)]
struct SentState {
    slot: Slot,
    /// The first slot that holds a record which is still retained in this state.
    first_needed: Slot,
    /// The encoded state. `None` until the encoding is complete.
    bytes: Option<Vec<u8>>,
    until: Instant,
}

/// The state that is being received.
#[derive(Debug)]
struct ReceivedState {
    slot: Slot,
    /// The size of the complete state.
    size: u64,
    bytes: Vec<u8>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The next chunk is requested at `ask_at`. If `is_asked`, that request is a retry.
    Receiving { state: Option<ReceivedState>, ask_at: Instant, is_asked: bool },
    /// The whole state has arrived, and waits to be written to disk.
    Received { state: Box<CompleteState>, bytes: Vec<u8> },
    /// The state is being written to both of the log's checkpoint files.
    Writing(Box<CompleteState>),
}

/// The local state that a snapshot transfer depends on.
#[derive(Clone, Copy)]
pub(crate) struct OwnState<'a> {
    pub applier: &'a Applier,
    /// The slots that are accepted but not applied. Empty unless [`Snapshots::has_state`].
    pub accepted: &'a [AcceptedSlot],
    /// The other survivors, until this node has applied the end of a `loggos recover`.
    pub survivors: Option<&'a [NodeId]>,
    pub is_founded: bool,
    /// The first slot to fetch from peers if it is missing locally.
    pub fetch_from: Slot,
    /// The largest layout table with which a checkpoint still fits on the disk, if known.
    pub table_bytes_max: Option<usize>,
}

/// A node's outgoing and incoming snapshot transfers.
#[derive(Debug)]
pub(crate) struct Snapshots {
    chunk_bytes: usize,
    answer_timeout: Duration,
    sent: Option<SentState>,
    /// The pending chunk requests: peer, snapshot slot and byte offset.
    requests: Vec<(NodeId, Slot, u64)>,
    stage: Stage,
    /// Whether some peer can be asked for the next chunk.
    has_source: bool,
    backfill: Backfill,
    counters: SnapshotCounters,
}

impl Snapshots {
    /// A chunk is requested again after `answer_timeout`. `gaps` lists the records that the log
    /// lacks, if they were computed at startup.
    pub(crate) fn new(
        chunk_bytes: usize,
        answer_timeout: Duration,
        gaps: Option<Gaps>,
    ) -> Snapshots {
        Snapshots {
            chunk_bytes,
            answer_timeout,
            sent: None,
            requests: Vec::new(),
            stage: Stage::Idle,
            has_source: false,
            backfill: Backfill::new(answer_timeout, gaps),
            counters: SnapshotCounters::default(),
        }
    }

    pub(crate) fn counters(&self) -> SnapshotCounters {
        SnapshotCounters { backfilled: self.backfill.fetched(), ..self.counters }
    }

    /// The slot, received bytes and total bytes of the incoming snapshot.
    pub(crate) fn progress(&self) -> Option<(Slot, u64, u64)> {
        match &self.stage {
            Stage::Idle | Stage::Receiving { state: None, .. } => None,
            Stage::Receiving { state: Some(state), .. } => {
                Some((state.slot, state.bytes.len() as u64, state.size))
            }
            Stage::Received { state, bytes } => {
                Some((state.slot, bytes.len() as u64, bytes.len() as u64))
            }
            Stage::Writing(state) => Some((state.slot, 1, 1)),
        }
    }

    // ---- sending ----------------------------------------------------------------------------

    /// The first slot that must stay in the log. This is `needed`, or lower while a snapshot is
    /// being sent: the receiver must fetch the slots after the snapshot, and would need another
    /// snapshot if they were gone. It is also lower for the older copies of missing records.
    pub(crate) fn keep_from(&self, needed: Slot) -> Slot {
        let needed = self.backfill.older_copies_from().map_or(needed, |first| first.min(needed));
        self.sent.as_ref().map_or(needed, |sent| needed.min(sent.slot.next()))
    }

    /// Whether [`Snapshots::answer`] has something to do.
    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// Sends the chunks that were asked for. If the state is not encoded yet, encodes a slice of
    /// it, and the requests wait for the next turn.
    pub(crate) fn answer(
        &mut self,
        now: Instant,
        applier: &mut Applier,
        founding: Option<&Founding>,
        log: &Log,
        peers: &mut Peers,
    ) {
        // Once encoding has begun, the state is sent even if the log has changed since.
        let mut is_fresh = self.sent.as_ref().is_some_and(|sent| sent.bytes.is_none());
        for (to, slot, offset) in std::mem::take(&mut self.requests) {
            let first_needed = applier.machine().first_needed_slot();
            let has_wanted = self.sent.as_ref().is_some_and(|sent| match slot {
                // A new transfer can reuse the encoded state only if the log still holds every
                // slot after it. The log must also hold the records that the state retains,
                // because the receiver may ask for them. That second condition is waived if
                // `first_needed` has not changed, since a newer state would be no better.
                Slot::NONE => {
                    sent.slot >= log.trimmed()
                        && (sent.first_needed > log.trimmed() || sent.first_needed == first_needed)
                }
                wanted => sent.slot == wanted,
            });
            if !has_wanted && !is_fresh {
                let slot = applier.machine().applied();
                info!(peer = %to, %slot, "sending a snapshot");
                applier.begin_snapshot();
                self.sent = Some(SentState { slot, first_needed, bytes: None, until: now });
                is_fresh = true;
            }
            let sent = self.sent.as_mut().expect("it was just made");
            // Repeated requests to start over do not extend an old state's lifetime, because the
            // peer may need a newer state.
            if is_fresh || slot != Slot::NONE {
                sent.until = now + STATE_KEPT;
            }
            if sent.bytes.is_none() {
                sent.bytes = applier.encode_snapshot_slice(self.chunk_bytes);
            }
            let Some(bytes) = &sent.bytes else {
                self.requests.push((to, Slot::NONE, 0));
                continue;
            };
            let size = bytes.len() as u64;
            let offset = if has_wanted && offset < size { offset } else { 0 };
            let chunk = &bytes[offset as usize..];
            let chunk = &chunk[..chunk.len().min(self.chunk_bytes)];
            self.counters.sent += u64::from(offset + chunk.len() as u64 == size);
            if let Some(founding) = founding.filter(|_| offset == 0) {
                // Send the cluster's founding record too, because the receiver may have missed it.
                let founding = Batch::copy_of(peers.pool(), &founding.encode());
                peers.push(to, &Message::Snapshot(SnapshotMessage::Founding(founding)));
            }
            let (slot, bytes) = (sent.slot, Batch::copy_of(peers.pool(), chunk));
            let chunk = SnapshotMessage::Chunk { slot, size, offset, bytes };
            peers.push(to, &Message::Snapshot(chunk));
        }
    }

    // ---- receiving --------------------------------------------------------------------------

    /// Handles a peer's chunk request or snapshot data.
    pub(crate) fn on_message(
        &mut self,
        now: Instant,
        from: NodeId,
        message: SnapshotMessage<Batch>,
        machine: &StateMachine,
        log: &mut Log,
    ) {
        let applied = machine.applied();
        match message {
            SnapshotMessage::Fetch { slot, offset } => {
                self.requests.retain(|(node, ..)| *node != from);
                self.requests.push((from, slot, offset));
            }
            SnapshotMessage::Chunk { slot, size, offset, bytes } if slot > applied => {
                self.on_chunk(now, (slot, size), (offset, bytes.value()), applied);
            }
            SnapshotMessage::Chunk { .. } => self.counters.outdated += 1,
            SnapshotMessage::Layouts { first, last, layouts } => {
                if let Stage::Received { state, .. } = &mut self.stage {
                    state.on_layouts((now, self.answer_timeout), (first, last), layouts.value());
                }
            }
            SnapshotMessage::Layout { slot, layout } => self.backfill.on_layout(slot, &layout),
            SnapshotMessage::Slot { slot, ballot, value } => {
                if let Stage::Received { state, .. } = &mut self.stage
                    && let Some(layout) = self.backfill.layout_of(slot)
                {
                    state.on_slot((now, self.answer_timeout), slot, (value.checksum(), layout));
                }
                self.backfill.on_slot(now, (slot, ballot), &value, machine, log);
            }
            _ => {}
        }
    }

    /// Handles a peer's reply that it does not have the requested slots.
    pub(crate) fn on_refused(&mut self, now: Instant, from: NodeId) {
        self.backfill.on_refused(now, from);
        if let Stage::Received { state, .. } = &mut self.stage {
            state.on_refused((now, self.answer_timeout), from);
        }
    }

    fn on_chunk(
        &mut self,
        now: Instant,
        (slot, size): (Slot, u64),
        (offset, chunk): (u64, &[u8]),
        applied: Slot,
    ) {
        let Stage::Receiving { state, ask_at, is_asked } = &mut self.stage else { return };
        let is_same = state.as_ref().is_some_and(|state| (state.slot, state.size) == (slot, size));
        if !is_same {
            if offset != 0 || size > CHECKPOINT_STATE_BYTES_MAX as u64 {
                return;
            }
            self.counters.given_up += u64::from(state.is_some());
            *state = Some(ReceivedState { slot, size, bytes: Vec::new() });
        }
        let received = state.as_mut().expect("set above");
        let end = offset + chunk.len() as u64;
        if offset != received.bytes.len() as u64 || chunk.is_empty() || end > size {
            return;
        }
        received.bytes.extend_from_slice(chunk);
        (*ask_at, *is_asked) = (now + CHUNK_PAUSE, false);
        if end < size {
            return;
        }
        let bytes = std::mem::take(&mut received.bytes);
        self.stage = match Applier::decode(slot, &bytes) {
            Ok(machine) => {
                let state = CompleteState::new(now, slot, machine, applied);
                Stage::Received { state: Box::new(state), bytes }
            }
            Err(error) => {
                warn!(%slot, %error, "received an unusable snapshot; requesting it again");
                self.counters.given_up += 1;
                let ask_at = now + self.answer_timeout;
                Stage::Receiving { state: None, ask_at, is_asked: false }
            }
        };
    }

    /// Sends the next request when due, to `source` if the node needs a snapshot. Starts writing a
    /// complete state once the node knows the cluster's founding.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        source: Option<NodeId>,
        own: OwnState<'_>,
        log: &mut Log,
        peers: &mut Peers,
    ) {
        let applied = own.applier.machine().applied();
        self.backfill.advance(now, own.fetch_from, log, peers);
        self.has_source = source.is_some();
        if self.sent.as_ref().is_some_and(|sent| sent.until <= now) {
            self.sent = None;
        }
        match (&mut self.stage, source) {
            (Stage::Idle, Some(_)) => {
                self.stage = Stage::Receiving { state: None, ask_at: now, is_asked: false };
            }
            (Stage::Receiving { state, .. }, None) => {
                // There is no peer to ask. Stop, unless the partial state is still newer than the
                // applied one.
                if state.as_ref().is_none_or(|state| state.slot <= applied) {
                    self.counters.outdated += u64::from(state.is_some());
                    self.stage = Stage::Idle;
                }
                return;
            }
            (Stage::Received { .. }, _) => {}
            (Stage::Receiving { .. }, Some(_)) => {}
            (Stage::Idle, None) | (Stage::Writing(_), _) => return,
        }
        if let Stage::Receiving { state, ask_at, is_asked } = &mut self.stage
            && let Some(source) = source
            && *ask_at <= now
        {
            let received = state.as_ref().map(|state| (state.slot, state.bytes.len() as u64));
            let (slot, offset) = received.unwrap_or_default();
            self.counters.resumed += u64::from(*is_asked && offset > 0);
            (*ask_at, *is_asked) = (now + self.answer_timeout, true);
            peers.push(source, &Message::Snapshot(SnapshotMessage::Fetch { slot, offset }));
        }
        let Stage::Received { state, .. } = &mut self.stage else { return };
        if let Some(survivors) = own.survivors {
            state.skip_if_refused_by(now, survivors);
        }
        if state.slot <= applied || state.is_unanswered() {
            self.counters.outdated += u64::from(state.slot <= applied);
            self.counters.given_up += u64::from(state.slot > applied);
            self.stage = Stage::Idle;
        } else if state.prepare(now, source, own.accepted, self.answer_timeout, peers)
            && own.is_founded
        {
            if log.is_writing_checkpoint() {
                return log.make_way_for_snapshot();
            }
            state.layouts.merge(own.applier.layouts());
            if state.layouts.shrink_to(own.table_bytes_max.unwrap_or(usize::MAX)) {
                tracing::warn!("the disk has room for only a part of the snapshot's layout table");
            }
            self.write(log);
        }
    }

    fn write(&mut self, log: &mut Log) {
        self.stage = match std::mem::take(&mut self.stage) {
            Stage::Received { state, bytes } => {
                let bytes = state.layouts.encode_before(bytes);
                if log.write_snapshot(state.slot, bytes, &state.confirmed) {
                    Stage::Writing(state)
                } else {
                    Stage::Idle
                }
            }
            other => other,
        };
    }

    pub(crate) fn backfill(&self) -> &Backfill {
        &self.backfill
    }

    pub(crate) fn backfill_mut(&mut self) -> &mut Backfill {
        &mut self.backfill
    }

    /// Whether a complete state is waiting. If so, [`Snapshots::advance`] needs the accepted slots.
    pub(crate) fn has_state(&self) -> bool {
        matches!(self.stage, Stage::Received { .. })
    }

    /// Called when appends up to `upto` are durable.
    pub(crate) fn on_written(&mut self, upto: AppendId) {
        self.backfill.on_written(upto);
    }

    pub(crate) fn on_applied(&mut self, layout: &SlotLayout) {
        self.backfill.on_applied(layout);
    }

    /// Called when both checkpoints hold the snapshot. Returns the state to install, unless the
    /// node now leads or has already applied `slot`.
    pub(crate) fn on_durable(
        &mut self,
        slot: Slot,
        applied: Slot,
        leads: bool,
    ) -> Option<Box<CompleteState>> {
        let is_newer = !leads && slot > applied;
        let stage = std::mem::take(&mut self.stage);
        let Stage::Writing(state) = stage else {
            panic!("a snapshot that was written was received")
        };
        assert_eq!(state.slot, slot, "one snapshot is written at a time");
        self.counters.installed += u64::from(is_newer);
        self.counters.confirmed += if is_newer { state.confirmed.len() as u64 } else { 0 };
        self.counters.outdated += u64::from(!is_newer);
        _ = self.sent.take_if(|sent| is_newer && sent.bytes.is_none());
        is_newer.then_some(state)
    }

    /// Replaces the gaps with those of a newly installed state.
    pub(crate) fn set_gaps(&mut self, gaps: Option<Gaps>) {
        self.backfill.set_gaps(gaps);
    }

    /// When [`Snapshots::advance`] must next run, even if no event arrives.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let ask_at = match &self.stage {
            Stage::Receiving { ask_at, .. } if self.has_source => Some(*ask_at),
            Stage::Received { state, .. } => state.next_deadline(),
            _ => None,
        };
        let until = self.sent.as_ref().map(|sent| sent.until);
        let until = self.has_requests().then_some(Instant(0)).or(until);
        ask_at.into_iter().chain(until).chain(self.backfill.next_deadline()).min()
    }
}

#[cfg(test)]
mod tests {
    use loggos_state::StateMachine;

    use super::*;

    /// The node may catch up from a peer while it writes a snapshot, which makes the snapshot
    /// stale.
    #[test]
    fn state_that_is_not_newer_is_dropped() {
        let mut snapshots = Snapshots::new(512, Duration::from_secs(1), None);
        for (applied, leads, is_installed) in
            [(3, false, true), (4, false, false), (9, false, false), (3, true, false)]
        {
            let state = CompleteState::new(Instant(0), Slot(4), StateMachine::new(), Slot::NONE);
            snapshots.stage = Stage::Writing(Box::new(state));
            let state = snapshots.on_durable(Slot(4), Slot(applied), leads);
            assert_eq!(state.is_some(), is_installed, "applied {applied}, leads: {leads}");
        }
        assert_eq!((snapshots.counters.installed, snapshots.counters.outdated), (1, 3));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn mutants_are_caught() {
        use loggos_mutants::{Mutant, is_caught};
        assert!(is_caught(Mutant::OldSnapshotInstalled, state_that_is_not_newer_is_dropped));
    }
}
