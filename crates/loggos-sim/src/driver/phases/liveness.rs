//! The liveness phase: a connected quorum is healed, everything else stays as broken as it is or
//! worse, and progress is required.
//!
//! Property: within [`liveness_bound`] of the healing every client gets its checklist done, and
//! every healed node applies everything that was chosen by then and has answered every read. Then
//! the quorum loses power at once, and the same must hold again. Each node then verifies the data
//! that startup did not read. That takes time proportional to the log's length, so the bound
//! applies to each segment. Nodes without a vote are healed too, though the quorum does not need
//! them, and each that runs regains its vote.
//!
//! With [`Fault::StoreLeftDown`], the simulated clients must first complete their appends within
//! that bound while the object store is down. Only then is the store healed.
//!
//! The bound starts anew after [`is_leader_waiting_for_reads`].

use std::time::Duration;

use loggos_base::{Instant, Slot};

use super::{CLIENT_TIMEOUT, liveness_bound, unverified_segments};
use crate::checks::{Checker, Violation};
use crate::driver::faults::wrong_disks;
use crate::machines::client::checklist::Demand;
use crate::machines::cluster::{Cluster, Phase};
use crate::machines::node::DownReason;
use crate::parts::coverage::Check;
use crate::parts::fault_class::Fault;
use crate::parts::host::HostId;
use crate::parts::time::Time;
use crate::plan::Workload;

/// The number of appends in each client's checklist.
const PROGRESS_APPENDS: usize = 5;
/// The most operations that a client has in flight. A link that loses 3% of its chunks of 61 bytes
/// carries 9 kB/s; if a reply took longer than the client waits, the client would repeat the
/// request for ever.
const INFLIGHT_MAX: usize = 32;
/// How long the healed nodes stay down after their power cut.
const POWER_CUT: Duration = Duration::from_millis(10);

/// A healed quorum, and its progress.
#[derive(Debug)]
pub(super) struct Liveness {
    quorum: Vec<usize>,
    /// Further healed nodes, which have lost their votes.
    voteless: Vec<usize>,
    /// The time of the healing, or of the later power cut.
    since: Time,
    /// By group: the slots that every healed node must apply. They are set once the checklists are
    /// done.
    target: Option<Vec<Slot>>,
    /// Whether the quorum has been through its power cut.
    has_restarted: bool,
    is_store_down: bool,
    /// The lowest count of unverified segments so far, and when it was reached.
    unverified: (u64, Time),
    progress_after: Option<Duration>,
}

impl Liveness {
    /// Chooses a quorum, heals it, and breaks the other nodes.
    ///
    /// # Errors
    /// The first violation of a client.
    pub(super) fn begin(cluster: &mut Cluster) -> Result<Liveness, Violation> {
        cluster.set_phase(Phase::Liveness);
        wrong_disks::restore_all(cluster);
        (0..cluster.plan().clients).try_for_each(|client| {
            cluster.with_clients(|clients, env| clients.resume(env, client))
        })?;
        let (quorum, voteless) = choose_healed(cluster);
        let healed = [&quorum[..], &voteless[..]].concat();
        let is_healed = |host: HostId| healed.contains(&usize::from(host.0));
        let nodes = cluster.plan().nodes;
        cluster.heal_cuts(|from, to| {
            // A client that cannot reach the leader would prove nothing, so its cuts are healed.
            let is_of_client = usize::from(from.0.max(to.0)) >= nodes;
            is_of_client || (is_healed(from) && is_healed(to))
        });
        cluster.network_mut().stop_faults();
        cluster.store_mut().heal();
        let is_store_down =
            cluster.plan().has_tier() && cluster.plan().faults.has(Fault::StoreLeftDown);
        if is_store_down {
            cluster.store_mut().shut_down();
        }
        healed.iter().for_each(|node| cluster.heal_node(*node));
        for node in (0..nodes).filter(|node| !healed.contains(node)) {
            leave_broken(cluster, node, &quorum);
        }
        begin_checklists(cluster, &healed)?;
        let (since, target) = (cluster.now(), None);
        let (has_restarted, unverified, progress_after) = (false, (u64::MAX, since), None);
        Ok(Liveness {
            quorum,
            voteless,
            since,
            target,
            has_restarted,
            is_store_down,
            unverified,
            progress_after,
        })
    }

    /// How long it took until all checklists were done.
    pub(super) fn progress_after(&self) -> Option<Duration> {
        self.progress_after
    }

