//! The checkers: the properties that must hold in every run, one per file.
//!
//! The cluster tells the [`Checker`] of a group what every node applied, sent and recovered.
//! Clients write what they saw into its history. The first violation ends the run.

pub(super) mod agreement;
mod backups;
pub(super) mod bounds;
mod catalog;
pub(super) mod connections;
pub(super) mod consumer_groups;
mod durability;
mod elections;
mod epochs;
mod freshness;
pub(super) mod inspected;
mod keys;
mod leases;
mod linearizability;
mod local_retention;
mod old_copies;
mod producers;
mod promises;
mod quorums;
mod replies;
mod rounds;
pub(super) mod stored;
mod tier;
mod transactions;
mod transfers;
mod trims;
mod values;
mod watermarks;

pub(super) use epochs::Epochs;
pub(super) use keys::{FENCED_KEY, LOCK};
pub(super) use leases::Leases;
pub(super) use replies::is_decided_by_slots;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::model::{Model, check_configuration};
use super::plan::Plan;
use crate::model::compressed::decompress;
use crate::model::transactions::Resolution;
use crate::parts::bucket::{Bucket, StoreRequest};
use crate::parts::coverage::{Branch, Check, Coverage};
use crate::parts::history::{History, ObservedReply, ReadTimestamps};
use crate::parts::record::Record;
use crate::parts::time::Time;
use loggos_base::{Ballot, Checksum, GroupId, Instant, LogId, NodeId, Position, Slot};
use loggos_io::ConnId;
use loggos_node::node::{AppliedSlot, Node, RecoveredState, Watermarks};
use loggos_protocol::tier::TierStatus;
use loggos_state::configuration_of;

/// A property that does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The check that found it.
    pub check: &'static str,
    pub text: String,
}

impl Violation {
    pub fn new(check: &'static str, text: impl fmt::Display) -> Violation {
        Violation { check, text: text.to_string() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.check, self.text)
    }
}

/// The messages in a send to which the cluster must react.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SentMessages {
    /// A leader has asked another node to take over.
    pub timeout_now: bool,
    /// The ballot of the sender's first acceptance at it.
    pub first_acceptance: Option<Ballot>,
}

/// All checks of one group, and the history of its clients. Groups do not depend on each other.
pub(super) struct Checker {
    history: History,
    agreement: agreement::Agreement,
    values: values::Values,
    producers: producers::Producers,
    model: Model,
    catalog: catalog::Catalog,
    backups: backups::Backups,
    replies: replies::Replies,
    promises: promises::Promises,
    watermarks: watermarks::Watermarks,
    durability: durability::Durability,
    tier: tier::TierObjects,
    old_copies: old_copies::OldCopies,
    transactions: transactions::Transactions,
    /// When each slot was first applied.
    applied_at: Vec<Time>,
    /// The value of a newer version, which no replica may apply.
    unknown_value: Option<Checksum>,
}

impl Checker {
    /// The checker of the group with this index.
    pub(super) fn new(plan: &Plan, group: usize) -> Checker {
        let (nodes, logs_max) = (plan.nodes, plan.environment.limits.logs_max);
        let in_sessions = plan.workload.session_timeout.is_some();
        Checker {
            history: History { in_sessions, ..History::default() },
            agreement: agreement::Agreement::new(nodes),
            values: values::Values::default(),
            producers: producers::Producers::default(),
            model: Model::new(logs_max, plan.session_limits),
            catalog: catalog::Catalog::new(group == 0),
            backups: backups::Backups::new(group == 0),
            replies: replies::Replies::default(),
            promises: promises::Promises::new(nodes, plan.founders()),
            watermarks: watermarks::Watermarks::new(nodes),
            durability: durability::Durability::default(),
            tier: tier::TierObjects::new(GroupId(group as u16)),
            old_copies: old_copies::OldCopies::default(),
            transactions: transactions::Transactions::default(),
            applied_at: Vec::new(),
            unknown_value: None,
        }
    }

    pub(super) fn history(&self) -> &History {
        &self.history
    }

    pub(super) fn history_mut(&mut self) -> &mut History {
        &mut self.history
    }

    // ---- nodes ------------------------------------------------------------------------------

