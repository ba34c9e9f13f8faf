//! The summary of hosts and moves in `loggos status`.

use std::collections::BTreeSet;

use loggos_client::health::{MoveSummary, PlacementSummary};
use loggos_protocol::placement::NodeState;

/// The most moves that get a line each.
const MOVES_MAX: usize = 8;

pub(super) fn describe(placement: &PlacementSummary) -> String {
    let PlacementSummary { replicas, paused, nodes, moves, .. } = placement;
    let used = || nodes.iter().filter(|node| node.state != NodeState::Drained);
    let hosts = BTreeSet::from_iter(used().map(|node| &node.host)).len();
    let held = || used().map(|node| node.replicas);
    let (least, most) = (held().min().unwrap_or(0), held().max().unwrap_or(0));
    let each = if least == most { most.to_string() } else { format!("{least} to {most}") };
    let noun = if hosts == 1 { "host" } else { "hosts" };
    let mut text = format!(
        "\nplacement: {replicas} replicas of each group on {hosts} {noun}, {each} on each node; \
         see `loggos host list`\n"
    );
    for node in nodes {
        let state = match node.state {
            NodeState::Active => continue,
            NodeState::Draining => format!("is draining; replicas left: {}", node.replicas),
            NodeState::Drained => "is drained, and can be stopped".to_owned(),
        };
        text.push_str(&format!("  node {} on {} {state}\n", node.node, node.host.escape_debug()));
    }
    let note = if *paused { "; automatic moves are paused" } else { "" };
    text.push_str(&format!("moves: {} pending{note}\n", moves.len()));
    text.extend(moves.iter().take(MOVES_MAX).map(describe_move));
    text
}

fn describe_move(plan: &MoveSummary) -> String {
    let from = plan.from.map(|node| format!(" from node {node}")).unwrap_or_default();
    let to = plan.to.map(|node| format!(" to node {node}")).unwrap_or_default();
    let note = if plan.cancelled { ", cancelled" } else { "" };
    format!("  group {}{from}{to} ({}{note})\n", plan.group, plan.reason.name())
}
