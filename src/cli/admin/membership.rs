//! `loggos member` and `loggos cluster`, which list and change the members of a running cluster,
//! and `serve --join-as`, with which a new node asks to be added.
//!
//! This module chooses the steps and reports progress. The client library performs them.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use loggos_base::{Epoch, GroupId, Member, MemberChange, NodeId};
use loggos_client::blocking::Client;
use loggos_client::{ChangeOptions, ClientError, ClientOptions, ClusterStatus, GroupStatus};
use loggos_kafka::operator::Operator;
use loggos_log::{Identity, SUMMARY_FEATURE_LEVEL};
use loggos_node::wire::status::{MemberRole, MemberStatus};
use loggos_protocol::compaction;
use loggos_protocol::placement::{ClusterMap, PlacedNode};
use serde::Serialize;
use tracing::{error, info, warn};

use super::members::Member as NamedMember;
use super::placement::{self, HOW_TO_JOIN, cached_map};
use crate::cli::args::{ChangeArgs, ClusterCommand, MemberCommand};
use crate::cli::client::confirm;
use crate::cli::client::targets::connect_for_control;
use crate::cli::error::{CliError, Exit};
use crate::cli::options::JoinOptions;
use crate::cli::output::{Output, write_rows};

/// The interval between progress lines while a change is pending.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A member that lags by more slots is shown as catching up. Some lag is normal, because the
/// members report their status at different times.
const LAG_SLOTS_MAX: u64 = 1024;

/// The maximum number of join attempts, and the pause after each failure.
const JOIN_ATTEMPTS_MAX: u32 = 600;
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A marker file created after joining. Without it, a restart would undo a later `member demote`.
const JOINED: &str = "JOINED";
const PLACED: &str = "placement is on, so --join-as cannot add this node";

pub(crate) fn run(command: &MemberCommand) -> Result<(), CliError> {
    let votes = |promote: Option<u16>, demote: Option<u16>| {
        Ok(vec![MemberChange::SetVotes {
            promote: promote.map(NodeId),
            demote: demote.map(NodeId),
        }])
    };
    match command {
        MemberCommand::List { target, json } => {
            list(&connect_for_control(target)?, Output::stdout(), *json)
        }
        MemberCommand::Add { new, role, change: args } => change(args, |client| {
            Ok(MemberChange::steps_to_add(identify(client, new, role.role())?))
        }),
        MemberCommand::Remove(old) => {
            change(&old.change, |_| Ok(MemberChange::steps_to_remove(NodeId(old.node))))
        }
        MemberCommand::Replace { old, with, role } => change(&old.change, |client| {
            let new = identify(client, with, role.role())?;
            Ok(MemberChange::steps_to_replace(NodeId(old.node), new))
        }),
        MemberCommand::Promote(one) => change(&one.change, |_| votes(Some(one.node), None)),
        MemberCommand::Demote(one) => change(&one.change, |_| votes(None, Some(one.node))),
        MemberCommand::SetAddress { moved, change: args } => change(args, |client| {
            let Member { node, address, .. } = identify(client, moved, MemberRole::Voter)?;
            Ok(vec![MemberChange::SetAddress(node, address)])
        }),
    }
}

