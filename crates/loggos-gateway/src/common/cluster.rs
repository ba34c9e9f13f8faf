//! The readiness check and the membership changes that the JSON API and the etcd API share.

use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{
    ChangeOptions, Client, ClientError, Epoch, ErrorCode, GroupId, LogId, MemberChange, ReadLevel,
};
use tokio::time::timeout;

use crate::common::app::App;
use crate::common::error::ApiError;

/// A membership change that takes longer is reported as unfinished. Repeating it resumes it.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(20);
/// The timeout of a readiness check, which is short because probes give up quickly.
const READY_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of slots by which a ready node may lag behind its leader.
const READY_LAG_SLOTS_MAX: u64 = 1000;
/// How many groups a readiness check examines at a time.
const CHECKED_GROUPS_MAX: usize = 8;

/// Applies the steps of a membership change, waiting at most `CHANGE_TIME_MAX`.
pub(crate) async fn change_members(
    client: &Client,
    steps: &[MemberChange],
    if_epoch: Option<u32>,
) -> Result<(), ApiError> {
    let options = ChangeOptions { if_epoch: if_epoch.map(Epoch), wait: CHANGE_TIME_MAX };
    Ok(client.change_members(steps, options, |_, _| {}).await?)
}

/// Fails unless the cluster has a leader, and the gateway's own node has caught up.
pub(crate) async fn check_ready(app: &App) -> Result<(), ApiError> {
    if *app.stop.borrow() {
        return Err(ApiError::unavailable("the gateway is shutting down"));
    }
    match timeout(READY_TIME_MAX, Box::pin(check_groups(app))).await {
        Ok(answer) => answer,
        Err(_) => Err(ApiError::unavailable("the cluster does not answer: it may have no leader")),
    }
}

async fn check_groups(app: &App) -> Result<(), ApiError> {
    let client = app.client().await?.of_log(LogId(0));
    let mut groups = Vec::<GroupId>::new();
    if let Some(own) = app.own_id().await? {
        let count = client.group_count().await?;
        groups.extend((0..count).map(GroupId));
        if let Some(map) = client.recent_map().await {
            groups = map.log_groups().collect();
            groups.retain(|group| map.group(*group).is_some_and(|of| of.nodes.contains(&own)));
        }
    }
    // An outage of group 0 must not take the nodes of the other groups out of service.
    if groups.first().is_none_or(|first| *first == GroupId(0)) {
        match client.tail(ReadLevel::ReadIndex).await {
            // A node stays ready during a restore, which may reach it through a load balancer.
            Err(ClientError::Server { code: ErrorCode::NotFounded, .. }) => {
                client.find_log("default", ReadLevel::ReadIndex).await?;
            }
            tail => _ = tail?,
        }
    }
    for chunk in groups.chunks(CHECKED_GROUPS_MAX) {
        let mut checks = Vec::new();
        for &group in chunk {
            checks.push(check_lag(app, &client, group));
        }
        join_all(checks).await.into_iter().collect::<Result<(), ApiError>>()?;
    }
    Ok(())
}

async fn check_lag(app: &App, client: &Client, group: GroupId) -> Result<(), ApiError> {
    let leader = client.of_group(group).status().await?;
    let Some(own) = app.own_status(group).await? else {
        // The map may not show yet that the replica has moved away.
        let node = app.own_id().await?.unwrap_or_default();
        if leader.members.iter().all(|member| member.id != node.0) {
            return Ok(());
        }
        return Err(ApiError::unavailable(format!("this node does not serve group {group} yet")));
    };
    let lag = leader.chosen.saturating_sub(own.applied);
    if lag > READY_LAG_SLOTS_MAX || own.vote_lost || own.leader.is_none() {
        let why = format!("this node has not caught up in group {group}: {lag} slots behind");
        return Err(ApiError::unavailable(why));
    }
    Ok(())
}
