//! The flags of `loggos host` and `loggos group`, and those of `cluster set` about placement.

use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_base::limits::GROUPS_MAX;
use loggos_flags::item;
use loggos_protocol::placement::{LABEL_BYTES_MAX, Settings};

use super::TargetArgs;
use super::units::{replicas, timeout};

const HEADING: &str = "Placement";

/// The settings of placement that `cluster set` changes.
#[derive(Debug, Default, Args)]
pub(crate) struct PlacementSettingsArgs {
    /// Keep 3 or 5 replicas of each group, spread over the hosts. The first use turns placement on,
    /// which cannot be undone. With access tokens, this needs the root token
    #[arg(long, help_heading = HEADING, value_name = "N", value_parser = replicas)]
    pub replicas: Option<u8>,
    /// Replace a node's replicas once it has been silent for this long; initially 10m
    #[arg(long, help_heading = HEADING, value_name = "DURATION", value_parser = timeout)]
    pub repair_after: Option<Duration>,
    /// Whether the cluster starts moves to repair, drain and balance; initially on
    #[arg(long, help_heading = HEADING, value_name = "on|off", value_parser = switch)]
    pub moves: Option<bool>,
    /// Add groups until N of them can hold logs, at most 63. Groups are never removed. Initially
    /// auto, which is two for each host
    #[arg(long, help_heading = HEADING, value_name = "N|auto", value_parser = groups)]
    pub groups: Option<GroupsWanted>,
    /// Whether new logs are spread over all groups, as with `log create --spread`; initially off
    #[arg(long, help_heading = HEADING, value_name = "on|off", value_parser = switch,
          num_args = 0..=1, default_missing_value = "on")]
    pub spread_logs: Option<bool>,
}

/// The value of `--groups`, which is `None` for `auto`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupsWanted(Option<u16>);

impl PlacementSettingsArgs {
    pub(super) const IDS: [&str; 5] =
        ["replicas", "repair_after", "moves", "groups", "spread_logs"];

    pub(crate) fn is_empty(&self) -> bool {
        self.replicas.is_none()
            && self.repair_after.is_none()
            && self.moves.is_none()
            && self.groups.is_none()
            && self.spread_logs.is_none()
    }

    /// Replaces the settings that were given.
    pub(crate) fn apply(&self, before: Settings) -> Settings {
        let repair_after_ms = self.repair_after.map(|time| time.as_millis() as u64);
        Settings {
            replicas: self.replicas.unwrap_or(before.replicas),
            repair_after_ms: repair_after_ms.unwrap_or(before.repair_after_ms),
            is_paused: self.moves.map_or(before.is_paused, |is_on| !is_on),
            groups: self.groups.map_or(before.groups, |wanted| wanted.0),
            spreads_logs: self.spread_logs.unwrap_or(before.spreads_logs),
        }
    }
}

pub(super) const HOST_EXAMPLES: &str = "Example, to replace the host h1:
  on the new host:  loggos serve --data DIR --join 10.0.0.1:7400 --listen 10.0.0.4:7400 --host h4
  anywhere:         loggos host drain h1 --target 10.0.0.2:7400

Placement must be on: see `loggos cluster set --replicas`. With access tokens, a drain needs the
root token.";

#[derive(Debug, Subcommand)]
pub(crate) enum HostCommand {
    /// Lists the hosts and their nodes, and the moves between them; needs no quorum
    List(MapArgs),
    /// Moves all replicas off hosts or nodes, and waits until they can be stopped; safe to repeat
    Drain(DrainArgs),
}

pub(super) const GROUP_EXAMPLES: &str = "Example:
  loggos group move 5 --from 1 --to 4 --target 10.0.0.1:7400

Placement must be on: see `loggos cluster set --replicas`. With access tokens, a move needs the root
token. The cluster may undo a move that unbalances it, unless you run `cluster set --moves off`.";

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Lists the groups with their nodes and preferred leaders; needs no quorum
    List(MapArgs),
    /// Moves one replica of a group to another node; safe to repeat
    Move(MoveArgs),
}

/// The flags of `host list` and `group list`.
#[derive(Debug, Args)]
pub(crate) struct MapArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print one JSON object [default: a table]
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The hosts to drain, as shown by `host list`
    #[arg(value_name = "HOST", required_unless_present = "node")]
    pub hosts: Vec<String>,
    /// Drain these nodes instead of whole hosts
    #[arg(long, value_name = "N,…", value_delimiter = ',', value_parser = item::<u16>,
          conflicts_with = "hosts")]
    pub node: Vec<u16>,
    /// Return once the drain has begun
    #[arg(long)]
    pub no_wait: bool,
    /// Let the nodes hold replicas again
    #[arg(long)]
    pub cancel: bool,
    #[command(flatten)]
    pub target: TargetArgs,
}

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// The number of the group, as shown by `group list`
    #[arg(value_name = "G")]
    pub group: u16,
    /// The node that loses its replica
    #[arg(long, value_name = "N", required_unless_present = "cancel")]
    pub from: Option<u16>,
    /// The node that gets a replica
    #[arg(long, value_name = "M", required_unless_present = "cancel")]
    pub to: Option<u16>,
    /// Return once the request is recorded
    #[arg(long)]
    pub no_wait: bool,
    /// Undo the group's current move. If the new replica votes already, the move finishes instead
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub cancel: bool,
    #[command(flatten)]
    pub target: TargetArgs,
}

fn groups(text: &str) -> Result<GroupsWanted, String> {
    match text.parse::<u16>() {
        Ok(count) if (1..GROUPS_MAX).contains(&usize::from(count)) => Ok(GroupsWanted(Some(count))),
        _ if text == "auto" => Ok(GroupsWanted(None)),
        _ => Err(format!("expected auto, or a number from 1 to {}", GROUPS_MAX - 1)),
    }
}

fn switch(text: &str) -> Result<bool, &'static str> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err("expected on or off"),
    }
}

/// Parses the name of a host or a zone.
pub(super) fn label(text: &str) -> Result<String, String> {
    if (1..=LABEL_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        Err(format!("expected 1 to {LABEL_BYTES_MAX} bytes without control characters"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::parse;

    #[test]
    fn flags_that_do_not_fit_together_are_refused() {
        for (line, extra) in [
            ("cluster set --replicas 3 --repair-after 5s --moves off", "--lease-ms 1"),
            ("cluster set --moves on", "--tier file:///tier"),
            ("cluster set --spread-logs", "--groups 64"),
            ("cluster set --groups auto --spread-logs off", "--lease-ms 1"),
            ("init", "--replicas 4"),
            ("init --replicas 5", "--feature-level-max 1"),
            ("host drain a b", "--node 1"),
            ("group move 1 --from 1 --to 2", "--cancel"),
            ("group move 1 --cancel", "--to 2"),
            ("serve --data d --host a", "--zone="),
            ("serve --data d --zone a", "--host a\u{7}"),
            ("recover --data d --inventory", "--abandon-members 1"),
            ("recover --data d --plan a,b", "--survivors 1"),
        ] {
            assert!(parse(&format!("loggos {line}")).is_ok(), "{line}");
            assert!(parse(&format!("loggos {line} {extra}")).is_err(), "{line} {extra}");
        }
    }
}
