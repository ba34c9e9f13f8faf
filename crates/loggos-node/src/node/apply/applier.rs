//! Applies chosen slots to the state machine, and maintains the derived state: the cache of recent
//! slots, the list of logs that changed, and the comparison of this replica's state with its
//! peers'.
//!
//! Owned by the node. Guarantee: slots are applied in order and without a gap. After a slot that
//! this version does not understand, or once the state differs from that of a majority, nothing
//! more is applied ([`Applier::is_halted`]).

use std::rc::Rc;

use loggos_base::{Ballot, Batch, Checksum, GroupId, LogId, NodeId, Slot, SlotLayout};
use loggos_log::{Log, RestoreError};
use loggos_state::{
    BatchError, CommandOutcome, DecodeError, SessionLimits, SlotStateHash, StateEncoding,
    StateMachine,
};
use tracing::error;

use super::audit::Audit;
use super::cache::{AppliedSlot, SlotCache};
use super::divergence::{Comparison, DivergenceDetector};
use crate::node::catch_up::layout_table::LayoutTable;
use crate::node::catch_up::log_reader::AppliedSlots;
use crate::node::{NodeFailure, NodeOptions, seam};

#[derive(Debug)]
enum Halt {
    /// The slot was written by a newer version of Loggos.
    NewerVersion(Slot, BatchError),
    /// After this slot, the local state differs from the state of these members, a majority.
    Diverged(Slot, Vec<NodeId>),
    /// The node was removed from the cluster.
    Removed,
    /// Another process of this node is running.
    Duplicate,
    /// The cluster requires access tokens, and the node has no root token.
    NoRootToken,
}

/// The state machine, and the state derived from the applied slots.
#[derive(Debug)]
pub(crate) struct Applier {
    node: NodeId,
    group: GroupId,
    state_hash_interval: u64,
    session_limits: SessionLimits,
    logs_max: usize,
    machine: StateMachine,
    /// The checkpoint that is being encoded, a slice at a time, while newer slots are applied.
    encoding: Option<StateEncoding>,
    /// The snapshot for a peer that is being encoded, a slice at a time.
    snapshot_encoding: Option<StateEncoding>,
    /// The record positions of slots that were skipped by a snapshot and are not yet fetched.
    layouts: LayoutTable,
    outcomes: Vec<CommandOutcome>,
    cache: SlotCache,
    /// Logs that have grown or were deleted since [`Applier::take_changed_logs`].
    changed_logs: Vec<LogId>,
    divergence: DivergenceDetector,
    halt: Option<Halt>,
    audit: Audit,
    /// Slots and records applied since the start, replayed ones not included.
    slots: u64,
    records: u64,
}

impl Applier {
    /// Creates an applier with an empty state machine.
    pub(crate) fn new(options: &NodeOptions) -> Applier {
        let own = options.identity.node;
        let peers = options.identity.member_ids().into_iter().filter(|id| *id != own);
        let mut applier = Applier {
            node: own,
            group: options.group,
            state_hash_interval: options.state_hash_interval,
            session_limits: options.session_limits,
            logs_max: options.logs_max,
            machine: StateMachine::new(),
            encoding: None,
            snapshot_encoding: None,
            layouts: LayoutTable::default(),
            outcomes: Vec::new(),
            cache: SlotCache::new(options.cache_bytes_max),
            changed_logs: Vec::new(),
            divergence: DivergenceDetector::new(peers),
            halt: None,
            audit: Audit::new(options.audit),
            slots: 0,
            records: 0,
        };
        applier.set_limits();
        applier
    }

    fn set_limits(&mut self) {
        self.machine.set_session_limits(self.session_limits);
        self.machine.set_logs_max(self.logs_max);
    }

    // ---- start ------------------------------------------------------------------------------

    /// Decodes the state machine of a snapshot taken after `slot`.
    pub(crate) fn decode(slot: Slot, state: &[u8]) -> Result<StateMachine, RestoreError> {
        let restored = StateMachine::decode(state).map_err(|error| match error {
            DecodeError::Newer(_) => RestoreError::Newer(error.to_string()),
            DecodeError::Version(_) => RestoreError::Older(error.to_string()),
            error => RestoreError::Wrong(error.to_string()),
        })?;
        if restored.applied() != slot {
            let why = format!("it is the state after slot {}", restored.applied());
            return Err(RestoreError::Wrong(why));
        }
        Ok(restored)
    }

    /// Replaces the state by that of a checkpoint taken after `slot`.
    pub(crate) fn restore(&mut self, slot: Slot, state: &[u8]) -> Result<(), RestoreError> {
        let (layouts, machine) =
            LayoutTable::decode(state).map_err(|why| RestoreError::Wrong(why.to_owned()))?;
        (self.machine, self.layouts) = (Applier::decode(slot, machine)?, layouts);
        self.set_limits();
        Ok(())
    }

