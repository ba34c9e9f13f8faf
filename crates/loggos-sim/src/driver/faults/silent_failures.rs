//! Connections that fail silently: a connection stops delivering, in one direction or in both, and
//! neither end is notified, while new connections work. A firewall that forgets its connections
//! does that.
//!
//! Property: a node does not keep sending on a dead connection. Once both nodes run and new
//! connections have worked for [`redial_time_max`], with some tolerance for failed attempts, it has
//! abandoned the dead one.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_node::node::redial_time_max;

use super::draw_interval;
use crate::checks::Violation;
use crate::machines::cluster::{Cluster, Injector, Phase, SimEvent};
use crate::machines::network::Blackhole;
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::parts::host::HostId;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

/// The mean interval between strikes, as a multiple of the nemesis's mean interval.
const INTERVAL_STRIKES: u32 = 3;
/// How often dead connections are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A dead connection that the dialling node must abandon.
struct DeadConnection {
    key: u64,
    from: usize,
    to: usize,
    /// The time since which a new connection has been possible.
    clear_since: Option<Time>,
}

pub(crate) struct SilentFailures {
    rng: Rng,
    dead: Vec<DeadConnection>,
}

impl SilentFailures {
    pub(crate) fn new(plan: &Plan) -> SilentFailures {
        let rng = Rng::new(Stream::SilentFailures.seed(plan.seed, 1));
        SilentFailures { rng, dead: Vec::new() }
    }

    /// Silences one connection, all connections between two nodes, or all peer connections.
    pub(crate) fn strike(&mut self, cluster: &mut Cluster) {
        let rng = &mut self.rng;
        let next = draw_interval(rng, cluster.plan().strike_every * INTERVAL_STRIKES);
        let (reach, drawn, more) = (rng.below(4), rng.next_u64(), rng.next_u64());
        cluster.after(next, SimEvent::Strike(Injector::SilentFailures));
        if !cluster.may_strike(Fault::FlowSilenced) {
            return;
        }
        let connections = cluster.network().connections_between_nodes();
        let index = drawn as usize % connections.len().max(1);
        let Some((_, from, to)) = connections.get(index).copied() else { return };
        let is_struck = |at: usize, (a, b): (HostId, HostId)| match reach {
            0 => true,
            1 => (a, b) == (from, to) || (b, a) == (from, to),
            _ => at == index,
        };
        let rng = &mut Rng::new(more);
        for (at, (key, a, b)) in connections.iter().copied().enumerate() {
            let blackhole = match rng.below(2) {
                0 => Blackhole::Dropped,
                _ => Blackhole::Acknowledged,
            };
            // Silence the dialling node's outgoing direction, its incoming one, or both.
            let towards = [[false, true], [true, false], [true, true]][rng.below(3) as usize];
            if !is_struck(at, (a, b)) {
                continue;
            }
            cluster.network_mut().silence(key, blackhole, towards);
            cluster.note(a, Fault::FlowSilenced.name(), [key, 0, 0]);
            cluster.hit(Fault::FlowSilenced);
            if towards[1] {
                if self.dead.is_empty() {
                    cluster.after(CHECK_INTERVAL, SimEvent::CheckSilentFailures);
                }
                let (from, to) = (usize::from(a.0), usize::from(b.0));
                self.dead.push(DeadConnection { key, from, to, clear_since: None });
            }
        }
    }

    /// Checks that nodes abandon their dead connections in time.
    ///
    /// # Errors
    /// When a node has kept one for too long.
    pub(crate) fn check(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let now = cluster.now();
        let lookups = [Fault::LookupFailed, Fault::LookupHangs, Fault::LookupWrong];
        let has_lookup_faults = lookups.into_iter().any(|fault| cluster.plan().faults.has(fault));
        let tolerance = if has_lookup_faults { 6 } else { 2 };
        let bound = redial_time_max(cluster.plan().core.election_timeout) * tolerance;
        self.dead.retain(|connection| {
            let is_held = cluster.network().is_dialled(connection.key);
            cluster.count(Branch::FlowRedialled, u64::from(!is_held));
            is_held
        });
        for connection in &mut self.dead {
            if !may_redial(cluster, connection.from, connection.to) {
                connection.clear_since = None;
                continue;
            }
            let since = *connection.clear_since.get_or_insert(now);
            if now.since(since) > bound {
                let [from, to] = [connection.from, connection.to].map(|at| cluster.node(at).id());
                let text = format!("node {from} still sends to node {to} on a dead connection");
                return Err(Violation::new("silent failures", format!("{text} after {bound:?}")));
            }
        }
        if !self.dead.is_empty() && cluster.phase() != Phase::Over {
            cluster.after(CHECK_INTERVAL, SimEvent::CheckSilentFailures);
        }
        Ok(())
    }
}

/// Whether nothing prevents a node from connecting to another one.
fn may_redial(cluster: &Cluster, from: usize, to: usize) -> bool {
    let now = cluster.now();
    // A node with an unreliable clock may wait longer.
    let is_fit = |node: usize| {
        let node = cluster.node(node);
        node.is_running() && !node.turns().is_paused() && !node.clock().is_unreliable(now)
    };
    let (a, b) = (cluster.node(from).host(), cluster.node(to).host());
    cluster.network().is_connected(a, b)
        && cluster.network().is_published(b)
        && is_fit(from)
        && is_fit(to)
}
