//! Gives nodes the wrong disk: one that was reformatted, one from another cluster with the same
//! name, one from another member, or an older copy of the node's own. The nodes run on them for a
//! while, and then get their own disks back.
//!
//! Property: a node on such a disk neither leads nor learns or applies anything, and its own disk
//! still holds at least what it held before. The checkers of the other nodes do not know of these
//! faults, and show that nothing acknowledged is lost.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{ClusterId, Extent, Founding, Incarnation, NodeId, Slot};
use loggos_log::DataDir;
use loggos_paxos::Role;
use loggos_testkit::disk::{DiskCopy, DiskOptions, SimDisk};

use super::Strike;
use crate::checks::Violation;
use crate::machines::cluster::{Cluster, FaultStep, SimEvent};
use crate::machines::node::{
    DownReason, GroupServer, OwnDisk, SimNode, WrongDisk, draw_incarnation, format_request,
};
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::plan::Plan;

/// The classes that a strike chooses from. A repeated class strikes more often.
pub(crate) const STRIKES: &[Fault] = &[
    Fault::FormattedAgain,
    Fault::FormattedAgain,
    Fault::MajorityFormattedAgain,
    Fault::MajorityFormattedAgain,
    Fault::MajorityFormattedAgain,
    Fault::MajorityFormattedAgain,
    Fault::DisksSwapped,
    Fault::DisksSwapped,
    Fault::DisksSwapped,
    Fault::DisksSwapped,
    Fault::ForeignDisk,
    Fault::ForeignDisk,
];

/// The minimum time on a wrong disk, long enough for the node to start and be rejected.
const STAYS_MIN: Duration = Duration::from_millis(300);

/// Gives nodes wrong disks. Returns whether the fault was injected.
pub(super) fn strike(cluster: &mut Cluster, strike: &Strike) -> bool {
    let Strike { class: fault, node, other, span, more, .. } = *strike;
    let nodes = cluster.plan().nodes;
    let rng = &mut Rng::new(more);
    let struck: Vec<usize> = match fault {
        Fault::MajorityFormattedAgain => {
            (0..=nodes / 2).map(|step| (node + step) % nodes).collect()
        }
        // With host names, peers may find the member on its disk's new host, which is a legitimate
        // move.
        Fault::DisksSwapped if nodes == 1 || cluster.plan().named => return false,
        // A single node has no peer that could refuse it.
        Fault::ForeignDisk if nodes == 1 => return false,
        Fault::DisksSwapped if node == other => vec![node, (node + 1) % nodes],
        Fault::DisksSwapped => vec![node, other],
        _ => vec![node],
    };
    let is_fit = |index: &usize| {
        let node = cluster.node(*index);
        let is_available = node.is_running() || *node.down() == DownReason::Stopped;
        let is_sound = node.wrong_disk().is_none() && !node.disk_health().is_damaged();
        is_available && is_sound && !cluster.is_corruptible(*index)
    };
    if !struck.iter().all(is_fit) {
        return false;
    }
    for node in &struck {
        cluster.stop_node(*node, true, Duration::from_millis(1));
    }
    let copies: Vec<DiskCopy> =
        struck.iter().map(|node| cluster.node(*node).disk().save_copy()).collect();
    for (index, node) in struck.iter().enumerate() {
        let wrong = match fault {
            Fault::DisksSwapped => copies[1 - index].clone(),
            Fault::ForeignDisk => format_disk(cluster.plan(), *node, rng, true),
            _ => format_disk(cluster.plan(), *node, rng, false),
        };
        let own = match fault {
            Fault::DisksSwapped => OwnDisk::In(struck[1 - index]),
            _ => OwnDisk::Kept(copies[index].clone()),
        };
        put_in(cluster, *node, &wrong, WrongDisk::new(own, false));
    }
    let restore = FaultStep::RestoreOwnDisks(struck);
    cluster.after(span + STAYS_MIN, SimEvent::FaultStep(restore));
    true
}

/// Starts a stopped node on another disk.
fn put_in(cluster: &mut Cluster, node: usize, disk: &DiskCopy, wrong: WrongDisk) {
    let groups = cluster.plan().groups;
    let struck = cluster.node_mut(node);
    struck.disk_mut().forget_injected();
    struck.disk_mut().set_check_overwrites(false);
    struck.disk_mut().restore_copy(disk);
    struck.forget_stop_checkpoints();
    (0..groups).for_each(|group| struck.disk_health_mut().forget_segment_damage(group));
    struck.set_wrong_disk(Some(wrong));
    cluster.after(Duration::from_millis(1), SimEvent::StartNode(node));
}