pub(crate) fn run_cluster(command: &ClusterCommand) -> Result<(), CliError> {
    match command {
        ClusterCommand::Set { tier, change, .. } if !tier.is_empty() => {
            super::tier::configure(tier, change)
        }
        ClusterCommand::Set { placement: settings, change, .. } if !settings.is_empty() => {
            let client = connect_for_control(&change.target)?;
            if settings.replicas.is_some() && matches!(cached_map(&client), Ok(None)) {
                announce_compaction(&client, "`loggos cluster upgrade --finalize`");
            }
            placement::print_settings(placement::configure(&client, settings)?, change.json)
        }
        ClusterCommand::Set { accept_quorum, lease_ms, change: args, .. } => {
            let steps = [
                accept_quorum.map(MemberChange::SetAcceptQuorum),
                lease_ms.map(MemberChange::SetLease),
            ];
            apply(args, |client| {
                if accept_quorum.is_some() && matches!(cached_map(client), Ok(Some(_))) {
                    return Err(CliError::failed(
                        "placement is on, so every quorum is a majority: see --replicas",
                    ));
                }
                Ok(steps.into_iter().flatten().collect())
            })
        }
        ClusterCommand::ConfirmClock { target } => {
            let confirmed =
                connect_for_control(target)?.block_on(async |client| client.confirm_clock().await);
            confirmed.map_err(|error| CliError::operation(&error))?;
            note!("The cluster follows the clocks of its members.");
            Ok(())
        }
        ClusterCommand::Upgrade { finalize: false, change: args, .. } => {
            let client = connect_for_control(&args.target)?;
            announce_compaction(&client, "--finalize");
            list(&client, Output::stdout(), args.json)
        }
        ClusterCommand::Upgrade { finalize: true, yes, change: args } => finalize(args, *yes),
    }
}

/// Raises the feature level, and starts the compaction of the topics that were announced before.
fn finalize(args: &ChangeArgs, is_confirmed: bool) -> Result<(), CliError> {
    let mut topics = Vec::new();
    apply(args, |client| {
        let listing = Listing::ask(client)?;
        let level = listing.feature_level_max();
        listing.check_placed_nodes(level)?;
        if level >= compaction::FEATURE_LEVEL {
            topics = announce_compaction(client, "--finalize");
        }
        if !topics.is_empty() {
            confirm::require(
                "finalizing deletes older records of these topics",
                "--yes",
                is_confirmed,
            )?;
        }
        Ok(vec![MemberChange::RaiseFeatureLevel(level)])
    })?;
    if topics.is_empty() {
        return Ok(());
    }
    let permitted = connect_for_control(&args.target)?
        .block_on(async |client| Operator::new(client, None).await?.permit_cleaning(&topics).await);
    permitted.map_err(|error| {
        CliError::unknown(format!("{error}; repeat the command to compact the remaining topics"))
    })
}

/// Names and returns the Kafka topics that `--finalize` begins to compact.
fn announce_compaction(client: &Client, command: &str) -> Vec<String> {
    let found =
        client.block_on(async |client| Operator::new(client, None).await?.uncleaned_topics().await);
    let topics = found.unwrap_or_else(|error| {
        warning!(
            "cannot read Kafka's topics, so older compacted ones will keep all records: {error}"
        );
        Vec::new()
    });
    if !topics.is_empty() {
        note!(
            "These Kafka topics have cleanup.policy=compact. After {command}, they keep only the \
             latest record of each key: {}",
            topics.join(", ")
        );
    }
    topics
}

fn identify(client: &Client, named: &NamedMember, role: MemberRole) -> Result<Member, CliError> {
    let NamedMember { node, address } = named;
    client.identify(*node, &address.to_string(), role).map_err(|error| match error {
        ClientError::Unavailable { why } => CliError::failed(format!(
            "node {node} does not answer at {address} ({why}): start `loggos serve` there \
             first; if this host reaches it at another address, add that to --target"
        )),
        other => CliError::failed(other),
    })
}

/// Like [`apply`], for the steps that placement rules out.
fn change(
    args: &ChangeArgs,
    steps: impl FnOnce(&Client) -> Result<Vec<MemberChange>, CliError>,
) -> Result<(), CliError> {
    apply(args, |client| match cached_map(client) {
        Ok(Some(_)) => Err(CliError::failed(
            "placement is on, so the cluster chooses the members: add a node with `loggos serve \
             --join`, remove one with `loggos host drain`, move a replica with `loggos group \
             move`, or change addresses with `loggos serve --addresses`",
        )),
        _ => steps(client),
    })
}

