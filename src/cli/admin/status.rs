//! `loggos status`: queries every member and prints the results in one table.

mod placement;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use loggos_client::health::Danger;
use loggos_client::{
    ClusterStatus, GroupStatus, MemberReport, NodeStatus, QuorumState, QuorumStatus,
};
use loggos_node::wire::status::{
    DamageStatus, IoBackend, MemberRole, RoleStatus, SnapshotStatus, SpaceHeldStatus,
};
use loggos_protocol::LimitStatus;

use super::warnings::{write_clocks, write_limits};
use crate::cli::args::{StatusArgs, StatusCheck};
use crate::cli::client::abandon::{
    UNREAD_INDEX, command_for, describe, has_unread_index, lost_records, older_copies,
    possible_holders,
};
use crate::cli::client::targets::connect_to_blank;
use crate::cli::error::{CliError, Exit};
use crate::cli::node::backend::POSIX_COST;
use crate::cli::output::{Output, write_rows};

/// Queries every member and prints the cluster's status.
pub(crate) fn run(args: &StatusArgs) -> Result<(), CliError> {
    let client = connect_to_blank(&args.target)?;
    let status = client.cluster_status().map_err(CliError::usage)?;
    let health = client.block_on(async |client| client.health(status).await);
    let (status, dangers) = (&health.status, describe_dangers(&health.dangers));
    let open = client.block_on(async |client| client.open_transactions(status).await);
    let oldest_transaction = open.first();
    let print = || {
        let mut output = Output::stdout();
        if args.json {
            output.json(&Report { health: &health, oldest_transaction })?;
        } else if args.stages {
            status
                .all_groups()
                .iter()
                .try_for_each(|group| output.write(stages(group).as_bytes()))?;
        } else {
            output.write(table(status).as_bytes())?;
            if let Some(summary) = &health.placement {
                output.write(placement::describe(summary).as_bytes())?;
            }
            if let Some(oldest) = oldest_transaction {
                output.line(&format!(
                    "\noldest transaction: {}",
                    super::transactions::describe(oldest)
                ))?;
            }
            dangers.iter().try_for_each(|danger| output.line(&format!("\ndanger: {danger}")))?;
        }
        output.flush()
    };
    // A closed pipe counts as success, so it must not hide a failed check.
    let printed = print();
    let Some(wanted) = args.check else { return printed };
    status.all_groups().iter().try_for_each(|group| {
        check(group, wanted).map_err(|why| {
            CliError::new(Exit::Found, format!("the check has failed{}: {why}", of_group(group)))
        })
    })?;
    if wanted == StatusCheck::Healthy && !dangers.is_empty() {
        return Err(CliError::new(
            Exit::Found,
            format!("the check has failed: {}", dangers.join("; ")),
        ));
    }
    printed
}

/// The output of `--json`.
#[derive(serde::Serialize)]
struct Report<'a> {
    #[serde(flatten)]
    health: &'a loggos_client::health::ClusterHealth,
    #[serde(skip_serializing_if = "Option::is_none")]
    oldest_transaction: Option<&'a loggos_client::transaction::OpenTransaction>,
}

/// A danger that several groups of a node share is described once.
fn describe_dangers(dangers: &[Danger]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    dangers.iter().map(Danger::to_string).filter(|text| seen.insert(text.clone())).collect()
}

/// Fails with the reason if the group is not as `--check` requires.
fn check(group: &GroupStatus, wanted: StatusCheck) -> Result<(), String> {
    let needs_all = wanted == StatusCheck::Healthy;
    let has_votes = match group.quorum.state {
        QuorumState::Blank => return Err("the cluster is not yet founded".to_owned()),
        QuorumState::Healthy => true,
        QuorumState::Degraded => !needs_all,
        QuorumState::VotesLost | QuorumState::Lost => false,
    };
    if !has_votes || disk_obstacle(group).is_some() {
        return Err(describe_quorum(group));
    }
    let mut answers = group.nodes.iter().filter_map(|node| node.status.as_ref());
    if !answers.any(|of| of.role == RoleStatus::Leader && Some(of.node) == group.leader) {
        return Err("no member leads".to_owned());
    }
    match group.nodes.iter().find(|node| needs_all && node.status.is_none()) {
        Some(silent) => Err(format!("node {} does not answer", silent.node)),
        None => Ok(()),
    }
}

const COLUMNS: [&str; 12] = [
    "node", "address", "role", "ballot", "epoch", "chosen", "applied", "durable", "trimmed", "lag",
    "lease", "contact",
];

