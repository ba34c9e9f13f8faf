//! Begins a leader epoch for each Paxos group that this broker should lead, and tracks the epochs
//! of the other groups. In the code, `named` is the broker that Metadata reports as the leader.

use std::time::Duration;

use loggos_client::{Client, ClientError, GroupId};
use tokio::time::{Instant, timeout};

use super::cluster::choose;
use super::leaders::{FAILOVER_POLL_INTERVAL, POLL_INTERVAL};
use super::registry::Registry;
use super::{Brokers, GroupView};
use crate::epoch_clock::epoch_min;
use crate::leadership::Leadership;

/// How often to re-read a Paxos group's leader epoch while no change of leader is pending.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// With placement on, the interval for the epochs of other brokers: while clients ask for leaders,
/// and while nothing happens.
const DEMANDED_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The longest pause between two attempts to begin or to learn a new epoch.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);

/// Tracks the leader epoch of `client`'s Paxos group, and begins a new epoch whenever this broker
/// is chosen as the leader. Never returns.
pub(super) async fn maintain(
    brokers: &Brokers,
    registry: &Registry,
    client: Client,
    leadership: &Leadership,
) {
    let (group, mut views) = (client.log().group(), brokers.groups.subscribe());
    let (mut checked_at, mut pause) = (Instant::now(), FAILOVER_POLL_INTERVAL);
    loop {
        let has_epochs = views.borrow_and_update()[usize::from(group.0)].has_epochs;
        let named = brokers.leader_of(group).map(|broker| broker.id);
        let should_lead = named == Some(brokers.own.id);
        let is_placed_elsewhere = !should_lead && client.known_map().is_some();
        let interval = if is_placed_elsewhere {
            placed_interval(brokers, group, checked_at)
        } else {
            CHECK_INTERVAL
        };
        let is_due = checked_at.elapsed() >= interval;
        let has_moved = named.is_some() && named != leadership.latest().map(|claim| claim.broker);
        let result = match has_epochs {
            true if should_lead && !leadership.is_held() => {
                take_over_if_chosen(brokers.own.id, registry, &client, leadership).await
            }
            true if is_due || has_moved => leadership.refresh().await.map(drop),
            false if is_due && should_lead => client.enable_guards().await.map(drop),
            _ => Ok(()),
        };
        if let Err(error) = result {
            tracing::debug!(%group, %error, "cannot update a Kafka leader epoch");
            brokers.doubts.add(group);
        }
        if is_due {
            checked_at = Instant::now();
        }
        tokio::time::sleep(pause).await;
        let is_pending = has_epochs && (has_moved || (should_lead && !leadership.is_held()));
        let pause_max = if is_placed_elsewhere { POLL_INTERVAL } else { RETRY_PAUSE_MAX };
        pause = if is_pending { (pause * 3 / 2).min(pause_max) } else { FAILOVER_POLL_INTERVAL };
        if !(has_epochs && has_moved) {
            _ = timeout(POLL_INTERVAL, views.changed()).await;
        }
    }
}

/// With placement on, the epoch is the cheap way to notice that a remote group has a new leader.
fn placed_interval(brokers: &Brokers, group: GroupId, checked_at: Instant) -> Duration {
    let map = brokers.client.known_map();
    let preferred = map.and_then(|map| Some(i32::from(map.group(group)?.leader.0)));
    let views = brokers.groups.borrow();
    let view = &views[usize::from(group.0)];
    if !view.members.contains(&brokers.own.id) && *brokers.demanded_at.borrow() > Some(checked_at) {
        DEMANDED_CHECK_INTERVAL
    } else if view.leader == preferred {
        IDLE_CHECK_INTERVAL
    } else {
        CHECK_INTERVAL
    }
}

/// Begins a leader epoch if fresh cluster state confirms that this broker should lead. Cached state
/// may be stale after a process pause, and acting on it would depose the rightful leader.
async fn take_over_if_chosen(
    own: i32,
    registry: &Registry,
    client: &Client,
    leadership: &Leadership,
) -> Result<(), ClientError> {
    leadership.refresh().await?;
    let view = GroupView::of(&client.status().await?);
    if view.leader != Some(own) {
        registry.table.read().await?;
    }
    if choose(&registry.brokers(), client.log().group(), &view).is_some_and(|named| named.id == own)
    {
        leadership.take_over(epoch_min()).await?;
    }
    Ok(())
}
