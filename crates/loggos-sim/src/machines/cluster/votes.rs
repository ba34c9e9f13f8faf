//! What a node's disk must hold when its votes begin to count.
//!
//! Checked when the node's messages are sent. Both windows are short, and a power cut seldom hits
//! one of them; so each time the check looks at what a power cut at this moment would leave.
//!
//! - Before a node sends its first acceptance at a ballot, its promise file holds that ballot.
//! - When a node regains its vote, its disk holds every chosen slot whose acceptance it had sent
//!   and lost (`truncation.rs` in `loggos-paxos`).
//! - A witness drops no slot that a voter would lack after a power cut.

use std::collections::BTreeMap;

use loggos_base::{Ballot, Checksum, GroupId, Slot};
use loggos_log::format::classify::{FileKind, promise_in};
use loggos_log::inspect::inspect;

use crate::checks::{Checker, Violation};
use crate::machines::node::{SimNode, file_of_group};
use crate::parts::coverage::{Branch, Check, Coverage};
use crate::plan::Plan;

const NAME: &str = "votes";

/// Checks that `ballot` is durable in the promise file when the node sends its first acceptance at
/// it.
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
    // A node cannot detect writes that its disk acknowledged and then lost.
    if node.disk_health().has_lied() || node.has_disk_failed() {
        return Ok(());
    }
    check_holds(node, group, checker, &lost, coverage)
}

/// Checks that the chosen slots in `lost` would survive a power cut now.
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
    // Skip disks with further damage, which may hide slots. For example, inspection stops at an
    // unreadable sector.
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
    (index, group): (usize, usize),
    plan: &Plan,
    checker: &Checker,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let witness = nodes[index].process().expect("it runs").group(group).node();
    let newest = &checker.epochs().newest().configuration;
    let (needed, kept) = (witness.machine().first_needed_slot(), witness.kept_slots().keep_from());
    if witness.machine().epoch() != newest.epoch || kept <= needed {
        return Ok(());
    }
    let voters = newest.members.iter().filter(|of| of.may_lead());
    let voters = voters.map(|of| &nodes[usize::from(of.node.0) - 1]);
    // Damage may have come after the voter's report.
    for voter in voters.filter(|of| !of.disk_health().is_damaged() && of.wrong_disk().is_none()) {
        let lacks = match voter.open_copy(plan, GroupId(group as u16)) {
            Ok(restarted) => {
                let from = needed.max(restarted.machine().first_needed_slot());
                let missing = restarted.kept_slots().first_missing_from(from);
                missing.unwrap_or(restarted.watermarks().applied.next())
            }
            Err(_) => needed,
        };
        if lacks < kept {
            let text = format!("witness {} keeps slots from {kept} on", nodes[index].id());
            let text = format!("{text}, and node {} would restart without {lacks}", voter.id());
            return Err(Violation::new(NAME, text));
        }
        coverage.hit(Check::WitnessChecked);
    }
    Ok(())
}
