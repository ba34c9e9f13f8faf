//! `loggos transfer-leader`: transfers the leadership, and waits until the node leads.

use std::time::{Duration, Instant};

use loggos_base::{GroupId, NodeId};
use loggos_client::blocking::Client;
use loggos_node::wire::NodeStatus;
use loggos_node::wire::status::{MemberRole, RoleStatus};
use serde_json::json;

use crate::cli::args::TransferLeaderArgs;
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// The interval between checks of whether the node has become the leader.
const ASK_INTERVAL: Duration = Duration::from_millis(2);

/// Transfers the leadership and waits until it is done.
pub(crate) fn run(args: &TransferLeaderArgs) -> Result<(), CliError> {
    let client = connect(&args.target)?;
    let node = NodeId(args.node);
    let map =
        client.block_on(async |client| client.cluster_map().await).map_err(CliError::usage)?;
    let members: Vec<(NodeId, String)> = match &map {
        Some(map) => map.nodes.iter().map(|of| (of.id, of.address.clone())).collect(),
        None => client.members().map_err(CliError::usage)?,
    };
    if members.iter().all(|(id, _)| *id != node) {
        let known: Vec<String> = members.iter().map(|(id, _)| id.to_string()).collect();
        let known = known.join(", ");
        return Err(CliError::usage(format!("there is no node {node}; the members are {known}")));
    }
    let all = client.block_on(async |of| of.recent_groups().await).map_err(CliError::usage)?;
    let count = all.len();
    let mut groups: Vec<GroupId> = match args.group.map(GroupId) {
        Some(group) if all.contains(&group) => vec![group],
        Some(group) if map.is_some() => {
            let text = format!("there is no group {group} with logs: see `loggos group list`");
            return Err(CliError::usage(text));
        }
        Some(group) => {
            let text = format!("there is no group {group}: use 0 to {}", count - 1);
            return Err(CliError::usage(text));
        }
        None => all,
    };
    if map.is_some() {
        groups = voted_in(&client, node, groups)?;
    }
    if groups.is_empty() {
        let which = args.group.map_or("any group".to_owned(), |group| format!("group {group}"));
        return Err(CliError::usage(format!("node {node} holds no voting replica of {which}")));
    }
    let mut output = Output::stdout();
    for (transferred, group) in groups.into_iter().enumerate() {
        let start = Instant::now();
        let client = client.of_group(group);
        let of_group = if count > 1 { format!(" of group {group}") } else { String::new() };
        client.transfer_leadership(node).map_err(|error| {
            let text = format!("{error}; is the node running, connected and up to date?");
            let exit = CliError::operation(&error).exit;
            match (transferred, count) {
                (0, 1) => CliError::new(exit, text),
                (0, _) => CliError::new(exit, format!("group {group}: {text}")),
                _ => {
                    let before = format!("the {transferred} groups before it were transferred");
                    CliError::unknown(format!("group {group}: {text}; {before}"))
                }
            }
        })?;
        output.set_effect(format!("node {node} takes over the leadership{of_group}"));
        let status = wait_until_it_leads(&client, node, start + args.target.timeout)?;
        let took_ms = start.elapsed().as_secs_f64() * 1000.0;
        if args.json {
            let mut report = json!({
                "leader": status.node,
                "ballot": status.ballot,
                "took_ms": took_ms,
            });
            if count > 1 {
                report["group"] = group.0.into();
            }
            output.json(&report)?;
        } else {
            let ballot = format!("{}.{}", status.ballot.round, status.ballot.node);
            let text = format!("node {node} leads{of_group} at ballot {ballot}");
            output.line(&format!("{text}, after {took_ms:.1} ms"))?;
        }
    }
    output.flush()
}

/// Those of the groups in which the node votes. They are asked, because the map may be outdated.
fn voted_in(
    client: &Client,
    node: NodeId,
    mut groups: Vec<GroupId>,
) -> Result<Vec<GroupId>, CliError> {
    let cluster = client.cluster_status().map_err(CliError::usage)?;
    groups.retain(|group| {
        let Some(status) = cluster.group(*group) else { return false };
        status.newest().map_or(status.quorum.to_start.contains(&node.0), |newest| {
            newest.members.iter().any(|of| of.id == node.0 && of.role == MemberRole::Voter)
        })
    });
    Ok(groups)
}

/// Polls until the node leads. The transfer has begun, so this needs only a few round trips.
fn wait_until_it_leads(
    client: &Client,
    node: NodeId,
    deadline: Instant,
) -> Result<NodeStatus, CliError> {
    loop {
        let status = client.status_of_member(node).map_err(CliError::unknown)?;
        if status.role == RoleStatus::Leader {
            return Ok(status);
        }
        if Instant::now() >= deadline {
            let text =
                format!("node {} was asked to take over, but is not the leader yet", status.node);
            return Err(CliError::unknown(text));
        }
        std::thread::sleep(ASK_INTERVAL);
    }
}
