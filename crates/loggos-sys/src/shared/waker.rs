//! Wakes a loop from other threads, through an eventfd that its ring reads or its epoll watches.
//!
//! Wake-ups that occur before the loop runs are coalesced into one system call. See
//! [`super::wake`].

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;

use super::wake::WakeFlags;

struct Inner {
    eventfd: OwnedFd,
    flags: WakeFlags,
}

/// Wakes an event loop from any thread with [`loggos_io::Event::Woken`]. The caller's earlier
/// writes are visible to the loop when it handles the event.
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

    /// Wakes the loop with an event. Several calls before the loop runs produce a single event.
    pub fn wake(&self) {
        if self.inner.flags.ask() {
            self.send();
        }
    }

    /// Wakes the loop without producing an event.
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

    /// Reads the eventfd after epoll has reported it. Returns whether the loop must report
    /// `Event::Woken`.
    pub fn take(&self) -> bool {
        let mut count = [0; 8];
        let taken = rustix::io::retry_on_intr(|| rustix::io::read(self.fd(), &mut count));
        assert_eq!(taken, Ok(8), "an eventfd that is readable has a count");
        self.arrived()
    }

    /// Called after the eventfd has been read. Returns whether the loop must report `Event::Woken`.
    pub(crate) fn arrived(&self) -> bool {
        self.inner.flags.arrived()
    }
}