fn table(cluster: &ClusterStatus) -> String {
    let groups = cluster.all_groups();
    let leader_of = |status: &GroupStatus| {
        status.leader.map_or("none known".to_owned(), |leader| format!("node {leader}"))
    };
    let mut text = String::new();
    if let [status] = groups {
        text = format!("cluster {}, leader {}\n", cluster.cluster, leader_of(status));
        if let Some(id) = cluster_id(status) {
            text.push_str(&format!("id {id}\n"));
        }
        text.push('\n');
        let mut rows = vec![COLUMNS.map(str::to_owned)];
        rows.extend(status.nodes.iter().map(|node| row(node, status)));
        write_rows(&rows, &mut text);
    } else {
        text.push_str(&format!("cluster {}, {} groups\n\n", cluster.cluster, groups.len()));
        let with_group = |group: String, cells: [String; 12]| -> [String; 13] {
            let cells: Vec<String> = std::iter::once(group).chain(cells).collect();
            cells.try_into().expect("one more than a row has")
        };
        let mut rows = vec![with_group("group".to_owned(), COLUMNS.map(str::to_owned))];
        for status in groups {
            let group = status.group.unwrap_or(0).to_string();
            let of_group = status.nodes.iter().map(|node| row(node, status));
            rows.extend(of_group.map(|cells| with_group(group.clone(), cells)));
        }
        write_rows(&rows, &mut text);
    }
    write_quorums(groups, &mut text);
    for (node, status) in answers(groups) {
        if status.disk_full {
            let what = "its disk is full, so it takes no appends until there is room";
            text.push_str(&format!("\n{node}: {what}\n"));
        }
        if let Some(SpaceHeldStatus { by, from_slot, bytes }) = status.space_held {
            text.push_str(&format!(
                "\n{node}: keeps {} MiB that no record needs, because node {by} may still fetch \
                 slots from {from_slot} on\n",
                bytes >> 20,
            ));
        }
    }
    let mut seen = BTreeSet::new();
    for (node, status) in answers(groups).filter(|(_, status)| seen.insert(status.node)) {
        if let Some(warning) =
            status.resources.certificate.as_ref().and_then(|of| of.warning.as_ref())
        {
            text.push_str(&format!("\n{node}: {warning}\n"));
        }
    }
    write_clocks(groups, &mut text);
    write_limits(groups, &mut text);
    write_snapshots(groups, &mut text);
    write_damage(groups, &mut text);
    groups.iter().for_each(|group| write_lost(group, &mut text));
    // Report an unreachable node once, not once per group.
    let mut told = BTreeSet::new();
    for node in groups.iter().flat_map(|group| &group.nodes) {
        if let Some(error) = node.error.as_ref().filter(|_| told.insert(node.node)) {
            text.push_str(&format!("\nnode {} does not answer: {error}\n", node.node));
        }
    }
    write_standing(groups, &mut text);
    write_differences(groups, &mut text);
    write_backends(groups, &mut text);
    text
}

/// A suffix such as `, group 2`, or an empty string if there is only one group.
pub(super) fn of_group(group: &GroupStatus) -> String {
    group.group.map_or(String::new(), |group| format!(", group {group}"))
}

/// The label and status of each responding node in each group.
fn answers(groups: &[GroupStatus]) -> impl Iterator<Item = (String, &NodeStatus)> {
    groups.iter().flat_map(|group| {
        group.nodes.iter().filter_map(move |node| {
            let status = node.status.as_ref()?;
            Some((format!("node {}{}", node.node, of_group(group)), status))
        })
    })
}

/// Reports how many members can vote, and how to restore the others. Groups with the same report
/// share a line.
fn write_quorums(groups: &[GroupStatus], text: &mut String) {
    let mut lines: BTreeMap<String, Vec<String>> = BTreeMap::new();
    // `write_standing` reports blank nodes.
    for group in groups.iter().filter(|group| group.quorum.state != QuorumState::Blank) {
        let number = group.group.unwrap_or(0).to_string();
        lines.entry(describe_quorum(group)).or_default().push(number);
    }
    for (line, of) in &lines {
        let of_groups =
            if lines.len() > 1 { format!("group {}: ", of.join(", ")) } else { String::new() };
        text.push_str(&format!("\n{of_groups}{line}\n"));
    }
}

