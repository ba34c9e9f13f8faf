//! Tracks the Paxos groups of a cluster with placement, without polling over the network.
//!
//! A status has several kilobytes, and every gateway needs a view of every group. So only replicas
//! on the gateway's own node are polled, which is enough to begin a leader epoch promptly. Another
//! group is asked when its view is in doubt, above all when its leader epoch has a new owner.
//!
//! The map only prompts such questions. Leaders always come from the groups, so a failover works
//! without the control group.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use loggos_client::{Client, GroupId, NodeId, NodeStatus, ReplicaConnection};
use loggos_protocol::GROUPS_MAX;
use tokio::time::{Instant, sleep, timeout};

use super::leaders::{FAILOVER_POLL_INTERVAL, OUTAGE_POLL_INTERVAL, POLL_INTERVAL, READ_TIME_MAX};
use super::registry::Registry;
use super::{Brokers, GroupView, epochs};
use crate::leadership::Leadership;

/// How often to ask for a newer map. The reply is tiny unless there is one.
const MAP_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_TIME_MAX: Duration = Duration::from_secs(5);
/// The pause between two questions to a remote group doubles up to this, while nothing changes.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long the view of a remote group is kept without any doubt, and while a member is down.
const VIEW_AGE_MAX: Duration = Duration::from_mins(2);
const DEGRADED_VIEW_AGE_MAX: Duration = Duration::from_secs(10);

/// The groups whose views should be fetched again.
#[derive(Debug, Default)]
pub(super) struct Doubts(AtomicU64);

impl Doubts {
    pub(super) fn add(&self, group: GroupId) {
        const { assert!(GROUPS_MAX <= 64) };
        self.0.fetch_or(1 << group.0, Ordering::Relaxed);
    }

    fn take(&self, group: GroupId) -> bool {
        let bit = 1_u64 << group.0;
        self.0.fetch_and(!bit, Ordering::Relaxed) & bit != 0
    }
}

pub(super) async fn wait_for_placement(client: &Client) {
    while client.known_map().is_none() {
        poll_map(client).await;
    }
}

/// Keeps the map, the view of every Paxos group and the leader epochs of added groups current,
/// until the runtime ends.
pub(super) async fn track(brokers: &Brokers, registry: &Registry) {
    let mut tracked = BTreeSet::new();
    let (mut trackers, mut maintained) = (FuturesUnordered::new(), FuturesUnordered::new());
    while let Some(map) = brokers.client.known_map() {
        for group in map.log_groups().filter(|group| tracked.insert(*group)) {
            let client = brokers.client.of_group(group);
            let leadership = brokers.add_group(group, map.homes);
            if group > map.control_group() {
                maintained.push(epochs::maintain(brokers, registry, client.clone(), leadership));
            }
            let tracker =
                Tracker { brokers, leadership, client, group, local: None, is_cut_off: false };
            trackers.push(tracker.run());
        }
        tokio::select! {
            () = poll_map(&brokers.client) => {}
            Some(()) = trackers.next() => {}
            Some(()) = maintained.next() => {}
        }
    }
}

async fn poll_map(client: &Client) {
    sleep(MAP_INTERVAL).await;
    client.recent_map().await;
}

struct Tracker<'a> {
    brokers: &'a Brokers,
    leadership: &'a Leadership,
    client: Client,
    group: GroupId,
    /// The connection to the replica on the gateway's own node.
    local: Option<ReplicaConnection>,
    /// Whether that replica has had no leader for longer than a failover takes. The other replicas
    /// may have one, so the group is asked like a remote one.
    is_cut_off: bool,
}

