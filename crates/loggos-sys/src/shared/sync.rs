//! The synchronization types of [`super::channel`] and [`super::wake`].
//!
//! They are imported from here so that `tools/loom` can substitute types that its checker observes.

pub(crate) use std::sync::Arc;
pub(crate) use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

pub(crate) use rtrb::{Consumer, Producer, PushError, RingBuffer};