    /// Checks the state that a node recovered from its disk at startup.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn recovered(
        &mut self,
        node: NodeId,
        found: &RecoveredState,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let (slot, state) = &found.checkpoint;
        self.agreement.restarted(node, *slot);
        if *slot > Slot::NONE {
            self.check_state(node, *slot, state)?;
            coverage.hit(Check::CheckpointChecked);
        }
        self.watermarks.restarted(node);
        let agreement = &self.agreement;
        self.promises.recovered(node, found, &|slot| agreement.checksum(slot), coverage)
    }

    /// Checks a snapshot that a node has installed as its state after `slot`.
    ///
    /// # Errors
    /// When the state is wrong for that slot, or the node had already applied the slot.
    pub(super) fn installed(
        &mut self,
        node: NodeId,
        slot: Slot,
        state: &[u8],
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.agreement.installed(node, slot)?;
        self.check_state(node, slot, state)?;
        coverage.hit(Check::SnapshotChecked);
        Ok(())
    }

    /// Whether a damaged disk still holds every promise and acceptance that its node has sent.
    pub(super) fn holds_sent(&self, node: NodeId, found: &RecoveredState) -> bool {
        self.promises.holds_sent(node, found, &|slot| self.agreement.checksum(slot))
    }

    /// Compares the whole state of a node after a slot with the model's.
    ///
    /// # Errors
    /// When they differ.
    pub(super) fn check_state(
        &self,
        node: NodeId,
        slot: Slot,
        state: &[u8],
    ) -> Result<(), Violation> {
        self.model
            .check_state(slot, state)
            .and_then(|()| check_configuration(state, self.epochs().after(slot)))
            .map_err(|text| {
                Violation::new(
                    "model",
                    format!("the state of node {node} after slot {slot}: {text}"),
                )
            })
    }

    /// A leader of a newer version proposes this value: no replica may apply it.
    pub(super) fn forbid(&mut self, value: Checksum) {
        self.unknown_value = Some(value);
    }

    /// A value with copies of records, all from earlier generations of their logs.
    pub(super) fn outdated_copies(&self, choice: usize) -> Option<Vec<u8>> {
        self.old_copies.outdated(&self.model, choice)
    }

    /// Checks a slot that a node has applied.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn applied(
        &mut self,
        now: Time,
        node: NodeId,
        applied: &AppliedSlot,
        bucket: &Bucket,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let slot = applied.slot;
        if self.unknown_value == Some(applied.batch.checksum()) {
            let text = format!("node {node} applies slot {slot}, whose command it cannot know");
            return Err(Violation::new("newer version", text));
        }
        coverage.hit(Check::SlotCompared);
        let configuration = configuration_of(applied.batch.value());
        if configuration.is_some() && applied.ballot.node == node {
            self.promises.note_renewal(applied.ballot);
        }
        if self.agreement.applied(node, applied)? {
            self.promises.chosen(slot, coverage)?;
            if let Some(next) = configuration {
                let is_new = self.epochs_mut().chosen(next, (slot, now))?;
                coverage.add(Branch::EpochBegun, u64::from(is_new));
            }
            let invalid = |text| Violation::new("model", format!("slot {slot}: {text}"));
            let plain = decompress(applied.batch.value(), |batch| self.values.note_batch(batch))
                .map_err(invalid)?;
            if plain.is_some() {
                let is_copy = applied.layout.is_relocated();
                coverage.hit(if is_copy {
                    Branch::CompressedRelocated
                } else {
                    Branch::CompressedAppended
                });
            }
            let value = plain.as_deref().unwrap_or(applied.batch.value());
            let steps = self.model.apply(value).map_err(invalid)?;
            if applied.layout.is_relocated() {
                let refused = steps.iter().filter(|step| !step.adds).count();
                coverage.add(Branch::RelocationRefused, refused as u64);
            }
            self.model.take_reached().into_iter().for_each(|branch| coverage.hit(branch));
            self.applied_at.push(now);
            self.old_copies.chosen(applied.batch.value(), &steps);
            self.catalog.chosen(now, &steps);
            self.backups.chosen(&self.model);
            self.replies.chosen(now, &steps);
            self.producers.chosen(applied, &steps, coverage)?;
            self.values.chosen(applied, &steps, &self.history, coverage)?;
            let truth = tier::Truth { model: &self.model, values: &self.values, bucket };
            self.tier.chosen(now, &steps, &truth, coverage)?;
        }
        Ok(())
    }

    /// Checks a node's watermarks after a turn.
    ///
    /// # Errors
    /// When one went down, or they are out of order.
    pub(super) fn check_watermarks(
        &mut self,
        node: NodeId,
        watermarks: Watermarks,
    ) -> Result<(), Violation> {
        self.watermarks.check(node, watermarks)
    }

    /// Checks the bytes that a node sends on its outgoing connection to `to`. `clock` is its local
    /// time.
    ///
    /// # Errors
    /// When a message breaks a promise.
    pub(super) fn sent(
        &mut self,
        node: NodeId,
        (now, clock): (Time, Instant),
        (conn, to): (ConnId, NodeId),
        bytes: &[u8],
        coverage: &mut Coverage,
    ) -> Result<SentMessages, Violation> {
        self.promises.sent(node, (now, clock), (conn, to), bytes, coverage)
    }

    /// Compares a node's promise after a turn with the ballots that it has sent.
    ///
    /// # Errors
    /// When the node has sent a higher one.
    pub(super) fn check_promised(&self, node: NodeId, promised: Ballot) -> Result<(), Violation> {
        self.promises.check_promised(node, promised)
    }

    pub(super) fn epochs(&self) -> &Epochs {
        self.promises.epochs()
    }

    pub(super) fn epochs_mut(&mut self) -> &mut Epochs {
        self.promises.epochs_mut()
    }

    pub(super) fn leases(&self) -> &Leases {
        self.promises.leases()
    }

    /// The leader lease grants of all nodes.
    pub(super) fn leases_mut(&mut self) -> &mut Leases {
        self.promises.leases_mut()
    }

    /// Whether the node has started without a vote, and was not seen with one since.
    pub(super) fn is_voteless(&self, node: NodeId) -> bool {
        self.promises.is_voteless(node)
    }

    /// Records that the node can vote. If it has just regained its vote, returns the acceptances
    /// that it had sent and then lost.
    pub(super) fn vote_regained(&mut self, node: NodeId) -> Option<BTreeMap<Slot, Ballot>> {
        self.promises.vote_regained(node)
    }

    // ---- the tier ---------------------------------------------------------------------------

    /// Checks a change that is about to take effect. `archive` has every object so far.
    ///
    /// # Errors
    /// When it replaces an object, or deletes one too early.
    pub(super) fn check_store_change(
        &self,
        change: &StoreRequest,
        archive: &Bucket,
        (now, grace): (Time, Duration),
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        self.tier.check_change(change, (&self.model, archive), (now, grace), coverage)
    }

    /// Checks that the leader, whose time of day is `now_ms`, has no work left for the tier.
    ///
    /// # Errors
    /// Records that are due, an orphan, or an error in the leader's `status`.
    pub(super) fn check_tier_at_rest(
        &self,
        plan: &Plan,
        bucket: &Bucket,
        now_ms: u64,
        status: &TierStatus,
    ) -> Result<(), String> {
        local_retention::check((&self.model, &self.values, &self.agreement), plan, now_ms)?;
        let progress = status.progress.clone().unwrap_or_default();
        self.tier.check_at_rest(&self.model, bucket, progress.unknown_objects)?;
        progress.error.or(status.problem.clone()).map_or(Ok(()), Err)
    }

    /// The positions from a log's first one to its first local one.
    pub(super) fn tiered(&self, log: LogId) -> Option<std::ops::Range<Position>> {
        self.model.tiered(log)
    }

    pub(super) fn uncleaned_records(&self) -> u64 {
        self.model.uncleaned_records()
    }

    /// Checks that every transaction has ended, and that the needed sweeps have followed.
    ///
    /// # Errors
    /// An open transaction, or a log with too many ranges of aborted records.
    pub(super) fn check_transactions_at_rest(&self) -> Result<(), String> {
        self.model.check_transactions_at_rest()
    }

    pub(super) fn resolution(&self, log: LogId, position: Position) -> Resolution {
        self.model.resolution(log, position)
    }

    pub(super) fn removed_in(&self, log: LogId, position: Position) -> Option<Slot> {
        self.model.removed_in(log, position)
    }

    /// How many retained records are not in the tier.
    pub(super) fn local_records(&self) -> u64 {
        self.model.local_records()
    }

    // ---- clients ----------------------------------------------------------------------------

    /// Checks the replies that clients have observed since the last call, and returns them.
    ///
    /// # Errors
    /// When a reply is not what was decided.
    pub(super) fn take_replies(
        &mut self,
        coverage: &mut Coverage,
    ) -> Result<Vec<ObservedReply>, Violation> {
        let replies = std::mem::take(&mut self.history.replies);
        replies.iter().try_for_each(|reply| self.replies.check(reply, coverage))?;
        let timestamps = std::mem::take(&mut self.history.timestamps);
        timestamps.iter().try_for_each(|read| self.check_timestamps(read, coverage))?;
        Ok(replies)
    }

    /// Compares the timestamps of a read with the model's.
    fn check_timestamps(
        &self,
        (log, first, runs): &ReadTimestamps,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let reported = runs.iter().flat_map(|(records, at)| (0..*records).map(|_| *at));
        for (position, reported) in (first.0..).map(Position).zip(reported) {
            coverage.hit(Check::TimestampChecked);
            let expected = self.model.timestamp(*log, position);
            if expected != Some(reported) {
                let text = format!("record {position} of log {log} arrived at {expected:?}");
                return Err(Violation::new("timestamps", format!("{text}, not at {reported}")));
            }
        }
        Ok(())
    }

    /// The record that was chosen for this position, and its timestamp.
    pub(super) fn record(&self, log: LogId, position: Position) -> Option<(Record, u64)> {
        let content = self.values.log(log).get(position.0 as usize).copied();
        content.zip(self.model.timestamp(log, position))
    }

    pub(super) fn has_log(&self, log: LogId) -> bool {
        self.model.has_log(log)
    }

    /// Whether a trim has ever made this the first position of the log.
    pub(super) fn was_first(&self, log: LogId, position: Position) -> bool {
        self.model.was_first(log, position)
    }

    /// Checks what was acknowledged since the last call.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn check_acknowledged(&mut self, coverage: &mut Coverage) -> Result<(), Violation> {
        let events = std::mem::take(&mut self.history.transactions);
        self.transactions.check(events, (&self.model, &self.values), coverage)?;
        for (log, first) in std::mem::take(&mut self.history.told_trims) {
            if !self.model.was_first(log, first) {
                let text =
                    format!("log {log} was never trimmed to {first}, as a follower was told");
                return Err(Violation::new("trims", text));
            }
        }
        self.durability.check_new(&self.history, &self.values)
    }

    // ---- the end ----------------------------------------------------------------------------

    /// Checks that a node can find its local records.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn check_stored(
        &self,
        node: &Node,
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        stored::check(node, self.values.logs(), coverage)
    }

    /// Returns the size of the slots that a node needs, and the size of its local records if each
    /// had its own length prefix and command.
    pub(super) fn needed_and_live_bytes(&self, node: &Node) -> (u64, u64) {
        let kept = self.values.logs().filter_map(|log| {
            self.values.log(log).get(node.machine().logs().first_local(log)?.0 as usize..)
        });
        let live = kept.flatten().map(|record| u64::from(record.size) + 4 + 32).sum();
        (self.agreement.entry_bytes_from(node.machine().first_needed_slot()), live)
    }

    /// Checks the whole run. In the given spans, some node's clock was outside its bound.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn end(
        &mut self,
        unreliable_clocks: &[(Time, Time)],
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        let events = std::mem::take(&mut self.history.transactions);
        self.transactions.check(events, (&self.model, &self.values), coverage)?;
        let history = &self.history;
        self.durability.check_all(history, &self.values)?;
        self.values.check_failed(history)?;
        linearizability::check(history, &self.values)?;
        self.promises.check_rounds(history, coverage)?;
        trims::check(history, unreliable_clocks, coverage)?;
        self.catalog.check(history, unreliable_clocks, coverage)?;
        let chosen = |log, position| self.record(log, position);
        self.backups.check(&history.backups, &self.applied_at, chosen, coverage)?;
        let (model, calls, applied_at) = (self.model.keys(), &history.key_calls, &self.applied_at);
        keys::KeyHistory { model, calls, applied_at, unreliable_clocks }.check(coverage)?;
        freshness::check(history, unreliable_clocks, coverage)
    }

    /// The checksum of a chosen slot's value, once some replica has applied it.
    pub(super) fn checksum(&self, slot: Slot) -> Option<Checksum> {
        self.agreement.checksum(slot)
    }

    /// The number of chosen slots.
    pub(super) fn slots(&self) -> usize {
        self.agreement.slots()
    }
}
