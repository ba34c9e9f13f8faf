//! Rolls the disk of a cluster of one node back to before a rewrite. Its manifest then refers to an
//! object that has been deleted, although one of its records was never trimmed.
//!
//! Property: after a take-over, the node reads that record.

use loggos_base::rng::Rng;
use loggos_base::{LogId, Position};
use loggos_protocol::tier::LocalRetention;
use loggos_state::TierChange;

use super::{GRACE, Original, change_tier};
use crate::parts::coverage::Check;
use crate::plan::Plan;

/// The erasure period, in grace periods.
const ERASURE: u32 = 4;

/// Returns what has been checked, which is nothing if the node does not rewrite objects.
pub(super) fn run(
    mut original: Original,
    plan: &Plan,
    rng: &mut Rng,
) -> Result<Option<Check>, String> {
    if original.has_problem() || plan.tier.options.rewrite_feature_level > 0 {
        return Ok(None);
    }
    let (log, step) = (original.log, plan.core.election_timeout);
    let keep_local =
        |bytes| TierChange::SetLocalRetention(Some(LocalRetention { age_s: None, bytes }));
    // These two records share a block.
    change_tier(&mut original.lone, log, &keep_local(None));
    (0..2).try_for_each(|_| original.append(rng))?;
    change_tier(&mut original.lone, log, &keep_local(Some(0)));
    original.wait_for_upload()?;
    let (mut snapshot, last) =
        (original.lone.start_copy(plan, rng, None)?, original.records.len() - 1);

    let lone = &mut original.lone;
    let mut settings = lone.node().machine().tier().expect("it has a tier").settings().clone();
    settings.erasure_ms = Some(settings.grace_ms * u64::from(ERASURE));
    change_tier(lone, LogId(0), &TierChange::Configure(settings));
    let trimmed = lone.ask(|client| client.trim((), log, Position(last as u64), None));
    trimmed.map_err(|error| format!("the trim fails: {error:?}"))?;
    lone.run_until(step * GRACE * ERASURE, |_| false);

    snapshot.bucket = std::mem::take(&mut lone.bucket);
    snapshot.take_over()?;
    original.lone = snapshot.start_copy(plan, rng, None)?;
    if original.read(last)? != original.records[last] {
        return Err(format!("record {last} has changed"));
    }
    Ok(Some(Check::RollbackDrilled))
}
