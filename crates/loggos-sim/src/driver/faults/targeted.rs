//! Faults that need several things at once, or one at the right moment: all disks slow, a suspended
//! host, power cuts at a certain step of the log or during startup, leaders struck during a
//! transfer, and faults of clients' hosts.
//!
//! `plan::environment` draws which classes a plan has. Every fault ends by itself or with the
//! safety phase.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, Instant};
use loggos_paxos::TransferStage;
use loggos_testkit::disk::Milestone;

use super::draw_interval;
use crate::checks::Violation;
use crate::machines::cluster::{Cluster, FaultStep, FaultTarget, Injector, Phase, SimEvent, pairs};
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::parts::host::HostId;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

/// The fault classes that strike at random times. A repeated class strikes more often.
const STRIKES: &[Fault] = &[
    Fault::AllDisksSlow,
    Fault::HostSuspended,
    Fault::PowerCutAtRename,
    Fault::PowerCutAtFolderSync,
    Fault::PowerCutAtPromise,
    Fault::CrashInStart,
    Fault::TransferStruck,
    Fault::TransferStruck,
    Fault::TransferStruck,
    Fault::TargetStalled,
    Fault::LeaderStalled,
    Fault::LeaderStalled,
    Fault::LeaderDiskFull,
    Fault::LeaderDiskFull,
    Fault::ClientPaused,
    Fault::ClientPowerCut,
    Fault::LightTraffic,
    Fault::LightTraffic,
    Fault::LightTraffic,
];

/// The longest stall or lack of space that is injected to make a leader step down.
const LEADER_DISK_MAX: Duration = Duration::from_secs(8);
/// With light traffic, the latency to the far node is the election timeout divided by this.
const FAR_PART: u32 = 5;
/// Roughly the time to receive a few chunks of a snapshot, or to write it.
const SNAPSHOT_STEPS: Duration = Duration::from_millis(2);
/// The maximum number of consecutive starts that end in a power cut.
const START_CRASHES_MAX: u64 = 4;
/// Alternative bounds on the number of blocking calls before the power fails during startup. Small
/// bounds hit the first group, and large ones reach all groups.
const START_CALLS_MAX: [u64; 4] = [4, 30, 100, 400];

/// Whether the plan has any of these classes.
pub(super) fn has_any(plan: &Plan) -> bool {
    STRIKES.iter().any(|fault| plan.drawn.has(*fault))
}

/// A pending fault that hits the leader or its successor when a transfer reaches `stage`.
#[derive(Clone, Copy, Debug)]
struct TransferStrike {
    stage: TransferStage,
    /// Which of the two nodes it strikes, and how.
    kind: u64,
    span: Duration,
}

/// Injects faults that are triggered by a node's state.
pub(crate) struct TargetedFaults {
    rng: Rng,
    transfer: Option<TransferStrike>,
    /// For each node, how many of its next starts end in a power cut.
    start_crashes: Vec<u64>,
    /// For each node, whether it was a candidate fetching accepted values after its last turn.
    recovering: Vec<bool>,
    /// For each node that was receiving a snapshot after its last turn, whether it had all chunks.
    snapshots: Vec<Option<bool>>,
    /// For each node, the power cut to inject when its disk reaches a milestone.
    power_cuts: Vec<Option<(Fault, Duration)>>,
}

impl TargetedFaults {
    pub(crate) fn new(plan: &Plan) -> TargetedFaults {
        TargetedFaults {
            rng: Stream::Targeted.rng(plan.seed),
            transfer: None,
            start_crashes: vec![0; plan.nodes],
            recovering: vec![false; plan.nodes],
            snapshots: vec![None; plan.nodes],
            power_cuts: vec![None; plan.nodes],
        }
    }

    pub(crate) fn strike(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let rng = &mut self.rng;
        let next = draw_interval(rng, cluster.plan().strike_every);
        let drawn = cluster.plan().drawn;
        let classes = STRIKES.iter().copied().filter(|fault| drawn.has(*fault));
        let classes: Vec<Fault> = classes.collect();
        let fault = classes[rng.below(classes.len() as u64) as usize];
        let node = rng.below(cluster.plan().nodes as u64) as usize;
        let scale = [20, 200, 1000, 3000][rng.below(4) as usize];
        let span = rng.between(Duration::from_millis(1), Duration::from_millis(scale));
        let more = Rng::new(rng.next_u64());
        cluster.after(next, SimEvent::Strike(Injector::Targeted));
        if cluster.may_strike(fault) {
            let numbers = [node as u64, span.as_nanos() as u64, 0];
            cluster.note(HostId(node as u16), fault.name(), numbers);
            self.inject(cluster, fault, node, span, more);
        }
        Ok(())
    }

