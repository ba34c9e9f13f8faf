//! Clean stops: a node is asked to stop, as by a signal. It takes a last checkpoint if there is
//! time, exits with operations in flight, and restarts after a while. Sometimes the power fails
//! meanwhile, or the node is asked once more, which cuts the checkpoint short.
//!
//! Properties:
//!
//! - A leader that is asked to stop, once, has asked another node to take over by the time it
//!   exits, or it does not lead any more. That is required if the leader ends early or nothing else
//!   goes wrong, and if a node that follows it and is free to lead was in touch with it, at the
//!   request and at the end.
//! - The checkpoint of a clean stop is used: the next startup resumes from it or from a later one,
//!   unless the disk has failed or was struck since.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{NodeId, Slot};
use loggos_node::node::RecoveredState;
use loggos_paxos::Role;

use super::draw_interval;
use crate::checks::Violation;
use crate::machines::cluster::{Cluster, FaultStep, Injector, Phase, SimEvent};
use crate::machines::node::{DownReason, SimNode, StopProgress};
use crate::parts::coverage::{Branch, Check};
use crate::parts::fault_class::Fault;
use crate::plan::{Plan, Stream};

/// The mean interval between stops, as a multiple of the nemesis's mean interval.
const INTERVAL_STRIKES: u32 = 4;
/// The power fails, or the request is repeated, within about the time that a checkpoint takes.
const CUT_WITHIN: Duration = Duration::from_millis(20);
/// A leader that exits sooner than this has not waited for a successor.
const TRANSFER_WAIT_MIN: Duration = Duration::from_millis(700);

pub(crate) struct CleanStops {
    rng: Rng,
    /// All followers have been stopped, so the next strike stops the leader.
    is_leader_next: bool,
}

impl CleanStops {
    pub(crate) fn new(plan: &Plan) -> CleanStops {
        // Index 0 of this random stream was used to decide whether the plan has clean stops.
        CleanStops { rng: Rng::new(Stream::Stops.seed(plan.seed, 1)), is_leader_next: false }
    }

    /// Asks a node to stop.
    pub(crate) fn strike(&mut self, cluster: &mut Cluster) {
        let rng = &mut self.rng;
        let next = draw_interval(rng, cluster.plan().strike_every * INTERVAL_STRIKES);
        let is_aimed = (rng.below(3) == 0) | std::mem::take(&mut self.is_leader_next);
        let node = rng.below(cluster.plan().nodes as u64) as usize;
        let scale = [1, 20, 200, 1000][rng.below(4) as usize];
        let down_for = rng.between(Duration::from_millis(1), Duration::from_millis(scale));
        let more = rng.next_u64();
        let stops_in_order = more.is_multiple_of(8) && cluster.may_strike(Fault::StoppedCleanly);
        if let Some(leader) = cluster.leader().filter(|_| stops_in_order) {
            // An operator stops one node after the other, and the leader last.
            for follower in (0..cluster.plan().nodes).filter(|node| *node != leader) {
                request_stop(cluster, follower, down_for + 2 * CUT_WITHIN);
            }
            self.is_leader_next = true;
            return cluster.after(CUT_WITHIN, SimEvent::Strike(Injector::CleanStops));
        }
        cluster.after(next, SimEvent::Strike(Injector::CleanStops));
        if !cluster.may_strike(Fault::StoppedCleanly) {
            return;
        }
        let node = cluster.leader().filter(|_| is_aimed).unwrap_or(node);
        if !request_stop(cluster, node, down_for) {
            return;
        }
        let rng = &mut Rng::new(more);
        let cut = match rng.below(8) {
            0 => FaultStep::StopNode { node, power_lost: true, span: down_for },
            1 => FaultStep::RepeatStop(node),
            // An operator stops the whole cluster: no leader has a successor.
            2..=4 => {
                return (0..cluster.plan().nodes)
                    .for_each(|all| _ = request_stop(cluster, all, down_for));
            }
            _ => return,
        };
        // On a fast disk, a checkpoint takes only a fraction of `CUT_WITHIN`.
        let within = if rng.below(2) == 0 { CUT_WITHIN } else { CUT_WITHIN / 20 };
        let after = rng.between(Duration::ZERO, within);
        cluster.after(after, SimEvent::FaultStep(cut));
    }
}

/// Returns whether the node runs, and was not stopping already.
fn request_stop(cluster: &mut Cluster, node: usize, down_for: Duration) -> bool {
    let now = cluster.now();
    let groups = 0..cluster.plan().groups;
    let in_touch: Vec<bool> =
        groups.map(|group| successor_in_touch(cluster, node, group).is_some()).collect();
    let host = cluster.node(node).host();
    let process = cluster.node_mut(node).process_mut();
    let Some(process) = process.filter(|process| !process.is_stopping()) else { return false };
    process.request_stop(now, down_for, &in_touch);
    cluster.note(host, Fault::StoppedCleanly.name(), [0; 3]);
    cluster.hit(Fault::StoppedCleanly);
    cluster.schedule_turn(node, now);
    true
}

/// Sends a second stop request to a node that is already stopping.
pub(crate) fn repeat_stop(cluster: &mut Cluster, node: usize) {
    let process = cluster.node_mut(node).process_mut();
    if process.is_some_and(|process| process.repeat_stop()) {
        cluster.schedule_turn(node, cluster.now());
    }
}

