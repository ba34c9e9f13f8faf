//! The routes for the cluster's status, health checks and membership changes.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use loggos_client::health::{ClusterHealth, PlacementSummary};
use loggos_client::{Client, ClusterStatus, MemberChange, MemberRole, NodeId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::common::app::{App, stopped};
use crate::common::body::{EVENT_STREAM, session_response};
use crate::common::cluster::{change_members, check_ready};
use crate::common::error::{ApiCode, ApiError};
use crate::common::limits::HISTORY_INTERVAL;
use crate::common::request::{NoQuery, read_json};
use crate::common::request_caller::Caller;
use crate::monitoring::history::Sample;

const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the status that each member reports, as `loggos status --json` prints it.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster/status", tag = "cluster",
    responses((status = 200, description = "OK", body = Object)),
))]
pub(crate) async fn status(State(app): State<Arc<App>>) -> Result<Json<ClusterHealth>, ApiError> {
    Ok(Json(Arc::unwrap_or_clone(app.cluster_health().await?)))
}

#[derive(Serialize)]
pub(crate) struct PlacementPage {
    placement: Option<PlacementSummary>,
}

/// Returns the nodes with their hosts and zones, the nodes of each group, and the pending moves.
///
/// `placement` is null while placement is off.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster/placement", tag = "cluster",
    responses((status = 200, description = "OK", body = Object)),
))]
pub(crate) async fn placement(
    State(app): State<Arc<App>>,
    _: NoQuery,
) -> Result<Json<PlacementPage>, ApiError> {
    let client = app.observer().await?;
    let map = match client.known_map() {
        Some(_) => client.recent_map().await,
        None => client.cluster_map().await?.map(Arc::new),
    };
    Ok(Json(PlacementPage { placement: map.as_deref().map(PlacementSummary::of) }))
}

/// Streams the status every second as Server-Sent Events.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster/events", tag = "cluster",
    responses((
        status = 200, body = String, content_type = "text/event-stream",
        description = "One event per second, with the status or an Error as its data.",
    )),
))]
pub(crate) async fn events(caller: Caller) -> Result<Response, ApiError> {
    let (pieces, response) = session_response(EVENT_STREAM, caller.admit_subscriber()?);
    let mut stop = caller.app.stop.clone();
    tokio::spawn(async move {
        while let Ok(room) = pieces.reserve().await {
            let status = match caller.check_again().await {
                Ok(()) => caller.app.cluster_health().await,
                Err(error) => Err(error),
            };
            let is_revoked =
                matches!(&status, Err(error) if error.code == ApiCode::Unauthenticated);
            let data = status.map_or_else(|error| error.to_json(), |status| json!(*status));
            room.send(format!("data: {data}\n\n").into());
            if is_revoked || timeout(EVENT_INTERVAL, stopped(&mut stop)).await.is_ok() {
                return;
            }
        }
    });
    Ok(response)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct HistoryPage {
    /// The time between two samples.
    interval_ms: u64,
    /// The samples, oldest first.
    samples: Vec<Sample>,
}

/// Returns the throughput, commit latency, lag and disk use of the last hour.
///
/// Each gateway keeps its own history in memory, from the time when it started.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster/history", tag = "cluster",
    responses((status = 200, description = "OK", body = inline(HistoryPage))),
))]
pub(crate) async fn history(State(app): State<Arc<App>>) -> Json<HistoryPage> {
    let interval_ms = HISTORY_INTERVAL.as_millis() as u64;
    Json(HistoryPage { interval_ms, samples: app.history.samples() })
}

/// Samples the cluster's status until the gateway's runtime ends.
pub(crate) async fn record_history(app: Arc<App>) {
    let mut ticks = interval(HISTORY_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut before, mut is_placed) = (Arc::<ClusterStatus>::default(), false);
    loop {
        ticks.tick().await;
        // An unreachable cluster yields a sample without values. So does a placed cluster that
        // nobody watches, where the traffic would grow with the square of the number of nodes.
        let mut now = Arc::<ClusterStatus>::default();
        if (app.history.take_demand() || !is_placed)
            && let Ok(status) = app.cluster_status().await
        {
            now = status;
            is_placed = app.observer().await.is_ok_and(|client| client.known_map().is_some());
        }
        let timestamp_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        app.history.push(Sample::between(&before, &now, timestamp_ms));
        before = now;
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct AddBody {
    #[cfg_attr(test, schema(minimum = 1))]
    node: u16,
    address: String,
    #[serde(default)]
    #[cfg_attr(test, schema(schema_with = crate::json::openapi::member_role))]
    role: MemberRole,
    #[cfg_attr(test, schema(minimum = 1))]
    replaces: Option<u16>,
    /// Start the change only if the cluster is in this epoch.
    if_epoch: Option<u32>,
}

/// Adds a running node that was formatted with `loggos format --join`.
///
/// Works like `loggos member add` or `loggos member replace`. Repeat the request until it succeeds.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/add-node", tag = "cluster",
    request_body = inline(AddBody),
    responses((status = 200, description = "OK", body = Object)),
))]
pub(crate) async fn add_node(
    caller: Caller,
    _: NoQuery,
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
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct RemoveBody {
    #[cfg_attr(test, schema(minimum = 1))]
    node: u16,
    /// Start the change only if the cluster is in this epoch.
    if_epoch: Option<u32>,
}

/// Removes a member permanently, like `loggos member remove`. The request is safe to repeat.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/cluster/remove-node", tag = "cluster",
    request_body = inline(RemoveBody),
    responses((status = 200, description = "OK", body = Object)),
))]
pub(crate) async fn remove_node(
    caller: Caller,
    _: NoQuery,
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
    client
        .cluster_status()
        .await
        .map(Json)
        .map_err(|error| ApiError::outcome_unknown(&error.to_string()))
}

/// Reports that the gateway is running.
///
/// Ignores the state of the cluster, which a restart of the gateway would not improve.
#[cfg_attr(test, utoipa::path(
    get, path = "/healthz", tag = "cluster",
    responses((status = 200, description = "OK", body = String)),
))]
pub(crate) async fn health() -> &'static str {
    "ok\n"
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Version {
    name: &'static str,
    version: &'static str,
}

/// Returns the gateway's name and version. The nodes' versions are in the cluster status.
#[cfg_attr(test, utoipa::path(
    get, path = "/version", tag = "cluster",
    responses((status = 200, description = "OK", body = inline(Version))),
))]
pub(crate) async fn version() -> Json<Version> {
    Json(Version { name: "loggos", version: env!("CARGO_PKG_VERSION") })
}

/// Reports whether the cluster serves linearizable reads, which requires a leader.
///
/// A gateway inside a node also requires that node to have caught up, so that a rolling restart
/// waits for it.
#[cfg_attr(test, utoipa::path(
    get, path = "/readyz", tag = "cluster",
    responses((status = 200, description = "OK", body = String)),
))]
pub(crate) async fn ready(State(app): State<Arc<App>>) -> Result<&'static str, ApiError> {
    check_ready(&app).await.map(|()| "ready\n")
}
