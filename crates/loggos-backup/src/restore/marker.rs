//! The empty log that marks an unfinished restore. It keeps gateways away from their internal logs,
//! and its fence records what a resumed restore must agree with.

use super::plan::RestorePlan;
use crate::error::BackupError;

/// The bit of the fence that is set once an attempt has run with `--without-retention`. The higher
/// bits hold [`RestorePlan::restarts_digest`].
const WITHOUT_RETENTION: u64 = 1;

/// The fence that the marker must have before the plan writes a record.
pub(super) fn fence_for(plan: &RestorePlan<'_>) -> u64 {
    plan.restarts_digest << 1 | u64::from(plan.drops_retention)
}

/// Checks that the plan may continue the restore whose marker has this fence. An attempt that has
/// written nothing may not have set the fence yet.
pub(super) fn check_fence(
    fence: u64,
    plan: &RestorePlan<'_>,
    has_written: bool,
) -> Result<(), BackupError> {
    if fence & WITHOUT_RETENTION != 0 && !plan.drops_retention {
        return Err(BackupError::BegunWithoutRetention);
    }
    if (has_written || fence > 0) && fence >> 1 != plan.restarts_digest {
        return Err(BackupError::BegunAtOtherPoint);
    }
    Ok(())
}
