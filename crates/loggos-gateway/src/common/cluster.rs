//! The readiness check and the membership changes that the JSON API and the etcd API share.

use std::time::Duration;

use loggos_client::{ChangeOptions, Client, Epoch, GroupId, LogId, MemberChange, ReadLevel};
use tokio::time::timeout;

use crate::common::app::App;
use crate::common::error::ApiError;

/// A membership change that takes longer is reported as unfinished. Repeating it resumes it.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(20);
/// The timeout of a readiness check, which is short because probes give up quickly.
const READY_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of slots by which a ready node may lag behind its leader.
const READY_LAG_SLOTS_MAX: u64 = 1000;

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
    let asked = timeout(READY_TIME_MAX, async {
        let log = app.client().await?.of_log(LogId(0));
        log.tail(ReadLevel::ReadIndex).await?;
        match &app.options.own_node {
            Some(own) => check_lag(&log, own).await,
            None => Ok(()),
        }
    });
    match asked.await {
        Ok(answer) => answer,
        Err(_) => Err(ApiError::unavailable("the cluster does not answer: it may have no leader")),
    }
}

async fn check_lag(client: &Client, node: &str) -> Result<(), ApiError> {
    for group in (0..client.group_count().await?).map(GroupId) {
        let client = client.of_group(group);
        let chosen = client.status().await?.chosen;
        let own = client.status_of(node).await?;
        let lag = chosen.saturating_sub(own.applied);
        if lag > READY_LAG_SLOTS_MAX || own.vote_lost || own.leader.is_none() {
            let why = format!("this node has not caught up in group {group}: {lag} slots behind");
            return Err(ApiError::unavailable(why));
        }
    }
    Ok(())
}
