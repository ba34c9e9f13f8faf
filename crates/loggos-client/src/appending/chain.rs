//! Keeps the later appends of a writer from overtaking the retry of one that has timed out.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Links the appends of a writer that retries them itself. Once one of them times out, all later
/// ones to its group fail too, so the writer can repeat them in order. A chain never recovers.
#[derive(Clone, Debug, Default)]
pub struct AppendChain(Arc<AtomicBool>);

impl AppendChain {
    /// Whether the chain takes no more appends.
    pub fn is_broken(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Fails the chain's appends that are still waiting for their turn, and all future ones.
    pub fn set_broken(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl PartialEq for AppendChain {
    fn eq(&self, other: &AppendChain) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
