//! Notices that the process has not run for a while, as after SIGSTOP or in a frozen container.
//!
//! Clients may have given up on their requests meanwhile. If a socket is full, that news is still
//! in the client's kernel, so all gateways give it time to arrive before they change anything.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(250);
/// Clients rarely give up on a request sooner than this.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// A few round trips to a distant client.
pub const SETTLING_TIME: Duration = Duration::from_millis(500);

/// When the process was last seen running, and when its last pause ended.
#[derive(Debug)]
pub struct ProcessPauses(Mutex<(Instant, Option<Instant>)>);

impl ProcessPauses {
    /// Keeps watching until the runtime ends.
    pub fn start() -> Arc<ProcessPauses> {
        let pauses = Arc::new(ProcessPauses(Mutex::new((Instant::now(), None))));
        let watched = pauses.clone();
        tokio::spawn(async move {
            loop {
                sleep(TICK).await;
                watched.settled_at();
            }
        });
        pauses
    }

    /// Requests that are read before this time may have waited through the last pause.
    pub fn settled_at(&self) -> Option<Instant> {
        let (seen_at, woken_at) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if now >= std::mem::replace(seen_at, now) + PAUSE_MIN {
            *woken_at = Some(now);
        }
        woken_at.map(|at| at + SETTLING_TIME)
    }
}
