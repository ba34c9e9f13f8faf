//! The node's end of its [`TierPort`]: numbers the jobs, and remembers who waits for each.

use std::collections::BTreeMap;

use loggos_base::{Instant, LogId, Position};
use loggos_io::tier::{JobId, TierJob, TierPort, TierResult, TierTask};
use loggos_protocol::tier::TierCounters;

use crate::node::{NodeOptions, RequestHandle};

#[derive(Clone, Copy, Debug)]
pub(crate) enum JobOwner {
    /// The current step of the leader's upload cycle.
    Step,
    /// More records for the upload that is in progress.
    Round,
    Garbage,
    Monitor,
    /// A pass over a copy of the store, by the time at which it began.
    Move(Instant),
    /// A read of records, by the number that the server gave it.
    Read(u64),
    /// A client's request about the tier.
    Request(RequestHandle),
}

pub(crate) struct Submitted {
    pub owner: JobOwner,
    /// The first record that the job reads, if it reads any.
    pub from: Option<(LogId, Position)>,
}

pub(crate) struct TierLink {
    port: Box<dyn TierPort>,
    owners: BTreeMap<JobId, Submitted>,
    last: JobId,
}

impl TierLink {
    pub(crate) fn new(port: Box<dyn TierPort>) -> TierLink {
        TierLink { port, owners: BTreeMap::new(), last: JobId::default() }
    }

    pub(crate) fn set_cache_bytes(&mut self, bytes: usize) {
        self.port.set_cache_bytes(bytes);
    }

    pub(crate) fn counters(&self) -> TierCounters {
        self.port.counters()
    }

    /// How many jobs of [`JobOwner::Request`] are under way.
    pub(crate) fn requests(&self) -> usize {
        self.owners.values().filter(|job| matches!(job.owner, JobOwner::Request(_))).count()
    }

    pub(crate) fn submit(
        &mut self,
        node: &NodeOptions,
        owner: JobOwner,
        url: &str,
        task: TierTask,
    ) {
        let cluster = node.identity.founding.as_ref().expect("a blank node has no jobs").cluster;
        self.last.0 += 1;
        let from = match &task {
            TierTask::Read { range, .. } | TierTask::Verify { range, .. } => {
                Some((range.log, range.positions.start))
            }
            _ => None,
        };
        self.owners.insert(self.last, Submitted { owner, from });
        let (id, url, group) = (self.last, url.to_owned(), node.group);
        self.port.submit(TierJob { id, url, cluster, group, task });
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.owners.is_empty()
    }

    pub(crate) fn poll(&mut self) -> Option<(Submitted, TierResult)> {
        let (id, result) = self.port.poll()?;
        Some((self.owners.remove(&id).expect("a job completes once"), result))
    }
}
