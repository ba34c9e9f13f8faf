//! `loggos log abandon`: abandons records that have no intact copy, so that readers and segment
//! compaction can move past them. `loggos status` uses this module to list them.
//!
//! Guarantee: only the listed slots are abandoned, and only if no reachable member has them and the
//! operator has listed every member that is unreachable or may be able to restore the records.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use loggos_base::GroupId;
use loggos_client::blocking::Client;
use loggos_client::{GroupStatus, NodeStatus};
use loggos_node::wire::status::LostRecords;

use super::compaction;
use super::targets::{connect, find_log, is_witness};
use crate::cli::args::AbandonArgs;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// The interval between polls of the leader's progress.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// The records that the leader cannot read, and that no other member that answers has.
pub(crate) fn lost_records(group: &GroupStatus) -> Vec<&LostRecords> {
    let lacks = |status: &NodeStatus, slot: u64| {
        let awaits_snapshot = status.snapshot.is_some();
        // A witness drops slots that are still needed, and does not report them as lost.
        let has_dropped = is_witness(status) && slot <= status.trimmed;
        awaits_snapshot || has_dropped || status.damage.lost.iter().any(|lost| lost.slot == slot)
    };
    let answers = || group.nodes.iter().filter_map(|node| node.status.as_ref());
    let of_leader = leader(group).into_iter().flat_map(|status| &status.damage.lost);
    of_leader.filter(|lost| answers().all(|status| lacks(status, lost.slot))).collect()
}

/// The members that may have older copies of records that the leader has never fetched. Like the
/// leader they lack slots, but they do not report all of those records as lost.
pub(crate) fn possible_holders(group: &GroupStatus) -> Vec<u16> {
    let lacks_slots = |status: &&NodeStatus| status.snapshot.is_some_and(|of| of.missing_slots > 0);
    let Some(leader) = leader(group).filter(lacks_slots) else { return Vec::new() };
    let has_lost = |status: &NodeStatus, lost: &LostRecords| {
        let mut own = status.damage.lost.iter();
        own.any(|own| own.log == lost.log && own.first <= lost.first && lost.last <= own.last)
    };
    let answers = group.nodes.iter().filter_map(|node| node.status.as_ref());
    let behind = answers.filter(|status| status.snapshot.is_some() && !is_witness(status));
    let holders = behind.filter(|of| !leader.damage.lost.iter().all(|lost| has_lost(of, lost)));
    holders.map(|status| status.node).collect()
}

/// Tells the operator how to let a member restore the records of which it has older copies.
pub(crate) fn holder_advice(group: &GroupStatus, node: u16) -> String {
    format!(
        "node {node} may have older copies of the records, and restores them once it leads: wait \
         for that, or run `loggos transfer-leader --group {} --to {node}`",
        group.group.unwrap_or(0)
    )
}

/// Describes the lost records in one human-readable line.
pub(crate) fn describe(LostRecords { slot, log, first, last }: &LostRecords) -> String {
    format!("slot {slot}: positions {first} to {last} of the log {log:?}")
}

/// The command line that abandons these records.
pub(crate) fn command_for(group: &GroupStatus, lost: &[&LostRecords]) -> String {
    let slots: BTreeSet<u64> = lost.iter().map(|lost| lost.slot).collect();
    let slots: Vec<String> = slots.iter().map(u64::to_string).collect();
    format!("loggos log abandon --group {} --slots {}", group.group.unwrap_or(0), slots.join(","))
}

fn leader(group: &GroupStatus) -> Option<&NodeStatus> {
    group.nodes.iter().find(|node| Some(node.node) == group.leader)?.status.as_ref()
}

/// Abandons the slots, waits for completion, and lists the affected records.
pub(crate) fn run(output: &mut Output, args: &AbandonArgs) -> Result<(), CliError> {
    let client = connect(&args.target)?;
    let group = group_status(&client, args.group)?;
    let lost = check(&group, args).map_err(CliError::failed)?;
    for slot in args.slots.iter().filter(|slot| lost.iter().all(|lost| lost.slot != **slot)) {
        warning!("slot {slot} holds no retained records, so there is nothing to abandon in it");
    }
    for name in BTreeSet::from_iter(lost.iter().map(|lost| &lost.log)) {
        // A failed lookup must not prevent the repair.
        let found = find_log(&client, name).and_then(|log| compaction::find(&client, &log));
        if matches!(found, Ok(Some(_))) {
            warning!(
                "the log {name:?} is compacted: losing a record or tombstone can make an older \
                 value of its key current again, and a cleaned range gets only one placeholder"
            );
        }
    }
    if let Some(last) = lost.last() {
        wait_until_passed(&client.of_group(GroupId(args.group)), args, group.leader, last.slot)?;
        output.set_effect("the records were abandoned".to_owned());
    }
    lost.iter().try_for_each(|lost| {
        if args.json { output.json(lost) } else { output.line(&describe(lost)) }
    })
}

