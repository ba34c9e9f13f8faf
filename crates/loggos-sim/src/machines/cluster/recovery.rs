//! Checks that a node loses data, loses its vote or exits only when a disk fault justifies it.
//!
//! The cluster calls these checks after a start or a failure, and evicts or restarts the node.

use loggos_base::Slot;
use loggos_log::LogError;
use loggos_node::node::{NodeFailure, RecoveredState};

use super::checkers::Checkers;
use crate::checks::{Checker, Violation};
use crate::machines::node::{DownReason, SimNode, corruption_flags};
use crate::parts::coverage::{Branch, Coverage};
use crate::plan::Plan;

/// Checks and returns each group's recovered state. Returns `None` if the disk silently lost data.
pub(super) fn check_start(
    started: &mut SimNode,
    plan: &Plan,
    checkers: &mut Checkers,
    coverage: &mut Coverage,
) -> Result<Option<Vec<RecoveredState>>, Violation> {
    let recovery = |text: String| Err(Violation::new("recovery", text));
    let (id, health) = (started.id(), started.disk_health());
    let process = started.process().expect("it has just started");
    let found: Vec<RecoveredState> =
        process.groups().iter().map(|group| group.node().probe().recovered().clone()).collect();
    let (is_damaged, has_lied) = (health.is_damaged(), health.has_lied());
    // Read errors can also cost a node its vote. After a truncation it stays voteless, across
    // restarts, until it has recovered the lost slots.
    let is_sound = !health.may_fail() && !checkers.is_voteless(id) && !started.has_disk_failed();
    for (group, found) in found.iter().enumerate() {
        coverage.add(Branch::StartedVoteless, u64::from(!found.votes));
        if !found.votes && is_sound {
            return recovery(format!("node {id} starts without a vote on a sound disk"));
        }
        if !found.votes {
            // The node has truncated the damaged data.
            started.disk_health_mut().forget_segment_damage(group);
        }
    }
    check_corruption_flags(started, plan, coverage)?;
    let durable = started.durable_entries();
    let misses = |((checker, found), durable): ((&Checker, &RecoveredState), &u64)| {
        let forgets = is_damaged && !checker.holds_sent(id, found);
        forgets || found.votes && found.entries < *durable
    };
    if checkers.iter().zip(&found).zip(durable).any(misses) {
        if !has_lied {
            return recovery(format!("node {id} goes on without {durable:?}: {found:?}"));
        }
        // Nothing on the disk shows that something is missing, so no protocol can survive it.
        coverage.hit(Branch::DiskLied);
        return Ok(None);
    }
    for (group, found) in found.iter().enumerate() {
        started.set_durable_entry(group, found.entries);
    }
    let is_restart = started.starts() > 1;
    coverage.add(Branch::DamageSurvived, u64::from(is_damaged));
    coverage.add(Branch::Reopened, u64::from(is_restart));
    for (checker, found) in checkers.iter_mut().zip(&found) {
        checker.recovered(id, found, coverage)?;
        coverage.add(Branch::TornTailCut, u64::from(found.torn_bytes > 0));
        coverage.add(Branch::PromiseRepaired, u64::from(found.promise_repaired));
        coverage.add(Branch::FooterDamaged, u64::from(found.footers_damaged));
        coverage.add(Branch::AcceptedRecovered, found.accepted.len() as u64);
        coverage.add(Branch::CheckpointUsed, u64::from(found.checkpoint.0 > Slot::NONE));
    }
    Ok(Some(found))
}

/// Checks that a single node with a corruption flag restarts only if the damage is gone. A node
/// with peers may restart, and its scrub finds the damage again.
fn check_corruption_flags(
    started: &SimNode,
    plan: &Plan,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let health = started.disk_health();
    let flags = corruption_flags(started.disk(), plan.groups);
    for (group, is_flagged) in flags.into_iter().enumerate() {
        if !health.corruption_flags_at_start()[group] {
            continue;
        }
        if let Some(damage) =
            health.segment_damage(started.disk(), group).filter(|_| plan.nodes == 1)
        {
            let text = format!("node {} had found damage, and opens over it", started.id());
            return Err(Violation::new("corruption flag", format!("{text}: {damage}")));
        }
        coverage.add(Branch::CorruptionFlagRemoved, u64::from(!is_flagged));
    }
    Ok(())
}

/// Checks that a disk fault justifies a process's exit.
pub(super) fn check_failure(
    failed: &mut SimNode,
    failure: &NodeFailure,
    plan: &Plan,
    coverage: &mut Coverage,
) -> Result<(), Violation> {
    let health = failed.disk_health();
    let (may_fail, has_errors) = (health.may_fail(), health.has_errors(failed.disk()));
    let is_corrupt = matches!(failure, NodeFailure::Open(LogError::Corrupt(_)));
    if may_fail && is_corrupt && !health.is_beyond_repair() && plan.nodes > 1 {
        let text = format!("node {} stops for what its peers have: {failure}", failed.id());
        return Err(Violation::new("repair", text));
    }
    if may_fail && is_corrupt {
        // The scrub has found damage that a fully verifying startup would have rejected.
        failed.set_down(DownReason::Refused(failure.to_string()));
        coverage.hit(Branch::ScrubFoundDamage);
        coverage.hit(Branch::DamageFound);
        let is_flagged = corruption_flags(failed.disk(), plan.groups).contains(&true);
        coverage.add(Branch::CorruptionFlagWritten, u64::from(is_flagged));
        if !is_flagged && !failed.has_disk_failed() {
            let text = format!("node {} leaves no corruption flag for {failure}", failed.id());
            return Err(Violation::new("corruption flag", text));
        }
    } else if !may_fail && !has_errors {
        let text = format!("node {} stops for what it must survive: {failure}", failed.id());
        return Err(Violation::new("recovery", text));
    }
    Ok(())
}
