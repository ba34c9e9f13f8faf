//! Scenarios: a single long-lasting fault, so that more than safety can be required.
//! `plan::scenario` has their plans and their times.
//!
//! - *The leader's disk is permanently slow* ([`Fault::LeaderDiskSlow`]): within a few election
//!   timeouts it does not lead any more, and soon the median append takes no longer than twice its
//!   earlier latency, plus a margin.
//! - *All disks are full for a long time* ([`Fault::AllDisksFull`]): once the last one is full, the
//!   leadership does not change and reads continue. The exception is one election that discards a
//!   proposal which no longer fits. A replica whose disk was full before the others cannot learn
//!   what they have chosen since; it reports this, and clients turn to another one. The liveness
//!   phase, with space available again, requires that appends resume.
//! - *The leader dies when a replica far behind returns* ([`Fault::SecondFailure`]): see
//!   `second_failure`.
//! - *Disks of unequal size fill up* ([`Fault::UnequalDisks`]): see `unequal_disks`.
//! - *Small logs are read through record indexes* ([`Fault::RecordsIndexed`]): the feature level is
//!   raised so that the nodes build them. The usual checks cover what the reads return.

mod second_failure;
mod unequal_disks;

use std::time::Duration;

use crate::checks::Violation;
use crate::machines::cluster::{Cluster, Phase, SimEvent};
use crate::parts::coverage::{Branch, Check};
use crate::parts::fault_class::Fault;
use crate::parts::history::{Kind, Operation};
use crate::parts::time::Time;
use crate::plan::scenario;
use loggos_base::{Instant, MemberChange};
use loggos_log::SUMMARY_FEATURE_LEVEL;
use loggos_node::node::ChangeStep;
use loggos_node::wire::ReadLevel;
use loggos_paxos::Role;
use second_failure::SecondFailure;
use unequal_disks::UnequalDisks;

/// The number of election timeouts after which appends must be as fast as before.
const QUICK_TIMEOUTS: u32 = 3;
/// The extra median latency allowed for detecting that a write is late.
const LATENCY_BESIDES: Duration = Duration::from_millis(8);

const NAME: &str = "giving way";

/// The scenario of the run, if it has one.
#[derive(Debug, Default)]
pub(crate) enum Scenario {
    #[default]
    None,
    /// The scenario is waiting for its first event.
    Pending(Fault),
    /// Since `since`, this node's disk is slow. It was the leader.
    SlowDisk {
        node: usize,
        since: Time,
    },
    /// The disks are filling up. `looks` counts the checks that still found free space.
    FillingDisks {
        looks: u32,
    },
    /// All disks have been full since `since`. The election count may not exceed `elections`.
    FullDisks {
        since: Time,
        elections: u64,
    },
    SecondFailure(SecondFailure),
    UnequalDisks(UnequalDisks),
}

impl Scenario {
    pub(crate) fn new(cluster: &mut Cluster) -> Scenario {
        let plan = cluster.plan();
        let classes = [Some(Fault::UnequalDisks), scenario::class_of(plan.seed, plan.faults)];
        let class = classes.into_iter().flatten().find(|class| plan.faults.has(*class));
        let first = scenario::begins_after(plan);
        cluster.after(first, SimEvent::Scenario);
        class.map_or(Scenario::None, Scenario::Pending)
    }

    /// Runs the next step of the scenario.
    ///
    /// # Errors
    /// When the cluster does not do what the scenario requires.
    pub(crate) fn step(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        if cluster.phase() != Phase::Safety {
            return Ok(());
        }
        *self = match std::mem::take(self) {
            Scenario::None => Scenario::None,
            Scenario::Pending(Fault::LeaderDiskSlow) => slow_leader_down(cluster),
            Scenario::Pending(Fault::SecondFailure) => {
                Scenario::SecondFailure(SecondFailure::default().step(cluster)?)
            }
            Scenario::Pending(Fault::UnequalDisks) => {
                Scenario::UnequalDisks(UnequalDisks::begin(cluster))
            }
            Scenario::UnequalDisks(scene) => {
                scene.step(cluster)?.map_or_else(|| end(cluster), Scenario::UnequalDisks)
            }
            Scenario::Pending(Fault::RecordsIndexed) => permit_record_indexes(cluster),
            Scenario::Pending(_) => fill_disks(cluster),
            Scenario::SlowDisk { node, since } => check_slow_leader(cluster, node, since)?,
            Scenario::FillingDisks { looks } => await_full_disks(cluster, looks + 1),
            Scenario::FullDisks { since, elections } => {
                check_full_disks(cluster, since, elections)?
            }
            Scenario::SecondFailure(scene) => Scenario::SecondFailure(scene.step(cluster)?),
        };
        Ok(())
    }
}

