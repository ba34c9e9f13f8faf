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
    /// The core learns that this is durable.
    pub(crate) persist: PersistId,
    /// These replies are sent.
    pub(crate) replies: Vec<Outgoing<Batch>>,
    /// When the log got the write.
    pub(crate) since: Instant,
    /// The epoch at that time. The watermark of an entry tells a later start that it has begun.
    pub(crate) epoch: Epoch,
}

/// The writes in flight. The log completes the entries in order, and so the promises.
#[derive(Debug, Default)]
pub(crate) struct PendingWrites {
    entries: VecDeque<(AppendId, OnDurable)>,
    promises: VecDeque<(PromiseId, OnDurable)>,
}

impl PendingWrites {
    /// An entry was handed to the log.
    pub(crate) fn push_entry(&mut self, write: AppendId, then: OnDurable) {
        self.entries.push_back((write, then));
    }

    /// A promise was handed to the log.
    pub(crate) fn push_promise(&mut self, write: PromiseId, then: OnDurable) {
        self.promises.push_back((write, then));
    }

    /// Takes the first entry that is durable, where all up to `upto` are.
    pub(crate) fn next_durable_entry(&mut self, upto: AppendId) -> Option<OnDurable> {
        pop_durable(&mut self.entries, upto)
    }

    /// Takes the first promise that is durable, where all up to `upto` are.
    pub(crate) fn next_durable_promise(&mut self, upto: PromiseId) -> Option<OnDurable> {
        pop_durable(&mut self.promises, upto)
    }
}

fn pop_durable<W: PartialOrd>(writes: &mut VecDeque<(W, OnDurable)>, upto: W) -> Option<OnDurable> {
    writes.front().filter(|(write, _)| *write <= upto)?;
    writes.pop_front().map(|(_, then)| then)
}
