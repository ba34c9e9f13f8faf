//! Derives a lower bound for Kafka leader epochs from the wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::sleep;

/// The start of 2026, in seconds since 1970.
const EPOCHS_BEGIN_S: u64 = 1_767_225_600;
/// How far another gateway's clock may lag behind this one's.
const SKEW_MAX: Duration = Duration::from_millis(100);
/// An epoch that is further ahead was not taken from a correct clock.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The lowest leader epoch that may begin now. Clients ignore a leader whose epoch is lower than
/// one that they have seen, so epochs follow the clock in order to rise even across a restore or a
/// recovery. A clock that is decades ahead is ignored, because it would exhaust the epochs.
pub(crate) fn epoch_min() -> i32 {
    let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    now_s.checked_sub(EPOCHS_BEGIN_S).filter(|seconds| *seconds < 1 << 30).unwrap_or(0) as i32
}

/// Waits until [`epoch_min`] is above `epoch` on every gateway.
pub(crate) async fn outlast(epoch: i32) {
    let next = UNIX_EPOCH + Duration::from_secs(EPOCHS_BEGIN_S + epoch.max(0) as u64 + 1);
    if let Ok(wait) = (next + SKEW_MAX).duration_since(SystemTime::now())
        && wait <= WAIT_MAX
    {
        sleep(wait).await;
    }
}