    /// Checks the progress. Returns whether the phase is done.
    ///
    /// # Errors
    /// When the progress takes too long.
    pub(super) fn check(&mut self, cluster: &mut Cluster) -> Result<bool, Violation> {
        let mut clients = cluster.clients().simulated().iter();
        if self.is_store_down && !clients.any(|client| client.missing().contains(&Demand::Append)) {
            cluster.store_mut().heal();
            cluster.hit(Check::AppendedWithoutStore);
            (self.is_store_down, self.since) = (false, cluster.now());
        }
        if (0..cluster.plan().nodes).any(|node| is_leader_waiting_for_reads(cluster, node)) {
            self.since = cluster.now();
        }
        let took = cluster.now().since(self.since);
        if self.target.is_none() && cluster.clients().missing().iter().all(Vec::is_empty) {
            self.progress_after = self.progress_after.max(Some(took));
            // Stop the clients' appends, so that every node can catch up with the chosen slots.
            let workload = cluster.plan().workload.clone();
            let quiet = Workload { session_life: None, transfers: false, ..workload };
            cluster.clients_mut().set_workload(&quiet, 0);
            let chosen = cluster.checkers().iter().map(Checker::slots);
            self.target = Some(chosen.map(|slots| Slot(slots as u64)).collect());
        }
        let is_reached = self.target.as_ref().is_some_and(|target| {
            // A node whose disk lied may be rejected by its peers after healing, and then never
            // regains its vote.
            let has_regained = |node: &usize| {
                !cluster.node(*node).has_lost_vote()
                    || wrong_disks::is_rightly_refused(cluster, *node)
            };
            self.quorum.iter().all(|node| self.has_caught_up(cluster, *node, target))
                && (self.has_restarted || self.voteless.iter().all(has_regained))
        });
        if !is_reached {
            let is_late = took > liveness_bound(cluster.plan());
            return if is_late { Err(self.no_progress(cluster)) } else { Ok(false) };
        }
        if self.has_restarted {
            return self.check_verification(cluster);
        }
        (self.has_restarted, self.target, self.since) = (true, None, cluster.now());
        for node in &self.quorum {
            cluster.stop_node(*node, true, POWER_CUT);
        }
        begin_checklists(cluster, &[&self.quorum[..], &self.voteless[..]].concat())?;
        Ok(false)
    }

    /// Returns whether the quorum has verified its logs, which completes the phase.
    fn check_verification(&mut self, cluster: &mut Cluster) -> Result<bool, Violation> {
        let left = unverified_segments(self.quorum.iter().map(|node| cluster.node(*node)));
        if left == 0 {
            cluster.hit(Check::LivenessReached);
            cluster.check_stored(&self.quorum)?;
            return Ok(true);
        }
        if left < self.unverified.0 {
            self.unverified = (left, cluster.now());
        }
        if cluster.now().since(self.unverified.1) > liveness_bound(cluster.plan()) {
            return Err(Violation::new("liveness", format!("{left} segments stay unverified")));
        }
        Ok(false)
    }

    /// Whether a node runs, has applied these slots, holds every kept record, and has answered
    /// every read.
    fn has_caught_up(&self, cluster: &Cluster, node: usize, target: &[Slot]) -> bool {
        let Some(process) = cluster.node(node).process() else { return false };
        process.groups().iter().zip(target).all(|(group, target)| {
            let node = group.node();
            node.watermarks().applied >= *target
                && node.kept_slots().missing_slots() == 0
                && node.probe().reads_waiting() == 0
        })
    }

    fn no_progress(&self, cluster: &Cluster) -> Violation {
        let Liveness { quorum, voteless, target, has_restarted, is_store_down, .. } = self;
        let mut text = format!(
            "within {:?} of healing {quorum:?} and {voteless:?} without a vote: target {target:?}, \
             restarted {has_restarted}, store down {is_store_down}; ",
            liveness_bound(cluster.plan()),
        );
        let missing: Vec<Vec<Demand>> = cluster.clients().missing();
        for (index, missing) in missing.iter().enumerate() {
            text.push_str(&format!("client {} lacks {missing:?}; ", index + 1));
        }
        Violation::new("liveness", text + &cluster.describe_nodes())
    }
}

/// Whether the node leads, and slow reads of its disk use up the plan's limit on reads for longer
/// than a client waits. A read from a slow period can outlast that period by a minute on a node
/// that was not healed. The node writes promptly again, so it has no reason to step down.
fn is_leader_waiting_for_reads(cluster: &Cluster, node: usize) -> bool {
    let node = cluster.node(node);
    let slow_reads = node.disk().reads_ending_after(Instant(cluster.now().0) + CLIENT_TIMEOUT);
    let mut groups = node.process().into_iter().flat_map(|process| process.groups());
    slow_reads >= cluster.plan().environment.limits.server.disk_reads_max
        && node.disk().is_prompt(Instant(cluster.now().0))
        && groups.any(|group| group.node().core().leader() == Some(node.id()))
}

