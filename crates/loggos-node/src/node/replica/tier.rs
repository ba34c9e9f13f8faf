//! Connects a replica to its tier: runs the leader's tiering, and routes the worker's results.

use loggos_base::{Batch, Instant, NodeId, Slot};
use loggos_io::Io;
use loggos_io::tier::{TierPort, TierTask};
use loggos_log::Log;
use loggos_paxos::Core;
use loggos_protocol::tier::{MaintenanceReport, TierMaintenance, TierStatus};
use tracing::warn;

use super::Node;
use crate::node::apply::applier::Applier;
use crate::node::catch_up::gaps::Restorable;
use crate::node::catch_up::log_reader::LogReader;
use crate::node::room::QuorumRoom;
use crate::node::tiering::{
    JobOwner, Submitted, TierLink, Tiering, TieringContext, TieringOptions, unrecorded_hold,
};
use crate::node::{NodeOptions, Rejection, Reply};

/// The maximum number of operator requests that may wait for the object store.
const REQUESTS_MAX: usize = 8;

impl Node {
    /// Gives the replica access to object stores. Without it, the replica applies the tier's
    /// commands, but uploads nothing and serves no tiered records.
    pub fn connect_tier(&mut self, port: Box<dyn TierPort>, options: TieringOptions) {
        (self.tier, self.proposer.tiering.options) = (Some(TierLink::new(port)), options);
    }

    /// The tier's settings, and this replica's upload progress and errors.
    pub fn tier_status(&self, now: Instant) -> TierStatus {
        let (tier, mut status) = (self.machine().tier(), TierStatus::default());
        (status.node, status.group) = (self.options.identity.own_node().0, self.options.group.0);
        status.settings = tier.map(|tier| tier.settings().clone());
        status.has_objects = tier.is_some_and(|tier| !tier.root().is_empty());
        status.progress = self.runs_tiering().then(|| self.proposer.tiering.progress(now));
        status.is_writable = self.map().is_some()
            && self.runs_tiering()
            && self.proposer.tiering.upkeep.is_writable();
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
        Ok(self.tier().into_leading()?.upkeep.maintenance.poll(now, id, task))
    }

    /// Starts a move to the copy of the store at `url`, or reports on the one with this id. The
    /// group changes its store only after a call with `switches`.
    ///
    /// # Errors
    /// As [`Node::maintain_tier`].
    pub fn move_tier(
        &mut self,
        now: Instant,
        id: u64,
        url: &str,
        switches: bool,
    ) -> Result<Result<MaintenanceReport, String>, Rejection> {
        Ok(self.tier().into_leading()?.upkeep.maintenance.poll_move(now, id, url, switches))
    }

    #[inline]
    pub(super) fn runs_tiering(&self) -> bool {
        self.tier.is_some()
            && self.machine().tier().is_some()
            && self.leads()
            && !self.identity().is_blank()
    }

    #[inline]
    pub(crate) fn tier(&mut self) -> TierDriver<'_> {
        TierDriver {
            runs_tiering: self.runs_tiering(),
            has_heads: self.feature_level() >= self.proposer.tiering.options.heads_feature_level,
            may_rewrite: self.feature_level()
                >= self.proposer.tiering.options.rewrite_feature_level,
            restorable: self.snapshots.backfill().restorable(),
            map: self.map.as_deref(),
            link: &mut self.tier,
            tiering: &mut self.proposer.tiering,
            options: &self.options,
            applier: &self.applier,
            core: &mut self.core,
            log: &mut self.log,
            log_reader: &mut self.log_reader,
            room: &mut self.room,
            replies: &mut self.replies,
        }
    }
}

/// Submits jobs to the object store's worker, and delivers each result to the job's owner.
pub(crate) struct TierDriver<'a> {
    runs_tiering: bool,
    restorable: Option<Restorable>,
    has_heads: bool,
    may_rewrite: bool,
    map: Option<&'a loggos_protocol::placement::ClusterMap>,
    link: &'a mut Option<TierLink>,
    tiering: &'a mut Tiering,
    options: &'a NodeOptions,
    applier: &'a Applier,
    core: &'a mut Core<Batch>,
    log: &'a mut Log,
    log_reader: &'a mut LogReader,
    room: &'a mut QuorumRoom,
    replies: &'a mut Vec<Reply>,
}

impl<'a> TierDriver<'a> {
    /// Starts a client's job in the store at `url`, or else in the cluster's tier.
    /// [`Reply::TierRead`] or [`Reply::TierRequest`] follows.
    ///
    /// # Errors
    /// When the replica has no store, or too many requests wait for it.
    pub(crate) fn start_job(
        &mut self,
        owner: JobOwner,
        url: Option<&str>,
        task: TierTask,
    ) -> Result<(), Rejection> {
        let url = url.or(self.applier.machine().tier().map(|tier| tier.settings().url.as_str()));
        let Some((link, url)) = self.link.as_mut().zip(url) else {
            return Err(Rejection::NotStored("this node has no access to a tier".to_owned()));
        };
        if matches!(owner, JobOwner::Request(_)) && link.requests() >= REQUESTS_MAX {
            return Err(Rejection::Overloaded);
        }
        link.submit(self.options, owner, url, task);
        Ok(())
    }

