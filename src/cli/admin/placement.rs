//! `loggos host` and `loggos group`, and the parts of `cluster set` and `init` about placement.

mod listing;
mod moves;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use loggos_client::blocking::Client;
use loggos_client::{ClientError, ErrorCode};
use loggos_placement::{MapStore, operator};
use loggos_protocol::RefuseReason;
use loggos_protocol::placement::{ClusterMap, NodeState, Settings};
use serde_json::json;

use crate::cli::args::{GroupCommand, HostCommand, PlacementSettingsArgs};
use crate::cli::client::targets::connect_for_control;
use crate::cli::error::CliError;
use crate::cli::output::Output;

pub(crate) const OFF: &str = "placement is off: turn it on with `loggos cluster set --replicas 3`";
pub(crate) const HOW_TO_JOIN: &str = "start a new node on an empty directory with `loggos serve \
    --data DIR --join HOST:PORT --listen HOST:PORT`";

/// How long to wait for the next added group, and how often to ask.
const GROUP_WAIT_MAX: Duration = Duration::from_secs(15);
const GROUP_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) fn run_host(command: &HostCommand) -> Result<(), CliError> {
    match command {
        HostCommand::List(args) => listing::hosts(args),
        HostCommand::Drain(args) => connect_for_control(&args.target)?
            .block_on(async |client| moves::drain(client, args).await),
    }
}

pub(crate) fn run_group(command: &GroupCommand) -> Result<(), CliError> {
    match command {
        GroupCommand::List(args) => listing::groups(args),
        GroupCommand::Move(args) => connect_for_control(&args.target)?
            .block_on(async |client| moves::move_group(client, args).await),
    }
}

/// The map of the connected node, or `None` if placement is off.
pub(crate) fn cached_map(client: &Client) -> Result<Option<ClusterMap>, ClientError> {
    client.block_on(async |client| client.cluster_map().await)
}

/// Like [`CliError::operation`], for a request that involves the control group.
pub(crate) fn explain(error: ClientError) -> CliError {
    match error {
        ClientError::Refused { reason: RefuseReason::Unauthenticated, .. }
        | ClientError::Server { code: ErrorCode::Denied, .. } => CliError::failed(
            "changes of placement need the root token, from the nodes' --root-token-file",
        ),
        _ => CliError::operation(&error),
    }
}

/// Changes the settings that were given. With a number of replicas, it turns placement on first.
pub(crate) fn configure(
    client: &Client,
    args: &PlacementSettingsArgs,
) -> Result<Settings, CliError> {
    let map = client.block_on(async |client| {
        let before = client.cluster_map().await.map_err(CliError::failed)?;
        let was_on = before.is_some();
        let known = if args.replicas.is_some() {
            operator::turn_on(client, args.apply(Settings::default())).await.map_err(explain)?
        } else {
            before.ok_or_else(|| CliError::failed(OFF))?
        };
        if !was_on {
            note!(
                "Placement is on. It cannot be turned off, and the nodes cannot be rolled back to \
                 a version without it."
            );
        }
        let store = MapStore::new(client, &known);
        match store.set(|settings| *settings = args.apply(*settings)).await.map_err(explain) {
            Err(error) if !was_on => Err(CliError::unknown(format!(
                "placement is on, but its settings could not be confirmed: {error}"
            ))),
            result => result,
        }
    })?;
    if args.replicas.is_some() || args.groups.is_some() {
        warn_of_layout(&map);
        await_groups(client, &map);
    }
    let count = map.log_groups().count();
    if args.groups.is_some()
        && map.settings.groups.is_some_and(|wanted| usize::from(wanted) < count)
    {
        note!("The cluster keeps its {count} groups, because groups are never removed.");
    }
    Ok(map.settings)
}

/// Waits while the cluster adds the wanted groups. Logs never change their group, so a topic or a
/// restore that follows at once would otherwise stay in the first few.
fn await_groups(client: &Client, map: &ClusterMap) {
    let with_control = map.groups.iter().filter(|group| group.stage.is_founded()).count();
    let wanted = with_control - 1 + map.groups_to_add();
    let (mut active, mut grown_at) = (map.log_groups().count(), Instant::now());
    while active < wanted {
        if map.settings.is_paused || grown_at.elapsed() > GROUP_WAIT_MAX {
            note!("Only {active} of {wanted} groups take logs so far: see `loggos group list`.");
            let recent = client.block_on(async |client| client.known_map());
            let mut groups = recent.iter().flat_map(|map| map.placements());
            if let Some((group, why)) =
                groups.find_map(|(id, of)| Some((id, of.obstacle.as_ref()?)))
            {
                warning!("group {group} is blocked: {why}");
            }
            return;
        }
        std::thread::sleep(GROUP_POLL_INTERVAL);
        let recent = client.block_on(async |client| client.recent_map().await);
        if let Some(count) = recent.map(|map| map.log_groups().count()).filter(|of| *of > active) {
            (active, grown_at) = (count, Instant::now());
        }
    }
}