    fn inject(
        &mut self,
        cluster: &mut Cluster,
        fault: Fault,
        node: usize,
        span: Duration,
        mut rng: Rng,
    ) {
        let node = cluster.leader().filter(|_| rng.below(3) == 0).unwrap_or(node);
        let client = rng.below(cluster.plan().clients as u64) as usize;
        let skip = rng.below(4) as u32;
        match fault {
            Fault::AllDisksSlow => {
                let until = Instant((cluster.now() + span).0);
                let nodes = 0..cluster.plan().nodes;
                nodes.for_each(|node| cluster.node_mut(node).disk_mut().slow_down(until));
                cluster.hit(fault);
            }
            Fault::HostSuspended => suspend(cluster, node, span),
            Fault::PowerCutAtRename => {
                self.cut_power_at(cluster, (fault, span), Milestone::Rename, skip, node);
            }
            Fault::PowerCutAtFolderSync => {
                self.cut_power_at(cluster, (fault, span), Milestone::FolderSync, skip, node);
            }
            Fault::PowerCutAtPromise => {
                // Promises are rare, but several follow when there is a new leader.
                let step = Milestone::SecondPromiseCopy;
                self.cut_power_at(cluster, (fault, span), step, skip / 2, node);
            }
            Fault::CrashInStart => {
                self.start_crashes[node] = 1 + rng.below(START_CRASHES_MAX);
                cluster.stop_node(node, true, span / 4);
            }
            Fault::TransferStruck => self.await_transfer(cluster, span, &mut rng),
            Fault::TargetStalled => stall_target(cluster, node),
            Fault::LeaderStalled | Fault::LeaderDiskFull => strike_leaders_disk(cluster, fault),
            Fault::LightTraffic => self.change_leader(cluster, span, &mut rng),
            Fault::ClientPaused => {
                cluster.with_clients(|clients, env| clients.pause(env, client, span))
            }
            Fault::ClientPowerCut => {
                cluster.with_clients(|clients, env| clients.power_off(env, client, span));
                cluster.hit(fault);
            }
            _ => unreachable!("every class of the list is handled"),
        }
    }

    // ---- power cuts -------------------------------------------------------------------------

    fn cut_power_at(
        &mut self,
        cluster: &mut Cluster,
        cut: (Fault, Duration),
        step: Milestone,
        skip: u32,
        node: usize,
    ) {
        if cluster.node(node).wrong_disk().is_none() {
            cluster.node_mut(node).disk_mut().aim_at(step, skip);
            self.power_cuts[node] = Some(cut);
        }
    }

    /// Called before a node starts. May arm a power cut during startup.
    pub(crate) fn before_start(&mut self, cluster: &mut Cluster, node: usize) {
        let crashes = &mut self.start_crashes[node];
        if *crashes > 0 && cluster.phase() == Phase::Safety {
            *crashes -= 1;
            let calls_max = START_CALLS_MAX[self.rng.below(START_CALLS_MAX.len() as u64) as usize];
            let calls = self.rng.below(calls_max) as u32;
            cluster.node_mut(node).disk_mut().lose_power_in(calls);
        }
    }

    /// The power has failed during a start.
    pub(crate) fn on_start_crashed(&mut self, cluster: &mut Cluster, node: usize) {
        let group = cluster.node(node).interrupted_group();
        cluster.hit(Fault::CrashInStart);
        cluster.count(Branch::CrashBetweenGroups, u64::from(group > GroupId(0)));
        cluster.power_off_host(node);
        let delay = self.rng.between(Duration::ZERO, Duration::from_millis(50));
        cluster.after(delay, SimEvent::StartNode(node));
    }

    /// Called after a node's turn. Injects any fault that was waiting for the node's current state.
    pub(crate) fn after_turn(&mut self, cluster: &mut Cluster, node: usize) {
        let is_safety = cluster.phase() == Phase::Safety;
        if let Some((fault, span)) = self.power_cuts[node]
            && cluster.node_mut(node).disk_mut().take_reached()
        {
            self.power_cuts[node] = None;
            if is_safety && cluster.stop_node(node, true, span) {
                cluster.hit(fault);
            }
            return;
        }
        if is_safety {
            self.strike_transfer(cluster, node);
        }
        if is_safety && cluster.plan().faults.has(Fault::CandidateStruck) {
            let process = cluster.node(node).process();
            let is_recovering = process.is_some_and(|process| {
                process.groups().iter().any(|group| group.node().core().is_recovering())
            });
            let before = std::mem::replace(&mut self.recovering[node], is_recovering);
            if is_recovering && !before && self.cut_from_a_peer(cluster, node) {
                cluster.hit(Fault::CandidateStruck);
            }
        }
        if is_safety && cluster.plan().faults.has(Fault::SnapshotStruck) {
            self.strike_snapshot(cluster, node);
        }
    }