/// Restarts a running node on an older copy of its disk, provided that all peers are running and
/// have recorded its durable extent. `on_started` compares the extents. Returns whether the copy
/// was installed.
pub(crate) fn put_in_older_copy(cluster: &mut Cluster, node: usize, copy: &DiskCopy) -> bool {
    let id = cluster.node(node).id();
    let remembers = |other: &SimNode| {
        let process = other.process().filter(|_| other.wrong_disk().is_none());
        let knows =
            |group: &GroupServer| group.node().probe().known_extent(id) != Extent::default();
        process.is_some_and(|process| process.groups().iter().all(knows))
    };
    let mut others = cluster.nodes().iter().filter(|other| other.id() != id).peekable();
    if !cluster.node(node).is_running() || others.peek().is_none() || !others.all(remembers) {
        return false;
    }
    cluster.stop_node(node, true, Duration::from_millis(1));
    let own = OwnDisk::Kept(cluster.node(node).disk().save_copy());
    put_in(cluster, node, copy, WrongDisk::new(own, true));
    let restore = FaultStep::RestoreOwnDisks(vec![node]);
    cluster.after(STAYS_MIN * 2, SimEvent::FaultStep(restore));
    true
}

/// Gives all other nodes that run on older copies their own disks back. The starting node has
/// forgotten its peers' extents, so it could not detect such a copy.
pub(crate) fn forget_older_copies(cluster: &mut Cluster, starting: usize) {
    let is_older = |node: &usize| {
        let wrong = cluster.node(*node).wrong_disk();
        *node != starting && wrong.is_some_and(WrongDisk::is_older_copy)
    };
    let older: Vec<usize> = (0..cluster.plan().nodes).filter(is_older).collect();
    restore_own(cluster, &older);
}

/// For each group and running peer, whether the peer remembers more durable state for `node` than
/// the node started with.
fn remembered_extents(cluster: &Cluster, node: usize) -> Vec<Vec<bool>> {
    let node = cluster.node(node);
    let process = node.process().expect("only a running node has peers");
    let is_more = |(group, server): (usize, &GroupServer)| {
        let initial = server.node().probe().initial_extent();
        let others = cluster.nodes().iter().filter(|other| other.id() != node.id());
        let running = others.filter_map(SimNode::process);
        let known = running.map(|peer| peer.group(group).node().probe().known_extent(node.id()));
        known.map(|known| initial.lacks(&known)).collect()
    };
    process.groups().iter().enumerate().map(is_more).collect()
}

/// Whether the node's disk has silently lost state that a peer remembers. That peer correctly
/// rejects the node for as long as both run.
pub(crate) fn is_rightly_refused(cluster: &Cluster, node: usize) -> bool {
    let refused = cluster.node(node);
    refused.is_running()
        && refused.disk_health().has_lied()
        && remembered_extents(cluster, node).into_iter().flatten().any(|is_more| is_more)
}

/// A freshly formatted disk for a node; if `is_founded`, one of another cluster with the same name.
fn format_disk(plan: &Plan, node: usize, rng: &mut Rng, is_founded: bool) -> DiskCopy {
    let mut disk = SimDisk::new(0, DiskOptions::default());
    let id = NodeId(node as u16 + 1);
    let incarnation = draw_incarnation(rng);
    DataDir::format(&mut disk, &format_request(plan, id, incarnation))
        .expect("an empty disk without faults is formatted");
    if is_founded {
        let mut member = |index: usize| {
            let other: Incarnation = draw_incarnation(rng);
            let id = NodeId(index as u16 + 1);
            (id, if index == node { incarnation } else { other })
        };
        let members = (0..plan.nodes).map(&mut member).collect();
        let cluster = ClusterId(u128::from(rng.next_u64()) + 1);
        DataDir::adopt(&mut disk, &Founding { cluster, members })
            .expect("a disk without faults stores it");
    }
    disk.save_copy()
}