impl Tracker<'_> {
    async fn run(mut self) {
        let mut pause = OUTAGE_POLL_INTERVAL;
        loop {
            if let Ok(Some(status)) = timeout(STATUS_TIME_MAX, self.ask_own_node()).await {
                self.update(Some(status));
                let view = self.view();
                if view.leader_lost_at.is_none() {
                    self.watch_connection(POLL_INTERVAL).await;
                } else if view.is_failing_over() {
                    sleep(FAILOVER_POLL_INTERVAL).await;
                } else {
                    self.is_cut_off = true;
                }
                continue;
            }
            let holders = self.holders();
            let status = timeout(STATUS_TIME_MAX, self.client.status()).await;
            let has_changed = self.update(status.ok().and_then(Result::ok));
            let pause_max =
                if self.is_cut_off && self.local.is_some() { POLL_INTERVAL } else { PAUSE_MAX };
            pause = if has_changed { OUTAGE_POLL_INTERVAL } else { pause_max.min(2 * pause) };
            if self.watch_connection(pause).await || self.wait_for_doubt(holders).await {
                pause = OUTAGE_POLL_INTERVAL;
            }
            let view = self.view();
            if view.leader_lost_at.is_some() && !view.is_failing_over() {
                // This fails at an isolated node, which makes the client switch to another one.
                _ = timeout(READ_TIME_MAX, self.leadership.find_log()).await;
            }
        }
    }

    fn view(&self) -> GroupView {
        self.brokers.groups.borrow()[usize::from(self.group.0)].clone()
    }

    /// The nodes that the map lists for the group, each with whether it is silent.
    fn holders(&self) -> Vec<(NodeId, bool)> {
        let Some(map) = self.client.known_map() else { return Vec::new() };
        let holders = map.group(self.group).into_iter().flat_map(|group| group.holders());
        holders.map(|id| (id, map.node(id).is_none_or(|node| node.is_silent))).collect()
    }

    /// The status of the voter on the gateway's own node, unless there is none or it is cut off.
    async fn ask_own_node(&mut self) -> Option<NodeStatus> {
        let (open, map) = (self.local.take(), self.client.known_map()?);
        let own = map.node(NodeId(u16::try_from(self.brokers.own.id).ok()?))?;
        map.groups_on(own.id).find(|group| *group == self.group)?;
        let replica = match open {
            Some(replica) => replica,
            None => self.client.open_replica(own.id, &own.address).await.ok()??,
        };
        let status = replica.status().await.ok()?;
        self.local = Some(replica);
        let view = GroupView::of_voters(&status);
        self.is_cut_off &= !view.has_running_leader();
        (!self.is_cut_off && view.members.contains(&self.brokers.own.id)).then_some(status)
    }

    /// Returns whether the view has changed.
    fn update(&self, status: Option<NodeStatus>) -> bool {
        let mut view = self.view();
        if view.members.is_empty() {
            // A group that is down must not keep the gateway from serving the others.
            view.members = self.holders().iter().map(|(node, _)| i32::from(node.0)).collect();
            view.has_epochs = true;
        }
        view.update(status.as_ref().map(GroupView::of_voters));
        self.brokers.groups.send_if_modified(|views| {
            std::mem::replace(&mut views[usize::from(self.group.0)], view.clone()) != view
        })
    }

    /// Waits for `time`. Returns `true` early if the connection to the group ends, which is the
    /// first sign of a crashed leader.
    async fn watch_connection(&self, time: Duration) -> bool {
        if self.client.disconnected().now_or_never().is_some() {
            sleep(time).await;
            return false;
        }
        let has_ended = timeout(time, self.client.disconnected()).await.is_ok();
        if has_ended {
            let index = usize::from(self.group.0);
            self.brokers.groups.send_modify(|views| views[index].note_leader_lost());
            // Let the followers notice the crash too, or they would report a running leader.
            sleep(FAILOVER_POLL_INTERVAL).await;
        }
        has_ended
    }

    /// Waits for a reason to ask a remote group again. Returns whether it is a lost connection.
    async fn wait_for_doubt(&self, holders: Vec<(NodeId, bool)>) -> bool {
        let (Tracker { brokers, group, .. }, view, began) = (self, self.view(), Instant::now());
        let age_max = if view.down.is_empty() { VIEW_AGE_MAX } else { DEGRADED_VIEW_AGE_MAX };
        // The broker that appends must know which replicas are down, and when to step down.
        let leads = || brokers.leader_of(*group).is_some_and(|named| named.id == brokers.own.id);
        let is_arriving = holders.iter().any(|(node, _)| i32::from(node.0) == brokers.own.id);
        while !(brokers.doubts.take(*group)
            || view.leader_lost_at.is_some()
            || is_arriving
            || leads()
            || brokers.unclaimed_by(*group).is_some()
            || began.elapsed() >= age_max
            || self.holders() != holders)
        {
            if self.watch_connection(POLL_INTERVAL).await {
                return true;
            }
        }
        false
    }
}