fn group_status(client: &Client, group: u16) -> Result<GroupStatus, CliError> {
    let status = client.cluster_status().map_err(CliError::failed)?;
    let found = status.group(GroupId(group)).cloned();
    found.ok_or_else(|| CliError::usage(format!("there is no group {group}")))
}

/// Returns the records that would be abandoned, or the reason why that is not allowed.
fn check<'a>(group: &'a GroupStatus, args: &AbandonArgs) -> Result<Vec<&'a LostRecords>, String> {
    let first_needed = leader(group).ok_or("the group has no leader")?.first_needed;
    let mut silent = group.nodes.iter().filter(|node| node.status.is_none()).map(|node| node.node);
    if let Some(node) = silent.find(|node| !args.without_nodes.contains(node)) {
        let text = format!("node {node} does not answer, and may have the records");
        return Err(format!("{text}: start it, or add --without-nodes {node}"));
    }
    check_holders(group, &args.without_nodes)?;
    let mut lost = lost_records(group);
    let mut needed = args.slots.iter().filter(|slot| **slot >= first_needed);
    if let Some(slot) = needed.find(|slot| lost.iter().all(|lost| lost.slot != **slot)) {
        return Err(format!("slot {slot} is not lost: `loggos status` lists the lost slots"));
    }
    lost.retain(|lost| Some(&lost.slot) <= args.slots.iter().max());
    match lost.iter().find(|lost| !args.slots.contains(&lost.slot)) {
        Some(earlier) => {
            Err(format!("slot {} is lost too, and must be abandoned first", earlier.slot))
        }
        None => Ok(lost),
    }
}

fn check_holders(group: &GroupStatus, without_nodes: &[u16]) -> Result<(), String> {
    let holder = possible_holders(group).into_iter().find(|of| !without_nodes.contains(of));
    holder.map_or(Ok(()), |node| {
        Err(format!("{}; to discard them, add --without-nodes {node}", holder_advice(group, node)))
    })
}

/// Waits until the leader has relocated the retained records up to slot `last`. The request is
/// repeated, because a new leader would not know about it. `checked` is the leader whose losses
/// were checked. Another one may lack records that the first could have restored.
fn wait_until_passed(
    client: &Client,
    args: &AbandonArgs,
    checked: Option<u16>,
    last: u64,
) -> Result<(), CliError> {
    let (mut progress, mut deadline) = (None, Instant::now() + args.target.timeout);
    while Instant::now() < deadline {
        let status = client.cluster_status().map_err(CliError::unknown)?;
        if let Some(group) = status.group(GroupId(args.group))
            && let Some(leader) = leader(group)
        {
            if leader.first_needed > last {
                return Ok(());
            }
            if group.leader != checked {
                check_holders(group, &args.without_nodes).map_err(CliError::unknown)?;
            }
            let abandon = |slot: &u64| client.abandon(*slot);
            args.slots.iter().try_for_each(abandon).map_err(CliError::unknown)?;
            let written = leader.compaction.written_bytes;
            if progress.replace(written) != Some(written) {
                deadline = Instant::now() + args.target.timeout;
            }
        }
        std::thread::sleep(ASK_INTERVAL);
    }
    Err(CliError::unknown("the leader is making no progress: check `loggos status` and retry"))
}

#[cfg(test)]
mod tests {
    use loggos_base::NodeId;
    use loggos_client::ClusterStatus;
    use loggos_node::wire::status::SnapshotStatus;

    use super::*;

    /// Two members that lack slots, and report these positions as lost. The first one leads.
    fn group(lost: [(u64, u64); 2]) -> GroupStatus {
        let answers = (1..).zip(lost).map(|(node, (first, last))| {
            let snapshot = Some(SnapshotStatus { missing_slots: 5, ..Default::default() });
            let mut status = NodeStatus { node, leader: Some(1), snapshot, ..Default::default() };
            status.damage.lost.push(LostRecords { slot: 7, log: "orders".into(), first, last });
            (NodeId(node), format!("h{node}:1"), Ok(status))
        });
        ClusterStatus::of_answers(vec![answers.collect()]).first
    }

    #[test]
    fn member_that_has_lost_fewer_records_than_the_leader_blocks_the_abandonment() {
        let holder = group([(0, 9), (4, 9)]);
        let refusal = check_holders(&holder, &[]).unwrap_err();
        assert!(refusal.contains("`loggos transfer-leader --group 0 --to 2`"), "{refusal}");
        assert!(refusal.ends_with("add --without-nodes 2"), "{refusal}");
        assert_eq!(check_holders(&holder, &[2]), Ok(()));
        assert_eq!(check_holders(&group([(4, 9), (4, 9)]), &[]), Ok(()));
        assert_eq!(check_holders(&group([(4, 9), (0, 9)]), &[]), Ok(()));
    }
}