fn apply(
    args: &ChangeArgs,
    steps: impl FnOnce(&Client) -> Result<Vec<MemberChange>, CliError>,
) -> Result<(), CliError> {
    let client = connect_for_control(&args.target)?;
    let options = ChangeOptions { if_epoch: args.if_epoch.map(Epoch), wait: args.wait };
    let (began, mut lines) = (Instant::now(), 0);
    let on_wait = |group: GroupId, text: &str| {
        if began.elapsed() >= PROGRESS_INTERVAL * (lines + 1) {
            lines += 1;
            note!("{} s, group {group}: {text}", began.elapsed().as_secs());
        }
    };
    let steps = steps(&client)?;
    refuse_voter_as_learner(&client, &steps)?;
    client.change_members(&steps, options, on_wait).map_err(|error| {
        match CliError::operation(&error) {
            CliError { exit: Exit::Unknown, message } => {
                CliError::unknown(format!("{message}; repeat the command to finish it"))
            }
            refused => refused,
        }
    })?;
    let mut output = Output::stdout();
    output.set_effect("the change is done".to_owned());
    list(&client, output, args.json).map_err(|error| {
        CliError::unknown(format!("the change is done, but the result cannot be shown: {error}"))
    })
}

/// Adding a member again changes nothing, so `--learner` does not take its vote away.
fn refuse_voter_as_learner(client: &Client, steps: &[MemberChange]) -> Result<(), CliError> {
    if let Some(MemberChange::Add(Member { node, votes: false, .. })) = steps.first()
        && let Ok(status) = client.status()
        && status.members.iter().any(|of| of.id == node.0 && of.role == MemberRole::Voter)
    {
        let text = format!("node {node} is already a voter; see `loggos member demote`");
        return Err(CliError::failed(text));
    }
    Ok(())
}

/// What `member list --json` prints: the configuration of group 0. With placement on, the members
/// are all nodes of the map.
#[derive(Debug, Serialize)]
struct Listing {
    epoch: u32,
    accept_quorum: usize,
    prepare_quorum: usize,
    /// The lowest feature level of any group.
    feature_level: u16,
    lease_ms: Option<u8>,
    members: Vec<ListedMember>,
    /// Groups with other members or quorums: a change is under way, or was cut short.
    groups_differing: Vec<u16>,
    /// The number of replicas of each group, if placement is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<u8>,
    #[serde(skip)]
    highest_feature_level: u16,
    /// Whether the groups differ only in feature level. Groups raise their levels independently, so
    /// this does not indicate an interrupted change.
    #[serde(skip)]
    only_levels_differ: bool,
}

#[derive(Debug, Serialize)]
struct ListedMember {
    node: u16,
    address: String,
    role: MemberRole,
    state: &'static str,
    /// The member's largest lag in any group.
    lag: Option<u64>,
    version: Option<String>,
    feature_level_max: Option<u16>,
}

impl Listing {
    fn ask(client: &Client) -> Result<Listing, CliError> {
        let status = client.cluster_status().map_err(CliError::failed)?;
        let map = cached_map(client).unwrap_or_default();
        Listing::of(&status, map.as_ref()).ok_or_else(|| CliError::failed("no member is reachable"))
    }

    /// A leader checks only its own group's members, but any node may get a replica later.
    fn check_placed_nodes(&self, level: u16) -> Result<(), CliError> {
        if self.replicas.is_none() || level <= self.feature_level {
            return Ok(());
        }
        for ListedMember { node, feature_level_max, .. } in &self.members {
            match feature_level_max {
                Some(supported) if *supported < level => {
                    return Err(CliError::failed(format!(
                        "node {node} does not support feature level {level}: upgrade it first"
                    )));
                }
                Some(_) => {}
                None => warning!("node {node} has not reported its version: it must be upgraded"),
            }
        }
        Ok(())
    }

    /// The highest feature level that any member knows.
    fn feature_level_max(&self) -> u16 {
        self.members.iter().filter_map(|member| member.feature_level_max).max().unwrap_or(0)
    }

