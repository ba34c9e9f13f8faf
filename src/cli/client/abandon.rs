//! `loggos log abandon`: abandons records that have no intact copy, so that readers and segment
//! compaction can move past them. `loggos status` uses this module to list them.
//!
//! Guarantee: only the listed slots are abandoned, and only if no reachable member has them and the
//! operator has listed every member that is unreachable or may be able to restore the records.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use loggos_base::{GroupId, NodeId};
use loggos_client::blocking::Client;
use loggos_client::{ClientError, ErrorCode, GroupStatus, LimitStatus, NodeStatus};
use loggos_node::wire::status::{DamageStatus, LostRecords};

use super::compaction;
use super::targets::{connect, find_log, is_witness};
use crate::cli::args::AbandonArgs;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// The interval between polls of the leader's progress.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

const RETRY: &str = "check `loggos status` and retry";

/// What to say about a member for which [`has_unread_index`] holds.
pub(crate) const UNREAD_INDEX: &str = "cannot read the index of a segment, which may hold older \
    copies: fix the error in its log, or else copy its directory and restart it, which may give \
    those copies up";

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

/// The number of missing records that a member can restore from older copies.
pub(crate) fn older_copies(status: &NodeStatus) -> u64 {
    let listed = status.limits.iter().find(|limit| limit.name == LimitStatus::OLDER_COPIES);
    listed.map_or(0, |limit| limit.used)
}

/// Whether a member cannot tell which older copies it has.
pub(crate) fn has_unread_index(status: &NodeStatus) -> bool {
    status.limits.iter().any(|limit| limit.name == LimitStatus::UNCERTAIN_RECORDS)
}

/// The members that may be able to restore records that the leader has lost, each with advice for
/// the operator.
pub(crate) fn possible_holders(group: &GroupStatus) -> Vec<(u16, String)> {
    let lacks_slots = |status: &&NodeStatus| status.snapshot.is_some_and(|of| of.missing_slots > 0);
    let Some(leader) = leader(group).filter(lacks_slots) else { return Vec::new() };
    let has_lost_as_much = |status: &NodeStatus| {
        leader.damage.lost.len() < DamageStatus::LOST_LISTED_MAX
            && leader.damage.lost.iter().all(|lost| is_among(lost, &status.damage.lost))
    };
    let advice = |status: &NodeStatus| {
        let NodeStatus { node, snapshot, .. } = status;
        if snapshot.is_some_and(|of| of.state_bytes > 0) {
            Some(format!("node {node} is catching up, and may have older copies: wait for it"))
        } else if has_unread_index(status) {
            Some(format!("node {node} {UNREAD_INDEX}"))
        } else if older_copies(status) == 0 || has_lost_as_much(status) {
            None
        } else if older_copies(status) > older_copies(leader) {
            let number = group.group.unwrap_or(0);
            let transfer = format!("`loggos transfer-leader --group {number} --to {node}`");
            let remedy = if status.disk_full {
                format!(
                    "its disk is full, so run {transfer}, which stops appends for up to a minute, \
                     and in that time abandon whatever `loggos status` still lists. If it is too \
                     full to keep the lead, add space to its disk"
                )
            } else {
                format!("wait for that, or run {transfer}")
            };
            Some(format!(
                "node {node} has older copies of some of them, and restores those once it leads: \
                 {remedy}"
            ))
        } else {
            Some(format!(
                "node {node} has no more older copies than the leader, but they may be of other \
                 records: stop it and copy its directory, which can be recovered alone"
            ))
        }
    };
    let answers = group.nodes.iter().filter_map(|node| node.status.as_ref());
    let others = answers.filter(|status| status.node != leader.node && !is_witness(status));
    others.filter_map(|status| Some((status.node, advice(status)?))).collect()
}

