//! What the product's `crates/loggos-sys/src/shared/sync.rs` offers, in types whose every access
//! loom sees.

use loom::cell::UnsafeCell;

pub use loom::sync::Arc;
pub use loom::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Loom fails a model in which two threads use it at once.
pub struct SharedCell<T>(UnsafeCell<T>);

impl<T> SharedCell<T> {
    pub fn new(value: T) -> SharedCell<T> {
        SharedCell(UnsafeCell::new(value))
    }

    pub fn with_mut<R>(&self, write: impl FnOnce(*mut T) -> R) -> R {
        self.0.with_mut(write)
    }
}
