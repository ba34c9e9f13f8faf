//! Mutants that configure a simulated node with a wrong limit or timeout.

use std::time::Duration;

use loggos_node::node::NodeOptions;
use loggos_node::server::ServerLimits;

/// Longer than any simulated run.
const NEVER: Duration = Duration::from_hours(24);

/// Changes the options of a node that starts.
pub fn node(options: &mut NodeOptions) {
    if options.spreads_leaders && mutant!(PriorityNeverActs) {
        options.spreads_leaders = false;
    }
    let paxos = &mut options.paxos;
    if mutant!(AcceptNeedsPrefix) {
        paxos.accept_ahead_slots_max = paxos.retained_slots_max;
    }
    if mutant!(StalledLeaderStays) {
        paxos.disk_stall_timeout = NEVER;
    }
    if mutant!(SlowLeaderStays) {
        paxos.slow_disk_factor = 0;
    }
    if mutant!(ServesReadByRead) {
        options.limits.peer_reads_max = 1;
    }
}

/// Applies the active mutant to a server's limits.
pub fn server(limits: ServerLimits) -> ServerLimits {
    if mutant!(ClientQueueUnbounded) {
        ServerLimits { client_queue_bytes_max: usize::MAX, ..limits }
    } else {
        limits
    }
}