fn describe_quorum(group: &GroupStatus) -> String {
    let QuorumStatus { state, members, voting, failures_survivable, .. } = &group.quorum;
    let left = match (state, failures_survivable) {
        (QuorumState::Lost, _) => "appends wait".to_owned(),
        (QuorumState::VotesLost, _) if group.leader.is_none() => "appends wait".to_owned(),
        _ if let Some(why) = disk_obstacle(group) => {
            format!("but appends wait because disks {why}")
        }
        (_, 0) => "no other member may fail".to_owned(),
        (_, 1) => "1 more member may fail".to_owned(),
        (_, more) => format!("{more} more members may fail"),
    };
    let mut line = format!("quorum {}: {voting} of {members} votes, {left}", state.name());
    for step in quorum_steps(group) {
        line.push_str("; ");
        line.push_str(&step);
    }
    line
}

/// How disks block writes, if the leader's is full or too few voters can store an append.
fn disk_obstacle(group: &GroupStatus) -> Option<&'static str> {
    let is_learner = |node: &NodeStatus| {
        node.members.iter().any(|own| own.id == node.node && own.role == MemberRole::Learner)
    };
    let answers = group.nodes.iter().filter_map(|node| node.status.as_ref());
    let (blocked, able): (Vec<_>, Vec<_>) = answers
        .filter(|node| !is_learner(node))
        .partition(|node| node.disk_full || is_stalled(node));
    let blocks = |node: &&NodeStatus| {
        (node.disk_full && Some(node.node) == group.leader) || able.len() < node.accept_quorum
    };
    let working = able.len() + blocked.iter().filter(|node| !is_stalled(node)).count();
    let blocking = blocked.into_iter().find(blocks)?;
    Some(if working < blocking.accept_quorum { "hang" } else { "are full" })
}

pub(super) fn is_stalled(node: &NodeStatus) -> bool {
    node.limits.iter().any(|limit| limit.name == LimitStatus::DISK_WAIT_MS)
}

/// The recovery steps for the operator: which nodes to start, and how to restore lost votes.
fn quorum_steps(group: &GroupStatus) -> Vec<String> {
    let QuorumStatus { state, voting, majority, to_start, to_repair, .. } = &group.quorum;
    let list = |nodes: &[u16]| nodes.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
    let mut steps = Vec::new();
    if !to_start.is_empty() {
        steps.push(format!("start node {}", list(to_start)));
    }
    let full =
        group.nodes.iter().filter(|node| node.status.as_ref().is_some_and(|of| of.disk_full));
    let full = Vec::from_iter(full.map(|node| node.node));
    if !full.is_empty() && group.leader.is_none() {
        steps.push(format!("free space on node {}", list(&full)));
    } else if !full.is_empty() {
        steps.push(format!("trim logs, or free space on node {}", list(&full)));
        steps.push("trimming a compacted log deletes its keys".to_owned());
    }
    if !to_repair.is_empty() {
        let nodes = list(to_repair);
        steps.push(match group.leader {
            Some(leader) if *state == QuorumState::VotesLost => {
                format!("keep node {leader} running until node {nodes} votes again")
            }
            None if voting + to_start.len() < *majority => {
                format!("repair node {nodes}: see votes-lost in docs/failure-modes.md")
            }
            None => format!(
                "node {nodes} needs the others to vote again: if they are lost, see votes-lost in \
                 docs/failure-modes.md"
            ),
            Some(_) => format!("node {nodes} will vote again once it has caught up"),
        });
    }
    steps
}

/// Reports the nodes that are receiving a snapshot.
fn write_snapshots(groups: &[GroupStatus], text: &mut String) {
    for (node, status) in answers(groups) {
        let Some(snapshot) = status.snapshot else { continue };
        let SnapshotStatus { state_bytes, received_bytes, missing_slots } = snapshot;
        text.push_str(&format!("\n{node}: receives a snapshot, "));
        text.push_str(&match state_bytes {
            0 if missing_slots == 0 => "and writes the checkpoints that complete it\n".to_owned(),
            0 => format!("and lacks the old records of {missing_slots} slots\n"),
            _ => format!("{received_bytes} of {state_bytes} bytes of the state so far\n"),
        });
        if has_unread_index(status) {
            text.push_str(&format!("{node}: {UNREAD_INDEX}\n"));
        } else if let count @ 1.. = older_copies(status) {
            text.push_str(&format!(
                "{node}: keeps older copies of {count} of those records, and restores them if no \
                 member has the slots\n"
            ));
        }
    }
}

