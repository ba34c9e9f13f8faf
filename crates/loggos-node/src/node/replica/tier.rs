//! Connects a replica to its tier: runs the leader's tiering, and routes the worker's results.

use loggos_base::{Instant, LogId, NodeId, Position, Slot};
use loggos_io::Io;
use loggos_io::tier::{TierPort, TierTask, TieredRange};
use loggos_paxos::Input;
use loggos_protocol::tier::{MaintenanceReport, TierMaintenance, TierStatus};
use tracing::warn;

use super::Node;
use crate::node::tiering::{
    JobOwner, Submitted, TierLink, Tiering, TieringContext, TieringOptions, unrecorded_hold,
};
use crate::node::{Rejection, Reply};

/// The most operators' requests that wait for the store.
const REQUESTS_MAX: usize = 8;

impl Node {
    /// Gives the replica access to object stores. Without it, the replica applies the tier's
    /// commands, but uploads nothing and serves no tiered records.
    pub fn connect_tier(&mut self, port: Box<dyn TierPort>, options: TieringOptions) {
        (self.tier, self.proposer.tiering.options) = (Some(TierLink::new(port)), options);
    }

    /// The tiered records of `log` from `position` on, if the record there is not local.
    pub(crate) fn tiered_range(&self, log: LogId, position: Position) -> Option<TieredRange> {
        let root = self.machine().tier()?.root();
        let end = self.machine().logs().first_local(log).filter(|end| position < *end)?;
        Some(TieredRange { root: root.clone(), log, positions: position..end })
    }

    /// Starts a client's job in the store at `url`, or else in the cluster's tier.
    /// [`Reply::TierRead`] or [`Reply::TierRequest`] follows.
    ///
    /// # Errors
    /// When the replica has no store, or too many requests wait for it.
    pub(crate) fn start_tier_job(
        &mut self,
        owner: JobOwner,
        url: Option<&str>,
        task: TierTask,
    ) -> Result<(), Rejection> {
        let url = url.or(self.applier.machine().tier().map(|tier| tier.settings().url.as_str()));
        let Some((link, url)) = self.tier.as_mut().zip(url) else {
            return Err(Rejection::NotStored("this node has no access to a tier".to_owned()));
        };
        if matches!(owner, JobOwner::Request(_)) && link.requests() >= REQUESTS_MAX {
            return Err(Rejection::Overloaded);
        }
        link.submit(&self.options, owner, url, task);
        Ok(())
    }

    /// The tier's settings, and this replica's work for it.
    pub fn tier_status(&self, now: Instant) -> TierStatus {
        let (tier, mut status) = (self.machine().tier(), TierStatus::default());
        (status.node, status.group) = (self.options.identity.node.0, self.options.group.0);
        status.settings = tier.map(|tier| tier.settings().clone());
        status.has_objects = tier.is_some_and(|tier| !tier.root().is_empty());
        status.progress = self.runs_tiering().then(|| self.proposer.tiering.progress(now));
        status.counters = self.tier.as_ref().map(TierLink::counters).unwrap_or_default();
        status.problem = self.proposer.tiering.monitor.problem().cloned();
        status
    }

    /// Starts an operator's task, or reports on the one with this id. See [`TierMaintenance`].
    ///
    /// # Errors
    /// The outer error when this replica does not lead, and the inner one when the task has failed.
    pub fn maintain_tier(
        &mut self,
        now: Instant,
        id: Option<u64>,
        task: TierMaintenance,
    ) -> Result<Result<MaintenanceReport, String>, Rejection> {
        Ok(self.leading_tiering()?.upkeep.maintenance.poll(now, id, task))
    }

    pub(crate) fn leading_tiering(&mut self) -> Result<&mut Tiering, Rejection> {
        if self.runs_tiering() { Ok(&mut self.proposer.tiering) } else { Err(self.not_leader()) }
    }

    fn has_tier_heads(&self) -> bool {
        self.feature_level() >= self.proposer.tiering.options.heads_feature_level
    }

    /// New addresses are recorded only after the hold on the tier. Otherwise a restart in between
    /// would forget that this cluster may be a copy.
    pub(super) fn awaits_tier_hold(&self) -> bool {
        let Some(tier) = self.machine().tier().filter(|_| self.runs_tiering()) else {
            return false;
        };
        if self.has_tier_heads() {
            unrecorded_hold(&self.options, tier).is_some()
        } else {
            !tier.root().is_empty() && !self.proposer.tiering.upkeep.is_restrained_by_store()
        }
    }