    /// May crash or partition a node that has just received the first or last chunk of a snapshot.
    fn strike_snapshot(&mut self, cluster: &mut Cluster, node: usize) {
        let mut groups =
            cluster.node(node).process().into_iter().flat_map(|process| process.groups());
        let progress = groups.find_map(|group| group.node().probe().snapshot_progress());
        let has_come = progress.map(|(_, received, size)| received == size);
        if std::mem::replace(&mut self.snapshots[node], has_come) == has_come {
            return;
        }
        let Some(has_come) = has_come else { return };
        if self.rng.below(if has_come { 2 } else { 3 }) == 0 {
            let (power_lost, span) = (self.rng.below(2) == 0, SNAPSHOT_STEPS);
            let after = self.rng.between(Duration::ZERO, SNAPSHOT_STEPS);
            cluster
                .after(after, SimEvent::FaultStep(FaultStep::StopNode { node, power_lost, span }));
            cluster.hit(Fault::SnapshotStruck);
        } else if !has_come && self.cut_from_a_peer(cluster, node) {
            cluster.hit(Fault::SnapshotStruck);
        }
    }

    /// Cuts a fetching node off from one of the peers that it may be fetching from.
    fn cut_from_a_peer(&mut self, cluster: &mut Cluster, node: usize) -> bool {
        let nodes = cluster.plan().nodes;
        let rng = &mut self.rng;
        let drawn = (node + 1 + rng.below(nodes.max(2) as u64 - 1) as usize) % nodes;
        // Usually pick the most advanced peer, since the node fetches from that one.
        let holds = |peer: &usize| {
            let group = cluster.node(*peer).process()?.group(cluster.plan().targeted_group());
            Some((group.node().watermarks().durable, cluster.leader() == Some(*peer)))
        };
        let furthest = (0..nodes).filter(|peer| *peer != node).max_by_key(holds);
        let other = furthest.filter(|_| rng.below(8) > 0).unwrap_or(drawn);
        let span = cluster.plan().core.election_timeout * (2 + rng.below(4) as u32);
        let is_apart = |a: usize, b: usize| (a, b) == (node, other) || (a, b) == (other, node);
        cluster.cut(pairs(nodes, is_apart), span)
    }

    // ---- transfers --------------------------------------------------------------------------

    /// Requests a leadership transfer, and arms a fault for a random stage of it.
    fn await_transfer(&mut self, cluster: &mut Cluster, span: Duration, rng: &mut Rng) {
        let stages =
            [TransferStage::CatchingUp, TransferStage::Draining, TransferStage::TimeoutNowSent];
        let (stage, kind) = (stages[rng.below(3) as usize], rng.below(6));
        let nodes = cluster.plan().nodes;
        let other = rng.below(nodes.max(2) as u64 - 1) as usize;
        let target = (cluster.leader().unwrap_or(0) + 1 + other) % nodes;
        self.transfer = Some(TransferStrike { stage, kind, span });
        if stage == TransferStage::CatchingUp {
            // A member that has just started is behind. For a while it is also bound by leases that
            // it may have granted before.
            cluster.stop_node(target, false, Duration::from_millis(1));
            let soon = cluster.plan().core.election_timeout / 4;
            cluster.after(soon, SimEvent::FaultStep(FaultStep::RequestTransfer(target)));
        } else {
            self.request_transfers(cluster, target);
        }
    }

    /// Makes every client request a leadership transfer, usually to `target`.
    pub(crate) fn request_transfers(&mut self, cluster: &mut Cluster, target: usize) {
        let (rng, nodes) = (&mut self.rng, cluster.plan().nodes as u64);
        cluster.clients_mut().request_transfers(|| {
            let other = rng.below(nodes) as usize;
            if rng.below(4) == 0 { other } else { target }
        });
    }

    /// Strikes the leader or its successor if the transfer has reached the armed stage.
    fn strike_transfer(&mut self, cluster: &mut Cluster, node: usize) {
        let Some(TransferStrike { stage, kind, span }) = self.transfer else { return };
        let groups = cluster.node(node).process().into_iter().flat_map(|process| process.groups());
        let mut transfers = groups.filter_map(|group| group.node().probe().transfer_under_way());
        let Some((target, _)) = transfers.find(|(_, at)| *at == stage) else { return };
        let target = usize::from(target.0) - 1;
        self.transfer = None;
        let nodes = cluster.plan().nodes;
        let struck = if kind % 2 == 0 { node } else { target };
        let has_struck = match kind / 2 {
            0 => cluster.cut(pairs(nodes, |a, b| (a == struck) != (b == struck)), span),
            1 => cluster.pause_node(struck, span),
            _ => cluster.stop_node(struck, true, span),
        };
        if has_struck {
            cluster.hit(Fault::TransferStruck);
            cluster.hit(match stage {
                TransferStage::CatchingUp => Branch::StruckCatchingUp,
                TransferStage::Draining => Branch::StruckDraining,
                TransferStage::TimeoutNowSent => Branch::StruckTold,
            });
        }
    }

