//! Derives a lower bound for Kafka leader epochs from the wall clock.

use std::time::UNIX_EPOCH;

/// The start of 2026, in seconds since 1970.
const EPOCHS_BEGIN_S: u64 = 1_767_225_600;

/// The lowest leader epoch that may begin now. Clients ignore a leader whose epoch is lower than
/// one that they have seen, so epochs follow the clock in order to rise even across a restore or a
/// recovery. A clock that is decades ahead is ignored, because it would exhaust the epochs.
pub(crate) fn epoch_min() -> i32 {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    now_s.checked_sub(EPOCHS_BEGIN_S).filter(|seconds| *seconds < 1 << 30).unwrap_or(0) as i32
}
