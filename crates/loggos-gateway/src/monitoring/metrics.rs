//! `/metrics`, in Prometheus' text format: the status of the nodes, and the gateway's own requests.
//!
//! An embedded gateway reports only its own node, so that a scrape of every node counts nothing
//! twice; a standalone gateway reports all members.

mod compaction;
mod dangers;
mod kafka_groups;
mod nodes;
mod placement;
mod samples;
mod tier;

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dangers::Dangers;
use loggos_client::health::PlacementSummary;
use loggos_client::tier::TierStatus;
use loggos_client::{GroupId, NodeStatus, ReadLevel};
use nodes::Nodes;
use prometheus_client::encoding::prometheus_text::{CONTENT_TYPE, encode};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tier::TierReports;
use tokio::time::{Instant, timeout, timeout_at};

use self::compaction::CompactedLogs;
use self::placement::PlacementMetrics;
use crate::common::app::App;
use crate::common::error::{ApiCode, ApiError};
use crate::common::request_caller::Caller;

/// How long the gateway's own node may take to answer a scrape.
const OWN_NODE_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a scrape waits for a newer map before it uses the known one.
const MAP_TIME_MAX: Duration = Duration::from_millis(500);
/// How long a scrape waits for Kafka's consumer groups before it omits them.
const KAFKA_GROUPS_TIME_MAX: Duration = Duration::from_secs(3);

/// Returns metrics in the Prometheus text format.
///
/// A node that does not respond is reported as `loggos_up` 0, and the scrape still succeeds.
#[cfg_attr(test, utoipa::path(
    get, path = "/metrics", tag = "cluster",
    responses((status = 200, description = "OK", body = String)),
))]
pub(crate) async fn scrape(caller: Caller) -> Result<Response, ApiError> {
    let app = &caller.app;
    let mut registry = Registry::with_prefix("loggos");
    let Nodes { replicas: nodes, mut idle } = statuses(app).await;
    let has_answers = !idle.is_empty() || nodes.iter().any(|(_, status)| status.is_some());
    let map = if has_answers { app.observer().await?.known_map() } else { None };
    if let Some(map) = &map {
        let (summary, own) = (PlacementSummary::of(map), app.own_id().await?);
        let empty = summary.nodes.iter().filter(|node| own.is_none() && node.replicas == 0);
        idle.extend(empty.map(|node| (node.address.clone(), !node.silent)));
        registry.register_collector(Box::new(PlacementMetrics { summary, own }));
    }
    let tier = tier_reports(app, &nodes).await.unwrap_or_default();
    // Consumer groups and logs belong to the whole cluster, so only one node reports them.
    let leads = |status: &NodeStatus| status.group == 0 && status.leader == Some(status.node);
    let reports_cluster = nodes.iter().any(|(_, status)| status.as_ref().is_some_and(leads));
    let compacted =
        async { app.observer().await.ok()?.compacted_logs(ReadLevel::Local).await.ok() };
    if reports_cluster && let Ok(Some(mut logs)) = timeout(OWN_NODE_TIME_MAX, compacted).await {
        logs.retain(|log| caller.token().is_none_or(|token| token.sees(&log.name)));
        registry.register_collector(Box::new(CompactedLogs::new(logs)));
    }
    if reports_cluster
        && let Ok(Ok(groups)) = timeout(KAFKA_GROUPS_TIME_MAX, app.kafka_groups()).await
    {
        let visible = groups.iter().filter_map(|group| group.visible_to(caller.token()));
        kafka_groups::register(&mut registry, visible.collect());
    }
    let answered = Vec::from_iter(nodes.iter().filter_map(|(_, status)| status.as_ref()));
    let dangers = Dangers::find(app, &answered, &tier, map.as_deref()).await;
    registry.register_collector(Box::new(dangers));
    registry.register_collector(Box::new(Nodes { replicas: nodes, idle }));
    registry.register_collector(Box::new(TierReports(tier)));
    if let Some(expiry) = app.options.https.as_ref().and_then(|https| https.certificates.expiry()) {
        let help = "When the gateway's first certificate expires, since 1970";
        registry.register(
            "http_certificate_expiry_seconds",
            help,
            ConstGauge::new(expiry.time_s as f64),
        );
    }
    let mut text = String::new();
    let registries = [
        &registry,
        app.requests.registry(),
        &crate::monitoring::etcd_metrics::METRICS.registry,
        &loggos_gateway_common::metrics::METRICS.registry,
    ];
    let encoded = registries.into_iter().try_for_each(|registry| encode(&mut text, registry));
    encoded.map_err(|_| {
        let why = "the metrics cannot be written as text";
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, ApiCode::Internal, why)
    })?;
    let headers = [(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE))];
    Ok((headers, text).into_response())
}

/// Returns the tier reports of the nodes that responded to this scrape.
async fn tier_reports(
    app: &App,
    nodes: &[(String, Option<NodeStatus>)],
) -> Result<Arc<[TierStatus]>, ApiError> {
    let answered = Vec::from_iter(nodes.iter().filter_map(|(_, status)| status.as_ref()));
    match &app.options.own_node {
        _ if answered.is_empty() => Ok(Arc::default()),
        Some(own) => Ok(app.observer().await?.tier().reports_of(own, &answered).await.into()),
        None => app.tier_reports(&*app.cluster_status().await?).await,
    }
}

/// Queries the replicas that this gateway reports.
async fn statuses(app: &App) -> Nodes {
    let mut found = Nodes::default();
    let Some(own) = &app.options.own_node else {
        let Ok(status) = app.cluster_status().await else { return found };
        let nodes = status.all_groups().iter().flat_map(|group| &group.nodes);
        found.replicas.extend(nodes.map(|node| (node.address.clone(), node.status.clone())));
        return found;
    };
    let deadline = Instant::now() + OWN_NODE_TIME_MAX;
    let asked = timeout_at(deadline, async {
        let client = app.observer().await?;
        let mut groups = Vec::<NodeStatus>::new();
        let mut all = Vec::from_iter((0..client.group_count().await?).map(GroupId));
        _ = timeout(MAP_TIME_MAX, client.recent_map()).await;
        if let Some(map) = client.known_map() {
            all = map.log_groups().collect();
        }
        for group in all {
            groups.extend(app.own_status(group).await?);
        }
        Ok::<_, ApiError>(groups)
    });
    match asked.await {
        Ok(Ok(groups)) if groups.is_empty() => found.idle.push((own.clone(), true)),
        Ok(Ok(groups)) => {
            found.replicas.extend(groups.into_iter().map(|of| (own.clone(), Some(of))))
        }
        _ => found.replicas.push((own.clone(), None)),
    }
    found
}