    /// Adds latency to all links of the last node until it is healed. Then kills the leader or
    /// requests a leadership transfer, possibly to that far node.
    fn change_leader(&mut self, cluster: &mut Cluster, span: Duration, rng: &mut Rng) {
        let nodes = cluster.plan().nodes;
        let (far, way) = (nodes - 1, cluster.plan().core.election_timeout / FAR_PART);
        for (from, to) in pairs(nodes, |a, b| (a == far) != (b == far)) {
            cluster.begin_lasting_fault(FaultTarget::Link(from, to), way.as_nanos() as u64);
        }
        if let Some(leader) = cluster.leader().filter(|_| rng.below(3) == 0) {
            cluster.stop_node(leader, false, span);
        } else {
            let target = rng.below(nodes as u64) as usize;
            self.request_transfers(cluster, target);
        }
        cluster.hit(Fault::LightTraffic);
    }

    // ---- slow hosts -------------------------------------------------------------------------

    /// Keeps a newly started node busy for a while, to model startup on a slow host.
    pub(crate) fn after_start(&mut self, cluster: &mut Cluster, node: usize) {
        let start_max = cluster.plan().environment.start_max;
        if !start_max.is_zero() {
            let until = cluster.now() + self.rng.between(Duration::ZERO, start_max);
            cluster.node_mut(node).turns_mut().set_busy(until);
            cluster.hit(Fault::HostSlow);
        }
    }

    /// Draws the duration of the turn that a node has just taken.
    pub(crate) fn draw_turn_time(&mut self, plan: &Plan) -> Duration {
        let turn_max = plan.environment.turn_max;
        if turn_max.is_zero() { turn_max } else { self.rng.between(Duration::ZERO, turn_max) }
    }
}

/// On a slow host, a node with a stalled disk starts only when the stall is over.
pub(crate) fn start_waits_until(cluster: &Cluster, node: usize) -> Option<Time> {
    let now = Instant(cluster.now().0);
    let until = cluster.node(node).disk().stands_still_until(now);
    until.filter(|_| cluster.plan().faults.has(Fault::HostSlow)).map(|until| Time(until.0))
}

/// Suspends a whole host: process, kernel and disk.
fn suspend(cluster: &mut Cluster, node: usize, span: Duration) {
    let until = Instant((cluster.now() + span).0);
    if cluster.pause_node(node, span) {
        cluster.node_mut(node).disk_mut().stand_still(until);
        let hosts = cluster.plan().hosts();
        cluster.cut(pairs(hosts, |a, b| (a == node) != (b == node)), span);
        cluster.hit(Fault::HostSuspended);
    }
}

/// Stalls a follower's disk, and requests a transfer to it once the stall is long enough that it
/// must decline.
fn stall_target(cluster: &mut Cluster, node: usize) {
    let target = (node + usize::from(cluster.leader() == Some(node))) % cluster.plan().nodes;
    let stall = cluster.plan().core.disk_stall_timeout.min(LEADER_DISK_MAX / 3);
    let until = Instant((cluster.now() + stall * 3).0);
    cluster.node_mut(target).disk_mut().stand_still(until);
    cluster.after(stall * 3 / 2, SimEvent::FaultStep(FaultStep::RequestTransfer(target)));
    cluster.hit(Fault::TargetStalled);
}

/// Stalls or fills the leader's disk for long enough that the leader should step down.
fn strike_leaders_disk(cluster: &mut Cluster, fault: Fault) {
    let Some(leader) = cluster.leader() else { return };
    let core = &cluster.plan().core;
    let span = core.disk_stall_timeout + core.election_timeout * 3;
    if span > LEADER_DISK_MAX {
        return;
    }
    let until = Instant((cluster.now() + span).0);
    let disk = cluster.node_mut(leader).disk_mut();
    if fault == Fault::LeaderStalled {
        disk.stand_still(until);
    } else {
        let used = disk.used_bytes();
        // Extend the fault, since the node first uses up its preallocated segments.
        cluster.begin_fault(FaultTarget::Capacity(leader), span * 2, used);
    }
    cluster.hit(fault);
}
