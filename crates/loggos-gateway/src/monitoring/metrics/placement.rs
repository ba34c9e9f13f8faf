//! Converts the map of a cluster with placement to metrics. `docs/http.md` lists their names.

use std::fmt;

use loggos_client::NodeId;
use loggos_client::health::PlacementSummary;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;

use super::samples::write;

#[derive(Debug)]
pub(super) struct PlacementMetrics {
    pub(super) summary: PlacementSummary,
    /// The only node to report, or `None` for all.
    pub(super) own: Option<NodeId>,
}

impl Collector for PlacementMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let PlacementSummary { nodes, groups, moves, control_group, .. } = &self.summary;
        // Every node lists all groups, because a group whose nodes are all down has no metrics.
        let active = groups.iter().filter(|of| of.stage.is_active() && of.group != *control_group);
        let voters =
            active.map(|of| (vec![("group", of.group.to_string())], of.nodes.len() as f64));
        let what = ("group_voters", "The voters that the map lists for a group with logs");
        write(&mut encoder, what, MetricType::Gauge, voters)?;
        let nodes = nodes.iter().filter(|of| self.own.is_none_or(|own| own == of.node));
        let sample = |node: NodeId, count: usize| (vec![("node", node.to_string())], count as f64);
        let replicas = nodes.clone().map(|of| sample(of.node, of.replicas));
        let what = ("replicas", "Voting replicas on the node, without that of the control group");
        write(&mut encoder, what, MetricType::Gauge, replicas)?;
        // Each move counts for one node, so that a sum over all nodes is the cluster's total.
        let count = |node| moves.iter().filter(|plan| plan.to.or(plan.from) == Some(node)).count();
        let pending = nodes.map(|of| sample(of.node, count(of.node)));
        let what = ("pending_moves", "Moves that add a replica to the node, or only remove one");
        write(&mut encoder, what, MetricType::Gauge, pending)
    }
}
