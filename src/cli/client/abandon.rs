//! `loggos log abandon`: abandons records that have no intact copy, so that readers and segment
//! compaction can move past them. `loggos status` uses this module to list them.
//!
//! Guarantee: only the listed slots are abandoned, and only if no reachable member has them and the
//! operator has listed every unreachable member.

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
        wait_until_passed(&client.of_group(GroupId(args.group)), args, last.slot)?;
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

/// Waits until the leader has relocated the retained records up to slot `last`. The request is
/// repeated, because a new leader would not know about it.
fn wait_until_passed(client: &Client, args: &AbandonArgs, last: u64) -> Result<(), CliError> {
    let (mut progress, mut deadline) = (None, Instant::now() + args.target.timeout);
    while Instant::now() < deadline {
        args.slots.iter().try_for_each(|slot| client.abandon(*slot)).map_err(CliError::unknown)?;
        let status = client.cluster_status().map_err(CliError::unknown)?;
        if let Some(leader) = status.group(GroupId(args.group)).and_then(leader) {
            if leader.first_needed > last {
                return Ok(());
            }
            let written = leader.compaction.written_bytes;
            if progress.replace(written) != Some(written) {
                deadline = Instant::now() + args.target.timeout;
            }
        }
        std::thread::sleep(ASK_INTERVAL);
    }
    Err(CliError::unknown("the leader is making no progress: check `loggos status` and retry"))
}
