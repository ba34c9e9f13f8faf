//! Finds the connections whose end a multishot receive has missed.
//!
//! If a reset arrives behind unread bytes, the kernel may deliver the bytes, find the socket empty,
//! and wait for another wake-up, which never comes. A local shutdown can be missed in the same way.
//! The last completion looks like any other, so every connection that has received bytes is polled
//! a little later. One system call covers all of them, and idle connections cost nothing.

use std::os::fd::OwnedFd;
use std::time::Duration;

use loggos_base::Instant;
use loggos_io::ConnId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::shared::socket_options::shutdown;

/// How long after receiving bytes a connection is checked.
const CHECK_DELAY: Duration = Duration::from_secs(1);

/// The connections that have received bytes since the last check.
#[derive(Default)]
pub(super) struct HangupCheck {
    conns: Vec<ConnId>,
    due_at: Option<Instant>,
}

impl HangupCheck {
    /// Includes a connection in the next check.
    pub(super) fn add(&mut self, now: Instant, conn: ConnId) {
        self.conns.push(conn);
        self.due_at.get_or_insert(now + CHECK_DELAY);
    }

    pub(super) fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Returns the connections to check, and starts a new list.
    pub(super) fn take(&mut self) -> Vec<ConnId> {
        std::mem::take(self).conns
    }
}

/// Wakes the receives of those `sockets` that have hung up, so that they report the end.
pub(super) fn wake_hung_up(sockets: &[&OwnedFd]) -> rustix::io::Result<()> {
    let mut polls = Vec::from_iter(sockets.iter().map(|fd| PollFd::new(fd, PollFlags::empty())));
    poll(&mut polls, Some(&Timespec::default()))?;
    for (fd, polled) in sockets.iter().zip(&polls) {
        if polled.revents().contains(PollFlags::HUP) {
            // Both directions have ended already, so this only wakes the socket's waiters.
            shutdown(fd);
        }
    }
    Ok(())
}
