//! A reset is reported, however many bytes are queued ahead of it.

use std::collections::BTreeSet;
use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use loggos_io::{Event, Io, Net, Wait};
use rustix::net::sockopt;

use super::support::{TEST_TIMEOUT, ring_or_skip, turn_until};
use crate::uring::{RecvChunk, Uring, UringOptions};

const BUFFER_BYTES: usize = 1024;

/// Runs one turn, in which the ring must wake up by itself if a check is pending.
fn turn(uring: &mut Uring, events: &mut Vec<Event<RecvChunk>>) {
    let started = Instant::now();
    uring.turn(Wait::AtMost(TEST_TIMEOUT), events).unwrap();
    assert!(started.elapsed() < TEST_TIMEOUT, "the ring slept until its timeout");
}

/// The kernel fills a limited number of buffers in one pass, and can miss a reset behind bytes that
/// take several passes. The sizes lie on both sides of that limit.
#[test]
fn reset_behind_queued_bytes_is_reported() {
    let Some(()) = ring_or_skip() else { return };
    let options = UringOptions {
        recv_buffers: 1024,
        recv_buffer_bytes: BUFFER_BYTES,
        recv_socket_bytes: Some(200 * BUFFER_BYTES),
        ..UringOptions::default()
    };
    let mut uring = Uring::new(None, options).unwrap();
    let address = uring.listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let mut clients = Vec::new();
    let mut open = BTreeSet::new();
    for buffers in [1, 20, 40, 50, 70, 100] {
        clients.push((TcpStream::connect(address).unwrap(), buffers));
        turn_until(&mut uring, "a connection", |_, event| match event {
            Event::Accepted { conn, .. } => open.insert(conn),
            other => panic!("unexpected: {other:?}"),
        });
    }

    // Healthy connections pass their check, and must be checked again after further bytes.
    for (stream, _) in &mut clients {
        stream.write_all(b"x").unwrap();
        turn_until(&mut uring, "a byte", |_, event| matches!(event, Event::Received { .. }));
    }
    let mut events = Vec::new();
    while uring.sockets.next_deadline().is_some() {
        uring.turn(Wait::AtMost(Duration::from_millis(10)), &mut events).unwrap();
    }
    assert!(events.is_empty(), "{events:?}");

    for (mut stream, buffers) in clients {
        stream.write_all(&vec![7; buffers * BUFFER_BYTES]).unwrap();
        // With this option, closing the socket resets the connection.
        sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
    }
    while !open.is_empty() {
        turn(&mut uring, &mut events);
        for event in events.drain(..) {
            match event {
                Event::Received { conn, .. } => assert!(open.contains(&conn)),
                Event::Closed { conn, .. } => assert!(open.remove(&conn)),
                other => panic!("unexpected: {other:?}"),
            }
        }
    }
}
