//! Tests of the backend without io_uring on the real kernel, with real files, sockets and threads.

mod conformance;
mod disk;
mod faults;
mod sockets;

use std::os::fd::OwnedFd;

use tempfile::TempDir;

use super::{Posix, PosixOptions};
use crate::uring::tests::support::turn_until;
use loggos_io::{ConnId, DiskEvent, Event, Token};

pub(in crate::posix) use faults::Faults;

fn posix_in(dir: &TempDir, options: PosixOptions) -> Posix {
    Posix::new(Some(dir.path()), options).expect("it needs nothing special")
}

/// Registers a socket whose other end the test keeps.
fn adopt(posix: &mut Posix, socket: impl Into<OwnedFd>) -> ConnId {
    posix.adopt_socket(socket.into()).expect("it can be watched").expect("there is room")
}

/// Runs the event loop until the operation `token` has completed.
fn wait_for(posix: &mut Posix, token: Token) -> DiskEvent {
    let mut found = None;
    turn_until(posix, "a disk operation", |_, event| {
        match event {
            Event::Disk(event) if event.token == token => found = Some(event),
            other => panic!("unexpected: {other:?}"),
        }
        found.is_some()
    });
    found.expect("the loop ends with one")
}
