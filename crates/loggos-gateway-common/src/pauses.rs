//! Detects that the process has been paused, for example by SIGSTOP or in a frozen container.
//!
//! Clients may have timed out and disconnected meanwhile. If a socket's receive buffer is full, the
//! disconnection is still queued in the client's kernel, so gateways wait for it to arrive before
//! they execute buffered writes.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(250);
/// The shortest gap that counts as a pause. Clients rarely time out sooner.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How long to wait for disconnections to arrive after a pause: a few round trips to a distant
/// client.
pub const SETTLING_TIME: Duration = Duration::from_millis(500);

/// Detects process pauses. Holds the time at which the process last ran, and the end of its last
/// pause.
#[derive(Debug)]
pub struct ProcessPauses(Mutex<(Instant, Option<Instant>)>);

impl ProcessPauses {
    /// Creates the detector, and spawns a task that updates it until the runtime shuts down.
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

    /// Returns the end of the last pause plus [`SETTLING_TIME`], or `None` if there was no pause. A
    /// request read before that time may have been abandoned by its client.
    pub fn settled_at(&self) -> Option<Instant> {
        let (seen_at, woken_at) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if now >= std::mem::replace(seen_at, now) + PAUSE_MIN {
            *woken_at = Some(now);
        }
        woken_at.map(|at| at + SETTLING_TIME)
    }
}
