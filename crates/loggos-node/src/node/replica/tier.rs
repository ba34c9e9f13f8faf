//! Connects a replica to its tier: runs the leader's tiering, and routes the worker's results.

use loggos_base::{Instant, LogId, Position};
use loggos_io::Io;
use loggos_io::tier::{TierPort, TierTask, TieredRange};
use loggos_protocol::tier::TierStatus;

use super::Node;
use crate::node::tiering::{JobOwner, TierLink, TieringContext, TieringOptions};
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
        status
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
        self.tier.as_ref().is_some_and(|link| !link.is_idle() || self.runs_tiering())
    }

    #[inline(never)]
    pub(super) fn advance_tier<I: Io>(&mut self, io: &mut I) {
        let (now, runs_tiering) = (io.now(), self.runs_tiering());
        let Node { tier: Some(link), proposer, replies, applier, log, log_reader, options, .. } =
            self
        else {
            return;
        };
        while let Some((owner, result)) = link.poll() {
            match owner {
                JobOwner::Upload => proposer.tiering.on_uploaded(now, result),
                JobOwner::Garbage => proposer.tiering.garbage.on_completed(now, result),
                JobOwner::Read(number) => {
                    replies.push(Reply::TierRead { number, result: Box::new(result) })
                }
                JobOwner::Request(handle) => {
                    replies.push(Reply::TierRequest { handle, result: Box::new(result) })
                }
            }
        }
        let (machine, cache) = (applier.machine(), applier.cache());
        if let Some(tier) = machine.tier().filter(|_| runs_tiering) {
            let at = &mut TieringContext {
                options,
                machine,
                tier,
                cache,
                log,
                reader: log_reader,
                link,
            };
            proposer.tiering.advance(io, at);
        }
    }
}