    fn of(status: &ClusterStatus, map: Option<&ClusterMap>) -> Option<Listing> {
        let configuration = |group: &GroupStatus| {
            let newest = group.newest()?;
            let members = newest.members.iter().map(|of| (of.id, of.role, of.address.clone()));
            // With placement on, each group has its own members and quorums.
            let members = members.filter(|_| map.is_none());
            Some((
                map.is_none().then_some(newest.accept_quorum),
                // Treat this level as 0, because a large group moves to it automatically.
                if newest.feature_level == SUMMARY_FEATURE_LEVEL {
                    0
                } else {
                    newest.feature_level
                },
                newest.lease_ms,
                members.collect::<Vec<_>>(),
            ))
        };
        let without_level = |group| {
            configuration(group).map(|(quorum, _, lease, members)| (quorum, lease, members))
        };
        let differs = |group: &&GroupStatus| configuration(group) != configuration(&status.first);
        let newest = status.first.newest()?;
        let groups = status.all_groups().iter().filter_map(GroupStatus::newest);
        Some(Listing {
            epoch: newest.epoch,
            accept_quorum: newest.accept_quorum,
            prepare_quorum: newest.prepare_quorum,
            highest_feature_level: groups.clone().map(|of| of.feature_level).max()?,
            only_levels_differ: status
                .groups
                .iter()
                .all(|group| without_level(group) == without_level(&status.first)),
            feature_level: groups.map(|of| of.feature_level).min()?,
            lease_ms: newest.lease_ms,
            members: match map {
                Some(map) => {
                    map.nodes.iter().map(|node| ListedMember::placed(node, map, status)).collect()
                }
                None => newest.members.iter().map(|of| ListedMember::of(of, status)).collect(),
            },
            replicas: map.map(|map| map.settings.replicas),
            groups_differing: status
                .groups
                .iter()
                .filter(differs)
                .filter_map(|of| of.group)
                .collect(),
        })
    }

    fn text(&self) -> String {
        let mut rows =
            vec![["node", "address", "role", "state", "lag", "version"].map(str::to_owned)];
        rows.extend(self.members.iter().map(|member| {
            let ListedMember { node, address, role, state, lag, .. } = member;
            let version = member.version.clone().unwrap_or_else(|| "-".to_owned());
            let lag = lag.map_or("-".to_owned(), |lag| lag.to_string());
            [
                node.to_string(),
                address.clone(),
                role.name().to_owned(),
                (*state).to_owned(),
                lag,
                version,
            ]
        }));
        let mut text = String::new();
        write_rows(&rows, &mut text);
        let Listing { epoch, accept_quorum, prepare_quorum, groups_differing, .. } = self;
        let voters = self.members.iter().filter(|of| of.role != MemberRole::Learner).count();
        text.push_str(&match self.replicas {
            Some(count) => format!("\neach group has {count} replicas (see `loggos host list`)"),
            None => format!(
                "\nepoch {epoch}: an append needs {accept_quorum} of {voters} voters, an election \
                 {prepare_quorum}"
            ),
        });
        text.push_str(&format!("; feature level {}", self.feature_level));
        text.extend(self.lease_ms.map(|ms| format!("; leases of {ms} ms")));
        let highest = self.highest_feature_level;
        if highest > self.feature_level {
            text.push_str(&format!(
                "\nsome groups are at level {highest}: a version without it cannot open the data"
            ));
        }
        if self.feature_level_max() > self.feature_level {
            text.push_str("\nwhen all members are upgraded: `loggos cluster upgrade --finalize`");
        }
        if !groups_differing.is_empty() && !self.only_levels_differ {
            text.push_str(&format!(
                "\ngroups {groups_differing:?} differ from group 0: repeat the last change"
            ));
        }
        text
    }
}

impl ListedMember {
    fn placed(node: &PlacedNode, map: &ClusterMap, cluster: &ClusterStatus) -> ListedMember {
        let (id, address, role) = (node.id.0, node.address.clone(), MemberRole::Voter);
        let member = MemberStatus { id, address, role, ..MemberStatus::default() };
        let listed = ListedMember::of(&member, cluster);
        // Only replicas report a status.
        let is_empty = map.groups_on(node.id).all(|group| cluster.group(group).is_none());
        if is_empty && !node.is_silent { ListedMember { state: "empty", ..listed } } else { listed }
    }