pub(crate) fn print_settings(settings: Settings, as_json: bool) -> Result<(), CliError> {
    let mut output = Output::stdout();
    output.set_effect("the settings were changed".to_owned());
    if as_json {
        output.json(&settings_json(settings))?;
    } else {
        output.line(&settings_text(settings))?;
    }
    output.flush()
}

fn settings_json(settings: Settings) -> serde_json::Value {
    let Settings { replicas, repair_after_ms, is_paused, groups, spreads_logs } = settings;
    json!({
        "replicas": replicas, "repair_after_ms": repair_after_ms, "moves": !is_paused,
        "groups": groups, "spread_logs": spreads_logs,
    })
}

fn settings_text(settings: Settings) -> String {
    let Settings { replicas, repair_after_ms, is_paused, groups, spreads_logs } = settings;
    let groups = groups.map_or("two per host".to_owned(), |count| count.to_string());
    let spread = if spreads_logs { "; new logs are spread" } else { "" };
    let delay = humantime::format_duration(Duration::from_millis(repair_after_ms));
    let moves = if is_paused { "off" } else { "on" };
    format!(
        "{replicas} replicas of each group; repair after {delay}; moves are {moves}; \
         groups wanted: {groups}{spread}"
    )
}

/// Warns if the cluster cannot use its hosts, or cannot survive the loss of a zone.
pub(crate) fn warn_of_layout(map: &ClusterMap) {
    let groups = map.log_groups().count().max(map.settings.groups.map_or(usize::MAX, usize::from));
    if groups < map.groups_for_hosts() {
        warning!(
            "the cluster has few groups ({groups}), so more hosts add little throughput: run \
             `loggos cluster set --groups auto`"
        );
    }
    warn_of_zones(map);
}

fn warn_of_zones(map: &ClusterMap) {
    if let Some(text) = zone_warning(map) {
        warning!("{text}");
    }
}

/// Says so if there are several zones, but every group must have its majority in one of them.
fn zone_warning(map: &ClusterMap) -> Option<String> {
    let mut zones = BTreeMap::<_, BTreeSet<_>>::new();
    for node in map.nodes.iter().filter(|node| node.state == NodeState::Active) {
        // A host without a zone counts as a zone of its own.
        zones.entry(map.zone_of(&node.host).ok_or(&node.host)).or_default().insert(&node.host);
    }
    let replicas = usize::from(map.settings.replicas);
    if zones.len() == 2 {
        let text = "the hosts are in exactly two zones, so losing one stops the groups that have \
                    their majority there; use three zones";
        return Some(text.to_owned());
    }
    let minorities: usize = zones.values().map(|hosts| hosts.len().min(replicas / 2)).sum();
    let (largest, _) = zones.iter().find(|(_, hosts)| hosts.len() > replicas / 2)?;
    let largest = largest.ok().filter(|_| zones.len() > 2 && minorities < replicas)?;
    Some(format!(
        "with {replicas} replicas, every group has its majority in zone {largest}, so losing that \
         zone stops the cluster; add hosts in the other zones"
    ))
}

#[cfg(test)]
mod tests {
    use loggos_protocol::placement::PlacedNode;

    use super::*;

    fn warning_for(zones: &str, replicas: u8) -> Option<String> {
        let nodes = zones.char_indices().map(|(index, zone)| PlacedNode {
            host: format!("h{index}"),
            zone: Some(zone.to_string()),
            ..PlacedNode::default()
        });
        let settings = Settings { replicas, ..Settings::default() };
        zone_warning(&ClusterMap { nodes: nodes.collect(), settings, ..ClusterMap::default() })
    }

    #[test]
    fn layout_that_gives_one_zone_every_majority_gets_a_warning() {
        assert!(warning_for("aaabc", 5).unwrap().contains("majority in zone a"));
        assert!(warning_for("aabb", 3).unwrap().contains("exactly two zones"));
        for (zones, replicas) in [("aaabc", 3), ("aaabbc", 5), ("aaabcd", 5), ("aaa", 3)] {
            assert_eq!(warning_for(zones, replicas), None, "{zones}");
        }
    }
}