fn is_among(lost: &LostRecords, list: &[LostRecords]) -> bool {
    list.iter().any(|of| of.log == lost.log && of.first <= lost.first && lost.last <= of.last)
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
    if lost.len() >= DamageStatus::LOST_LISTED_MAX {
        warning!("only the first {} ranges of abandoned records are listed", lost.len());
    }
    if let Some(last) = lost.last() {
        wait_until_passed(&client.of_group(GroupId(args.group)), args, &group, last.slot)?;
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
    match possible_holders(group).into_iter().find(|(node, _)| !without_nodes.contains(node)) {
        Some((node, advice)) => Err(format!(
            "the records may not all be lost: {advice}. To do without its copies, add \
             --without-nodes {node}"
        )),
        None => Ok(()),
    }
}

/// Checks that the slots stand for no more records than they did in `checked`. The leader may have
/// found more damage since, and a new one may lack records that the first could have restored.
fn check_again(
    group: &GroupStatus,
    checked: &GroupStatus,
    args: &AbandonArgs,
) -> Result<(), String> {
    let [now, before] = [group, checked].map(|of| leader(of).map_or(&[][..], |of| &of.damage.lost));
    let mut abandoned = now.iter().filter(|lost| args.slots.contains(&lost.slot));
    let unlisted = abandoned.find(|lost| !is_among(lost, before));
    if unlisted.is_some() || group.leader != checked.leader {
        check_holders(group, &args.without_nodes)?;
    }
    match unlisted.filter(|_| before.len() < DamageStatus::LOST_LISTED_MAX) {
        Some(lost) => Err(format!("more records are lost now ({}): {RETRY}", describe(lost))),
        None => Ok(()),
    }
}

/// Waits until the leader has relocated the retained records up to slot `last`. The request is
/// repeated, because a new leader would not know about it.
fn wait_until_passed(
    client: &Client,
    args: &AbandonArgs,
    checked: &GroupStatus,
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
            check_again(group, checked, args).map_err(CliError::unknown)?;
            let abandon = |slot: &u64| client.abandon_on_member(NodeId(leader.node), *slot);
            match args.slots.iter().try_for_each(abandon) {
                // The next round checks whichever member leads by then.
                Ok(())
                | Err(ClientError::Unavailable { .. } | ClientError::OutcomeUnknown { .. }) => {}
                Err(ClientError::Server { code, .. })
                    if code.is_retryable() || code == ErrorCode::OutcomeUnknown => {}
                Err(error @ ClientError::Server { code: ErrorCode::BadRequest, .. }) => {
                    return Err(CliError::unknown(format!("{error}: {RETRY}")));
                }
                Err(error) if progress.is_none() => return Err(CliError::operation(&error)),
                Err(error) => return Err(CliError::unknown(error)),
            }
            let written = leader.compaction.written_bytes;
            if progress.replace(written) != Some(written) {
                deadline = Instant::now() + args.target.timeout;
            }
        }
        std::thread::sleep(ASK_INTERVAL);
    }
    Err(CliError::unknown(format!("the leader is making no progress: {RETRY}")))
}

#[cfg(test)]
mod tests {
    use loggos_client::ClusterStatus;
    use loggos_node::wire::status::SnapshotStatus;

    use super::*;

    /// A member that has lost the positions from `first` to 9 in each of several logs, and has this
    /// many older copies.
    fn member(logs: usize, first: u64, older_copies: u64) -> NodeStatus {
        let snapshot = Some(SnapshotStatus { missing_slots: 5, ..Default::default() });
        let mut status = NodeStatus { leader: Some(1), snapshot, ..Default::default() };
        let lost = |log: usize| LostRecords { slot: 7, log: log.to_string(), first, last: 9 };
        status.damage.lost.extend((0..logs).map(lost));
        let name = LimitStatus::OLDER_COPIES.to_owned();
        status.limits.push(LimitStatus { name, used: older_copies, ..Default::default() });
        status
    }

    fn check_beside(leader: NodeStatus, other: NodeStatus, without: &[u16]) -> Result<(), String> {
        let answers = (1..).zip([leader, other]).map(|(node, status)| {
            (NodeId(node), format!("h{node}:1"), Ok(NodeStatus { node, ..status }))
        });
        check_holders(&ClusterStatus::of_answers(vec![answers.collect()]).first, without)
    }

    #[test]
    fn member_that_has_lost_fewer_records_than_the_leader_blocks_the_abandonment() {
        let refusal = check_beside(member(1, 0, 0), member(1, 4, 4), &[]).unwrap_err();
        assert!(refusal.contains("`loggos transfer-leader --group 0 --to 2`"), "{refusal}");
        assert!(refusal.ends_with("add --without-nodes 2"), "{refusal}");
        assert_eq!(check_beside(member(1, 0, 0), member(1, 4, 4), &[2]), Ok(()));
        assert_eq!(check_beside(member(1, 4, 4), member(1, 4, 4), &[]), Ok(()));
        assert_eq!(check_beside(member(1, 4, 4), member(1, 2, 2), &[]), Ok(()));
    }

    #[test]
    fn member_that_cannot_read_an_index_blocks_the_abandonment() {
        let mut other = member(0, 0, 0);
        other.limits[0].name = LimitStatus::UNCERTAIN_RECORDS.to_owned();
        let refusal = check_beside(member(1, 0, 0), other, &[]).unwrap_err();
        assert!(refusal.contains("node 2 cannot read the index"), "{refusal}");
    }

    #[test]
    fn lists_that_are_cut_off_are_not_compared() {
        let with_copies = |count| member(DamageStatus::LOST_LISTED_MAX, 0, count);
        let refusal = check_beside(with_copies(0), with_copies(40), &[]).unwrap_err();
        assert!(refusal.contains("transfer-leader"), "{refusal}");
        assert_eq!(check_beside(with_copies(40), with_copies(0), &[]), Ok(()));
        let refusal = check_beside(with_copies(40), with_copies(30), &[]).unwrap_err();
        assert!(refusal.contains("copy its directory"), "{refusal}");
    }
}
