//! Disks of unequal size fill up with records, and then an operator trims the log.
//!
//! A minority or a majority of the disks are small. Before the trims begin, all nodes may lose
//! power. Properties:
//!
//! - Once appends have stopped, the leader is not left with proposals that no quorum can store.
//! - Although no disk grows, every member gets its room back and catches up, and appends resume.

use std::time::Duration;

use loggos_base::{Ballot, LogId, Position, Slot};
use loggos_node::node::Node;
use loggos_state::{Command, CommandKind};

use crate::checks::Violation;
use crate::driver::tier_operator::NOBODY;
use crate::machines::cluster::{Cluster, FaultTarget, SimEvent};
use crate::parts::coverage::Check;
use crate::parts::fault_class::Fault;
use crate::parts::time::Time;
use crate::plan::Workload;
use crate::plan::scenario::{FILLING_MAX, HEALING_MAX};

const NAME: &str = "unequal disks";
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Appends continue for this many checks after the first disk is full.
const LOOKS_WHILE_FULL: u32 = 5;

#[derive(Debug)]
pub(crate) enum UnequalDisks {
    Filling {
        until: Time,
        looks_while_full: u32,
        /// The first unchosen proposal at the previous check.
        waiting: Option<(Ballot, Slot)>,
    },
    Trimming {
        until: Time,
        /// The tail when the trims began.
        tail: Position,
        /// The nodes that have yet to regain space and apply a record beyond `tail`.
        unhealed: Vec<usize>,
    },
}

fn replica(cluster: &Cluster, node: usize) -> Option<&Node> {
    Some(cluster.node(node).process()?.group(0).node())
}

impl UnequalDisks {
    pub(super) fn begin(cluster: &mut Cluster) -> UnequalDisks {
        let (nodes, segment) = (cluster.plan().nodes, cluster.plan().log.segment_bytes);
        let first = cluster.rng().below(nodes as u64) as usize;
        let small = 1 + cluster.rng().below(nodes as u64) as usize;
        for node in (first..first + small).map(|node| node % nodes) {
            let free = 3 * segment + cluster.rng().below(4 * segment);
            let capacity = cluster.node(node).disk().used_bytes() + free;
            cluster.begin_lasting_fault(FaultTarget::Capacity(node), capacity);
        }
        cluster.hit(Fault::UnequalDisks);
        cluster.after(LOOK_INTERVAL, SimEvent::Scenario);
        UnequalDisks::Filling {
            until: cluster.now() + FILLING_MAX,
            looks_while_full: 0,
            waiting: None,
        }
    }

    /// Returns `None` when the scenario is over.
    pub(super) fn step(mut self, cluster: &mut Cluster) -> Result<Option<Self>, Violation> {
        let nodes = 0..cluster.plan().nodes;
        match &mut self {
            UnequalDisks::Filling { until, looks_while_full, waiting } => {
                let leader = cluster.leader().and_then(|leader| replica(cluster, leader));
                let busy =
                    leader.map(Node::core).filter(|core| core.next_slot() > core.chosen().next());
                let next = busy.map(|core| (core.ballot(), core.chosen().next()));
                if next.is_some() && std::mem::replace(waiting, next) == next {
                    return Err(violation(
                        cluster,
                        "no quorum stores what the leader has admitted",
                    ));
                }
                let mut replicas = nodes.filter_map(|node| replica(cluster, node));
                *looks_while_full += u32::from(replicas.any(|node| !node.log().has_room()));
                if *looks_while_full == LOOKS_WHILE_FULL || cluster.now() >= *until {
                    self = UnequalDisks::begin_trimming(cluster);
                }
            }
            UnequalDisks::Trimming { until, tail, unhealed } => {
                let is_healed =
                    |node: &Node| node.log().has_room() && node.watermarks().tail > *tail;
                unhealed.retain(|node| !replica(cluster, *node).is_some_and(is_healed));
                if unhealed.is_empty() {
                    cluster.hit(Check::UnequalDisksChecked);
                    nodes.for_each(|node| cluster.end_faults(FaultTarget::Capacity(node)));
                    return Ok(None);
                }
                if cluster.now() >= *until {
                    return Err(violation(cluster, "trims have not given every member room"));
                }
                trim_all(cluster);
            }
        }
        cluster.after(LOOK_INTERVAL, SimEvent::Scenario);
        Ok(Some(self))
    }

    fn begin_trimming(cluster: &mut Cluster) -> UnequalDisks {
        let nodes = 0..cluster.plan().nodes;
        let tails =
            nodes.clone().filter_map(|node| Some(replica(cluster, node)?.watermarks().tail));
        let tail = tails.max().unwrap_or_default();
        // A load that refills a small disk between two trims would keep it full.
        let light =
            Workload { inflight: 1, think_max: LOOK_INTERVAL, ..cluster.plan().workload.clone() };
        cluster.clients_mut().set_workload(&light, u64::MAX);
        if cluster.rng().below(2) == 0 {
            for node in nodes.clone() {
                cluster.stop_node(node, true, Duration::from_millis(10));
            }
        }
        UnequalDisks::Trimming {
            until: cluster.now() + HEALING_MAX,
            tail,
            unhealed: nodes.collect(),
        }
    }
}

fn trim_all(cluster: &mut Cluster) {
    let (Some(leader), now) = (cluster.leader(), cluster.now()) else { return };
    let clock = cluster.node(leader).clock_time(now);
    let node = cluster.node_mut(leader).process_mut().expect("it leads").group_mut(0).node_mut();
    let tail = node.watermarks().tail;
    if node.machine().logs().get(LogId(0)).is_some_and(|log| log.first < tail) {
        // If the trim is rejected, the next check retries it.
        _ = node.submit(
            clock,
            NOBODY,
            &Command::new(CommandKind::Trim, LogId(0), &tail.0.to_le_bytes()),
        );
        cluster.schedule_turn(leader, now);
    }
}

fn violation(cluster: &Cluster, what: &str) -> Violation {
    let room = |node| replica(cluster, node).map(|node| node.log().room_level());
    let rooms = Vec::from_iter((0..cluster.plan().nodes).map(room));
    Violation::new(NAME, format!("{what}; room for {rooms:?}; {}", cluster.describe_nodes()))
}
