//! The operations that a backend must wait for when it is dropped.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Tells other threads what a backend that is being dropped still waits for.
#[derive(Clone, Debug, Default)]
pub struct DrainStatus {
    in_flight: Arc<Mutex<Option<String>>>,
}

impl DrainStatus {
    /// The operations in flight, by kind; `None` before the ring is dropped, and afterwards.
    pub fn in_flight(&self) -> Option<String> {
        self.lock().clone()
    }

    pub fn set(&self, in_flight: Option<String>) {
        *self.lock() = in_flight;
    }

    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        // Also after a panic of the thread that held the lock: the text is replaced as a whole.
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
