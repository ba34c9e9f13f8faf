//! Connections that are migrated from the thread that accepts them to another one.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos_base::GroupId;
use loggos_io::{ConnId, Event, Io, MIGRATION_BYTES_MAX, Net, SendPart, Wait};

use super::support::{TEST_TIMEOUT, ring_or_skip, turn_until};
use crate::shared::migration::{MIGRATING_BYTES_MAX, MIGRATIONS_MAX};
use crate::shared::{MigrationEndpoint, Waker, migration_endpoints};
use crate::uring::{Uring, UringOptions};

/// The number of connections in `migrated_connections_lose_no_bytes`.
const CONNECTIONS: usize = 40;
/// The number of bytes that each client sends. It is within the migration limit, even if all of
/// them arrive before the migration.
const BYTES: usize = 200_000;

const _: () = assert!(BYTES <= MIGRATION_BYTES_MAX);

/// The expected byte at offset `place` of a client's stream.
fn byte_at(client: usize, place: usize) -> u8 {
    (place * 31 + place / 251 + client * 7) as u8
}

fn ring() -> Uring {
    let mut uring = Uring::new(None, UringOptions::default()).expect("io_uring works here");
    uring.faults.sleeps_through_deadlines = true;
    uring
}

/// Spawns a thread that echoes the data of migrated connections, and exits on `Event::Woken`. It
/// sleeps with a long timeout, so that a lost wake-up fails the test.
fn receiver(endpoint: MigrationEndpoint, running: Sender<Waker>) -> JoinHandle<usize> {
    std::thread::spawn(move || {
        let mut uring = ring();
        uring.set_migration_endpoint(endpoint);
        running.send(uring.waker()).unwrap();
        let mut open: Vec<(ConnId, Vec<u8>)> = Vec::new();
        let mut migrated = 0;
        let mut events = Vec::new();
        loop {
            let asleep_since = Instant::now();
            uring.turn(Wait::AtMost(TEST_TIMEOUT), &mut events).unwrap();
            assert!(asleep_since.elapsed() < TEST_TIMEOUT, "nobody woke the receiver");
            for event in events.drain(..) {
                match event {
                    Event::Migrated { conn, from, received } => {
                        assert!(from.ip().is_loopback());
                        migrated += 1;
                        open.push((conn, received));
                    }
                    Event::Received { conn, chunk } => {
                        let (_, bytes) = open.iter_mut().find(|(of, _)| *of == conn).unwrap();
                        bytes.extend_from_slice(&chunk);
                    }
                    Event::Sent { conn, .. } => uring.close(conn),
                    Event::Woken => return migrated,
                    other => panic!("unexpected: {other:?}"),
                }
            }
            open.retain_mut(|(conn, bytes)| {
                let whole = bytes.len() >= BYTES;
                if whole {
                    uring.send(*conn, vec![SendPart::Bytes(std::mem::take(bytes))]);
                }
                !whole
            });
        }
    })
}

/// A client that sends its stream in pieces and reads what comes back.
fn client(address: SocketAddr, number: usize) -> JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut stream = TcpStream::connect(address).unwrap();
        let bytes: Vec<u8> = (0..BYTES).map(|place| byte_at(number, place)).collect();
        let (first, rest) = bytes.split_at(1 + number * 100);
        stream.write_all(first).unwrap();
        rest.chunks(7_000 + number).for_each(|piece| stream.write_all(piece).unwrap());
        let mut back = Vec::new();
        stream.read_to_end(&mut back).unwrap();
        back
    })
}

