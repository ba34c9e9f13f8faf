//! Writes that the core has asked for and the log has not reported durable, with the replies that
//! each of them permits.
//!
//! Owned by the node. Guarantee: the replies of a write are released only once it is durable; there
//! is no other way from [`loggos_paxos::Effect::Persist`] to the network.

use std::collections::VecDeque;

use loggos_base::{Batch, Epoch, Instant};
use loggos_log::{AppendId, PromiseId};
use loggos_paxos::{Outgoing, PersistId};

/// What happens once a write is durable.
#[derive(Debug)]
pub(crate) struct OnDurable {
    /// The id to report to the core as durable.
    pub(crate) persist: PersistId,
    pub(crate) replies: Vec<Outgoing<Batch>>,
    /// When the write was handed to the log.
    pub(crate) since: Instant,
    /// The membership epoch at the time of the write. Once the entry is durable, a restart recovers
    /// at least this epoch.
    pub(crate) epoch: Epoch,
}

/// The writes in flight. Entries and promises have separate queues, each of which completes in
/// order.
#[derive(Debug)]
pub(crate) struct PendingWrites {
    entries: VecDeque<(AppendId, OnDurable)>,
    promises: VecDeque<(PromiseId, OnDurable)>,
    durable_epoch: Epoch,
    /// The sync entry in flight that records the beginning of an epoch.
    watermark: Option<(AppendId, Epoch)>,
}

impl PendingWrites {
    /// `durable_epoch` is the epoch that startup has recovered.
    pub(crate) fn new(durable_epoch: Epoch) -> PendingWrites {
        PendingWrites {
            entries: VecDeque::new(),
            promises: VecDeque::new(),
            durable_epoch,
            watermark: None,
        }
    }

    /// The epoch that a restart would recover.
    #[inline]
    pub(crate) fn durable_epoch(&self) -> Epoch {
        self.durable_epoch
    }

    /// Called when a durable snapshot of this epoch was installed.
    pub(crate) fn note_snapshot(&mut self, epoch: Epoch) {
        self.durable_epoch = epoch;
    }

    /// Has `append` record that `epoch` has begun, unless another write does so. The next proposal
    /// would do it too, but a quorum with full disks may have no room for one.
    pub(crate) fn record_epoch(&mut self, epoch: Epoch, append: impl FnOnce() -> Option<AppendId>) {
        let written = self.entries.back().map_or(self.durable_epoch, |(_, then)| then.epoch);
        if written.max(self.durable_epoch) < epoch && self.watermark.is_none() {
            self.watermark = append().map(|write| (write, epoch));
        }
    }

    /// Returns whether the write of [`PendingWrites::record_epoch`] is among those up to `upto`.
    #[inline]
    pub(crate) fn on_watermark_durable(&mut self, upto: AppendId) -> bool {
        let written = self.watermark.take_if(|(write, _)| *write <= upto);
        written.inspect(|(_, epoch)| self.durable_epoch = self.durable_epoch.max(*epoch)).is_some()
    }

    /// Called when an entry was handed to the log.
    pub(crate) fn push_entry(&mut self, write: AppendId, then: OnDurable) {
        self.entries.push_back((write, then));
    }

    /// Called when a promise was handed to the log.
    pub(crate) fn push_promise(&mut self, write: PromiseId, then: OnDurable) {
        self.promises.push_back((write, then));
    }

    /// Takes the oldest entry if it is at or below `upto`, the last durable append.
    #[inline]
    pub(crate) fn next_durable_entry(&mut self, upto: AppendId) -> Option<OnDurable> {
        let then = pop_durable(&mut self.entries, upto)?;
        self.durable_epoch = self.durable_epoch.max(then.epoch);
        Some(then)
    }

    /// Takes the oldest promise if it is at or below `upto`, the last durable promise.
    pub(crate) fn next_durable_promise(&mut self, upto: PromiseId) -> Option<OnDurable> {
        pop_durable(&mut self.promises, upto)
    }
}

fn pop_durable<W: PartialOrd>(writes: &mut VecDeque<(W, OnDurable)>, upto: W) -> Option<OnDurable> {
    writes.front().filter(|(write, _)| *write <= upto)?;
    writes.pop_front().map(|(_, then)| then)
}
