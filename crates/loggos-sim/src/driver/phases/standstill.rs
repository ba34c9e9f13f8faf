//! The longest time in which no append was acknowledged although a quorum was healthy: an
//! unexplained outage. It is reported, with its seed; the bound on progress is that of the liveness
//! phase.
//!
//! Time is counted while an append is waiting and its client can reach a majority of healthy nodes.
//! Healthy nodes run, reach each other, and have disks and clocks without faults.

use std::time::Duration;

use loggos_base::Instant;

use super::CHECK_INTERVAL;
use crate::machines::cluster::{Cluster, Phase, SimEvent};
use crate::parts::host::HostId;
use crate::parts::time::Time;

/// The appends of a group.
#[derive(Clone, Debug, Default)]
struct GroupAppends {
    acknowledged: u64,
    /// The time since which an append has waited despite a healthy quorum.
    since: Option<Time>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Standstill {
    groups: Vec<GroupAppends>,
    longest: Duration,
}

impl Standstill {
    pub(crate) fn longest(&self) -> Duration {
        self.longest
    }

    /// Checks all groups, and schedules the next check.
    pub(crate) fn check(&mut self, cluster: &mut Cluster) {
        if cluster.phase() == Phase::Over {
            return;
        }
        let plan = cluster.plan();
        let (nodes, groups) = (plan.nodes, plan.groups);
        let healthy = (0..nodes).filter(|node| is_healthy(cluster, *node));
        let healthy: Vec<HostId> = healthy.map(|node| HostId(node as u16)).collect();
        for group in 0..groups {
            let clients =
                || cluster.clients().simulated().iter().enumerate().skip(group).step_by(groups);
            let history = cluster.checkers()[group].history();
            let acknowledged = clients().map(|(_, client)| client.acknowledged()).sum();
            let waits = clients().any(|(index, client)| {
                let host = HostId((nodes + index) as u16);
                client.is_appending(history) && reaches_quorum(cluster, host, &healthy)
            });
            self.observe(group, cluster.now(), acknowledged, waits);
        }
        cluster.after(CHECK_INTERVAL, SimEvent::CheckStandstill);
    }

    /// Records a group's count of acknowledged appends, and whether one is waiting despite a
    /// healthy quorum.
    fn observe(&mut self, group: usize, now: Time, acknowledged: u64, waits: bool) {
        if self.groups.len() <= group {
            self.groups.resize(group + 1, GroupAppends::default());
        }
        let seen = &mut self.groups[group];
        if !waits || acknowledged != seen.acknowledged {
            *seen = GroupAppends { acknowledged, since: waits.then_some(now) };
            return;
        }
        let since = *seen.since.get_or_insert(now);
        self.longest = self.longest.max(now.since(since));
    }
}

fn is_healthy(cluster: &Cluster, index: usize) -> bool {
    let node = cluster.node(index);
    node.process().is_some_and(|process| !process.is_stopping())
        && !node.disk_health().is_damaged()
        && node.wrong_disk().is_none()
        && !node.turns().is_paused()
        && node.disk().is_well(Instant(cluster.now().0))
        && !cluster.node(index).has_lost_vote()
}

/// Whether a quorum is among the healthy nodes that reach the client and each other.
fn reaches_quorum(cluster: &Cluster, client: HostId, healthy: &[HostId]) -> bool {
    let near = healthy.iter().copied().filter(|node| cluster.network().is_connected(*node, client));
    let near: Vec<HostId> = near.collect();
    // There are at most seven nodes, so every set of them is tried.
    (0..1_u32 << near.len()).any(|set| {
        let members = || near.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
        let is_connected =
            |a: &HostId, b: &HostId| a == b || cluster.network().is_connected(*a, *b);
        let mut needed = cluster.checkers().iter().flat_map(|checker| checker.epochs().needed());
        needed.all(|of| {
            let within = of
                .configuration
                .voters()
                .filter(|voter| members().any(|(_, host)| host.0 + 1 == voter.node.0));
            within.count() >= of.accept.max(of.prepare)
        }) && members().all(|(_, a)| members().all(|(_, b)| is_connected(a, b)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_wait_is_kept() {
        let mut standstill = Standstill::default();
        let at = |ms: u64| Time(ms * 1_000_000);
        for (ms, acknowledged, waits) in [
            (0, 0, true),
            (20, 0, true),
            (40, 1, true),
            (90, 1, true),
            (95, 1, false),
            (300, 1, true),
        ] {
            standstill.observe(1, at(ms), acknowledged, waits);
        }
        assert_eq!(standstill.longest, Duration::from_millis(50));
    }
}
