//! How the cluster is, for people, programs and load balancers; and changes of its members.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use loggos_client::{
    ChangeOptions, Client, ClusterStatus, Epoch, GroupId, LogId, MemberChange, MemberRole, NodeId,
    ReadLevel,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use crate::app::{App, stopped};
use crate::body::{EVENT_STREAM, session_response};
use crate::caller::Caller;
use crate::error::ApiError;
use crate::request::read_json;

/// Who asks whether the gateway is ready does not wait for long.
const READY_TIME_MAX: Duration = Duration::from_secs(2);

/// A node that is ready has applied all but so many of the slots that its leader had before.
const READY_LAG_SLOTS_MAX: u64 = 1000;

/// A change that takes longer is answered as unfinished, and goes on when it is repeated.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(20);

const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// What `loggos status --json` prints.
pub(crate) async fn status(State(app): State<Arc<App>>) -> Result<Json<ClusterStatus>, ApiError> {
    Ok(Json(Arc::unwrap_or_clone(app.cluster_status().await?)))
}

/// The status every second, as Server-Sent Events; an error in its place while there is none.
pub(crate) async fn events(caller: Caller) -> Result<Response, ApiError> {
    let (pieces, response) = session_response(EVENT_STREAM, caller.admit_follower()?);
    let mut stop = caller.app.stop.clone();
    tokio::spawn(async move {
        while let Ok(room) = pieces.reserve().await {
            let status = match caller.check_again().await {
                Ok(()) => caller.app.cluster_status().await,
                Err(error) => Err(error),
            };
            let data = status.map_or_else(|error| error.to_json(), |status| json!(*status));
            room.send(format!("data: {data}\n\n").into());
            if timeout(EVENT_INTERVAL, stopped(&mut stop)).await.is_ok() {
                return;
            }
        }
    });
    Ok(response)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddBody {
    node: u16,
    address: String,
    #[serde(default)]
    role: MemberRole,
    replaces: Option<u16>,
    if_epoch: Option<u32>,
}

/// Does what `loggos member add` does, or `member replace`.
pub(crate) async fn add_node(
    caller: Caller,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ClusterStatus>, ApiError> {
    caller.require_admin()?;
    let AddBody { node, address, role, replaces, if_epoch } = read_json(&headers, body).await?;
    let client = caller.client().await?;
    let new = client.identify(NodeId(node), &address, role).await?;
    let steps = match replaces {
        Some(old) => MemberChange::steps_to_replace(NodeId(old), new),
        None => MemberChange::steps_to_add(new),
    };
    change(client, &steps, if_epoch).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveBody {
    node: u16,
    if_epoch: Option<u32>,
}

/// Does what `loggos member remove` does.
pub(crate) async fn remove_node(
    caller: Caller,
    headers: HeaderMap,
    body: Body,
) -> Result<Json<ClusterStatus>, ApiError> {
    caller.require_admin()?;
    let RemoveBody { node, if_epoch } = read_json(&headers, body).await?;
    change(caller.client().await?, &MemberChange::steps_to_remove(NodeId(node)), if_epoch).await
}

async fn change(
    client: Client,
    steps: &[MemberChange],
    if_epoch: Option<u32>,
) -> Result<Json<ClusterStatus>, ApiError> {
    change_members(&client, steps, if_epoch).await?;
    Ok(Json(client.cluster_status().await?))
}

/// Takes these steps, for as long as a request may wait.
pub(crate) async fn change_members(
    client: &Client,
    steps: &[MemberChange],
    if_epoch: Option<u32>,
) -> Result<(), ApiError> {
    let options = ChangeOptions { if_epoch: if_epoch.map(Epoch), wait: CHANGE_TIME_MAX };
    Ok(client.change_members(steps, options, |_, _| {}).await?)
}

/// The gateway runs. Says nothing of the cluster: restarting the gateway would not help that.
pub(crate) async fn health() -> &'static str {
    "ok\n"
}

#[derive(Serialize)]
pub(crate) struct Version {
    name: &'static str,
    version: &'static str,
}

/// Of the gateway. The status has those of the nodes.
pub(crate) async fn version() -> Json<Version> {
    Json(Version { name: "loggos", version: env!("CARGO_PKG_VERSION") })
}

/// The gateway can serve: the cluster answers a linearizable read, and so has a leader. In a node's
/// process that node must also keep up, so that a rolling restart waits for it.
pub(crate) async fn ready(State(app): State<Arc<App>>) -> Result<&'static str, ApiError> {
    if *app.stop.borrow() {
        return Err(ApiError::unavailable("the gateway is ending"));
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
        Ok(answer) => answer.map(|()| "ready\n"),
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
