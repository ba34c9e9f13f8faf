//! The synchronization types, re-exported from the standard library.
//!
//! [`super::spsc`], [`super::channel`] and [`super::wake`] import them from here, so that the
//! models in `tools/loom` can replace them by the checker's types of the same names.

use std::cell::UnsafeCell;
pub(crate) use std::sync::Arc;
pub(crate) use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// Memory that threads use in turn. Code that dereferences a pointer to it must prove that no other
/// thread does so at the same time.
pub(crate) struct SharedCell<T>(UnsafeCell<T>);

impl<T> SharedCell<T> {
    pub(crate) fn new(value: T) -> SharedCell<T> {
        SharedCell(UnsafeCell::new(value))
    }

    /// Gives `write` a pointer to the value.
    pub(crate) fn with_mut<R>(&self, write: impl FnOnce(*mut T) -> R) -> R {
        write(self.0.get())
    }
}