#[test]
fn migrated_connections_lose_no_bytes() {
    let Some(()) = ring_or_skip() else { return };
    let mut endpoints = migration_endpoints(3, MIGRATIONS_MAX).into_iter();
    let mut uring = ring();
    uring.set_migration_endpoint(endpoints.next().unwrap());
    let (running, wakers): (Sender<Waker>, Receiver<Waker>) = channel();
    let threads: Vec<_> = endpoints.map(|endpoint| receiver(endpoint, running.clone())).collect();
    let wakers: Vec<Waker> = threads.iter().map(|_| wakers.recv().unwrap()).collect();
    let address = uring.listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let clients: Vec<_> = (0..CONNECTIONS).map(|number| client(address, number)).collect();
    let mut given = 0;
    let started = Instant::now();
    let (mut events, mut turn) = (Vec::new(), Vec::<(ConnId, Vec<u8>)>::new());
    // Keep turning until all sockets have left, because a migration waits for its receive to end.
    while given < CONNECTIONS || !uring.sockets.is_empty() {
        uring.turn(Wait::AtMost(Duration::from_millis(10)), &mut events).unwrap();
        for event in events.drain(..) {
            let Event::Received { conn, chunk } = event else { continue };
            match turn.iter_mut().find(|(of, _)| *of == conn) {
                Some((_, bytes)) => bytes.extend_from_slice(&chunk),
                None => turn.push((conn, chunk.to_vec())),
            }
        }
        for (conn, bytes) in turn.drain(..) {
            // Alternate between the two groups. Any later event for this connection would be
            // counted again, and fail the assertion below.
            uring.migrate(conn, GroupId(1 + (given % 2) as u16), bytes);
            given += 1;
        }
        assert!(started.elapsed() < TEST_TIMEOUT);
    }
    assert_eq!(given, CONNECTIONS);
    // The message that wakes the last receiver is submitted with the next turn.
    uring.turn(Wait::No, &mut events).unwrap();
    for (number, client) in clients.into_iter().enumerate() {
        let back = client.join().unwrap();
        assert_eq!(back.len(), BYTES, "client {number}");
        assert!((0..BYTES).all(|place| back[place] == byte_at(number, place)), "client {number}");
    }
    wakers.iter().for_each(Waker::wake);
    let counts: Vec<usize> = threads.into_iter().map(|thread| thread.join().unwrap()).collect();
    assert_eq!(counts, [CONNECTIONS / 2, CONNECTIONS / 2]);
    assert_eq!(uring.stats().conns_refused, 0);
}

#[test]
fn wakes_sleeping_threads_and_waits_for_late_ones() {
    let Some(()) = ring_or_skip() else { return };
    let mut endpoints = migration_endpoints(2, MIGRATIONS_MAX).into_iter();
    let mut uring = ring();
    uring.set_migration_endpoint(endpoints.next().unwrap());
    let address = uring.listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let give = |uring: &mut Uring| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"x").unwrap();
        turn_until(uring, "a connection to migrate", |uring, event| match event {
            Event::Received { conn, chunk } => {
                uring.migrate(conn, GroupId(1), chunk.to_vec());
                true
            }
            _ => false,
        });
        let mut events = Vec::new();
        while !uring.sockets.is_empty() {
            uring.turn(Wait::AtMost(Duration::from_millis(10)), &mut events).unwrap();
        }
        // One more turn submits the pending wake-up message.
        uring.turn(Wait::No, &mut events).unwrap();
        stream
    };
    // Migrate one connection before the receiving thread exists.
    let early = give(&mut uring);
    let (told, hears) = channel();
    let endpoint = endpoints.next().unwrap();
    let other = std::thread::spawn(move || {
        let mut uring = ring();
        uring.set_migration_endpoint(endpoint);
        for _ in 0..2 {
            let started = Instant::now();
            let mut events = Vec::new();
            while events.is_empty() {
                uring.turn(Wait::AtMost(TEST_TIMEOUT * 10), &mut events).unwrap();
            }
            assert!(matches!(events[0], Event::Migrated { .. }), "{events:?}");
            // The turn returned long before its timeout, so the thread must have been woken.
            assert!(started.elapsed() < TEST_TIMEOUT);
            told.send(()).unwrap();
        }
    });
    hears.recv_timeout(TEST_TIMEOUT).unwrap();
    let late = give(&mut uring);
    hears.recv_timeout(TEST_TIMEOUT).unwrap();
    other.join().unwrap();
    drop((early, late));
}

/// Both ends of a connection.
fn pair() -> (TcpStream, TcpStream) {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (near, listener.accept().unwrap().0)
}

