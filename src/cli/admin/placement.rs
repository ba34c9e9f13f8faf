//! `loggos host` and `loggos group`, and the parts of `cluster set` and `init` about placement.

mod listing;
mod moves;

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::{ClientError, ErrorCode};
use loggos_placement::{MapStore, operator};
use loggos_protocol::RefuseReason;
use loggos_protocol::placement::{ClusterMap, NodeState, Settings};
use serde_json::json;

use crate::cli::args::{GroupCommand, HostCommand, PlacementSettingsArgs};
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

pub(crate) const OFF: &str = "placement is off: turn it on with `loggos cluster set --replicas 3`";
pub(crate) const HOW_TO_JOIN: &str = "start a new node on an empty directory with `loggos serve \
    --data DIR --join HOST:PORT --listen HOST:PORT`";
/// A cluster needs about this many groups for each host to spread its load.
const GROUPS_PER_HOST: usize = 2;

pub(crate) fn run_host(command: &HostCommand) -> Result<(), CliError> {
    match command {
        HostCommand::List(args) => listing::hosts(args),
        HostCommand::Drain(args) => {
            connect(&args.target)?.block_on(async |client| moves::drain(client, args).await)
        }
    }
}

pub(crate) fn run_group(command: &GroupCommand) -> Result<(), CliError> {
    match command {
        GroupCommand::List(args) => listing::groups(args),
        GroupCommand::Move(args) => {
            connect(&args.target)?.block_on(async |client| moves::move_group(client, args).await)
        }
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
        | ClientError::Server { code: ErrorCode::Denied, .. } => CliError::failed(format!(
            "{error}; changes of placement need the root token, from the nodes' --root-token-file"
        )),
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
    if args.replicas.is_some() {
        warn_of_layout(&map);
    }
    Ok(map.settings)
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

fn settings_json(Settings { replicas, repair_after_ms, is_paused }: Settings) -> serde_json::Value {
    json!({ "replicas": replicas, "repair_after_ms": repair_after_ms, "moves": !is_paused })
}

fn settings_text(Settings { replicas, repair_after_ms, is_paused }: Settings) -> String {
    let delay = humantime::format_duration(Duration::from_millis(repair_after_ms));
    let moves = if is_paused { "off" } else { "on" };
    format!("{replicas} replicas of each group; repair after {delay}; moves are {moves}")
}

/// Warns if the cluster cannot use its hosts, or cannot survive the loss of a zone.
pub(crate) fn warn_of_layout(map: &ClusterMap) {
    let active = || map.nodes.iter().filter(|node| node.state == NodeState::Active);
    let hosts = BTreeSet::from_iter(active().map(|node| &node.host)).len();
    let groups = usize::from(map.control_group().0);
    if groups < GROUPS_PER_HOST * hosts.max(usize::from(map.settings.replicas) + 1) {
        warning!(
            "the cluster has few groups ({groups}), so more hosts add little throughput: logs stay \
             in their groups, and about two groups per expected host are needed (`format --groups`)"
        );
    }
    // A host without a zone counts as a zone of its own.
    let zones = BTreeSet::from_iter(active().map(|node| node.zone.as_ref().ok_or(&node.host)));
    if zones.len() == 2 {
        warning!(
            "the hosts are in exactly two zones, so losing one stops the groups that have their \
             majority there; use three zones"
        );
    }
}
