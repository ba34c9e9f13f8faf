//! Wakes a loop from other threads, through an eventfd that its ring reads or its epoll watches.
//!
//! Many wakes before the loop runs cost one system call: see [`super::wake`].

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;

use super::wake::WakeFlags;

struct Inner {
    eventfd: OwnedFd,
    flags: WakeFlags,
}

/// Wakes a loop from any thread: it gets [`loggos_io::Event::Woken`]. What the caller wrote before
/// waking is visible to the loop when it handles the event.
#[derive(Clone)]
pub struct Waker {
    inner: Arc<Inner>,
}

impl Waker {
    pub fn new() -> io::Result<Waker> {
        let flags = rustix::event::EventfdFlags::CLOEXEC;
        let eventfd = rustix::event::eventfd(0, flags)?;
        Ok(Waker { inner: Arc::new(Inner { eventfd, flags: WakeFlags::new() }) })
    }

    /// Wakes the loop, which gets an event. Several wakes before it runs are one event.
    pub fn wake(&self) {
        if self.inner.flags.ask() {
            self.send();
        }
    }

    /// Ends a sleep of the loop, without an event.
    #[doc(hidden)]
    pub fn nudge(&self) {
        if self.inner.flags.nudge() {
            self.send();
        }
    }

    fn send(&self) {
        let one = 1u64.to_ne_bytes();
        let written = rustix::io::retry_on_intr(|| rustix::io::write(&self.inner.eventfd, &one));
        // The counter is far from its maximum (one write per read), so this cannot block or fail.
        assert_eq!(written, Ok(8), "an eventfd takes a wake");
    }

    /// The descriptor that the loop reads.
    pub(crate) fn raw_fd(&self) -> RawFd {
        self.inner.eventfd.as_raw_fd()
    }

    /// The descriptor that a loop on epoll watches: readable once a wake has arrived.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.inner.eventfd.as_fd()
    }

    /// Takes a wake that has arrived, for a loop on epoll. Returns whether it owes an event.
    pub fn take(&self) -> bool {
        let mut count = [0; 8];
        let taken = rustix::io::retry_on_intr(|| rustix::io::read(self.fd(), &mut count));
        assert_eq!(taken, Ok(8), "an eventfd that is readable has a count");
        self.arrived()
    }

    /// The loop has read a wake. Returns whether it owes an event.
    pub(crate) fn arrived(&self) -> bool {
        self.inner.flags.arrived()
    }
}
