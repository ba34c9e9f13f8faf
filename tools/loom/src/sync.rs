//! What the product's `crates/loggos-sys/src/shared/sync.rs` offers, in types whose every access
//! loom sees.

use std::collections::VecDeque;
use std::sync::Mutex;

pub use loom::sync::Arc;
pub use loom::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// A model of `rtrb`'s queue, which publishes values with a release store and an acquire load.
/// Loom does not see the mutex, so that pair is the only synchronization that the queue provides.
pub struct RingBuffer<T> {
    values: Mutex<VecDeque<T>>,
    capacity: usize,
    pushed: AtomicUsize,
}

/// Each end counts the values that have passed through it.
pub struct Producer<T>(std::sync::Arc<RingBuffer<T>>, usize);
pub struct Consumer<T>(std::sync::Arc<RingBuffer<T>>, usize);

pub enum PushError<T> {
    Full(T),
}

impl<T> RingBuffer<T> {
    #[allow(clippy::new_ret_no_self, reason = "it has the signature of the original")]
    pub fn new(capacity: usize) -> (Producer<T>, Consumer<T>) {
        let ring = std::sync::Arc::new(RingBuffer {
            values: Mutex::default(),
            capacity,
            pushed: AtomicUsize::new(0),
        });
        (Producer(ring.clone(), 0), Consumer(ring, 0))
    }
}

impl<T> Producer<T> {
    pub fn push(&mut self, value: T) -> Result<(), PushError<T>> {
        let Producer(ring, pushed) = self;
        if ring.values.lock().unwrap().len() == ring.capacity {
            return Err(PushError::Full(value));
        }
        ring.values.lock().unwrap().push_back(value);
        *pushed += 1;
        ring.pushed.store(*pushed, Ordering::Release);
        Ok(())
    }
}

impl<T> Consumer<T> {
    pub fn is_empty(&self) -> bool {
        self.0.pushed.load(Ordering::Acquire) == self.1
    }

    pub fn pop(&mut self) -> Result<T, ()> {
        if self.is_empty() {
            return Err(());
        }
        self.1 += 1;
        self.0.values.lock().unwrap().pop_front().ok_or(())
    }
}