#[test]
fn migrated_bytes_are_bounded() {
    let Some(()) = ring_or_skip() else { return };
    let mut uring = ring();
    let mut all = migration_endpoints(2, MIGRATIONS_MAX);
    let absent = all.pop().unwrap();
    uring.set_migration_endpoint(all.pop().unwrap());
    let mut events = Vec::new();
    let is_closed = |mut near: TcpStream| {
        near.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        near.read(&mut [0; 8]).unwrap_or(0) == 0
    };

    // The connection exceeds the byte limit before the migration starts.
    let (near, far) = pair();
    let conn = uring.adopt_socket(far.into()).unwrap();
    uring.migrate(conn, GroupId(1), vec![0; MIGRATION_BYTES_MAX + 1]);
    uring.turn(Wait::No, &mut events).unwrap();
    assert_eq!(uring.stats().conns_refused, 1);
    assert!(is_closed(near));

    // The connection exceeds the byte limit while its receive is being cancelled.
    let (mut near, far) = pair();
    let conn = uring.adopt_socket(far.into()).unwrap();
    uring.turn(Wait::No, &mut events).unwrap();
    uring.faults.cancels_lost = 1;
    uring.migrate(conn, GroupId(1), vec![0; MIGRATION_BYTES_MAX - 1]);
    near.write_all(&[1, 2]).unwrap();
    let started = Instant::now();
    while !uring.sockets.is_empty() {
        uring.turn(Wait::AtMost(Duration::from_millis(10)), &mut events).unwrap();
        assert!(started.elapsed() < TEST_TIMEOUT);
    }
    assert!(events.is_empty(), "{events:?}");
    assert_eq!(uring.stats().conns_refused, 2);
    assert!(is_closed(near));

    // Each connection is within its own limit, but together they exceed that of the queue.
    let most = MIGRATING_BYTES_MAX / MIGRATION_BYTES_MAX;
    let mut kept = Vec::new();
    for _ in 0..=most {
        let (near, far) = pair();
        uring.send_connection(far.into(), GroupId(1), vec![7; MIGRATION_BYTES_MAX]);
        kept.push(near);
    }
    assert_eq!(uring.stats().conns_refused, 3);
    assert!(is_closed(kept.pop().unwrap()), "the one too many");

    // The queued connections arrive intact, which frees the queue for another one.
    let mut other = ring();
    other.set_migration_endpoint(absent);
    let mut count = 0;
    turn_until(&mut other, "those that wait", |_, event| {
        let Event::Migrated { received, .. } = event else { panic!("unexpected: {event:?}") };
        assert_eq!(received, [7; MIGRATION_BYTES_MAX]);
        count += 1;
        count == most
    });
    let (_near, far) = pair();
    uring.send_connection(far.into(), GroupId(1), vec![7; MIGRATION_BYTES_MAX]);
    assert_eq!(uring.stats().conns_refused, 3);
}

#[test]
fn closes_connections_without_a_thread_or_room() {
    let Some(()) = ring_or_skip() else { return };
    let mut uring = ring();
    // The second thread has an endpoint, and never looks into its channel.
    let mut all = migration_endpoints(2, MIGRATIONS_MAX);
    let absent = all.pop();
    uring.set_migration_endpoint(all.pop().unwrap());
    let address = uring.listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(b"x").unwrap();
    turn_until(&mut uring, "a connection to migrate", |uring, event| match event {
        Event::Received { conn, chunk } => {
            uring.migrate(conn, GroupId(9), chunk.to_vec());
            true
        }
        _ => false,
    });
    let mut events = Vec::new();
    while !uring.sockets.is_empty() {
        uring.turn(Wait::AtMost(Duration::from_millis(10)), &mut events).unwrap();
    }
    assert_eq!(stream.read(&mut [0; 8]).unwrap_or(0), 0, "it is closed");
    stream.shutdown(Shutdown::Both).ok();

    fill_the_queue(&mut uring, MIGRATIONS_MAX);
    assert_eq!(uring.stats().conns_refused, 1);
    drop(absent);
}

/// Queues `waiting_max + 1` connections for group 1, which never receives them, and checks that the
/// last one is closed.
fn fill_the_queue(uring: &mut Uring, waiting_max: usize) {
    let mut kept = Vec::new();
    for _ in 0..=waiting_max {
        let (near, far) = pair();
        uring.send_connection(far.into(), GroupId(1), Vec::new());
        kept.push(near);
        if kept.len() > 64 {
            // Close old client ends to save descriptors. Their server ends stay in the queue.
            kept.remove(0);
        }
    }
    let last = kept.last_mut().unwrap();
    assert_eq!(last.read(&mut [0; 8]).unwrap_or(0), 0, "the one too many is closed");
}

#[test]
fn waiting_connections_are_bounded() {
    let Some(()) = ring_or_skip() else { return };
    for (connections_max, waiting_max) in [(1, 1), (8, 8), (100, 64)] {
        let mut uring = ring();
        let mut all = migration_endpoints(2, connections_max);
        let _absent = all.pop();
        uring.set_migration_endpoint(all.pop().unwrap());
        fill_the_queue(&mut uring, waiting_max);
        assert_eq!(uring.stats().conns_refused, 1);
    }
}
