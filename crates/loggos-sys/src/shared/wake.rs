//! Tracks whether a wakeup is pending for a thread's loop, so that many wakeups cost one system
//! call.
//!
//! Used by [`super::waker`] and the event loop that it wakes. Guarantee: after [`WakeFlags::nudge`]
//! or [`WakeFlags::ask`], the loop calls [`WakeFlags::arrived`] at least once more, provided that
//! the caller sends a wake-up whenever these return true. The loop then sees all writes made before
//! the wake-up. `tools/loom` checks this.

use super::sync::{AtomicBool, Ordering};

/// The flags that the loop shares with the threads that wake it.
pub(crate) struct WakeFlags {
    /// Whether a wake-up is already pending, so that further ones need no system call.
    pending: AtomicBool,
    /// Whether the loop must report `Event::Woken` in addition to waking up.
    asked: AtomicBool,
}

impl WakeFlags {
    pub(crate) fn new() -> WakeFlags {
        WakeFlags { pending: AtomicBool::new(false), asked: AtomicBool::new(false) }
    }

    /// Requests a wake-up. Returns true if none was pending, in which case the caller must send
    /// one.
    #[must_use]
    pub(crate) fn nudge(&self) -> bool {
        !self.pending.swap(true, Ordering::AcqRel)
    }

    /// Like [`WakeFlags::nudge`], but the loop also reports `Event::Woken`.
    #[must_use]
    pub(crate) fn ask(&self) -> bool {
        self.asked.swap(true, Ordering::AcqRel);
        self.nudge()
    }

    /// Clears the flags after a wake-up. Returns whether the loop must report `Event::Woken`.
    ///
    /// The loop must check its queues after this call, because only later work triggers a new
    /// wake-up. Both accesses must be swaps, so that the loop sees the writes made before each of
    /// the coalesced wake-ups.
    #[must_use]
    pub(crate) fn arrived(&self) -> bool {
        self.pending.swap(false, Ordering::AcqRel);
        self.asked.swap(false, Ordering::AcqRel)
    }
}