/// Ends a node's process once all of its groups have stopped, even with I/O in flight.
///
/// # Errors
/// When a group stopped as leader although it could have transferred leadership.
pub(crate) fn on_stopped(cluster: &mut Cluster, node: usize) -> Result<(), Violation> {
    (0..cluster.plan().groups).try_for_each(|group| check_transferred(cluster, node, group))?;
    let process = cluster.node(node).process().expect("it has just had its last turn");
    let stop = process.stop_request().expect("it was asked to stop");
    let progress: Vec<StopProgress> =
        process.groups().iter().map(|group| group.stop_progress()).collect();
    for (group, progress) in progress.into_iter().enumerate() {
        let checkpoint = match progress {
            StopProgress::LeftCheckpointed(slot) => slot,
            _ => Slot::NONE,
        };
        cluster.node_mut(node).set_stop_checkpoint(group, checkpoint);
        cluster.count(Branch::StopCheckpointed, u64::from(checkpoint > Slot::NONE));
        let is_cut = progress == StopProgress::LeftCutShort;
        cluster.count(Branch::StopCutShort, u64::from(is_cut));
    }
    cluster.end_process(node, DownReason::Stopped, false);
    cluster.after(stop.down_for, SimEvent::StartNode(node));
    Ok(())
}

/// A group has left its loop: checks that it has transferred its leadership, if it had one.
fn check_transferred(cluster: &mut Cluster, node: usize, group: usize) -> Result<(), Violation> {
    let stopped = cluster.node(node);
    let process = stopped.process().expect("it has just had its last turn");
    let is_repeated = process.stop_request().is_some_and(|stop| stop.is_repeated);
    let served = process.group(group);
    let Some(led) = served.led_at_stop().filter(|_| !is_repeated) else { return Ok(()) };
    if served.node().role() != Role::Leader {
        cluster.hit(Branch::StopTransferred);
        return Ok(());
    }
    let (id, sent_timeout_now) = (stopped.id(), served.sent_timeout_now());
    cluster.hit(Branch::StopStillLed);
    let successor = successor_in_touch(cluster, node, group).filter(|_| led.in_touch);
    let is_early = cluster.now().since(led.at) < TRANSFER_WAIT_MIN;
    // Permanent faults begin only after the safety phase.
    let is_harmless = |fault: Fault| {
        matches!(fault, Fault::StoppedCleanly | Fault::CrashedWhileFounding)
            || fault.is_permanent() && cluster.phase() == Phase::Safety
    };
    let is_calm = cluster.plan().faults.iter().all(is_harmless);
    if sent_timeout_now || !(is_early || is_calm) {
        return Ok(());
    }
    cluster.hit(Check::StopTransferChecked);
    let Some(successor) = successor else { return Ok(()) };
    let text =
        format!("node {id} led group {group} when it was asked to stop, and still leads at its");
    let text = format!("{text} end: it has not asked another node to take over");
    Err(Violation::new("stops", format!("{text}, though node {successor} follows it")))
}

/// A running node that follows this one, is free to lead, and has been in touch with it just now.
fn successor_in_touch(cluster: &Cluster, node: usize, group: usize) -> Option<NodeId> {
    let (leader, now, core) = (cluster.node(node), cluster.now(), &cluster.plan().core);
    let server = leader.process()?.group(group).node();
    let status = server.report().status(leader.clock_time(now));
    let recent_ms = core.heartbeat_interval.as_millis() as u64 * 3 / 2;
    // After its start a node is bound by leases that it may have granted before. Its clock may be
    // slow, and the leader learns only with a reply to a heartbeat that the node is free.
    let bound_for = core.lease * 9 / 8 + core.heartbeat_interval * 3;
    let follows = |other: &&SimNode| {
        let Some(process) = other.process() else { return false };
        let served = process.group(group);
        now.since(served.tenure().started) > bound_for
            && !other.turns().is_paused()
            && !process.is_stopping()
            && served.node().role() == Role::Follower { leader: Some(leader.id()) }
    };
    let is_heard = |other: &&SimNode| {
        let member = status.members.iter().find(|member| member.id == other.id().0);
        member.is_some_and(|member| {
            member.connected && member.last_contact_ms.is_some_and(|ms| ms <= recent_ms)
        })
    };
    let mut others = cluster.nodes().iter().filter(|other| other.id() != leader.id());
    others.find(|other| follows(other) && is_heard(other)).map(SimNode::id)
}

/// Checks that a restarted node resumes from the checkpoint of its last clean stop.
///
/// # Errors
/// When the node resumes from an earlier checkpoint.
pub(crate) fn check_restart(
    cluster: &mut Cluster,
    node: usize,
    found: &[RecoveredState],
) -> Result<(), Violation> {
    let started = cluster.node(node);
    let is_sound = !started.disk_health().is_damaged() && !started.has_disk_failed();
    for (group, found) in found.iter().enumerate() {
        let started = cluster.node_mut(node);
        let stopped_at = started.take_stop_checkpoint(group);
        if !is_sound || stopped_at == Slot::NONE {
            continue;
        }
        let from = found.checkpoint.0;
        if from < stopped_at {
            let text =
                format!("node {} had written a checkpoint of slot {stopped_at}", started.id());
            let text =
                format!("{text} when it stopped, and group {group} goes on from slot {from}");
            return Err(Violation::new("stops", text));
        }
        cluster.hit(Check::StopChecked);
    }
    Ok(())
}