    #[inline]
    pub(super) fn runs_tiering(&self) -> bool {
        self.tier.is_some()
            && self.machine().tier().is_some()
            && self.leads()
            && !self.identity().is_blank()
    }

    #[inline]
    pub(super) fn has_tier_work(&self) -> bool {
        self.tier.as_ref().is_some_and(|link| !link.is_idle() || self.machine().tier().is_some())
            || self.gate().is_paused_by_tier()
            || self.gate().is_limited_by_tier()
    }

    /// Charges the throttle for the bytes admitted from one connection. `before` is the earlier
    /// value of `AppendGate::admitted_bytes`.
    #[cold]
    pub(crate) fn charge_tier_limit(&mut self, now: Instant, before: usize) {
        let bytes = self.gate().admitted_bytes().saturating_sub(before);
        self.proposer.tiering.throttle.charge(now, bytes);
        if self.gate().is_paused_by_tier() {
            self.upkeep.request();
        }
    }

    pub(crate) fn set_paused_connections(&mut self, count: usize) {
        self.proposer.tiering.throttle.waiting = count;
    }

    #[inline(never)]
    pub(super) fn advance_tier<I: Io>(&mut self, io: &mut I) {
        let (now, runs_tiering) = (io.now(), self.runs_tiering());
        let has_heads = self.has_tier_heads();
        let next_slot = if runs_tiering { self.core.next_slot() } else { Slot::NONE };
        let uses_store = !self.identity().is_blank() && !self.identity().is_witness();
        let Node { tier: Some(link), proposer, replies, applier, log, log_reader, options, .. } =
            self
        else {
            return;
        };
        let tiering = &mut proposer.tiering;
        tiering.throttle.begin_turn(now, runs_tiering && self.core.is_current_leader());
        while let Some((Submitted { owner, from }, result)) = link.poll() {
            from.into_iter().for_each(|from| tiering.monitor.on_read(from, &result));
            match owner {
                JobOwner::Step => tiering.on_completed(now, result),
                JobOwner::Round => tiering.on_round_taken(),
                JobOwner::Garbage => tiering.upkeep.on_garbage_job(now, result),
                JobOwner::Monitor => {
                    // If an index is damaged, the garbage search triggers its rebuild.
                    if tiering.monitor.on_probed(now, from, result) {
                        tiering.upkeep.garbage.search_soon();
                    }
                }
                JobOwner::Read(number) => {
                    replies.push(Reply::TierRead { number, result: Box::new(result) })
                }
                JobOwner::Request(handle) => {
                    replies.push(Reply::TierRequest { handle, result: Box::new(result) })
                }
            }
        }
        let (machine, cache) = (applier.machine(), applier.cache());
        if let Some(tier) = machine.tier().filter(|_| uses_store || runs_tiering) {
            let at = &mut TieringContext {
                options,
                machine,
                tier,
                cache,
                log,
                reader: log_reader,
                link,
                has_heads,
                next_slot,
            };
            tiering.monitor.probe_if_due(now, at);
            tiering.close_abandoned_upload(at);
            // A leader with stale state would mistake its predecessor's uploads for another
            // cluster's.
            if runs_tiering && self.core.is_current_leader() {
                tiering.advance(io, at);
            }
        }
        if self.room.set_lacks_store(self.proposer.tiering.monitor.lacks_store()) {
            self.update_priority();
        }
        if runs_tiering && self.proposer.tiering.monitor.take_transfer() {
            self.transfer_to_member_with_store(now);
        }
    }

    fn transfer_to_member_with_store(&mut self, now: Instant) {
        let members = self.identity().newest_configuration();
        let may_lead = |id: &NodeId| members.member(*id).is_some_and(|member| member.may_lead());
        let target =
            self.room.members_with_store().filter(|id| *id != self.core.id()).find(may_lead);
        if let Some(to) = target.filter(|_| self.room.lacks_store()) {
            warn!(%to, "transferring the leadership, because this node cannot use the tier");
            self.step(now, Input::TransferTo(to));
        }
    }
}