    fn of(member: &MemberStatus, cluster: &ClusterStatus) -> ListedMember {
        let all = cluster.all_groups().iter().flat_map(|group| &group.nodes);
        let reports = all.filter(|report| report.node == member.id);
        let answers = || reports.clone().filter_map(|report| report.status.as_ref());
        let lag = reports.clone().filter_map(|report| report.lag).max();
        let state = if lag.is_none() || member.refused.is_some() {
            "unreachable"
        } else if answers().any(super::status::is_stalled) {
            "disk-stalled"
        } else if answers().any(|of| of.disk_full) {
            "disk-full"
        } else if answers().any(|of| of.vote_lost || of.damage.unrepaired_slots > 0) {
            "repairing"
        } else if lag > Some(LAG_SLOTS_MAX) || answers().any(|of| of.snapshot.is_some()) {
            "catching-up"
        } else {
            "ok"
        };
        ListedMember {
            node: member.id,
            address: member.address.clone(),
            role: member.role,
            state,
            lag,
            version: answers().next().map(|of| of.version.clone()),
            feature_level_max: answers().next().map(|of| of.feature_level_max),
        }
    }
}

fn list(client: &Client, mut output: Output, json: bool) -> Result<(), CliError> {
    let listing = Listing::ask(client)?;
    if json {
        output.json(&listing)?
    } else {
        output.line(&listing.text())?
    }
    output.flush()
}

/// Asks the cluster to add this node, retrying on a background thread. `nodes` has the addresses
/// of this node and of those to ask.
pub(crate) fn join_in_background(
    identity: &Identity,
    nodes: Vec<(NodeId, String)>,
    data: &Path,
    join: JoinOptions,
    options: ClientOptions,
) -> Result<(), CliError> {
    let (identity, joined) = (identity.clone(), data.join(JOINED));
    if joined.exists() || identity.replicas.is_some() {
        info!("this node has already joined the cluster");
        return Ok(());
    }
    let attempts = move || {
        for attempt in 0..JOIN_ATTEMPTS_MAX {
            match try_to_join(&identity, &nodes, join, options.clone()) {
                Ok(()) => {
                    if let Err(error) = File::create(&joined).and_then(|file| file.sync_all()) {
                        warn!(%error, "the next start will ask to join again");
                    }
                    return info!(role = join.role.name(), "this node is a member");
                }
                Err(ClientError::Options(PLACED)) => {
                    note!("loggos: {PLACED}: {HOW_TO_JOIN}");
                    crate::cli::stderr::flush();
                    // The node is no member and never will be, so it has nothing to shut down.
                    std::process::exit(Exit::Usage.code().into());
                }
                // The node itself may not listen yet.
                Err(_) if attempt == 0 => {}
                Err(error) => warn!(%error, "this node has not joined yet"),
            }
            std::thread::sleep(JOIN_RETRY_INTERVAL);
        }
        error!("this node has stopped trying to join: add it with `loggos member add`");
    };
    let thread = std::thread::Builder::new().name("loggos-join".to_owned()).spawn(attempts);
    thread.map(drop).map_err(|error| CliError::failed(format!("cannot start a thread: {error}")))
}

fn try_to_join(
    identity: &Identity,
    nodes: &[(NodeId, String)],
    join: JoinOptions,
    options: ClientOptions,
) -> Result<(), ClientError> {
    let client = Client::connect(nodes.iter().map(|(_, address)| address.clone()), options)?;
    let (_, address) = nodes.iter().find(|(node, _)| *node == identity.node).expect("it is listed");
    let own = client.identify(identity.node, address, join.role)?;
    let steps = match join.replaces {
        Some(old) => MemberChange::steps_to_replace(old, own),
        None => MemberChange::steps_to_add(own),
    };
    let changed = client.change_members(&steps, ChangeOptions::default(), |_, _| {});
    changed.or_else(|error| match cached_map(&client) {
        Ok(Some(map)) if map.nodes.iter().any(|of| of.incarnation == identity.incarnation) => {
            Ok(())
        }
        Ok(Some(_)) => Err(ClientError::Options(PLACED)),
        _ => Err(error),
    })
}
