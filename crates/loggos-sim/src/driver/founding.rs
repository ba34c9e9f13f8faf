//! The founding of the cluster: nodes start without a cluster, and an operator asks one after the
//! other to found it. Meanwhile nodes crash, or find no room on their disks.
//!
//! Properties: a blank node that was not asked and holds no founding does not campaign; all nodes
//! adopt the same founding; and a node keeps it across every crash, unless its disk was struck.

use std::time::Duration;

use loggos_base::Founding as ClusterFounding;
use loggos_base::rng::Rng;
use loggos_io::ConnId;
use loggos_node::node::RequestHandle;
use loggos_paxos::Role;
use loggos_testkit::disk::{OpFault, OpKind};

use crate::checks::Violation;
use crate::machines::cluster::{Cluster, FaultStep, SimEvent};
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

/// The delay before the operator's first request. Nodes may not be running yet.
const FIRST_REQUEST: Duration = Duration::from_millis(10);
/// The longest time between two requests.
const REQUEST_INTERVAL_MAX: Duration = Duration::from_millis(400);
const REQUEST_WAIT: Duration = Duration::from_secs(1);
/// The deadline for the founding, which only this module's faults can delay.
const FOUNDED_WITHIN: Duration = Duration::from_mins(1);
/// A placeholder connection id. The simulator inspects the nodes instead of waiting for a reply.
const NO_CONNECTION: ConnId = ConnId(u64::MAX);

const NAME: &str = "founding";

pub(crate) struct Founding {
    rng: Rng,
    /// The number of crashes or full-disk errors still to inject during the founding.
    crashes: u64,
    founding: Option<ClusterFounding>,
    /// For each node, whether it has adopted the founding.
    adopted: Vec<bool>,
}

impl Founding {
    pub(crate) fn new(plan: &Plan) -> Founding {
        let mut rng = Rng::new(Stream::Stops.seed(plan.seed, 2));
        let crashes = rng.below(6).saturating_sub(2);
        Founding { rng, crashes, founding: None, adopted: vec![false; plan.nodes] }
    }

    /// Schedules the first request.
    pub(crate) fn schedule(cluster: &mut Cluster) {
        cluster.after(FIRST_REQUEST, SimEvent::InitCluster);
    }

    /// Whether every node has adopted the founding.
    pub(crate) fn is_complete(&self) -> bool {
        self.adopted.iter().all(|adopted| *adopted)
    }

    /// The operator asks a node to found the cluster, until it is founded.
    ///
    /// # Errors
    /// When that takes too long.
    pub(crate) fn request(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        if self.founding.is_some() {
            return Ok(());
        }
        let now = cluster.now();
        if now > Time::default() + FOUNDED_WITHIN {
            return Err(Violation::new(NAME, "the cluster is not founded in time"));
        }
        let node = self.rng.below(cluster.plan().founders() as u64) as usize;
        let clock = cluster.node(node).clock_time(now);
        if let Some(process) = cluster.node_mut(node).process_mut() {
            let handle = RequestHandle { conn: NO_CONNECTION, request: 0 };
            process.group_mut(0).node_mut().init(clock, handle, REQUEST_WAIT);
            cluster.hit(Branch::AskedToFound);
            cluster.schedule_turn(node, now);
        }
        let next = self.rng.between(FIRST_REQUEST, REQUEST_INTERVAL_MAX);
        cluster.after(next, SimEvent::InitCluster);
        Ok(())
    }

    /// Checks a node after its turn. Returns whether the cluster has just been founded.
    ///
    /// # Errors
    /// When the node campaigns too early, or adopts another founding than the others.
    pub(crate) fn after_turn(
        &mut self,
        cluster: &mut Cluster,
        node: usize,
    ) -> Result<bool, Violation> {
        let watched = cluster.node(node);
        let Some(process) = watched.process() else { return Ok(false) };
        let (id, first) = (watched.id(), process.group(0).node());
        let is_pending = first.identity().pending.is_some();
        let Some(founding) = first.identity().founding.as_ref() else {
            let is_idle = |role: Role| matches!(role, Role::Follower { .. });
            let campaigns = process.groups().iter().any(|group| !is_idle(group.node().role()));
            if !is_pending && campaigns {
                let text = format!("node {id} is blank, holds no founding, and campaigns");
                return Err(Violation::new(NAME, text));
            }
            if is_pending && self.founding.is_none() {
                self.disturb(cluster, node);
            }
            return Ok(false);
        };
        let is_first = self.founding.is_none();
        let known = self.founding.get_or_insert_with(|| founding.clone());
        if known != founding && !watched.disk_health().is_damaged() {
            let text = format!("node {id} has adopted {founding:?}, others {known:?}");
            return Err(Violation::new(NAME, text));
        }
        if !std::mem::replace(&mut self.adopted[node], true) {
            cluster.hit(Branch::Founded);
        }
        Ok(is_first)
    }

    /// Crashes a node while the founding is pending, or leaves one without room on its disk.
    fn disturb(&mut self, cluster: &mut Cluster, node: usize) {
        let rng = &mut self.rng;
        if self.crashes == 0 || rng.below(3) > 0 {
            return;
        }
        self.crashes -= 1;
        if rng.below(3) == 0 {
            // The node tries again to store the founding.
            let skip = rng.below(4) as u32;
            cluster.node_mut(node).disk_mut().inject(OpKind::Name, skip, OpFault::Full);
            cluster.hit(Branch::FullWhileFounding);
            return;
        }
        let node = match rng.below(2) {
            0 => node,
            _ => rng.below(cluster.plan().nodes as u64) as usize,
        };
        let (power_lost, span) = (rng.below(2) == 0, rng.between(Duration::ZERO, REQUEST_WAIT));
        let soon = rng.between(Duration::ZERO, Duration::from_millis(3));
        cluster.hit(Fault::CrashedWhileFounding);
        let stop = FaultStep::StopNode { node, power_lost, span };
        cluster.after(soon, SimEvent::FaultStep(stop));
    }

    /// A node has started: checks that it still has the founding that it had adopted.
    ///
    /// # Errors
    /// When it is blank again.
    pub(crate) fn check_restart(&self, cluster: &Cluster, node: usize) -> Result<(), Violation> {
        let started = cluster.node(node);
        let process = started.process().expect("it has just started");
        let is_blank = process.group(0).node().identity().is_blank();
        if is_blank && self.adopted[node] && !started.disk_health().is_damaged() {
            let text =
                format!("node {} had adopted the founding, and is blank again", started.id());
            return Err(Violation::new(NAME, text));
        }
        Ok(())
    }
}
