//! Tracks the leader and the members of each Paxos group, so that no request has to wait for a
//! node.

use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{Client, FenceGuard, GroupId, MemberRole, NodeStatus, ReadLevel};
use loggos_protocol::MemberStatus;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval while a group has no leader, once [`FAILOVER_TIME_MAX`] has passed.
pub(super) const OUTAGE_POLL_INTERVAL: Duration = Duration::from_millis(50);
pub(super) const FAILOVER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A crashed leader is usually replaced well within this time.
const FAILOVER_TIME_MAX: Duration = Duration::from_millis(500);
/// The time limit of the read that detects an isolated node.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(3);
/// A member that its leader has not heard from for this long counts as down.
const SILENCE_MS_MAX: u64 = 1000;
/// A member that is more slots than this behind its leader counts as lagging. Members report their
/// progress only with heartbeats, so a busy one always seems somewhat behind.
const LAG_SLOTS_MAX: u64 = 10_000;

/// A Paxos group as one of its members sees it, with node ids as broker ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupView {
    pub leader: Option<i32>,
    pub members: Vec<i32>,
    /// The members that store records, which excludes witnesses.
    pub replicas: Vec<i32>,
    pub down: Vec<i32>,
    /// The members that are known to be far behind the leader.
    pub lagging: Vec<i32>,
    /// The feature level permits leader epochs.
    pub has_epochs: bool,
    /// When the gateway lost contact with the leader, if it has not found a running one since.
    pub leader_lost_at: Option<Instant>,
    /// When the gateway last saw the leader, or the set of brokers, change.
    pub leader_changed_at: Option<Instant>,
}

impl GroupView {
    pub(super) fn of(status: &NodeStatus) -> GroupView {
        let ids = |is_wanted: &dyn Fn(&MemberStatus) -> bool| {
            status.members.iter().filter(|of| is_wanted(of)).map(|of| of.id.into()).collect()
        };
        // Only the leader's contact times are meaningful, because followers do not talk to each
        // other regularly.
        let is_silent = |member: &MemberStatus| {
            status.leader == Some(status.node)
                && member.id != status.node
                && member.last_contact_ms > Some(SILENCE_MS_MAX)
        };
        let lags = |member: &MemberStatus| {
            status.leader == Some(status.node)
                && member.chosen.is_some_and(|of| status.chosen.saturating_sub(of) > LAG_SLOTS_MAX)
        };
        GroupView {
            leader: status.leader.map(i32::from),
            members: ids(&|_| true),
            replicas: ids(&|member| member.role != MemberRole::Witness),
            down: ids(&|member| !member.connected || is_silent(member)),
            lagging: ids(&lags),
            has_epochs: status.feature_level >= FenceGuard::FEATURE_LEVEL,
            leader_lost_at: None,
            leader_changed_at: None,
        }
    }

    /// The view with placement on, where a learner is a replica that is arriving or leaving.
    pub(super) fn of_voters(status: &NodeStatus) -> GroupView {
        let voters = status.members.iter().filter(|member| member.role == MemberRole::Voter);
        let members = Vec::from_iter(voters.map(|member| i32::from(member.id)));
        let mut view = GroupView::of(status);
        view.down.retain(|id| members.contains(id));
        GroupView { replicas: members.clone(), members, has_epochs: true, ..view }
    }

    /// Whether the leader has just been lost, so that its successor is worth waiting for.
    pub(super) fn is_failing_over(&self) -> bool {
        self.leader_lost_at.is_some_and(|at| at.elapsed() < FAILOVER_TIME_MAX)
    }

    /// A follower goes on naming a crashed leader until the election begins.
    pub(super) fn has_running_leader(&self) -> bool {
        self.leader.is_some_and(|leader| !self.down.contains(&leader))
    }

    pub(super) fn note_leader_lost(&mut self) {
        self.leader_lost_at.get_or_insert_with(Instant::now);
    }

    /// Takes over a member's report. `None` means that no member has answered.
    pub(super) fn update(&mut self, report: Option<GroupView>) {
        let GroupView { leader, leader_lost_at, leader_changed_at, .. } = *self;
        match report {
            Some(report) => *self = GroupView { leader_lost_at, leader_changed_at, ..report },
            None => self.leader = None,
        }
        if self.leader != leader {
            self.leader_changed_at = Some(Instant::now());
        }
        if self.has_running_leader() {
            self.leader_lost_at = None;
        } else {
            self.note_leader_lost();
        }
    }
}

/// Keeps the view of every Paxos group current, until the runtime ends.
pub(super) async fn track(client: &Client, views: &watch::Sender<Vec<GroupView>>) {
    let count = views.borrow().len() as u16;
    join_all((0..count).map(|group| track_group(client.of_group(GroupId(group)), views))).await;
}

async fn track_group(client: Client, views: &watch::Sender<Vec<GroupView>>) {
    let index = usize::from(client.log().group().0);
    loop {
        // This does not hang on a paused node: the client resends the request to the next leader.
        let report = client.status().await.ok().map(|status| GroupView::of(&status));
        views.send_modify(|views| views[index].update(report));
        if views.borrow()[index].leader_lost_at.is_none() {
            if timeout(POLL_INTERVAL, client.disconnected()).await.is_ok() {
                views.send_modify(|views| views[index].note_leader_lost());
                // Let the followers notice the crash too, or they would report a running leader.
                sleep(FAILOVER_POLL_INTERVAL).await;
            }
        } else if views.borrow()[index].is_failing_over() {
            sleep(FAILOVER_POLL_INTERVAL).await;
        } else {
            sleep(OUTAGE_POLL_INTERVAL).await;
            // An isolated node keeps answering status requests. A linearizable read fails there,
            // which makes the client switch to another node.
            _ = timeout(READ_TIME_MAX, client.tail(ReadLevel::ReadIndex)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(leader: Option<i32>, down: &[i32]) -> Option<GroupView> {
        Some(GroupView { leader, down: down.to_vec(), ..GroupView::default() })
    }

    #[test]
    fn the_learner_of_a_move_is_neither_a_replica_nor_down() {
        let members = [(1, MemberRole::Voter), (4, MemberRole::Learner)]
            .map(|(id, role)| MemberStatus { id, role, ..Default::default() })
            .to_vec();
        let view = GroupView::of_voters(&NodeStatus { members, ..Default::default() });
        assert_eq!((view.replicas, view.down), (vec![1], vec![1]));
    }

    #[test]
    fn only_the_leader_knows_which_members_lag() {
        let members = [(1, 20_000), (2, 19_000), (3, 9_000)]
            .map(|(id, chosen)| MemberStatus { id, chosen: Some(chosen), ..Default::default() })
            .to_vec();
        let status = NodeStatus { members, leader: Some(1), chosen: 20_000, ..Default::default() };
        let lagging = |node| GroupView::of(&NodeStatus { node, ..status.clone() }).lagging;
        assert_eq!([1, 2].map(lagging), [vec![3], vec![]]);
    }

    #[test]
    fn failover_lasts_until_a_running_leader_is_reported_or_its_time_is_up() {
        let mut view = GroupView::default();
        view.update(report(Some(1), &[1]));
        assert!(view.leader_lost_at.is_some());

        let long_ago = Some(Instant::now() - FAILOVER_TIME_MAX);
        view.leader_lost_at = long_ago;
        for report in [report(Some(1), &[1]), report(None, &[1]), None] {
            view.update(report);
            assert_eq!((view.leader_lost_at, view.is_failing_over()), (long_ago, false));
        }

        view.update(report(Some(2), &[1]));
        assert_eq!((view.leader, view.leader_lost_at), (Some(2), None));
    }
}
