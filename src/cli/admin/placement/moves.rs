//! `loggos host drain` and `loggos group move`. They record a request in the map, and watch the
//! controller carry it out. Interrupting them does not stop the controller.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use loggos_base::{GroupId, NodeId};
use loggos_client::Client;
use loggos_placement::{MapStore, describe};
use loggos_protocol::placement::{ClusterMap, NodeState};

use super::explain;
use crate::cli::args::{DrainArgs, MoveArgs};
use crate::cli::error::CliError;
use crate::cli::output::{Output, comma_list};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a progress line is repeated if it has not changed.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Shorter obstacles are normal during elections and restarts.
const OBSTACLE_TIME_MAX: Duration = Duration::from_secs(30);

/// Follows the map while a command waits.
struct Watch<'a> {
    client: &'a Client,
    store: MapStore,
    map: ClusterMap,
    began: Instant,
    unblocked_at: Instant,
    /// The last progress line, and when it was printed.
    printed: (String, Instant),
    /// The last obstacle that was printed.
    obstacle: String,
}

impl<'a> Watch<'a> {
    fn new(client: &'a Client, map: ClusterMap) -> Watch<'a> {
        let (store, now) = (MapStore::new(client, &map), Instant::now());
        let (printed, obstacle) = ((String::new(), now), String::new());
        Watch { client, store, map, began: now, unblocked_at: now, printed, obstacle }
    }

    /// Prints the progress, and fetches the next map. Fails if `groups` stay blocked.
    async fn advance(&mut self, groups: &[GroupId], progress: String) -> Result<(), CliError> {
        if self.printed.0 != progress || self.printed.1.elapsed() >= PROGRESS_INTERVAL {
            note!("{} s: {progress}", self.began.elapsed().as_secs());
            self.printed = (progress, Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match self.refresh(groups).await {
            Ok(()) => self.unblocked_at = Instant::now(),
            Err(obstacle) if self.unblocked_at.elapsed() >= OBSTACLE_TIME_MAX => {
                return Err(CliError::unknown(format!(
                    "{obstacle}; the cluster keeps trying: repeat the command to wait again, or \
                     use --cancel"
                )));
            }
            Err(obstacle) if obstacle != self.obstacle => {
                note!("{} s: {obstacle}", self.began.elapsed().as_secs());
                self.obstacle = obstacle;
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Reads the map. The error is an obstacle to the moves of `groups`.
    async fn refresh(&mut self, groups: &[GroupId]) -> Result<(), String> {
        let read = self.store.read().await;
        self.map = read.map_err(|error| format!("the control group does not answer: {error}"))?;
        for (group, placement) in self.map.placements().filter(|(id, _)| groups.contains(id)) {
            if let Some(obstacle) = &placement.obstacle {
                return Err(format!("group {group} cannot be moved: {obstacle}"));
            }
            // The map does not say so if a group loses its quorum during a move.
            if placement.pending.is_some() {
                let state = describe(self.client, group).await;
                state.map_err(|error| format!("group {group} has no leader: {error}"))?;
            }
        }
        Ok(())
    }
}

fn report(result: String) -> Result<(), CliError> {
    let mut output = Output::stdout();
    output.set_effect(result.clone());
    output.line(&result)?;
    output.flush()
}

/// The nodes that the operator has named. A node that has left the map is no error, so that a drain
/// can be repeated.
fn select(map: &ClusterMap, hosts: &[String], ids: &[u16]) -> Result<Vec<NodeId>, String> {
    let known = BTreeSet::from_iter(map.nodes.iter().map(|node| &node.host));
    if let Some(name) = hosts.iter().find(|name| !known.contains(name)) {
        let mut known = Vec::from_iter(known.iter().map(|host| host.as_str()));
        known.sort_by_key(|host| strsim::osa_distance(host, name));
        return Err(format!("there is no host {name:?}; the hosts are {}", known.join(", ")));
    }
    let mut nodes = BTreeSet::from_iter(ids.iter().copied().map(NodeId));
    let is_unused = |id: NodeId| id.0 == 0 || id >= map.next_node || map.skipped.contains(&id);
    if let Some(id) = nodes.iter().find(|id| is_unused(**id)) {
        return Err(format!("there has never been a node {id}: see `loggos host list`"));
    }
    nodes.extend(map.nodes.iter().filter(|node| hosts.contains(&node.host)).map(|node| node.id));
    Ok(Vec::from_iter(nodes))
}

pub(super) async fn drain(client: &Client, args: &DrainArgs) -> Result<(), CliError> {
    let store = MapStore::open(client).await.map_err(explain)?;
    let map = store.read().await.map_err(explain)?;
    let nodes = select(&map, &args.hosts, &args.node).map_err(CliError::failed)?;
    let named = format!("node{} {}", if nodes.len() == 1 { "" } else { "s" }, comma_list(&nodes));
    let held = |map: &ClusterMap| Vec::from_iter(nodes.iter().flat_map(|id| map.groups_on(*id)));
    if args.cancel {
        if let Some(id) = nodes.iter().find(|id| map.node(**id).is_none()) {
            return Err(CliError::failed(format!("node {id} has left the cluster for good")));
        }
        store.undrain(&nodes).await.map_err(explain)?;
        return report(format!("{named} may hold replicas again"));
    }
    if map.settings.is_paused && !held(&map).is_empty() {
        let obstacle = "moves are paused: run `loggos cluster set --moves on`";
        if !args.no_wait {
            return Err(CliError::failed(obstacle));
        }
        warning!("{obstacle}");
    }
    let mut watch = Watch::new(client, store.drain(&nodes).await.map_err(explain)?);
    loop {
        let listed = nodes.iter().filter_map(|id| watch.map.node(*id));
        let states = Vec::from_iter(listed.map(|node| node.state));
        if states.contains(&NodeState::Active) {
            return Err(CliError::unknown("another command has cancelled the drain"));
        } else if !states.contains(&NodeState::Draining) {
            note!(
                "Update the clients' targets first: idle clients and `loggos read` rely on them."
            );
            return report(format!("drained: {named} can be stopped"));
        } else if args.no_wait {
            return report(format!("draining {named}: see `loggos host list`"));
        }
        let groups = held(&watch.map);
        let progress = match groups.len() {
            0 => "deleting the old replicas".to_owned(),
            count => format!("replicas left to move: {count}"),
        };
        watch.advance(&groups, progress).await?;
    }
}

pub(super) async fn move_group(client: &Client, args: &MoveArgs) -> Result<(), CliError> {
    let (group, index) = (GroupId(args.group), usize::from(args.group));
    let route = args.from.map(NodeId).zip(args.to.map(NodeId));
    let store = MapStore::open(client).await.map_err(explain)?;
    let recorded = match route {
        Some(route) => store.start_move(group, route).await,
        None => store.cancel_move(group).await,
    };
    let mut watch = Watch::new(client, recorded.map_err(explain)?);
    let action = if args.cancel { "cancelling the move of" } else { "moving" };
    let pending = |map: &ClusterMap| map.groups[index].pending.map(|plan| plan.id);
    let awaited = pending(&watch.map);
    while awaited.is_some() && pending(&watch.map) == awaited {
        if args.no_wait {
            return report(format!("{action} group {group}: see `loggos group list`"));
        }
        watch.advance(&[group], format!("{action} group {group}")).await?;
    }
    let nodes = &watch.map.groups[index].nodes;
    let result = format!("group {group} is on nodes {}", comma_list(nodes));
    match route {
        Some((_, to)) if !nodes.contains(&to) => Err(CliError::failed(format!(
            "the move was cancelled, and {result}; see `loggos host list` and the log of node {to}"
        ))),
        _ => report(result),
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::placement::PlacedNode;

    use super::*;

    #[test]
    fn a_host_stands_for_its_nodes_and_a_typo_lists_the_nearest_host_first() {
        let node = |id, host: &str| PlacedNode {
            id: NodeId(id),
            host: host.to_owned(),
            ..PlacedNode::default()
        };
        let nodes = vec![node(2, "east"), node(3, "north"), node(4, "east")];
        let map = ClusterMap { nodes, next_node: NodeId(5), ..ClusterMap::default() };
        assert_eq!(select(&map, &["east".to_owned()], &[]), Ok(vec![NodeId(2), NodeId(4)]));
        assert!(select(&map, &["nroth".to_owned()], &[]).unwrap_err().ends_with("north, east"));
        assert_eq!(select(&map, &[], &[1]), Ok(vec![NodeId(1)]));
        assert!(select(&map, &[], &[5]).is_err());
    }
}
