//! What a node's disk must hold when its votes begin to count.
//!
//! Checked when the node's messages leave. Both windows are short, and a power cut seldom hits one
//! of them; so each time the check looks at what a cut at this moment would leave.
//!
//! - Before a node sends its first acceptance at a ballot, its promise file holds that ballot.
//! - When a node regains its vote, its disk holds every chosen slot whose acceptance it had sent
//!   and lost (`paxos/truncation.rs`).
//! - A witness lets no slot go that a running voter has not applied.

use std::collections::BTreeMap;

use loggos_base::{Ballot, Checksum, GroupId, Member, Slot};
use loggos_log::format::classify::{FileKind, promise_in};
use loggos_log::inspect::inspect;

use crate::checks::{Checker, Violation};
use crate::machines::node::{SimNode, file_of_group};
use crate::parts::coverage::{Branch, Coverage};

const NAME: &str = "votes";

/// The node sends its first acceptance at this ballot.
pub(super) fn check_promise_file(
    node: &SimNode,
    group: usize,
    ballot: Ballot,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    if node.disk_health().is_damaged() || node.wrong_disk().is_some() {
        return Ok(());
    }
    let file = file_of_group(node.disk(), group, FileKind::Promise);
    let Some(name) = file else { return Ok(()) };
    let bytes = node.disk().durable_bytes(&name).expect("it has been listed");
    let promised = promise_in(&bytes).unwrap_or_default();
    if promised < ballot {
        let text = format!("node {} sends an acceptance at {ballot}", node.id());
        return Err(Violation::new(NAME, format!("{text}, its promise file holds {promised}")));
    }
    coverage.hit(Branch::PromiseFileChecked);
    Ok(())
}

/// Checks a group of a running node if it has regained its vote since the last call.
pub(super) fn check_regained_vote(
    node: &SimNode,
    group: usize,
    checker: &mut Checker,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let has_lost = |group| node.process().is_some_and(|p| !p.group(group).node().core().has_vote());
    if has_lost(group) {
        return Ok(());
    }
    let Some(lost) = checker.vote_regained(node.id()) else { return Ok(()) };
    coverage.hit(Branch::VoteRegained);
    // No single node can know what its disk has acknowledged and does not hold.
    if node.disk_health().has_lied() || node.has_disk_failed() {
        return Ok(());
    }
    check_holds(node, group, checker, &lost, coverage)
}

/// Checks that a power cut now would leave the chosen ones among these slots.
fn check_holds(
    node: &SimNode,
    group: usize,
    checker: &Checker,
    lost: &BTreeMap<Slot, Ballot>,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let group = GroupId(group as u16);
    let mut scratch = node.disk().after_power_cut();
    let mut held: BTreeMap<Slot, Checksum> = BTreeMap::new();
    let report = inspect(&mut scratch, &mut |found| {
        if found.group == group {
            held.insert(found.slot, Checksum::of(found.value));
        }
    });
    // Further damage may hide slots, which is not a matter of this rule. So does an unreadable
    // sector: an inspection ends there, and sees nothing of what is behind it.
    let Ok(report) = report else { return Ok(()) };
    if !report.is_sound() {
        return Ok(());
    }
    let covered = report.groups.iter().filter(|found| found.group == group.0);
    let covered = covered.flat_map(|found| &found.checkpoints).filter_map(|found| found.slot);
    let covered = Slot(covered.max().unwrap_or_default());
    for (slot, ballot) in lost.iter().filter(|(slot, _)| **slot > covered) {
        let chosen = checker.checksum(*slot);
        if chosen.is_some() && held.get(slot) != chosen.as_ref() {
            let text = format!("node {} has regained its vote in group {group}", node.id());
            let text = format!("{text} without chosen slot {slot}, whose acceptance at {ballot}");
            return Err(Violation::new(NAME, format!("{text} it had sent and lost")));
        }
        coverage.add(Branch::LossMadeGood, u64::from(chosen.is_some()));
    }
    Ok(())
}

/// Checks a group of a running node, if it is a witness in the newest epoch.
pub(super) fn check_witness(
    nodes: &[SimNode],
    index: usize,
    group: usize,
    checker: &Checker,
) -> Result<(), Violation> {
    let replica = |index: usize| Some(nodes[index].process()?.group(group).node());
    let newest = &checker.epochs().newest().configuration;
    let witness = replica(index)
        .filter(|of| of.identity().is_witness() && of.machine().epoch() == newest.epoch);
    let Some(witness) =
        witness.filter(|of| of.kept_slots().keep_from() > of.machine().first_needed_slot())
    else {
        return Ok(());
    };
    let lacks = |voter: &&Member| {
        let voter = replica(usize::from(voter.node.0) - 1);
        voter.is_some_and(|of| of.watermarks().applied.next() < witness.kept_slots().keep_from())
    };
    let Some(voter) = newest.members.iter().filter(|of| of.may_lead()).find(lacks) else {
        return Ok(());
    };
    let text = format!(
        "witness {} keeps slots from {} on",
        nodes[index].id(),
        witness.kept_slots().keep_from()
    );
    Err(Violation::new(NAME, format!("{text}, and node {} lacks earlier ones", voter.node)))
}
