//! The route for the status of the tier. It reads the nodes' state, and never the store.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use loggos_client::ClusterStatus;
use loggos_client::tier::{TierProgress, TierStatus};
use serde::Serialize;

use crate::common::app::App;
use crate::common::error::ApiError;
use crate::common::request::NoQuery;

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct TierPage {
    /// Null unless a member that responds has a tier.
    #[cfg_attr(test, schema(required))]
    tier: Option<Tier>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Tier {
    /// The bucket and prefix, or the shared directory.
    url: String,
    /// How long records may wait for others to share their upload.
    flush_ms: u64,
    /// The groups whose leader responds.
    groups: Vec<TierGroup>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TierGroup {
    group: u16,
    /// The leader, which uploads the group's records.
    node: u16,
    /// The uncompressed size of the retained records on disk.
    local_bytes: u64,
    /// The uncompressed size of the retained records in the store.
    tiered_bytes: u64,
    /// The time since the leader last had nothing to upload. It includes the flush interval.
    lag_ms: u64,
    /// Why the last upload or deletion failed, until one succeeds.
    #[cfg_attr(test, schema(required))]
    error: Option<String>,
}

impl Tier {
    fn of(cluster: &ClusterStatus, reports: &[TierStatus]) -> Option<Tier> {
        // A deposed leader may still report its progress.
        let leading = reports.iter().filter(|report| {
            let group = cluster.group(loggos_client::GroupId(report.group));
            group.is_some_and(|group| group.leader == Some(report.node))
        });
        let settings = leading.clone().chain(reports).find_map(|of| of.settings.clone())?;
        let groups = leading.filter_map(|&TierStatus { group, node, ref progress, .. }| {
            let TierProgress { local_bytes, tiered_bytes, lag_ms, error, .. } = progress.clone()?;
            Some(TierGroup { group, node, local_bytes, tiered_bytes, lag_ms, error })
        });
        Some(Tier { url: settings.url, flush_ms: settings.flush_ms, groups: groups.collect() })
    }
}

/// Returns the tier's URL, and each group's local and tiered size, upload lag and last error.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/cluster/tier", tag = "cluster",
    responses((status = 200, description = "OK", body = inline(TierPage))),
))]
pub(crate) async fn show(
    State(app): State<Arc<App>>,
    _: NoQuery,
) -> Result<Json<TierPage>, ApiError> {
    let cluster = app.cluster_status().await?;
    let reports = app.tier_reports(&cluster).await?;
    Ok(Json(TierPage { tier: Tier::of(&cluster, &reports) }))
}

#[cfg(test)]
mod tests {
    use loggos_client::tier::TierSettings;

    use super::*;

    #[test]
    fn a_group_is_counted_once_and_only_with_its_leader() {
        let reports = [1, 2].map(|node| {
            let mut report = TierStatus::default();
            (report.node, report.progress) = (node, Some(TierProgress::default()));
            report.settings = Some(TierSettings::new("s3://b"));
            report
        });
        let counted = |leader| {
            let mut cluster = ClusterStatus::default();
            cluster.first.leader = leader;
            Vec::from_iter(Tier::of(&cluster, &reports).unwrap().groups.iter().map(|of| of.node))
        };
        assert_eq!([counted(Some(2)), counted(None)], [vec![2], vec![]]);
    }
}
