//! The settling phase: all nodes are healed, clocks drift within their bound, and a packet is lost
//! now and then. Clients send no requests. (Slots are still chosen, because log time advances.)
//!
//! Properties, for all nodes except those whose disks were damaged: within [`settling_bound`] of
//! the last time that the slowest of them came closer to the others,
//!
//! - all run, vote, have verified their logs, and have applied the same slots with the same result;
//! - none keeps more segments than its records need, apart from a few;
//! - the slots that are needed take at most twice the retained records, plus the compaction's
//!   slack;
//! - the records beyond their local retention are in the tier, and the store has no orphans;
//! - compacted logs are cleaned up to their tails;
//! - no transaction is open, and no log has so many aborted records that it needs a sweep;
//! - each group has one leader, which all of them follow, for [`STABLE_TIMEOUTS`] election
//!   timeouts;
//! - with several groups that leader is the preferred one, unless its disk was damaged.
//!
//! With several groups all nodes restart first, because failed transfers are remembered: a
//! preferred leader that has failed often would not get its leadership back for hundreds of
//! election timeouts (`transfer.rs` in `loggos-paxos`). With one group they do so in half of the
//! runs. In the others a node that was left paused, stalled or cut off must recover by itself.

use std::time::Duration;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{MemberChange, NodeId, Slot};
use loggos_io::Clock;
use loggos_paxos::Role;

use super::{liveness_bound, unverified_segments};
use crate::checks::{Checker, Violation};
use crate::machines::clock::RATE_TRUE;
use crate::machines::cluster::{Cluster, FaultTarget, Phase};
use crate::machines::node::{DownReason, Process, SimNode};
use crate::parts::coverage::Check;
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

/// The number of election timeouts for which the leaders must stay unchanged.
const STABLE_TIMEOUTS: u32 = 6;
/// The election timeouts allowed until the preferred leader leads. The first leader waits ten
/// before it transfers. That transfer may fail while the target still honours leases from before
/// its restart, and the retry waits twice as long. Each transfer takes up to five.
const PREFERRED_TIMEOUTS: u32 = 10 + 5 + 20 + 5;
/// Packets lost per million. A lost packet is retransmitted after about 200 ms: see
/// [`tolerates_loss`].
const LOSS_PPM: u64 = 1_000;

#[derive(Debug)]
pub(super) struct Settling {
    since: Time,
    /// The smallest backlog so far: the slowest node's missing slots plus all unverified segments.
    behind_min: u64,
    /// For each group, the last slot when this phase began, and the highest slot that segment
    /// compaction has read.
    compacted: Vec<(Slot, Slot)>,
    /// The fewest records that have been on the disks so far, in a plan with a tier.
    local_records_min: u64,
    uncleaned_records_min: u64,
    /// The leader of each group, and the time since which none has changed.
    leaders: Option<(Vec<NodeId>, Time)>,
    /// The condition that was not met at the last check.
    missing: String,
}

/// How long the cluster may take to come to rest.
fn settling_bound(plan: &Plan) -> Duration {
    let preferred = if plan.groups > 1 { PREFERRED_TIMEOUTS } else { 0 };
    liveness_bound(plan) + plan.core.election_timeout * (preferred + STABLE_TIMEOUTS)
}

/// Whether heartbeats arrive within an election timeout although a packet is lost.
fn tolerates_loss(plan: &Plan) -> bool {
    plan.core.election_timeout - plan.core.heartbeat_interval * 2 > Duration::from_millis(250)
}

/// Whether the settling phase begins by restarting all nodes.
fn restarts(plan: &Plan) -> bool {
    plan.groups > 1 || Stream::Settling.rng(plan.seed).below(2) == 0
}