/// The nodes that have found damage in their logs.
fn write_damage(groups: &[GroupStatus], text: &mut String) {
    for (node, status) in answers(groups) {
        let DamageStatus { found, unrepaired_slots, repaired_slots, .. } = status.damage;
        if found == 0 {
            continue;
        }
        text.push_str(&format!(
            "\n{node}: found {found} damaged places since it started; {repaired_slots} slots were \
             repaired from its peers, {unrepaired_slots} still need repair; check its disk\n"
        ));
    }
}

/// Reports the records that no reachable member can read.
fn write_lost(group: &GroupStatus, text: &mut String) {
    let lost = lost_records(group);
    if lost.is_empty() {
        return;
    }
    let mut lines = String::from_iter(lost.iter().map(|lost| format!("  {}\n", describe(lost))));
    if lost.len() >= DamageStatus::LOST_LISTED_MAX {
        lines.push_str("  and possibly more\n");
    }
    if let Some((_, advice)) = possible_holders(group).first() {
        return text.push_str(&format!("\nthe leader lacks these records:\n{lines}{advice}\n"));
    }
    text.push_str(&format!("\nno member that answers has these records:\n{lines}"));
    let command = command_for(group, &lost);
    text.push_str(&format!(
        "Start any stopped members. Only if no copy is left, discard these records for good with: \
         {command}\n"
    ));
}

/// Appends a line to `text` that lists the nodes running without io_uring, if there are any.
fn write_backends(groups: &[GroupStatus], text: &mut String) {
    let known = groups.iter().flat_map(|group| &group.nodes).filter_map(|n| n.status.as_ref());
    let posix = known.filter(|status| status.resources.io == Some(IoBackend::Posix));
    let nodes: BTreeSet<u16> = posix.map(|status| status.node).collect();
    if !nodes.is_empty() {
        let nodes: Vec<String> = nodes.iter().map(u16::to_string).collect();
        let nodes = nodes.join(", ");
        text.push_str(&format!("\nwithout io_uring (--io posix): node {nodes}; {POSIX_COST}\n"));
    }
}

fn cluster_id(status: &GroupStatus) -> Option<&String> {
    let known = status.nodes.iter().filter_map(|node| node.status.as_ref());
    known.filter_map(|status| status.cluster_id.as_ref()).next()
}

/// Reports nodes that have not joined yet, and nodes that reject each other's connections.
fn write_standing(groups: &[GroupStatus], text: &mut String) {
    let Some(group) = groups.first() else { return };
    let known = || group.nodes.iter().filter_map(|node| node.status.as_ref());
    let blank: Vec<String> = known()
        .filter(|status| status.role == RoleStatus::Blank)
        .map(|status| status.node.to_string())
        .collect();
    if !blank.is_empty() {
        let advice = match cluster_id(group) {
            None => "the cluster is not yet founded: run `loggos init`",
            Some(_) => {
                "not part of the cluster yet: wait for it to catch up, or check the logs of its \
                 peers"
            }
        };
        text.push_str(&format!("\nblank: node {}; {advice}\n", blank.join(", ")));
    }
    for status in known() {
        for member in &status.members {
            if let Some(why) = &member.refused {
                text.push_str(&format!("\nnodes {} and {}: {why}\n", status.node, member.id));
            }
        }
    }
}

/// Reports the replicas of each group whose states have diverged.
fn write_differences(groups: &[GroupStatus], text: &mut String) {
    for group in groups {
        let known = group.nodes.iter().filter_map(|node| node.status.as_ref());
        let pairs = known.flat_map(|status| {
            let differs = status.state.differs.iter();
            differs.map(|other| {
                let pair = (status.node.min(other.node), status.node.max(other.node));
                (pair, other.slot)
            })
        });
        let pairs: BTreeMap<(u16, u16), u64> = pairs.collect();
        let of_group = of_group(group);
        for ((one, other), slot) in pairs {
            text.push_str(&format!(
                "\nnodes {one} and {other}{of_group}: their states differ after slot {slot}; see \
                 exit code 9 in docs/failure-modes.md\n"
            ));
        }
    }
}

/// Formats the latency of each commit stage for every responding node.
fn stages(status: &GroupStatus) -> String {
    let mut text = String::new();
    let us = |us: f64| format!("{us:.1}");
    let of_group = of_group(status);
    let answers = status.nodes.iter().filter_map(|node| node.status.as_ref());
    for status in answers {
        let role = role_of(status);
        writeln!(text, "node {}{of_group}, {role}", status.node)
            .expect("writing to a string does not fail");
        let head = ["stage", "count", "p50 us", "p90", "p99", "p99.9", "max", "mean"];
        let mut rows = vec![head.map(str::to_owned)];
        rows.extend(status.stages.iter().filter(|stage| stage.count > 0).map(|stage| {
            let [p50, p90, p99] = [stage.us_p50, stage.us_p90, stage.us_p99].map(us);
            let [p999, max, mean] = [stage.us_p999, stage.us_max, stage.us_mean].map(us);
            [stage.stage.clone(), stage.count.to_string(), p50, p90, p99, p999, max, mean]
        }));
        write_rows(&rows, &mut text);
        text.push('\n');
    }
    text
}