/// Ends the scenario, and starts the liveness phase immediately.
fn end(cluster: &mut Cluster) -> Scenario {
    cluster.after(Duration::ZERO, SimEvent::Phase);
    Scenario::None
}

/// Keeps asking the leader to raise the feature level until record indexes are enabled.
fn permit_record_indexes(cluster: &mut Cluster) -> Scenario {
    if let Some(leader) = cluster.leader() {
        let now = cluster.now();
        let clock = cluster.node(leader).clock_time(now);
        let node =
            cluster.node_mut(leader).process_mut().expect("it leads").group_mut(0).node_mut();
        if node.feature_level() >= SUMMARY_FEATURE_LEVEL {
            cluster.hit(Fault::RecordsIndexed);
            return Scenario::None;
        }
        let raise = MemberChange::RaiseFeatureLevel(SUMMARY_FEATURE_LEVEL);
        if !node.identity().is_blank()
            && let Ok(ChangeStep::Propose(next)) = node.change_members(clock, &raise, None)
        {
            cluster.checkers_mut()[0].epochs_mut().note_proposed(next);
        }
        cluster.schedule_turn(leader, now);
    }
    cluster.after(cluster.plan().core.heartbeat_interval, SimEvent::Scenario);
    Scenario::Pending(Fault::RecordsIndexed)
}

// ---- a slow leader ------------------------------------------------------------------------------

fn slow_leader_down(cluster: &mut Cluster) -> Scenario {
    let Some(leader) = cluster.leader() else { return Scenario::None };
    cluster.node_mut(leader).disk_mut().slow_down(Instant(u64::MAX));
    cluster.hit(Fault::LeaderDiskSlow);
    cluster.after(scenario::transfer_bound(cluster.plan()), SimEvent::Scenario);
    Scenario::SlowDisk { node: leader, since: cluster.now() }
}

fn check_slow_leader(
    cluster: &mut Cluster,
    node: usize,
    slow_since: Time,
) -> Result<Scenario, Violation> {
    let now = cluster.now();
    let slow = cluster.node(node);
    let process = slow.process().expect("only its disk has a fault");
    if process.group(0).node().role() == Role::Leader {
        let since = now.since(slow_since);
        let text = format!("node {} still leads {since:?} after its disk got slow", slow.id());
        return Err(Violation::new(NAME, text));
    }
    let quick_from = slow_since + cluster.plan().core.election_timeout * QUICK_TIMEOUTS;
    let before_from = Time(slow_since.0.saturating_sub(now.since(quick_from).as_nanos() as u64));
    let before = median_append(cluster, before_from, slow_since);
    let after = median_append(cluster, quick_from, now);
    if let (Some(before), Some(after)) = (before, after)
        && after > before * 2 + LATENCY_BESIDES
    {
        let text = format!("the median append takes {after:?} after the leader's disk got slow");
        return Err(Violation::new(NAME, format!("{text}; before, {before:?}")));
    }
    cluster.hit(Check::SlowLeaderChecked);
    Ok(end(cluster))
}

fn operations(cluster: &Cluster) -> impl Iterator<Item = &Operation> {
    cluster.checkers().iter().flat_map(|checker| &checker.history().operations)
}

