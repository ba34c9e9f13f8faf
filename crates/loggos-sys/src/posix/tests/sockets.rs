//! Sockets: edge-triggered events are not lost, and failures close a connection exactly once.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use loggos_io::{CloseReason, Event, Io, Net, SendPart, Wait};

use super::{adopt, turn_until};
use crate::posix::{Posix, PosixOptions};

fn posix() -> Posix {
    Posix::new(None, PosixOptions::default()).expect("it starts")
}

#[test]
fn end_behind_a_short_read_is_seen() {
    let mut posix = posix();
    for round in 0..50usize {
        let (mut near, far) = UnixStream::pair().unwrap();
        let far = adopt(&mut posix, far);
        // Depending on timing, epoll reports the data and the EOF together or separately.
        near.write_all(&vec![1; 1 + round]).unwrap();
        if round % 2 == 0 {
            posix.turn(Wait::No, &mut Vec::new()).unwrap();
            near.write_all(&[1]).unwrap();
        }
        drop(near);
        turn_until(&mut posix, "the end", |_, event| match event {
            Event::Received { conn, .. } => {
                assert_eq!(conn, far);
                false
            }
            Event::Closed { conn, reason: CloseReason::Ended } => conn == far,
            other => panic!("unexpected: {other:?}"),
        });
    }
}

#[test]
fn failed_send_closes_after_what_was_received() {
    let mut posix = posix();
    for is_paused in [false, true] {
        let (mut near, far) = UnixStream::pair().unwrap();
        let far = adopt(&mut posix, far);
        near.write_all(b"last words").unwrap();
        if is_paused {
            posix.pause(far);
        }
        // Shut down the peer's read side, so that the send fails with EPIPE.
        near.shutdown(std::net::Shutdown::Read).unwrap();
        posix.send(far, vec![SendPart::Bytes(vec![1; 100])]);
        let mut received = Vec::new();
        turn_until(&mut posix, "the end", |_, event| match event {
            Event::Received { chunk, .. } => {
                received.extend_from_slice(&chunk);
                false
            }
            Event::Closed { conn, reason: CloseReason::Failed(error) } => {
                assert_eq!(error.kind(), std::io::ErrorKind::BrokenPipe, "{error}");
                conn == far
            }
            other => panic!("unexpected: {other:?}"),
        });
        assert_eq!(received, if is_paused { &b""[..] } else { b"last words" });
        // The peer sees EOF, or a reset if its bytes were never read.
        assert_eq!(near.read(&mut [0; 10]).ok(), (!is_paused).then_some(0));
    }
}

#[test]
fn idle_loop_sleeps() {
    let mut posix = posix();
    let (_near, far) = UnixStream::pair().unwrap();
    adopt(&mut posix, far);
    let cpu = || rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    let before = cpu();
    for _ in 0..20 {
        posix.turn(Wait::AtMost(Duration::from_millis(10)), &mut Vec::new()).unwrap();
    }
    let used = cpu() - before;
    assert!(used.tv_sec == 0 && used.tv_nsec < 50_000_000, "{used:?} of 200 ms");
}
