//! Requests for a leadership transfer, and the time between a transfer and the next known leader.
//!
//! Owned by the node; the core transfers the leadership. After a successful transfer this replica
//! follows nobody yet. It keeps its open batch until it knows the new leader, so that the clients
//! are redirected to the right node at once.

use loggos_base::NodeId;

use crate::node::{Reply, RequestHandle};

/// The requests that wait for a leadership transfer, and whether the new leader is still unknown.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    waiting: Vec<(NodeId, RequestHandle)>,
    awaits_successor: bool,
}

impl Transfers {
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn push(&mut self, to: NodeId, handle: RequestHandle) {
        self.waiting.push((to, handle));
    }

    /// Replies to the requests for a transfer from `own` to `to`, which has ended. Any resulting
    /// role change is reported afterwards.
    pub(crate) fn on_ended(
        &mut self,
        own: NodeId,
        to: NodeId,
        taken_over: bool,
        replies: &mut Vec<Reply>,
    ) {
        self.awaits_successor = taken_over && to != own;
        self.waiting.retain(|(wanted, handle)| {
            if *wanted == to {
                replies.push(Reply::Transfer { handle: *handle, to, taken_over });
            }
            *wanted != to
        });
    }

    /// Whether this replica has transferred its leadership and does not know the new leader yet.
    pub(crate) fn awaits_successor(&self) -> bool {
        self.awaits_successor
    }

    /// Called when a membership change forces this leader to campaign again. Clients wait for the
    /// result, as they do after a transfer.
    pub(crate) fn on_epoch_ended(&mut self) {
        self.awaits_successor = true;
    }

    /// Called when the new leader is known, or this replica leads again.
    pub(crate) fn successor_known(&mut self) {
        self.awaits_successor = false;
    }
}
