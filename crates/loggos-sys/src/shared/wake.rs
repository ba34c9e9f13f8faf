//! Tracks whether a wakeup is pending for a thread's loop, so that many wakeups cost one system
//! call.
//!
//! Used by [`super::waker`] and the loop that it wakes. Guarantee: after [`WakeFlags::nudge`] or
//! [`WakeFlags::ask`] the loop calls [`WakeFlags::arrived`] at least once more, provided that the
//! caller sends the wake if it must. From then on the loop sees what was written before the wake.
//! `tools/loom` checks it.

use super::sync::{AtomicBool, Ordering};

/// The flags that the loop shares with the threads that wake it.
pub(crate) struct WakeFlags {
    /// A wake is on its way: further ones need no system call.
    pending: AtomicBool,
    /// The loop must return an event, not only end its sleep.
    asked: AtomicBool,
}

impl WakeFlags {
    pub(crate) fn new() -> WakeFlags {
        WakeFlags { pending: AtomicBool::new(false), asked: AtomicBool::new(false) }
    }

    /// Ends a sleep of the loop. Returns whether the caller must send the wake.
    #[must_use]
    pub(crate) fn nudge(&self) -> bool {
        !self.pending.swap(true, Ordering::AcqRel)
    }

    /// As [`WakeFlags::nudge`], and the loop returns an event.
    #[must_use]
    pub(crate) fn ask(&self) -> bool {
        self.asked.swap(true, Ordering::AcqRel);
        self.nudge()
    }

    /// A wake has arrived. Returns whether the loop must return an event.
    ///
    /// From here on another wake is sent for anything new. So the loop checks what the wakes
    /// announce only after this call. These must be swaps: by them the loop sees what was written
    /// before each wake that this one stands for.
    #[must_use]
    pub(crate) fn arrived(&self) -> bool {
        self.pending.swap(false, Ordering::AcqRel);
        self.asked.swap(false, Ordering::AcqRel)
    }
}
