//! The operations that a backend must wait for when it is dropped.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Lets other threads see which operations are delaying the drop of a backend.
#[derive(Clone, Debug, Default)]
pub struct DrainStatus {
    in_flight: Arc<Mutex<Option<String>>>,
}

impl DrainStatus {
    /// A summary of the operations that the drop is waiting for, or `None` if it is not waiting.
    pub fn in_flight(&self) -> Option<String> {
        self.lock().clone()
    }

    pub fn set(&self, in_flight: Option<String>) {
        *self.lock() = in_flight;
    }

    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        // Poisoning is harmless, because the text is only ever replaced as a whole.
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