/// Draws the quorum that is healed, and the other nodes that must regain their votes.
fn choose_healed(cluster: &mut Cluster) -> (Vec<usize>, Vec<usize>) {
    let nodes = cluster.plan().nodes;
    let mut order: Vec<usize> = (0..nodes).collect();
    for index in (1..nodes).rev() {
        order.swap(index, cluster.rng().below(index as u64 + 1) as usize);
    }
    // The leader is often among the broken nodes: it must not hold the others up.
    let leader = cluster.leader();
    if let Some(leader) = leader.filter(|_| cluster.rng().below(2) == 0) {
        order.retain(|node| *node != leader);
        order.push(leader);
    }
    // The quorum has no corruptible disk, and no node without a vote if that is possible.
    order.retain(|node| !cluster.is_corruptible(*node));
    order.sort_by_key(|node| cluster.checkers().is_voteless(cluster.node(*node).id()));
    let mut quorum = Vec::new();
    for voters in cluster.checkers().iter().flat_map(|checker| checker.epochs().needed()) {
        let votes = |node: &&usize| {
            voters.configuration.member(cluster.node(**node).id()).is_some_and(|of| of.votes)
        };
        quorum.extend(order.iter().filter(votes).take(voters.accept.max(voters.prepare)));
    }
    quorum.sort_unstable();
    quorum.dedup();
    let outside = (0..nodes).filter(|node| !quorum.contains(node));
    // A node that is refused as an older copy does not regain its vote.
    let regains = |node: &usize| {
        cluster.node(*node).has_lost_vote()
            && cluster.checkers().is_member(cluster.node(*node).id())
            && !wrong_disks::is_rightly_refused(cluster, *node)
    };
    let voteless = outside.filter(regains).collect();
    (quorum, voteless)
}

fn begin_checklists(cluster: &mut Cluster, healed: &[usize]) -> Result<(), Violation> {
    let is_loaded = cluster.rng().below(4) == 0;
    let workload = Workload {
        think_max: Duration::from_millis(20),
        timeout: CLIENT_TIMEOUT,
        inflight: INFLIGHT_MAX,
        append_percent: 70,
        session_life: None,
        transfers: false,
        // Library clients keep their own timeouts, which may be too short for an append under full
        // load.
        eases_off: !is_loaded || cluster.plan().library_clients > 0,
        ..cluster.plan().workload.clone()
    };
    cluster.clients_mut().set_workload(&workload, u64::MAX);
    cluster.with_clients(|clients, env| clients.begin_checklists(env, PROGRESS_APPENDS, healed))
}

/// Breaks a node that is not healed until the settling phase, in one of several ways, if the plan
/// permits it.
fn leave_broken(cluster: &mut Cluster, node: usize, quorum: &[usize]) {
    let classes = Fault::PERMANENT.iter().chain(&Fault::PERMANENT[1..]);
    let drawn = cluster.rng().below(2 * Fault::PERMANENT.len() as u64 - 1) as usize;
    let drawn = *classes.into_iter().nth(drawn).expect("drawn within both lists");
    let friend = quorum[cluster.rng().below(quorum.len() as u64) as usize];
    // For a node that is already down, the only possible fault is to keep it down.
    let is_running = cluster.node(node).is_running();
    let fault = if is_running { drawn } else { Fault::LeftPoweredOff };
    if !cluster.plan().faults.has(fault) {
        return;
    }
    cluster.hit(fault);
    let others = (0..cluster.plan().nodes).filter(|other| *other != node);
    match fault {
        Fault::LeftPoweredOff => {
            cluster.end_process(node, DownReason::Evicted, true);
            cluster.node_mut(node).set_down(DownReason::Evicted);
        }
        Fault::LeftPaused => cluster.pause_node_until(node, Time(u64::MAX)),
        Fault::LeftIsolated => cut_off(cluster, node, others),
        Fault::LeftHanging => cut_off(cluster, node, others.filter(|other| *other != friend)),
        Fault::LeftStalled => {
            cluster.node_mut(node).disk_mut().stand_still(Instant(u64::MAX));
        }
        _ => unreachable!("every permanent fault is handled"),
    }
}

/// Cuts both directions between a node and others.
fn cut_off(cluster: &mut Cluster, node: usize, others: impl Iterator<Item = usize>) {
    let host = cluster.node(node).host();
    for other in others {
        let other = cluster.node(other).host();
        cluster.cut_until_healed(host, other);
        cluster.cut_until_healed(other, host);
    }
}
