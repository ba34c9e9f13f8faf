//! Bounded memory and queues.
//!
//! Property: after every turn, what a node keeps in block memory, waiting for peers and waiting
//! for clients stays below what its options permit, whatever the load and the faults are.

use loggos_base::NodeId;
use loggos_base::limits::MIB;
use loggos_node::node::NodeLimits;
use loggos_node::server::{Gauges, ServerLimits};

use super::Violation;
use crate::plan::Plan;

const NAME: &str = "bounds";

/// Upper bounds on a node's memory and queues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// Block memory in bytes.
    pub block_bytes_max: usize,
    /// Bytes that wait to be sent to one peer.
    pub peer_bytes_max: usize,
    /// Bytes that wait to be sent to one client.
    pub client_bytes_max: usize,
    /// Bytes queued for a client at the moment when the node accepts its next request.
    pub client_bytes_at_request_max: usize,
    /// Bytes of one client's input that are buffered under backpressure.
    pub backpressured_bytes_max: usize,
}

impl Bounds {
    pub(crate) fn of(plan: &Plan) -> Bounds {
        let entry = plan.log.entry_bytes_max;
        let peers = plan.nodes;
        // Every batch takes a power of two of blocks: up to twice its size.
        let window = (plan.core.window_bytes_max + entry) * 2;
        let ahead = (plan.core.accept_ahead_bytes_max * 2 + entry) * 2;
        let retained = (plan.core.retained_bytes_max + entry) * 2;
        // Values learnt from peers and not yet written to disk.
        let learnt = (plan.core.retained_bytes_max.max(plan.core.window_bytes_max * 2) + entry) * 2;
        let held = window.max(ahead) + retained + learnt + plan.cache_bytes_max;
        // Each disk read of an old slot may use a buffer sized for the largest entry.
        let read_ahead = NodeLimits::default().read_ahead_bytes_max(entry);
        let reads = ServerLimits::default().disk_reads_max * entry * 2 + peers * read_ahead * 2;
        Bounds {
            block_bytes_max: held * 2 + reads + (peers + plan.clients + 8) * 4 * MIB,
            peer_bytes_max: 64 * MIB,
            client_bytes_max: plan.environment.client_bytes_max(&plan.workload).min(16 * MIB),
            client_bytes_at_request_max: plan.environment.limits.server.client_queue_bytes_max,
            backpressured_bytes_max: plan.net.capacity + 2 * MIB,
        }
    }

    /// Checks a node's gauges after a turn.
    ///
    /// # Errors
    /// When one is over its bound.
    pub(crate) fn check(&self, node: NodeId, gauges: &Gauges) -> Result<(), Violation> {
        let rules = [
            (gauges.block_bytes, self.block_bytes_max, "bytes of block memory"),
            (gauges.peer_bytes_max, self.peer_bytes_max, "bytes waiting for one peer"),
            (gauges.client_bytes_max, self.client_bytes_max, "bytes waiting for one client"),
            (
                gauges.client_bytes_at_request_max,
                self.client_bytes_at_request_max,
                "bytes for a client whose requests it takes",
            ),
            (
                gauges.backpressured_bytes_max,
                self.backpressured_bytes_max,
                "bytes of one client held back",
            ),
        ];
        match rules.into_iter().find(|(value, bound, _)| value > bound) {
            None => Ok(()),
            Some((value, bound, what)) => {
                let text = format!("node {node} holds {value} {what}, the bound is {bound}");
                Err(Violation::new(NAME, text))
            }
        }
    }
}
