//! A simulated operator that sets the tier, early or late in the safety phase, and then keeps
//! changing the local retention of the cluster and of single logs.
//!
//! It submits the commands to every node that believes it is the leader.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_base::{LogId, MemberChange};
use loggos_io::ConnId;
use loggos_node::node::{ChangeStep, RequestHandle};
use loggos_protocol::tier::{FEATURE_LEVEL, LocalRetention, TierSettings};
use loggos_state::{Command, StateMachine, TierChange};

use crate::machines::cluster::{Cluster, Phase, SimEvent};
use crate::parts::fault_class::Fault;
use crate::plan::{Plan, Stream, TierPlan};

const URL: &str = "file:///simulated";
const ASK_INTERVAL: Duration = Duration::from_millis(50);
/// Once a group has a tier, each interval changes a retention with a chance of one in this number.
const CHANGE_ONE_IN: u64 = 12;
/// Each interval upgrades a tier without heads with a chance of one in this number.
const FINALIZE_ONE_IN: u64 = 100;
/// No connection waits for the result.
pub(crate) const NOBODY: RequestHandle = RequestHandle { conn: ConnId(u64::MAX), request: 0 };

pub(crate) struct TierOperator {
    rng: Rng,
    plan: TierPlan,
}

impl TierOperator {
    pub(crate) fn new(plan: &Plan) -> TierOperator {
        TierOperator { rng: Rng::new(Stream::Tier.seed(plan.seed, 3)), plan: plan.tier }
    }

    /// The cluster is founded: marks the store as the cluster's, and schedules the first request.
    pub(crate) fn begin(&self, cluster: &mut Cluster) {
        if !cluster.plan().has_tier() {
            return;
        }
        let mut nodes = cluster.nodes().iter();
        let founding =
            nodes.find_map(|of| of.process()?.group(0).node().identity().founding.as_ref());
        let mark = format!("{}\n", founding.expect("it is founded").cluster);
        cluster.store_mut().insert("owner", mark.into());
        cluster.hit(Fault::Tiered);
        cluster.after(cluster.plan().safety * self.plan.set_at_percent / 100, SimEvent::ChangeTier);
    }

    pub(crate) fn act(&mut self, cluster: &mut Cluster) {
        if cluster.phase() != Phase::Safety {
            return;
        }
        cluster.after(ASK_INTERVAL, SimEvent::ChangeTier);
        for group in 0..cluster.plan().groups {
            (0..cluster.plan().nodes).for_each(|node| self.ask(cluster, node, group));
        }
    }

    fn ask(&mut self, cluster: &mut Cluster, index: usize, group: usize) {
        let now = cluster.now();
        let asked = cluster.node_mut(index);
        let clock = asked.clock_time(now);
        let answers = !asked.turns().is_paused() && asked.wrong_disk().is_none();
        let Some(process) = asked.process_mut().filter(|of| answers && !of.is_stopping()) else {
            return;
        };
        let node = process.group_mut(group).node_mut();
        if !node.leads() || node.identity().is_blank() {
            return;
        }
        let finalizes = node.machine().tier().is_some() && self.rng.below(FINALIZE_ONE_IN) == 0;
        let level = if finalizes { self.plan.options.heads_feature_level } else { FEATURE_LEVEL };
        if self.plan.raises_level && node.feature_level() < level {
            let raise = MemberChange::RaiseFeatureLevel(level);
            if let Ok(ChangeStep::Propose(next)) = node.change_members(clock, &raise, None) {
                cluster.checkers_mut()[group].epochs_mut().note_proposed(next);
            }
        } else {
            let Some((log, change)) = self.draw_change(node.machine()) else { return };
            // After a rejection, a later request takes its place.
            _ = node.submit(clock, NOBODY, &Command::new(TierChange::KIND, log, &change.encode()));
        }
        cluster.schedule_turn(index, now);
    }

    fn draw_change(&mut self, machine: &StateMachine) -> Option<(LogId, TierChange)> {
        let has_tier = machine.tier().is_some();
        if has_tier && self.rng.below(CHANGE_ONE_IN) > 0 {
            return None;
        }
        let age_s = self.pick(&[None, None, Some(0), Some(1), Some(3)]);
        if self.rng.below(3) > u64::from(!has_tier) {
            let bytes = self.pick(&[None, Some(0), Some(300), Some(8 * KIB as u64)]);
            let local = (self.rng.below(4) > 0).then_some(LocalRetention { age_s, bytes });
            let change = if has_tier {
                TierChange::SetLocalRetention
            } else {
                TierChange::PresetLocalRetention
            };
            return Some((self.pick(&machine.logs().ids()), change(local)));
        }
        let bytes = self.pick(&[None, Some(0), Some(64), Some(512)]).map(|kib| kib * KIB as u64);
        let mut settings = TierSettings::new(URL);
        settings.local = LocalRetention { age_s, bytes };
        (settings.flush_ms, settings.grace_ms) = (self.plan.flush_ms, self.plan.grace_ms);
        let sets_erasure = self.plan.options.rewrite_feature_level == 0 && self.rng.below(2) == 0;
        settings.erasure_ms = sets_erasure.then_some(4 * self.plan.grace_ms);
        Some((LogId(0), TierChange::Configure(settings)))
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.rng.below(values.len() as u64) as usize]
    }
}