    /// The tiering state, for requests that only the leader can serve.
    pub(crate) fn into_leading(self) -> Result<&'a mut Tiering, Rejection> {
        self.runs_tiering
            .then_some(self.tiering)
            .ok_or(super::append_gate::not_leader(self.options, self.core))
    }

    /// Whether recording new addresses must wait. A cluster at new addresses may be a copy, so it
    /// must first be durably barred from changing the original's tier. Otherwise a restart in
    /// between would lose the evidence of the move.
    pub(super) fn awaits_hold(&self) -> bool {
        let Some(tier) = self.applier.machine().tier().filter(|_| self.runs_tiering) else {
            return false;
        };
        if self.has_heads {
            unrecorded_hold(self.options, tier).is_some()
        } else {
            !tier.root().is_empty() && !self.tiering.upkeep.is_restrained_by_store()
        }
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        let has_tier = self.applier.machine().tier().is_some();
        self.link.as_ref().is_some_and(|link| !link.is_idle() || has_tier)
            || self.tiering.throttle.is_pausing()
            || self.tiering.throttle.has_limit()
    }

    /// Handles finished jobs and starts new ones. If this leader cannot use the store, returns a
    /// member that can, to which the caller must transfer the leadership.
    #[inline(never)]
    pub(super) fn advance<I: Io>(&mut self, io: &mut I, now: Instant) -> Option<NodeId> {
        let runs_tiering = self.runs_tiering;
        let TierDriver { link, tiering, replies, applier, log, log_reader, options, .. } = self;
        let link = link.as_mut()?;
        let next_slot = if runs_tiering { self.core.next_slot() } else { Slot::NONE };
        let uses_store = !options.identity.is_blank() && !options.identity.is_witness();
        tiering.throttle.begin_turn(now, runs_tiering && self.core.is_current_leader());
        while let Some((Submitted { owner, from }, result)) = link.poll() {
            from.into_iter().for_each(|from| tiering.monitor.on_read(from, &result));
            match owner {
                JobOwner::Step => tiering.on_completed(now, result),
                JobOwner::Round => tiering.on_round_taken(),
                JobOwner::Garbage => tiering.upkeep.on_garbage_job(now, result),
                JobOwner::Move(began_at) => {
                    tiering.upkeep.maintenance.on_copy_checked(began_at, result)
                }
                JobOwner::Monitor => {
                    // The probe found damage. A garbage search rebuilds a damaged index.
                    if tiering.monitor.on_probed(now, from, result) {
                        tiering.upkeep.garbage.search_thoroughly();
                    }
                }
                JobOwner::Read(number) => {
                    replies.push(Reply::TierRead { number, result: Box::new(result) })
                }
                JobOwner::Request(handle) => {
                    tiering.upkeep.on_request_job(now, &result);
                    replies.push(Reply::TierRequest { handle, result: Box::new(result) })
                }
            }
        }
        let (machine, cache) = (applier.machine(), applier.cache());
        if let Some(tier) = machine.tier().filter(|_| uses_store || runs_tiering) {
            let at = &mut TieringContext {
                options,
                map: self.map,
                machine,
                tier,
                cache,
                log,
                reader: log_reader,
                link,
                has_heads: self.has_heads,
                may_rewrite: self.has_heads && self.may_rewrite,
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
        // The new replica of a move must prove its access before it gets a vote.
        let is_unproved = self.map.is_some()
            && machine.tier().is_some()
            && options.identity.own_member().is_none_or(|own| !own.votes)
            && !tiering.monitor.has_reached_store();
        if self.room.set_lacks_store(tiering.monitor.lacks_store() || is_unproved) {
            let lacks_store = self.room.lacks_store();
            self.core.set_priority(self.options.priority(lacks_store, self.restorable, self.map));
        }
        let must_transfer =
            runs_tiering && tiering.monitor.take_transfer() && self.room.lacks_store();
        if must_transfer { self.successor() } else { None }
    }

    fn successor(&self) -> Option<NodeId> {
        let members = self.options.identity.newest_configuration();
        let may_lead = |id: &NodeId| members.member(*id).is_some_and(|member| member.may_lead());
        let to =
            self.room.members_with_store().filter(|id| *id != self.core.id()).find(may_lead)?;
        warn!(%to, "transferring the leadership, because this node cannot use the tier");
        Some(to)
    }
}
