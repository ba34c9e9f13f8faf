//! Moves: a node gets a new address, with or without a restart. As long as look-ups eventually
//! return the right address, the cluster recovers, as the liveness phase requires.

use std::time::Duration;

use loggos_base::rng::Rng;

use super::draw_interval;
use crate::machines::cluster::{Cluster, Injector, SimEvent};
use crate::parts::fault_class::Fault;
use crate::plan::{Plan, Stream};

/// The mean interval between moves, as a multiple of the nemesis's mean interval.
const INTERVAL_STRIKES: u32 = 5;

pub(super) struct Moves {
    rng: Rng,
}

impl Moves {
    pub(super) fn new(plan: &Plan) -> Moves {
        Moves { rng: Rng::new(Stream::Names.seed(plan.seed, 1)) }
    }

    pub(super) fn strike(&mut self, cluster: &mut Cluster) {
        let rng = &mut self.rng;
        let next = draw_interval(rng, cluster.plan().strike_every * INTERVAL_STRIKES);
        let is_aimed = rng.below(3) == 0;
        let node = rng.below(cluster.plan().nodes as u64) as usize;
        let restarts = rng.below(3) > 0;
        let down_for = rng.between(Duration::ZERO, Duration::from_millis(500));
        cluster.after(next, SimEvent::Strike(Injector::Moves));
        if !cluster.may_strike(Fault::NodeMoved) {
            return;
        }
        let node = cluster.leader().filter(|_| is_aimed).unwrap_or(node);
        if restarts {
            cluster.stop_node(node, false, down_for);
        }
        let subnet = cluster.move_node(node);
        let host = cluster.node(node).host();
        cluster.note(host, Fault::NodeMoved.name(), [u64::from(subnet), 0, 0]);
        cluster.hit(Fault::NodeMoved);
    }
}