impl Settling {
    /// Heals all nodes, and perhaps starts them again.
    pub(super) fn begin(cluster: &mut Cluster) -> Settling {
        cluster.set_phase(Phase::Settling);
        let restarts = restarts(cluster.plan());
        cluster.heal_cuts(|_, _| true);
        if tolerates_loss(cluster.plan()) {
            cluster.network_mut().set_loss(LOSS_PPM);
        }
        let bound = u64::from(cluster.plan().core.clock_drift_ppm_max);
        for node in 0..cluster.plan().nodes {
            // Bring back nodes that were left powered off, unless their disks have lied.
            let healed = cluster.node_mut(node);
            if *healed.down() == DownReason::Evicted && !healed.disk_health().has_lied() {
                healed.set_down(DownReason::Stopped);
            }
            if restarts {
                cluster.stop_node(node, true, Duration::from_millis(10));
            }
            cluster.heal_node(node);
            let rate = RATE_TRUE - bound + cluster.rng().below(2 * bound + 1);
            cluster.begin_lasting_fault(FaultTarget::Clock(node), rate);
        }
        let compacted = cluster
            .checkers()
            .iter()
            .map(|checker| (Slot(checker.slots() as u64), Slot::NONE))
            .collect();
        let (since, behind_min) = (cluster.now(), u64::MAX);
        Settling {
            since,
            behind_min,
            compacted,
            local_records_min: u64::MAX,
            uncleaned_records_min: u64::MAX,
            leaders: None,
            missing: String::new(),
        }
    }

    /// Returns whether the cluster is at rest. `pending` is the operator's unfinished membership
    /// change.
    ///
    /// # Errors
    /// When that takes too long.
    pub(super) fn check(
        &mut self,
        cluster: &mut Cluster,
        pending: Option<&MemberChange>,
    ) -> Result<bool, Violation> {
        let now = cluster.now();
        // Progress extends the deadline: with tiny limits a lagging node fetches slot by slot from
        // a slow disk, and a long log is slow to verify.
        let behind = slots_behind(cluster) + unverified_segments(undamaged(cluster));
        if behind < self.behind_min {
            (self.behind_min, self.since) = (behind, now);
        }
        // A node that refuses its damaged disk never catches up, so a change may wait in vain.
        let is_lost = |node: &SimNode| node.disk_health().is_damaged() && !node.is_running();
        let pending = pending.filter(|_| !cluster.nodes().iter().any(is_lost));
        match pending.map_or_else(|| find_leaders(cluster), |step| Err(format!("{step:?} waits"))) {
            Ok(leaders) => match &self.leaders {
                Some((before, _)) if *before == leaders => {}
                _ => self.leaders = Some((leaders, now)),
            },
            Err(missing) => (self.leaders, self.missing) = (None, missing),
        }
        let stable = cluster.plan().core.election_timeout * STABLE_TIMEOUTS;
        if self.leaders.as_ref().is_some_and(|(_, since)| now.since(*since) >= stable) {
            match [
                check_equal,
                check_transactions,
                check_segments,
                check_space,
                check_tier,
                check_cleaned,
            ]
            .iter()
            .try_for_each(|check| check(cluster))
            {
                Ok(()) => {
                    cluster.check_stored(&Vec::from_iter(0..cluster.plan().nodes))?;
                    cluster.hit(Check::RestReached);
                    cluster.count(Check::TierAtRest, cluster.plan().has_tier().into());
                    let is_unaided = !restarts(cluster.plan());
                    cluster.count(Check::RestWithoutRestart, u64::from(is_unaided));
                    let has_preferred = cluster.plan().groups > 1;
                    cluster.count(Check::PreferredLeads, u64::from(has_preferred));
                    return Ok(true);
                }
                Err(missing) => self.missing = missing,
            }
            self.note_compaction(cluster);
            self.note_tiering(cluster);
        }
        let bound = settling_bound(cluster.plan());
        if now.since(self.since) > bound {
            let text = format!("within {bound:?}: {}; ", self.missing);
            return Err(Violation::new("rest", text + &cluster.describe_nodes()));
        }
        Ok(false)
    }

    /// Extends the deadline while tiering keeps reducing the number of local records.
    fn note_tiering(&mut self, cluster: &Cluster) {
        let local = cluster.checkers().iter().map(Checker::local_records).sum();
        if cluster.plan().has_tier() && local < self.local_records_min {
            (self.local_records_min, self.since) = (local, cluster.now());
        }
    }

