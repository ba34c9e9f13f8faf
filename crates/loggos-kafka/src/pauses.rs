//! Notices that the process has not run for a while, as after SIGSTOP or a frozen container.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(500);
/// Clients rarely give up on a request sooner than this.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// When the process was last seen running, and how often it has paused.
#[derive(Debug)]
pub(crate) struct ProcessPauses(Mutex<(Instant, u64)>);

impl ProcessPauses {
    /// Keeps counting until the runtime ends.
    pub(crate) fn start() -> Arc<ProcessPauses> {
        let pauses = Arc::new(ProcessPauses(Mutex::new((Instant::now(), 0))));
        let watched = pauses.clone();
        tokio::spawn(async move {
            loop {
                sleep(TICK).await;
                watched.count();
            }
        });
        pauses
    }

    /// The number of pauses so far, including one that has only just ended.
    pub(crate) fn count(&self) -> u64 {
        let (seen_at, count) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        *count += u64::from(now >= *seen_at + PAUSE_MIN);
        *seen_at = now;
        *count
    }
}