    /// Replays a slot that was chosen before the node started.
    pub(crate) fn replay(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        batch: &Batch,
    ) -> Result<Rc<SlotLayout>, BatchError> {
        self.outcomes.clear();
        let value = seam::applied(self.node, slot, batch.value());
        let layout = Rc::new(self.machine.apply(slot, &value, &mut self.outcomes)?);
        self.machine.hash_applied(batch.checksum(), &self.outcomes, self.state_hash_interval);
        self.audit.on_applied(|| AppliedSlot {
            slot,
            ballot,
            layout: layout.clone(),
            batch: batch.clone(),
        });
        Ok(layout)
    }

    // ---- service ----------------------------------------------------------------------------

    /// Installs the state of a newer snapshot while the node is serving. `layouts` holds the record
    /// positions of the slots that the snapshot skips.
    pub(crate) fn install(&mut self, machine: StateMachine, layouts: LayoutTable) {
        assert!(!self.is_encoding(), "the log writes a snapshot or a checkpoint, not both");
        (self.layouts, self.snapshot_encoding) = (layouts, None);
        let before = std::mem::replace(&mut self.machine, machine);
        self.machine.keep_session_counters(&before);
        self.set_limits();
        for machine in [&before, &self.machine] {
            self.changed_logs.extend(machine.logs().by_name_after("").map(|(log, _)| log));
        }
        self.cache.clear();
        self.audit.on_installed(&self.machine);
    }

    /// Applies the next chosen slot. Returns its layout, and the state hash if replicas compare
    /// hashes at this slot. Returns `None`, and applies nothing, if a newer version wrote the slot.
    pub(crate) fn apply(
        &mut self,
        slot: Slot,
        ballot: Ballot,
        batch: Batch,
    ) -> Option<(Rc<SlotLayout>, Option<SlotStateHash>)> {
        self.outcomes.clear();
        let value = seam::applied(self.node, slot, batch.value());
        for encoding in self.encoding.iter_mut().chain(&mut self.snapshot_encoding) {
            encoding.preserve(&self.machine, &value);
        }
        let layout = match self.machine.apply(slot, &value, &mut self.outcomes) {
            Ok(layout) => Rc::new(layout),
            Err(error) => {
                self.halt = Some(Halt::NewerVersion(slot, error));
                return None;
            }
        };
        let hash = self.hash_state(batch.checksum());
        if !layout.is_relocated() {
            self.changed_logs.extend(layout.spans.iter().map(|span| span.log));
            self.records += u64::from(layout.records());
        }
        self.changed_logs.extend(self.outcomes.iter().filter_map(|outcome| match outcome {
            CommandOutcome::LogDeleted(log) => Some(*log),
            _ => None,
        }));
        self.changed_logs.extend_from_slice(self.machine.logs().transactions().settled_logs());
        self.slots += 1;
        let applied = AppliedSlot { slot, ballot, layout: layout.clone(), batch };
        self.audit.on_applied(|| applied.clone());
        self.cache.push(applied);
        Some((layout, hash))
    }

    /// Adds the slot just applied to the state hash. Every `state_hash_interval` slots, compares
    /// the hash with the peers' and returns it.
    fn hash_state(&mut self, value: Checksum) -> Option<SlotStateHash> {
        let hash = self.machine.hash_applied(value, &self.outcomes, self.state_hash_interval)?;
        self.compare(hash);
        Some(hash)
    }

    /// Called when a peer reports the hash of its state after a slot.
    pub(crate) fn on_peer_state(&mut self, peer: NodeId, hash: SlotStateHash) {
        self.divergence.record(peer, hash);
        let own = self.machine.state_hashes();
        if let Ok(at) = own.binary_search_by_key(&hash.slot, |own| own.slot) {
            self.compare(own[at]);
        }
    }

    fn compare(&mut self, own: SlotStateHash) {
        match self.divergence.compare(own) {
            Comparison::Equal => {}
            Comparison::PeersDiffer { slot, peers } => {
                error!(%slot, ?peers, "the state of these nodes differs from this one's");
            }
            Comparison::Minority { slot, peers } => self.halt = Some(Halt::Diverged(slot, peers)),
        }
    }

    /// Sets the members with which this replica compares its state hash.
    pub(crate) fn set_members(&mut self, members: &[NodeId]) {
        let peers = members.iter().copied().filter(|id| *id != self.node);
        self.divergence = DivergenceDetector::new(peers);
    }

    /// Halts because this version does not support the cluster's feature level.
    pub(crate) fn halt_at_level(&mut self, level: u16) {
        self.halt = Some(Halt::NewerVersion(
            self.machine.applied().next(),
            BatchError::FeatureLevel(level),
        ));
    }