/// Gives these nodes their own disks back. Swapped disks are always restored as a pair.
pub(crate) fn restore_own(cluster: &mut Cluster, nodes: &[usize]) {
    let wrong = |node: &usize| cluster.node(*node).wrong_disk();
    let mut nodes: Vec<usize> =
        nodes.iter().copied().filter(|node| wrong(node).is_some()).collect();
    // An earlier strike may name only one node of a swapped pair. Restoring it alone would lose a
    // disk.
    let partners: Vec<usize> = nodes.iter().filter_map(|node| wrong(node)?.partner()).collect();
    nodes.extend(partners);
    nodes.sort_unstable();
    nodes.dedup();
    for node in &nodes {
        count_refusals(cluster, *node);
        cluster.stop_node(*node, true, Duration::from_millis(5));
    }
    let own = |node: &usize| {
        let wrong = cluster.node(*node).wrong_disk().expect("filtered above");
        match wrong.own() {
            OwnDisk::Kept(copy) => copy.clone(),
            OwnDisk::In(other) => cluster.node(*other).disk().save_copy(),
        }
    };
    let disks: Vec<DiskCopy> = nodes.iter().map(own).collect();
    for (node, own) in nodes.into_iter().zip(disks) {
        let restored = cluster.node_mut(node);
        restored.set_wrong_disk(None);
        restored.disk_mut().forget_injected();
        restored.disk_mut().restore_copy(&own);
        restored.forget_stop_checkpoints();
        restored.set_down(DownReason::Stopped);
        cluster.after(Duration::from_millis(5), SimEvent::StartNode(node));
    }
}

pub(crate) fn restore_all(cluster: &mut Cluster) {
    let all: Vec<usize> = (0..cluster.plan().nodes).collect();
    restore_own(cluster, &all);
}

/// Counts whether the node and a peer have refused each other.
fn count_refusals(cluster: &mut Cluster, node: usize) {
    let refused = cluster.node(node);
    let (Some(process), Some(wrong)) = (refused.process(), refused.wrong_disk()) else { return };
    let status = process.group(0).node().report().status(refused.clock_time(cluster.now()));
    let is_refused = status.members.iter().any(|member| member.refused.is_some());
    let is_older = wrong.is_older_copy();
    cluster.count(Branch::ImpostorRefused, u64::from(is_refused));
    cluster.count(Branch::OlderCopyRefused, u64::from(is_refused && is_older));
}

/// Records the initial state of a node that has started on a wrong disk.
pub(crate) fn on_started(cluster: &mut Cluster, node: usize) {
    let started = cluster.node_mut(node);
    let process = started.process().expect("it has just started");
    let groups = process.groups().iter();
    let applied: Vec<Slot> = groups.map(|group| group.node().watermarks().applied).collect();
    // The first slot is the founding: a copy that has it as chosen needs no peer to learn it.
    let was_founded =
        process.group(0).node().identity().founding.is_some() || applied[0] > Slot::NONE;
    let wrong = started.wrong_disk_mut().expect("it has a wrong disk");
    wrong.note_start(applied, was_founded);
    if !wrong.is_older_copy() {
        return;
    }
    if remembered_extents(cluster, node).into_iter().flatten().all(|is_more| is_more) {
        cluster.hit(Branch::OlderCopyStarted);
    } else {
        // Not every peer can tell that the copy is stale, so give up the fault.
        restore_own(cluster, &[node]);
    }
}

/// Checks that a turn of a node on a wrong disk had no effect.
///
/// # Errors
/// When the node leads, applies new slots or adopts a founding.
pub(crate) fn check_turn(cluster: &mut Cluster, node: usize) -> Result<(), Violation> {
    let has_peers = cluster.plan().nodes > 1;
    let checked = cluster.node_mut(node);
    let id = checked.id();
    let groups = checked.process().map_or(0, |process| process.groups().len());
    let violation = |what: &str| {
        Err(Violation::new("identity", format!("node {id} is on another disk, and {what}")))
    };
    for group in 0..groups {
        let wrong = checked.wrong_disk().expect("it has a wrong disk");
        let (applied, was_founded) = (wrong.applied(group), wrong.was_founded());
        let process = checked.process_mut().expect("it has groups");
        process.io_mut().migrated = 0;
        let server = process.group_mut(group).node_mut();
        server.audit_mut().take_applied(&mut Vec::new());
        if server.role() == Role::Leader && has_peers {
            return violation("leads");
        }
        if server.watermarks().applied > applied && has_peers {
            return violation("applies what it has learnt");
        }
        if server.identity().founding.is_some() && !was_founded {
            return violation("learns how the cluster was founded");
        }
    }
    Ok(())
}
