//! Crashes and changes of leader between the steps of tiering.
//!
//! Each strike waits for one kind of step, so the rare steps are hit as often as the frequent ones.

use std::time::Duration;

use loggos_base::rng::Rng;

use crate::machines::cluster::{Cluster, FaultStep, Phase, SimEvent, TierStep, pairs};
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

const TARGETS: [(TierStep, Branch); 5] = [
    (TierStep::PutSent, Branch::StruckInUpload),
    (TierStep::Uploaded, Branch::StruckInCommit),
    (TierStep::CommitApplied, Branch::StruckInReclaim),
    (TierStep::ListSent, Branch::StruckInSearch),
    (TierStep::DeleteSent, Branch::StruckInDeletion),
];
/// The pause after a strike, and the longest wait for a step, in election timeouts.
const PAUSE_TIMEOUTS: u32 = 6;

pub(crate) struct TieringFaults {
    rng: Rng,
    /// The next step to strike, once `armed_at` has passed.
    target: (TierStep, Branch),
    armed_at: Time,
}

impl TieringFaults {
    pub(super) fn new(plan: &Plan) -> TieringFaults {
        let mut rng = Rng::new(Stream::Tier.seed(plan.seed, 4));
        TieringFaults { target: draw_target(&mut rng), rng, armed_at: Time::default() }
    }

    /// Called after each tiering step of a node. Strikes the node if the step is the target.
    pub(crate) fn after_step(&mut self, cluster: &mut Cluster, node: usize, step: TierStep) {
        let (now, pause) = (cluster.now(), cluster.plan().core.election_timeout * PAUSE_TIMEOUTS);
        let is_drawn = cluster.plan().has_drawn(Fault::TieringStruck);
        if !is_drawn || cluster.phase() != Phase::Safety || now < self.armed_at {
            return;
        }
        if step == self.target.0 {
            self.strike(cluster, node);
            (self.target, self.armed_at) = (draw_target(&mut self.rng), now + pause);
        } else if now > self.armed_at + pause {
            (self.target, self.armed_at) = (draw_target(&mut self.rng), now);
        }
    }

    fn strike(&mut self, cluster: &mut Cluster, node: usize) {
        let (rng, plan) = (&mut self.rng, cluster.plan());
        let (nodes, how) = (plan.nodes, rng.below(8));
        let round = plan.tier.latency_max + plan.net.latency_max + plan.disk_timing.write.1;
        let rounds = [0, 1, 4, 16][rng.below(4) as usize];
        let soon = rng.between(Duration::ZERO, round * rounds);
        let span = rng.between(Duration::ZERO, plan.core.election_timeout * 5);
        if !cluster.may_strike(Fault::TieringStruck) {
            return;
        }
        cluster.hit(Fault::TieringStruck);
        cluster.hit(self.target.1);
        let numbers = [self.target.0 as u64, how, span.as_nanos() as u64];
        cluster.note(cluster.node(node).host(), Fault::TieringStruck.name(), numbers);
        match how {
            // The node is deposed, and finishes its work afterwards.
            0..=2 => _ = cluster.pause_node(node, span),
            3 => _ = cluster.cut(pairs(nodes, |from, to| from == node || to == node), span),
            // The peers accept the node's commit, but their replies do not reach it.
            4 => _ = cluster.cut(pairs(nodes, |_, to| to == node), span),
            _ => {
                for node in (0..nodes).filter(|other| *other == node || how == 7) {
                    let stop = FaultStep::StopNode { node, power_lost: how > 5, span };
                    cluster.after(soon, SimEvent::FaultStep(stop));
                }
            }
        }
    }
}

fn draw_target(rng: &mut Rng) -> (TierStep, Branch) {
    TARGETS[rng.below(TARGETS.len() as u64) as usize]
}