    /// Extends the deadline while segment compaction advances. It reads slot by slot, and with a
    /// tiny cache each slot may cost dozens of footer reads. Only slots from before this phase
    /// count, so the extension is bounded.
    fn note_compaction(&mut self, cluster: &Cluster) {
        let uncleaned = cluster.checkers().iter().map(Checker::uncleaned_records).sum();
        if (1..self.uncleaned_records_min).contains(&uncleaned) {
            (self.uncleaned_records_min, self.since) = (uncleaned, cluster.now());
        }
        for (_, process) in undamaged_running(cluster) {
            for (group, (last, reached)) in process.groups().iter().zip(&mut self.compacted) {
                let read =
                    Slot(group.node().report().counters().compaction.slot_read_max).min(*last);
                if read > *reached {
                    (*reached, self.since) = (read, cluster.now());
                }
            }
        }
    }
}

fn undamaged(cluster: &Cluster) -> impl Iterator<Item = &SimNode> {
    cluster
        .nodes()
        .iter()
        .filter(|node| !node.disk_health().is_damaged() && cluster.checkers().is_member(node.id()))
}

fn undamaged_running(cluster: &Cluster) -> impl Iterator<Item = (&SimNode, &Process)> {
    undamaged(cluster).filter_map(|node| Some((node, node.process()?)))
}

/// The leader of each group, if all nodes agree on it, or what is wrong.
fn find_leaders(cluster: &Cluster) -> Result<Vec<NodeId>, String> {
    for node in undamaged(cluster) {
        let is_ready = |process: &Process| {
            let mut groups = process.groups().iter().map(|group| group.node());
            groups.all(|node| node.core().has_vote() && node.log().stats().unverified_segments == 0)
        };
        if !node.process().is_some_and(is_ready) {
            return Err(format!("node {} is down, has no vote, or verifies", node.id()));
        }
    }
    (0..cluster.plan().groups).map(|group| find_leader(cluster, group)).collect()
}

fn find_leader(cluster: &Cluster, group: usize) -> Result<NodeId, String> {
    let mut found = None;
    for (node, process) in undamaged_running(cluster) {
        let leader = match process.group(group).node().role() {
            Role::Leader => node.id(),
            Role::Follower { leader: Some(leader) } => leader,
            _ => return Err(format!("node {} knows no leader of group {group}", node.id())),
        };
        if *found.get_or_insert(leader) != leader {
            return Err(format!("node {} follows {leader} in group {group}", node.id()));
        }
    }
    let leader = found.ok_or("every disk was damaged")?;
    let process = cluster.node(usize::from(leader.0) - 1).process();
    if !process.is_some_and(|process| process.group(group).node().role() == Role::Leader) {
        return Err(format!("node {leader} does not lead group {group}"));
    }
    let members = &cluster.checkers()[group].epochs().newest().configuration.members;
    let able: Vec<_> = members.iter().filter(|member| member.may_lead()).collect();
    let preferred = cluster.node(usize::from(able[group % able.len()].node.0) - 1);
    let has_preferred = cluster.plan().groups > 1 && !preferred.disk_health().is_damaged();
    if has_preferred && leader != preferred.id() {
        let text = format!("node {leader} leads group {group}");
        return Err(format!("{text}, where node {} is preferred", preferred.id()));
    }
    Ok(leader)
}

/// Checks that the logs have dropped their unneeded segments, unless too few remain to justify a
/// checkpoint. Skipped while a node is permanently down, because its peers keep segments for it.
fn check_segments(cluster: &Cluster) -> Result<(), String> {
    let is_away = |node: &SimNode| {
        node.disk_health().is_damaged()
            || !node.is_running() && cluster.checkers().is_member(node.id())
    };
    let log = &cluster.plan().log;
    if log.checkpoint_bytes_min.is_none() || cluster.nodes().iter().any(is_away) {
        return Ok(());
    }
    for (node, process) in undamaged_running(cluster) {
        for group in process.groups() {
            let stats = group.node().log().stats();
            let worth = stats.checkpoint_bytes * log.checkpoint_factor + 2 * log.segment_bytes;
            // Slots that advance log time keep filling tiny segments, so some are held for
            // recycling.
            let dead = stats.dead_segments.saturating_sub(log.recycled_segments_max);
            let count = stats.needless_segments + dead;
            if count * log.segment_bytes > worth {
                return Err(format!("node {} keeps {count} segments for nothing", node.id()));
            }
        }
    }
    Ok(())
}