fn row(node: &MemberReport, cluster: &GroupStatus) -> [String; 12] {
    let none = || "-".to_owned();
    let Some(status) = &node.status else {
        let mut row = [(); 12].map(|()| none());
        row[0] = node.node.to_string();
        row[1] = node.address.clone();
        row[2] = "unreachable".to_owned();
        row[11] = contact(node.node, cluster).unwrap_or_else(none);
        return row;
    };
    [
        node.node.to_string(),
        node.address.clone(),
        role_of(status),
        format!("{}.{}", status.ballot.round, status.ballot.node),
        status.epoch.to_string(),
        status.chosen.to_string(),
        status.applied.to_string(),
        status.durable.to_string(),
        status.trimmed.to_string(),
        node.lag.map_or_else(none, |lag| lag.to_string()),
        status.lease.map_or_else(none, |lease| format!("{} ms", lease.remaining_ms)),
        contact(node.node, cluster).unwrap_or_else(none),
    ]
}

/// How long ago the leader (or, without one, anybody) last heard from `node`.
fn contact(node: u16, cluster: &GroupStatus) -> Option<String> {
    let asked = cluster.nodes.iter().filter(|other| other.node != node);
    let heard = |other: &MemberReport| {
        let members = &other.status.as_ref()?.members;
        let ago_ms = members.iter().find(|member| member.id == node)?.last_contact_ms?;
        Some((Some(other.node) != cluster.leader, ago_ms))
    };
    asked.filter_map(heard).min().map(|(_, ago_ms)| format!("{ago_ms} ms"))
}

/// The node's role, with a note if it has lost its vote.
fn role_of(status: &NodeStatus) -> String {
    let role = format!("{:?}", status.role).to_lowercase();
    let own = status.members.iter().find(|member| member.id == status.node).map(|own| own.role);
    let role =
        own.filter(|own| *own != MemberRole::Voter).map_or(role, |own| own.name().to_owned());
    if status.vote_lost { format!("{role}, no vote") } else { role }
}

#[cfg(test)]
mod tests {
    use loggos_base::NodeId;
    use loggos_node::wire::status::{BallotStatus, MemberStatus, ResourceStatus, RoleStatus};

    use super::*;

