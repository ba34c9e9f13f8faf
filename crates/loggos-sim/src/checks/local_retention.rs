//! Tiering catches up.
//!
//! Property: once the cluster is at rest, no local record is beyond its local retention.

use loggos_base::Position;

use super::agreement::Agreement;
use super::values::Values;
use crate::model::Model;
use crate::plan::Plan;

/// Checks one group, whose leader's time of day is `now_ms`.
///
/// # Errors
/// When a log has records that should have left the disk.
pub(super) fn check(
    (model, values, agreement): (&Model, &Values, &Agreement),
    plan: &Plan,
    now_ms: u64,
) -> Result<(), String> {
    let Some(tier) = model.tier() else { return Ok(()) };
    for log in values.logs().filter(|log| !model.stays_local(*log)) {
        let Some(tiered) = model.tiered(log) else { continue };
        // A gap may have taken the timestamp of the next record.
        let oldest = (tiered.end.0..).map(Position).find(|at| !model.was_removed(log, *at));
        let Some(oldest_ms) = oldest.and_then(|at| model.timestamp(log, at)) else { continue };
        let own = tier.own_retentions.get(&log);
        let local = own.unwrap_or(&tier.settings.local);
        let bytes = match own {
            // After a trim, nodes have only an estimate of a log's size.
            Some(_) if tiered.start > Position(0) => 0,
            Some(_) => values.bytes_from(log, tiered.end, model),
            // The size limit is shared among the groups, and enforced to within one segment.
            None => {
                let needed = agreement.entry_bytes_from(model.lowest_slot(log, tiered.end));
                needed.saturating_sub(plan.log.segment_bytes) * plan.groups as u64
            }
        };
        let age_ms = now_ms.saturating_sub(oldest_ms);
        if local.bytes.is_some_and(|limit| bytes > limit)
            || local.age_s.is_some_and(|limit| age_ms > limit * 1000)
        {
            let text = format!("log {log} keeps {bytes} bytes and {age_ms} ms from {}", tiered.end);
            return Err(format!("{text} on disk, beyond {local:?}"));
        }
    }
    Ok(())
}