/// Whether the leaders have compacted their logs.
fn check_space(cluster: &Cluster) -> Result<(), String> {
    let log = &cluster.plan().log;
    for (node, process) in undamaged_running(cluster) {
        let groups = process.groups().iter().zip(cluster.checkers().iter());
        for (group, checker) in groups.filter(|(group, _)| group.node().role() == Role::Leader) {
            let (needed, live) = checker.needed_and_live_bytes(group.node());
            // Each relocation entry has at most one block of padding, and is at least half full.
            let entry_bytes = log.entry_bytes_max.min(log.compaction_round_bytes) / 2;
            let padding = live * BLOCK_SIZE as u64 / entry_bytes as u64;
            if needed > 2 * live + padding + log.compaction_slack_segments * log.segment_bytes {
                return Err(format!("node {} needs {needed} bytes of log for {live}", node.id()));
            }
        }
    }
    Ok(())
}

fn check_transactions(cluster: &Cluster) -> Result<(), String> {
    cluster.checkers().iter().try_for_each(Checker::check_transactions_at_rest)
}

fn check_cleaned(cluster: &Cluster) -> Result<(), String> {
    match cluster.checkers().iter().map(Checker::uncleaned_records).sum() {
        0_u64 => Ok(()),
        records => Err(format!("{records} records of compacted logs are not cleaned")),
    }
}

/// Whether the leaders have moved the due records to the tier, and deleted its garbage.
fn check_tier(cluster: &Cluster) -> Result<(), String> {
    if cluster.store().has_pending_changes() {
        return Err("a change to the store is under way".to_owned());
    }
    for (_, process) in undamaged_running(cluster) {
        let groups = process.groups().iter().zip(cluster.checkers().iter());
        for (group, checker) in groups.filter(|(group, _)| group.node().leads()) {
            let now_ms = process.io().time_of_day_ms();
            let status = group.node().tier_status(process.io().now());
            checker.check_tier_at_rest(
                cluster.plan(),
                cluster.store().bucket(),
                now_ms,
                &status,
            )?;
        }
    }
    Ok(())
}

/// How many slots the slowest node lacks.
fn slots_behind(cluster: &Cluster) -> u64 {
    let lacked = |(_, process): (&SimNode, &Process)| {
        let groups = process.groups().iter().zip(cluster.checkers().iter());
        let lacked = groups.map(|(group, checker)| {
            let behind =
                (checker.slots() as u64).saturating_sub(group.node().watermarks().applied.0);
            behind + group.node().kept_slots().missing_slots()
        });
        lacked.max().unwrap_or(0)
    };
    undamaged_running(cluster).map(lacked).max().unwrap_or(0)
}

/// Whether all nodes have applied the same slots with the same result, or what differs.
fn check_equal(cluster: &Cluster) -> Result<(), String> {
    for (group, checker) in cluster.checkers().iter().enumerate() {
        let chosen = Slot(checker.slots() as u64);
        let mut first = None;
        for (node, process) in undamaged_running(cluster) {
            let server = process.group(group).node();
            let state = (server.watermarks().applied, server.probe().state_hash());
            if !server.kept_slots().holds_all_records() {
                let text = format!(
                    "node {} lacks {} slots",
                    node.id(),
                    server.kept_slots().missing_slots()
                );
                return Err(format!("{text} of group {group}, or has not recorded late ones"));
            }
            if state.0 < chosen || *first.get_or_insert(state) != state {
                let text = format!("node {} has {state:?} in group {group}", node.id());
                return Err(format!("{text}, others {first:?}, chosen {chosen}"));
            }
        }
    }
    Ok(())
}
