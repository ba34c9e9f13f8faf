//! The metric `loggos_danger`: how many findings of each kind `loggos status` would list.

use std::fmt;
use std::time::Duration;

use loggos_client::NodeStatus;
use loggos_client::health::{Danger, DangerKind};
use loggos_client::tier::TierStatus;
use loggos_protocol::placement::ClusterMap;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use tokio::time::timeout;

use super::samples::write;
use crate::common::app::App;

/// How long a scrape waits for the findings that need the whole cluster.
const CLUSTER_TIME_MAX: Duration = Duration::from_secs(3);
/// With placement on, a silent node delays both the status and the check of the control group.
const PLACED_TIME_MAX: Duration = Duration::from_secs(6);
/// The kinds that no replica can detect alone.
const SHARED: &[DangerKind] = &[
    DangerKind::Catalog,
    DangerKind::CutOff,
    DangerKind::TooFewVoters,
    DangerKind::MoveBlocked,
    DangerKind::NodeSilent,
    DangerKind::ControlGroup,
];

#[derive(Debug)]
pub(super) struct Dangers(Vec<Danger>);

impl Dangers {
    /// Returns the findings for these replicas. If one of them leads group 0, this includes the
    /// cluster-wide findings that no replica can detect alone.
    pub(super) async fn find(
        app: &App,
        statuses: &[&NodeStatus],
        tier: &[TierStatus],
        map: Option<&ClusterMap>,
    ) -> Dangers {
        let mut found = Danger::in_reports(statuses, tier);
        found.retain(|danger| !map.is_some_and(|map| danger.is_part_of_move(map, statuses)));
        let time_max = if map.is_some() { PLACED_TIME_MAX } else { CLUSTER_TIME_MAX };
        if statuses.iter().any(|of| of.group == 0 && of.leader == Some(of.node))
            && let Ok(Ok(health)) = timeout(time_max, app.cluster_health()).await
        {
            let is_shared = |of: &Danger| SHARED.contains(&of.kind);
            found.retain(|danger| !is_shared(danger));
            found.extend(health.dangers.iter().filter(|danger| is_shared(danger)).cloned());
        }
        Dangers(found)
    }
}

impl Collector for Dangers {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let samples = DangerKind::ALL.iter().map(|kind| {
            let count = self.0.iter().filter(|danger| danger.kind == *kind).count();
            (vec![("kind", kind.name().to_owned())], count as f64)
        });
        let what = ("danger", "Findings of lost, unreadable or endangered data, by kind");
        write(&mut encoder, what, MetricType::Gauge, samples)
    }
}
