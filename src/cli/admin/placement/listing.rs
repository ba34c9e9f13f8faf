//! `loggos host list` and `loggos group list`, which print the map.

use std::time::Duration;

use loggos_base::GroupId;
use loggos_placement::MapStore;
use loggos_protocol::placement::{ClusterMap, GroupStage, Move, NodeState, PlacedNode};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{OFF, settings_json, settings_text, warn_of_zones};
use crate::cli::args::MapArgs;
use crate::cli::client::targets::connect_for_control;
use crate::cli::error::CliError;
use crate::cli::output::{Output, comma_list, write_rows};

/// How long the control group has to answer before the cached map is shown.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);

fn fetch(args: &MapArgs) -> Result<ClusterMap, CliError> {
    connect_for_control(&args.target)?.block_on(async |client| -> Result<ClusterMap, CliError> {
        let cached = client.cluster_map().await.map_err(CliError::failed)?;
        let cached = cached.ok_or_else(|| CliError::failed(OFF))?;
        // The control group would count any token but the root token as a failed login.
        let status = timeout(CONTROL_TIMEOUT, client.status()).await;
        let is_open = matches!(status, Ok(Ok(status)) if !status.security.requires_token);
        if !client.may_use_control_group(!is_open).await {
            warning!("this list comes from one node's copy of the map, and may be outdated");
            return Ok(cached);
        }
        let store = MapStore::new(client, &cached);
        let Ok(Ok(newest)) = timeout(CONTROL_TIMEOUT, store.read()).await else {
            warning!("the control group does not answer, so this list may be outdated");
            return Ok(cached);
        };
        Ok(newest)
    })
}

fn print(args: &MapArgs, json: &Value, text: &str) -> Result<(), CliError> {
    let mut output = Output::stdout();
    if args.json {
        output.json(json)?;
    } else {
        output.write(text.as_bytes())?;
    }
    output.flush()
}

pub(super) fn hosts(args: &MapArgs) -> Result<(), CliError> {
    let map = fetch(args)?;
    let with_logs = Vec::from_iter(map.log_groups().filter_map(|group| map.group(group)));
    let titles = ["host", "zone", "node", "address", "state", "replicas", "leaders"];
    let (mut rows, mut nodes) = (vec![titles.map(str::to_owned)], Vec::new());
    for node in &map.nodes {
        let PlacedNode { id, host, zone, address, state, is_silent, .. } = node;
        let replicas = with_logs.iter().filter(|group| group.nodes.contains(id)).count();
        let leaders = with_logs.iter().filter(|group| group.leader == *id).count();
        nodes.push(json!({
            "node": id, "host": host, "zone": zone, "address": address, "state": state,
            "silent": is_silent, "replicas": replicas, "leaders": leaders,
        }));
        rows.push([
            host.clone(),
            zone.as_deref().unwrap_or("-").to_owned(),
            id.to_string(),
            address.clone(),
            state_text(node),
            replicas.to_string(),
            leaders.to_string(),
        ]);
    }
    rows[1..].sort_by(|a, b| a[0].cmp(&b[0]));
    let (mut text, mut moves, mut obstacles) = (String::new(), Vec::new(), Vec::new());
    write_rows(&rows, &mut text);
    text.push_str(&format!("\n{}\n", settings_text(map.settings)));
    for (group, placement) in map.placements() {
        if let Some(plan) = placement.pending {
            moves.push(move_json(group, plan));
            text.push_str(&format!("group {group}: {}\n", move_text(plan)));
        }
        if let Some(obstacle) = &placement.obstacle {
            obstacles.push(json!({ "group": group, "obstacle": obstacle }));
            text.push_str(&format!("group {group} is blocked: {obstacle}\n"));
        }
    }
    let json = json!({
        "nodes": nodes, "moves": moves, "obstacles": obstacles,
        "settings": settings_json(map.settings), "version": map.version,
    });
    if !args.json {
        warn_of_zones(&map);
    }
    print(args, &json, &text)
}

pub(super) fn groups(args: &MapArgs) -> Result<(), CliError> {
    let map = fetch(args)?;
    let titles = ["group", "nodes", "preferred leader", "move", "obstacle"];
    let (mut rows, mut groups) = (vec![titles.map(str::to_owned)], Vec::new());
    for (group, placement) in map.placements() {
        let is_control = group == map.control_group();
        let pending = placement.pending.map(|plan| move_json(group, plan));
        let leader = placement.stage.is_founded().then_some(placement.leader);
        groups.push(json!({
            "group": group, "control": is_control, "nodes": placement.nodes,
            "leader": leader, "move": pending, "stage": placement.stage,
            "obstacle": placement.obstacle,
        }));
        rows.push([
            match placement.stage {
                _ if is_control => format!("{group} (control)"),
                GroupStage::Active => group.to_string(),
                stage => format!("{group} ({})", stage.name()),
            },
            comma_list(&placement.nodes),
            leader.map_or("-".to_owned(), |node| node.to_string()),
            placement.pending.map_or("-".to_owned(), move_text),
            placement.obstacle.as_deref().unwrap_or("-").to_owned(),
        ]);
    }
    let mut text = String::new();
    write_rows(&rows, &mut text);
    let to_add = map.groups_to_add();
    if to_add > 0 {
        let condition = if map.settings.is_paused {
            "moves are on"
        } else {
            "the cluster is healthy and balanced, and has disk space"
        };
        text.push_str(&format!("\n{to_add} more will be added once {condition}\n"));
    }
    print(args, &json!({ "groups": groups, "to_add": to_add }), &text)
}

fn state_text(node: &PlacedNode) -> String {
    let state = match node.state {
        NodeState::Active => "active",
        NodeState::Draining => "draining",
        NodeState::Drained => "drained",
    };
    format!("{state}{}", if node.is_silent { ", silent" } else { "" })
}

fn move_json(group: GroupId, Move { from, to, reason, is_cancelled, .. }: Move) -> Value {
    json!({ "group": group, "from": from, "to": to, "reason": reason, "cancelled": is_cancelled })
}

fn move_text(plan: Move) -> String {
    let action = match (plan.from, plan.to) {
        (Some(from), Some(to)) => format!("moving from node {from} to node {to}"),
        (Some(from), None) => format!("leaving node {from}"),
        (None, Some(to)) => format!("adding node {to}"),
        (None, None) => "ending an interrupted move".to_owned(),
    };
    let cancelled = if plan.is_cancelled { ", cancelled" } else { "" };
    format!("{action} ({}{cancelled})", plan.reason.name())
}