    pub(crate) fn halt_removed(&mut self) {
        self.halt = Some(Halt::Removed);
    }

    pub(crate) fn halt_duplicate(&mut self) {
        self.halt = Some(Halt::Duplicate);
    }

    pub(crate) fn halt_without_root_token(&mut self) {
        self.halt = Some(Halt::NoRootToken);
    }

    /// Whether the node must stop: see [`Applier::check`].
    pub(crate) fn is_halted(&self) -> bool {
        self.halt.is_some()
    }

    /// # Errors
    /// The reason why the applier has halted.
    pub(crate) fn check(&self) -> Result<(), NodeFailure> {
        let group = self.group;
        match &self.halt {
            None => Ok(()),
            Some(Halt::Removed) => Err(NodeFailure::Removed { group }),
            Some(Halt::Duplicate) => Err(NodeFailure::Duplicate),
            Some(Halt::NoRootToken) => Err(NodeFailure::NoRootToken),
            Some(Halt::NewerVersion(slot, error)) => {
                Err(NodeFailure::NewerVersion { group, slot: *slot, error: *error })
            }
            Some(Halt::Diverged(slot, peers)) => {
                let peers = peers.iter().map(|peer| peer.0).collect();
                Err(NodeFailure::Diverged { group, slot: *slot, peers })
            }
        }
    }

    // ---- what is applied --------------------------------------------------------------------

    pub(crate) fn machine(&self) -> &StateMachine {
        &self.machine
    }

    pub(crate) fn cache_mut(&mut self) -> &mut SlotCache {
        &mut self.cache
    }

    pub(crate) fn cache(&self) -> &SlotCache {
        &self.cache
    }

    /// The in-memory sources of applied slots, for serving peers.
    pub(crate) fn slots(&self) -> AppliedSlots<'_> {
        AppliedSlots { cache: &self.cache, layouts: &self.layouts }
    }

    /// The record positions of slots that were skipped by a snapshot and are not yet fetched.
    pub(crate) fn layouts(&self) -> &LayoutTable {
        &self.layouts
    }

    /// Begins to encode the state after the last applied slot, for a checkpoint of this `log`.
    pub(crate) fn begin_encoding(&mut self, log: &Log) {
        let keep_from = self.machine.first_needed_slot();
        self.layouts.retain(|slot| slot >= keep_from && log.lacks(slot));
        self.encoding = Some(StateEncoding::begin(&self.machine));
    }

    pub(crate) fn is_encoding(&self) -> bool {
        self.encoding.is_some()
    }

    /// Encodes roughly `bytes` more of the checkpoint's state. Returns the encoding once complete.
    pub(crate) fn encode_slice(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let state = self.encoding.as_mut()?.advance(&self.machine, bytes)?;
        self.encoding = None;
        Some(self.layouts.encode_before(state))
    }

    /// Begins to encode the state after the last applied slot, for a peer.
    pub(crate) fn begin_snapshot(&mut self) {
        self.snapshot_encoding = Some(StateEncoding::begin(&self.machine));
    }

    /// Like [`Applier::encode_slice`], for the snapshot. Installing another state cancels this
    /// encoding.
    pub(crate) fn encode_snapshot_slice(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let state = self.snapshot_encoding.as_mut()?.advance(&self.machine, bytes)?;
        self.snapshot_encoding = None;
        Some(state)
    }

    /// The outcomes of the commands of the last slot.
    pub(crate) fn outcomes(&self) -> &[CommandOutcome] {
        &self.outcomes
    }

    /// The latest hash of the state that the replicas compare.
    pub(crate) fn latest_state_hash(&self) -> Option<SlotStateHash> {
        self.machine.state_hashes().back().copied()
    }

    /// The peers whose state hash differed at the last comparison, each with the slot compared.
    pub(crate) fn differing_peers(&self) -> &[(NodeId, Slot)] {
        self.divergence.differing()
    }

    /// Slots and records applied since the start, replayed ones not included.
    pub(crate) fn applied_counts(&self) -> (u64, u64) {
        (self.slots, self.records)
    }

    /// Moves the logs that have grown or were deleted since the last call to the end of `logs`. A
    /// log may appear more than once.
    pub(crate) fn take_changed_logs(&mut self, logs: &mut Vec<LogId>) {
        logs.append(&mut self.changed_logs);
    }

    #[inline]
    pub(crate) fn has_changed_logs(&self) -> bool {
        !self.changed_logs.is_empty()
    }

    pub(crate) fn audit(&self) -> &Audit {
        &self.audit
    }

    pub(crate) fn audit_mut(&mut self) -> &mut Audit {
        &mut self.audit
    }

    /// Records the restored checkpoint in the audit. Call this before replaying any slot.
    pub(crate) fn audit_checkpoint(&mut self) {
        self.audit.on_restored(&self.machine);
    }
}