    fn status(node: u16, chosen: u64, leader: Option<u16>) -> NodeStatus {
        NodeStatus {
            cluster: "demo".into(),
            node,
            role: if leader == Some(node) { RoleStatus::Leader } else { RoleStatus::Follower },
            leader,
            ballot: BallotStatus { round: 3, node: 2 },
            chosen,
            applied: chosen,
            members: (1..=3)
                .map(|id| MemberStatus {
                    id,
                    last_contact_ms: (id != node).then(|| u64::from(10 * node + id)),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }
    }

    #[test]
    fn answers_are_merged_and_silence_is_shown() {
        let address = |node: u16| format!("h{node}:1");
        let answers = vec![
            (NodeId(1), address(1), Ok(status(1, 90, Some(2)))),
            (NodeId(2), address(2), Ok(status(2, 100, Some(2)))),
            (NodeId(3), address(3), Err("refused".into())),
        ];
        let text = table(&ClusterStatus::of_answers(vec![answers.clone()]));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines[0], "cluster demo, leader node 2");
        let cells = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(cells(lines[2]), COLUMNS);
        assert_eq!(cells(lines[3])[2..6], ["follower", "3.2", "0", "90"]);
        // The last-contact times of nodes 1 and 3 come from the leader.
        assert!(lines[3].ends_with("21 ms") && lines[5].ends_with("23 ms"), "{text}");
        assert!(text.contains("node 3 does not answer: refused"), "{text}");
        let quorum = "\nquorum degraded: 2 of 3 votes, no other member may fail; start node 3\n";
        assert!(text.contains(quorum), "{text}");

        let text = table(&ClusterStatus::of_answers(vec![answers.clone(), answers]));
        let lines: Vec<_> = text.lines().collect();
        assert_eq!((lines[0], lines.len()), ("cluster demo, 2 groups", 13), "{text}");
        assert_eq!(cells(lines[6])[..4], ["1", "1", "h1:1", "follower"]);
        assert_eq!(text.matches("node 3 does not answer").count(), 1);
    }

    #[test]
    fn lost_votes_have_a_name_and_a_remedy() {
        // Which nodes have lost their votes, which are down, and who leads.
        let line = |damaged: &[u16], down: &[u16], leader: Option<u16>| {
            let answer = |node: u16| {
                let vote_lost = damaged.contains(&node);
                let status = NodeStatus { vote_lost, ..status(node, 9, leader) };
                let answer = if down.contains(&node) { Err("gone".to_owned()) } else { Ok(status) };
                (NodeId(node), format!("h{node}:1"), answer)
            };
            let answers = (1..=3).map(answer).collect();
            let text = table(&ClusterStatus::of_answers(vec![answers]));
            text.lines().find(|line| line.starts_with("quorum")).expect("it is shown").to_owned()
        };
        assert_eq!(line(&[], &[], Some(1)), "quorum healthy: 3 of 3 votes, 1 more member may fail");
        assert_eq!(
            line(&[2], &[], Some(1)),
            "quorum degraded: 2 of 3 votes, no other member may fail; node 2 \
             will vote again once it has caught up"
        );
        assert_eq!(
            line(&[2, 3], &[], Some(1)),
            "quorum votes-lost: 1 of 3 votes, no other member may fail; keep node 1 running until \
             node 2, 3 votes again"
        );
        assert_eq!(
            line(&[2], &[3], None),
            "quorum votes-lost: 1 of 3 votes, appends wait; start node 3; node 2 needs the others \
             to vote again: if they are lost, see votes-lost in docs/failure-modes.md"
        );
        assert_eq!(
            line(&[2, 3], &[], None),
            "quorum votes-lost: 1 of 3 votes, appends wait; repair node 2, 3: see votes-lost in \
             docs/failure-modes.md"
        );
        assert_eq!(
            line(&[], &[2, 3], None),
            "quorum lost: 1 of 3 votes, appends wait; start node 2, 3"
        );
    }

    #[test]
    fn a_full_disk_and_an_empty_follower_are_shown() {
        let address = |node: u16| format!("h{node}:1");
        let mut empty = status(1, 100, Some(2));
        (empty.applied, empty.durable) = (0, 0);
        let space_held = Some(SpaceHeldStatus { by: 3, from_slot: 41, bytes: 192 << 20 });
        let snapshot =
            Some(SnapshotStatus { state_bytes: 90, received_bytes: 30, ..Default::default() });
        let full = NodeStatus { disk_full: true, space_held, snapshot, ..status(2, 100, Some(2)) };
        let answers = vec![(NodeId(1), address(1), Ok(empty)), (NodeId(2), address(2), Ok(full))];
        let status = ClusterStatus::of_answers(vec![answers]);
        let lags: Vec<_> = status.first.nodes.iter().map(|node| node.lag).collect();
        assert_eq!(lags, [Some(100), Some(0)]);
        let text = table(&status);
        assert_eq!(text.matches("disk is full").count(), 1, "{text}");
        assert!(text.contains("2 of 2 votes, but appends wait because disks are full"), "{text}");
        assert!(text.contains("\nnode 2: its disk is full"), "{text}");
        assert!(text.contains("\nnode 2: keeps 192 MiB"), "{text}");
        assert!(text.contains("because node 3 may still fetch slots from 41 on"), "{text}");
        assert!(text.contains("node 2: receives a snapshot, 30 of 90 bytes"), "{text}");
    }

    #[test]
    fn nodes_without_io_uring_are_named_once() {
        let answer = |node: u16, io| {
            let resources = ResourceStatus { io, ..Default::default() };
            let status = NodeStatus { resources, ..status(node, 5, None) };
            (NodeId(node), format!("h{node}:1"), Ok(status))
        };
        let [uring, posix] = [IoBackend::Uring, IoBackend::Posix].map(Some);
        let answers = || vec![answer(1, posix), answer(2, uring), answer(3, posix)];
        let text = table(&ClusterStatus::of_answers(vec![answers(), answers()]));
        assert!(text.contains("\nwithout io_uring (--io posix): node 1, 3; "), "{text}");
        let text = table(&ClusterStatus::of_answers(vec![vec![answer(1, uring), answer(2, None)]]));
        assert!(!text.contains("io_uring"), "{text}");
    }
}