/// The median time of the appends that were invoked and acknowledged within these times.
pub(crate) fn median_append(cluster: &Cluster, from: Time, to: Time) -> Option<Duration> {
    let took = |operation: &Operation| {
        let at = operation.acknowledged()?;
        let is_within = operation.invoked >= from && at <= to;
        let is_append = matches!(operation.kind, Kind::Append { .. });
        (is_within && is_append).then(|| at.since(operation.invoked))
    };
    let mut times: Vec<Duration> = operations(cluster).filter_map(took).collect();
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

// ---- full disks ---------------------------------------------------------------------------------

fn fill_disks(cluster: &mut Cluster) -> Scenario {
    if cluster.leader().is_none() {
        return Scenario::None;
    }
    for node in 0..cluster.plan().nodes {
        // With zero capacity, compaction cannot free disk space. A member that regained space would
        // rightly become leader.
        cluster.node_mut(node).disk_mut().set_capacity(0);
    }
    cluster.hit(Fault::AllDisksFull);
    cluster.after(scenario::full_disks_look(cluster.plan()), SimEvent::Scenario);
    Scenario::FillingDisks { looks: 0 }
}

/// Waits until every group has noticed that its disk is full.
fn await_full_disks(cluster: &mut Cluster, looks: u32) -> Scenario {
    let running = cluster.nodes().iter().filter_map(|node| node.process());
    let all_full =
        running.flat_map(|process| process.groups()).all(|group| !group.node().log().has_room());
    // Appends stop when a quorum is full, so the last disk may never fill. Its node then leads.
    let leads_or_is_full = |node: usize| {
        let process = cluster.node(node).process();
        cluster.leader() == Some(node)
            || process.is_some_and(|of| !of.group(0).node().log().has_room())
    };
    let plan = cluster.plan();
    if all_full || (looks == scenario::FULL_LOOKS_MAX && (0..plan.nodes).all(leads_or_is_full)) {
        let elections = elections_without_room(cluster) + u64::from(has_open_proposal(cluster));
        cluster.after(scenario::full_disks_watch(plan), SimEvent::Scenario);
        return Scenario::FullDisks { since: cluster.now(), elections };
    }
    if looks == scenario::FULL_LOOKS_MAX {
        return end(cluster);
    }
    cluster.after(scenario::full_disks_look(plan), SimEvent::Scenario);
    Scenario::FillingDisks { looks }
}

/// Whether the leader has proposed a value that is not chosen yet. If the full disks decline it,
/// the leader steps down so that its successor can replace it.
fn has_open_proposal(cluster: &Cluster) -> bool {
    let leader = cluster.leader().and_then(|leader| cluster.node(leader).process());
    leader.is_some_and(|process| !process.group(0).node().core().accepted().is_empty())
}

/// Counts the elections won by members without free space. Compaction can give a member room even
/// on a full disk, and electing that member is correct.
fn elections_without_room(cluster: &Cluster) -> u64 {
    cluster.coverage().get(Branch::Elected) - cluster.coverage().get(Branch::ElectedWithRoom)
}

fn check_full_disks(
    cluster: &mut Cluster,
    full_since: Time,
    elections: u64,
) -> Result<Scenario, Violation> {
    let elected = elections_without_room(cluster).saturating_sub(elections);
    if elected > 0 {
        let text = format!("{elected} leaders were elected while no disk had room");
        return Err(Violation::new(NAME, text));
    }
    let is_linearizable = |operation: &&Operation| match operation.kind {
        Kind::Read { level, .. } | Kind::Tail { level, .. } => level != ReadLevel::Local,
        Kind::Append { .. } => false,
    };
    // Reads without a reply count with the time that they have waited by now.
    let now = cluster.now();
    let waited = |operation: &Operation| {
        let until = operation.acknowledged().unwrap_or(now);
        (operation.invoked >= full_since).then(|| until.since(operation.invoked))
    };
    let longest = operations(cluster).filter(is_linearizable).filter_map(waited).max();
    let bound = scenario::full_disks_read_bound(cluster.plan());
    if longest.is_none_or(|longest| longest > bound) {
        let text = format!("a read took {longest:?} while no disk had room, over {bound:?}; ");
        return Err(Violation::new(NAME, text + &cluster.describe_nodes()));
    }
    cluster.hit(Check::FullDisksChecked);
    for node in 0..cluster.plan().nodes {
        cluster.node_mut(node).disk_mut().set_capacity(u64::MAX);
    }
    Ok(end(cluster))
}
