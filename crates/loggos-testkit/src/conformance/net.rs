//! Conformance tests for opening connections, transferring data and closing them.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use loggos_base::rng::Rng;
use loggos_base::{Batch, BlockPool, GroupId};
use loggos_io::{CloseReason, ConnId, Event, MIGRATION_BYTES_MAX, Net, SendPart};

use super::{
    EventOf, Fixture, NODE, PEER, ROUNDS_MAX, SECOND, expect_quiet, panics, step, turn_until,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct End {
    thread: usize,
    conn: ConnId,
}

/// Connects [`PEER`] to an address at which [`NODE`] listens: the end that dialled, then the other.
fn connect<F: Fixture>(f: &mut F, address: SocketAddr) -> [End; 2] {
    let dialled = f.io(PEER).connect(address);
    let (mut connected, mut accepted) = (false, None);
    turn_until(f, "a connection", |_, thread, event| {
        match event {
            Event::Connected { conn } => {
                assert_eq!((thread, conn, connected), (PEER, dialled, false));
                connected = true;
            }
            Event::Accepted { conn, from } => {
                assert_eq!((thread, accepted), (NODE, None));
                assert!(from.ip() != SocketAddr::from(([0; 4], 0)).ip());
                accepted = Some(conn);
            }
            other => panic!("unexpected: {other:?}"),
        }
        connected && accepted.is_some()
    });
    let conn = accepted.expect("the loop ends with one");
    [End { thread: PEER, conn: dialled }, End { thread: NODE, conn }]
}

fn pair<F: Fixture>(f: &mut F) -> [End; 2] {
    let address = f.listen(NODE);
    connect(f, address)
}

fn send<F: Fixture>(f: &mut F, end: End, parts: Vec<SendPart>) {
    f.io(end.thread).send(end.conn, parts);
}

fn bytes(length: usize, byte: u8) -> Vec<SendPart> {
    vec![SendPart::Bytes(vec![byte; length])]
}

/// Runs until `end` has received `count` bytes and `sent` sends have completed.
fn receive<F: Fixture>(f: &mut F, end: End, count: usize, mut sent: usize) -> Vec<u8> {
    let mut received = Vec::new();
    turn_until(f, "bytes", |_, thread, event| {
        match event {
            Event::Received { conn, chunk } => {
                assert_eq!(End { thread, conn }, end);
                assert!(!chunk.is_empty(), "a chunk has bytes");
                received.extend_from_slice(&chunk);
            }
            Event::Sent { .. } => sent = sent.checked_sub(1).expect("one event for each send"),
            other => panic!("unexpected: {other:?}"),
        }
        received.len() >= count && sent == 0
    });
    assert_eq!(received.len(), count);
    received
}

/// The expected byte at offset `place` of a test stream.
fn byte_at(stream: usize, place: usize) -> u8 {
    (place * 31 + place / 251 + stream * 7) as u8
}

/// A connection end that sends one test stream and verifies its peer's.
struct Talker {
    end: End,
    stream: usize,
    sent: usize,
    is_sending: bool,
    received: usize,
    is_paused: bool,
}

/// The number of bytes that each [`Talker`] sends.
const STREAM_BYTES: usize = 300_000;

impl Talker {
    fn send_next<F: Fixture>(&mut self, f: &mut F, pool: &BlockPool, rng: &mut Rng) {
        if self.is_sending || self.sent == STREAM_BYTES {
            return;
        }
        // Only the first part must be non-empty. The last one is sent as a batch value.
        let parts = [1 + rng.below(20_000), rng.below(3) * rng.below(3_000), rng.below(5_000)];
        let mut list = Vec::new();
        for (number, length) in parts.into_iter().enumerate() {
            let end = (self.sent + length as usize).min(STREAM_BYTES);
            let part: Vec<u8> = (self.sent..end).map(|at| byte_at(self.stream, at)).collect();
            self.sent = end;
            list.push(match number {
                2 => SendPart::Value(Batch::copy_of(pool, &part)),
                _ => SendPart::Bytes(part),
            });
        }
        send(f, self.end, list);
        self.is_sending = true;
    }

    fn pause<F: Fixture>(&mut self, f: &mut F, pause: bool) {
        if pause {
            f.io(self.end.thread).pause(self.end.conn);
        } else {
            f.io(self.end.thread).resume(self.end.conn);
        }
        self.is_paused = pause;
    }

    fn take(&mut self, chunk: &[u8]) {
        for byte in chunk {
            // The other end's stream has the neighbouring number.
            assert_eq!(*byte, byte_at(self.stream ^ 1, self.received), "at {}", self.received);
            self.received += 1;
        }
    }

    fn is_done(&self) -> bool {
        !self.is_sending && self.sent == STREAM_BYTES && self.received == STREAM_BYTES
    }
}

pub fn bytes_arrive_in_order<F: Fixture>(f: &mut F) {
    let (pool, mut rng) = (BlockPool::new(0), Rng::new(9));
    let address = f.listen(NODE);
    let ends: Vec<End> = (0..3).flat_map(|_| connect(f, address)).collect();
    let talker = |(stream, end)| {
        let (sent, received) = (0, 0);
        Talker { end, stream, sent, is_sending: false, received, is_paused: false }
    };
    let mut talkers: Vec<Talker> = ends.into_iter().enumerate().map(talker).collect();
    talkers.iter_mut().for_each(|talker| talker.send_next(f, &pool, &mut rng));
    let mut events = Vec::new();
    for round in 0..ROUNDS_MAX {
        step(f, round, &mut events);
        if events.is_empty() && rng.below(4) == 0 {
            // Resume all ends, in case every sender is blocked on a paused receiver.
            talkers.iter_mut().for_each(|talker| talker.pause(f, false));
        }
        for (thread, event) in events.drain(..) {
            let (conn, chunk) = match event {
                Event::Sent { conn, .. } => (conn, None),
                Event::Received { conn, chunk } => (conn, Some(chunk)),
                other => panic!("unexpected: {other:?}"),
            };
            let end = End { thread, conn };
            let talker = talkers.iter_mut().find(|talker| talker.end == end).expect("an end");
            match chunk {
                Some(chunk) => talker.take(&chunk),
                None => talker.is_sending = false,
            }
            talker.send_next(f, &pool, &mut rng);
            if rng.below(4) == 0 {
                let other = rng.below(talkers.len() as u64) as usize;
                let pause = !talkers[other].is_paused;
                talkers[other].pause(f, pause);
            }
        }
        if talkers.iter().all(Talker::is_done) {
            return;
        }
    }
    panic!("the streams do not arrive");
}

pub fn parts_come_back<F: Fixture>(f: &mut F) {
    let [near, far] = pair(f);
    let pool = BlockPool::new(0);
    let value = Batch::copy_of(&pool, b"value");
    let mut parts = vec![SendPart::Value(value.clone()), SendPart::Bytes(Vec::new())];
    let more = <F::Io as Net>::SEND_PARTS_MAX - parts.len();
    parts.extend((0..more).map(|part| SendPart::Bytes(vec![part as u8; 100])));
    let addresses: Vec<_> = parts.iter().map(|part| part.bytes().as_ptr()).collect();
    send(f, near, parts);
    let (mut back, mut received) = (None, Vec::new());
    turn_until(f, "the parts", |_, thread, event| {
        match event {
            Event::Sent { conn, parts } => {
                assert_eq!((End { thread, conn }, back.is_none()), (near, true));
                back = Some(parts);
            }
            Event::Received { chunk, .. } => received.extend_from_slice(&chunk),
            other => panic!("unexpected: {other:?}"),
        }
        back.is_some() && received.len() == 5 + more * 100
    });
    let back = back.expect("the loop ends with them");
    assert!(received == back.iter().flat_map(SendPart::bytes).copied().collect::<Vec<u8>>());
    assert!(back.iter().map(|part| part.bytes().as_ptr()).eq(addresses), "the very same memory");
    // The connection is free for the next send, in both directions.
    send(f, near, bytes(10, 1));
    receive(f, far, 10, 1);
    send(f, far, bytes(10, 2));
    receive(f, near, 10, 1);
}

pub fn refused_connect_is_closed_once<F: Fixture>(f: &mut F) {
    let nobody = f.address_of_nobody();
    let wanted = f.io(PEER).connect(nobody);
    turn_until(f, "the refusal", |_, thread, event| {
        let Event::Closed { conn, reason: CloseReason::Failed(error) } = event else {
            panic!("unexpected: {event:?}")
        };
        assert_eq!((thread, conn), (PEER, wanted));
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
        true
    });
    expect_quiet(f);
}

pub fn closed_is_the_last_event<F: Fixture>(f: &mut F) {
    let address = f.listen(NODE);
    for round in 0..20usize {
        let mut ends = connect(f, address);
        // Either side may be the one that ends it.
        ends.rotate_left(round % 2);
        let [near, far] = ends;
        let length = 1 + round * 1_400;
        send(f, near, bytes(length, round as u8));
        let (mut received, mut ended) = (0, 0);
        turn_until(f, "the end of the stream", |f, thread, event| {
            match event {
                Event::Sent { conn, .. } => {
                    assert_eq!(End { thread, conn }, near);
                    f.io(thread).close(conn);
                }
                Event::Received { conn, chunk } => {
                    assert_eq!((End { thread, conn }, ended), (far, 0), "no bytes after the end");
                    assert!(chunk.iter().all(|byte| *byte == round as u8));
                    received += chunk.len();
                }
                Event::Closed { conn, reason } => {
                    assert_eq!(End { thread, conn }, far, "no event of the end that closed it");
                    assert!(matches!(reason, CloseReason::Ended), "{reason}");
                    ended += 1;
                }
                other => panic!("unexpected: {other:?}"),
            }
            ended > 0
        });
        assert_eq!((received, ended), (length, 1));
    }
    expect_quiet(f);
}

pub fn close_ends_all_events<F: Fixture>(f: &mut F) {
    let address = f.listen(NODE);
    // Close connections while they are still connecting.
    let conn = f.io(PEER).connect(address);
    f.io(PEER).close(conn);
    let nobody = f.address_of_nobody();
    let conn = f.io(PEER).connect(nobody);
    f.io(PEER).close(conn);
    let mut events = Vec::new();
    for round in 0..100 {
        step(f, round, &mut events);
        let is_of_peer = |event: &(usize, EventOf<F>)| event.0 == PEER;
        assert!(!events.iter().any(is_of_peer), "{events:?}");
        events.clear();
    }
    // Close a connection while its send is blocked and the peer is also sending.
    for is_paused in [false, true] {
        let [near, far] = connect(f, address);
        f.io(far.thread).pause(far.conn);
        if is_paused {
            f.io(near.thread).pause(near.conn);
        }
        send(f, near, bytes(F::PATH_BYTES_MAX, 1));
        send(f, far, bytes(100, 2));
        for round in 0..10 {
            step(f, round, &mut events);
        }
        events.clear();
        f.io(near.thread).close(near.conn);
        f.io(far.thread).resume(far.conn);
        turn_until(f, "the other end's end", |_, thread, event| {
            assert_ne!(thread, near.thread, "{event:?}");
            matches!(event, Event::Closed { .. })
        });
        expect_quiet(f);
    }
}

pub fn close_delivers_what_was_sent<F: Fixture>(f: &mut F) {
    let [near, far] = pair(f);
    f.io(far.thread).pause(far.conn);
    send(f, near, bytes(3_000, 3));
    turn_until(f, "the send", |_, _, event| matches!(event, Event::Sent { .. }));
    f.io(near.thread).close(near.conn);
    f.io(far.thread).resume(far.conn);
    let mut received = 0;
    turn_until(f, "the end", |_, thread, event| match event {
        Event::Received { conn, chunk } => {
            assert_eq!(End { thread, conn }, far);
            received += chunk.len();
            false
        }
        Event::Closed { .. } => true,
        other => panic!("unexpected: {other:?}"),
    });
    assert_eq!(received, 3_000);
}

pub fn paused_connection_receives_nothing<F: Fixture>(f: &mut F) {
    let [near, far] = pair(f);
    f.io(far.thread).pause(far.conn);
    // Data in flight may still arrive after a pause, but here there is none.
    expect_quiet(f);
    send(f, near, bytes(100, 1));
    turn_until(f, "the send", |_, _, event| {
        assert!(matches!(event, Event::Sent { .. }), "{event:?}");
        true
    });
    expect_quiet(f);
    // The opposite direction is not paused.
    send(f, far, bytes(50, 2));
    receive(f, near, 50, 1);
    f.io(far.thread).resume(far.conn);
    assert_eq!(receive(f, far, 100, 0), [1; 100]);
    // A connection that is paused while connecting starts out paused.
    let address = f.listen(NODE);
    let dialled = f.io(PEER).connect(address);
    f.io(PEER).pause(dialled);
    turn_until(f, "a connection", |f, _, event| match event {
        Event::Accepted { conn, .. } => {
            f.io(NODE).send(conn, bytes(10, 3));
            false
        }
        Event::Connected { .. } => false,
        Event::Sent { .. } => true,
        other => panic!("unexpected: {other:?}"),
    });
    let mut events = Vec::new();
    for round in 0..100 {
        step(f, round, &mut events);
        let is_received = |event: &(usize, EventOf<F>)| matches!(event.1, Event::Received { .. });
        assert!(!events.iter().any(is_received), "{events:?}");
    }
    f.io(PEER).resume(dialled);
    assert_eq!(receive(f, End { thread: PEER, conn: dialled }, 10, 0), [3; 10]);
}

pub fn full_path_holds_the_sender_up<F: Fixture>(f: &mut F) {
    let [near, far] = pair(f);
    f.io(far.thread).pause(far.conn);
    expect_quiet(f);
    send(f, near, bytes(F::PATH_BYTES_MAX, 6));
    // The receiver gets no data, and the send does not complete.
    expect_quiet(f);
    f.io(far.thread).resume(far.conn);
    let received = receive(f, far, F::PATH_BYTES_MAX, 1);
    assert!(received.iter().all(|byte| *byte == 6));
}

pub fn held_chunks_lose_nothing<F: Fixture>(f: &mut F) {
    const BYTES: usize = 400_000;
    let [near, far] = pair(f);
    let sent = (0..BYTES).map(|place| byte_at(0, place)).collect();
    send(f, near, vec![SendPart::Bytes(sent)]);
    let (mut held, mut received, mut events) = (Vec::new(), 0, Vec::new());
    for round in 0..ROUNDS_MAX {
        step(f, round, &mut events);
        if events.is_empty() {
            // Release the chunks, since holding them may exhaust the receive buffers.
            held.clear();
        }
        for (thread, event) in events.drain(..) {
            let Event::Received { conn, chunk } = event else { continue };
            assert_eq!(End { thread, conn }, far);
            held.push((received, chunk));
            received += held.last().map_or(0, |(_, chunk)| chunk.len());
        }
        // Memory that is held does not change.
        for (from, chunk) in &held {
            assert!(chunk.iter().enumerate().all(|(at, byte)| *byte == byte_at(0, from + at)));
        }
        if received == BYTES {
            return;
        }
    }
    panic!("{received} of {BYTES} bytes have arrived");
}

pub fn connection_ids_are_never_reused<F: Fixture>(f: &mut F) {
    let (address, nobody) = (f.listen(NODE), f.address_of_nobody());
    let mut seen = BTreeSet::new();
    for _ in 0..30 {
        let [near, far] = connect(f, address);
        assert!(seen.insert((near.thread, near.conn)) && seen.insert((far.thread, far.conn)));
        f.io(near.thread).close(near.conn);
        f.io(far.thread).close(far.conn);
        let refused = f.io(PEER).connect(nobody);
        assert!(seen.insert((PEER, refused)));
        turn_until(
            f,
            "the refusal",
            |_, _, event| matches!(event, Event::Closed { conn, .. } if conn == refused),
        );
    }
}

pub fn gone_connections_take_no_harm<F: Fixture>(f: &mut F) {
    let [near, far] = pair(f);
    f.io(near.thread).close(near.conn);
    turn_until(f, "the end", |_, _, event| matches!(event, Event::Closed { .. }));
    // One end was closed locally, and the other by its peer.
    for End { thread, conn } in [near, far] {
        let io = f.io(thread);
        for _ in 0..2 {
            io.send(conn, bytes(10, 1));
            io.pause(conn);
            io.resume(conn);
            io.close(conn);
        }
    }
    expect_quiet(f);
}

pub fn migrated_connection_keeps_its_bytes<F: Fixture>(f: &mut F) {
    let address = f.listen(NODE);
    let dialled = f.io(PEER).connect(address);
    // Two sends, of which the first is the handshake; the second may come at any time.
    let mut unsent = vec![bytes(700, 2), bytes(500, 1)];
    let mut sent = 0;
    let (mut wanted, mut seen_from) = (None, None);
    turn_until(f, "a handshake", |f, _, event| {
        match event {
            Event::Connected { conn } | Event::Sent { conn, .. } => {
                sent += usize::from(unsent.len() < 2);
                unsent.pop().into_iter().for_each(|parts| f.io(PEER).send(conn, parts));
            }
            Event::Accepted { from, .. } => seen_from = Some(from),
            Event::Received { conn, chunk } => {
                // Collect every chunk of this turn, to migrate it with the connection.
                let (_, received) = wanted.get_or_insert_with(|| (conn, Vec::new()));
                received.extend_from_slice(&chunk);
            }
            other => panic!("unexpected: {other:?}"),
        }
        wanted.is_some()
    });
    let (conn, received) = wanted.expect("the loop ends with one");
    f.io(NODE).migrate(conn, GroupId(1), received);
    let mut theirs = None;
    turn_until(f, "1200 bytes at the other thread", |f, thread, event| {
        match event {
            Event::Migrated { conn, from, received } => {
                assert_eq!((thread, Some(from), theirs.is_none()), (SECOND, seen_from, true));
                theirs = Some((conn, received));
            }
            Event::Received { conn, chunk } => {
                let (of, received) = theirs.as_mut().expect("it was migrated before");
                assert_eq!((thread, conn), (SECOND, *of));
                received.extend_from_slice(&chunk);
            }
            Event::Sent { conn, .. } => {
                sent += 1;
                unsent.pop().into_iter().for_each(|parts| f.io(PEER).send(conn, parts));
            }
            other => panic!("unexpected: {other:?}"),
        }
        theirs.as_ref().is_some_and(|(_, received)| received.len() == 1_200)
    });
    let (conn, received) = theirs.expect("the loop ends with one");
    assert!(received == [vec![1; 500], vec![2; 700]].concat());
    // The second thread now owns the connection.
    f.io(SECOND).send(conn, bytes(10, 3));
    let mut answer = Vec::new();
    turn_until(f, "an answer", |_, _, event| {
        match event {
            Event::Received { conn, chunk } => {
                assert_eq!(conn, dialled);
                answer.extend_from_slice(&chunk);
            }
            Event::Sent { .. } => sent += 1,
            other => panic!("unexpected: {other:?}"),
        }
        answer.len() == 10 && sent == 3
    });

    // Migrating with too many received bytes closes the connection.
    let [near, far] = connect(f, address);
    f.io(NODE).migrate(far.conn, GroupId(1), vec![0; MIGRATION_BYTES_MAX + 1]);
    turn_until(f, "its end", |_, thread, event| match event {
        Event::Sent { .. } => false,
        Event::Closed { conn, .. } => End { thread, conn } == near,
        other => panic!("unexpected: {other:?}"),
    });
    expect_quiet(f);
}

pub fn names_are_looked_up_once<F: Fixture>(f: &mut F) {
    let known = f.known_name();
    let mut asked = BTreeSet::new();
    let mut seen = 0;
    for _ in 0..10 {
        for name in [known.as_str(), "nobody.invalid:1"] {
            let wanted = f.io(NODE).look_up(name);
            assert!(asked.insert(wanted), "{wanted:?} again");
            turn_until(f, "an answer", |_, thread, event| {
                let Event::LookedUp { lookup, addresses } = event else {
                    panic!("unexpected: {event:?}")
                };
                assert_eq!((thread, lookup), (NODE, wanted));
                match addresses {
                    Ok(found) => assert!(name == known && !found.is_empty()),
                    Err(_) => assert!(name != known),
                }
                seen += 1;
                true
            });
        }
    }
    assert_eq!(seen, 20);
    expect_quiet(f);
}

pub fn misuse_panics_too<F: Fixture>(f: &mut F) {
    let address = f.listen(NODE);
    let early = f.io(PEER).connect(address);
    assert!(panics(|| f.io(PEER).send(early, bytes(1, 1))), "it does not stand yet");
    f.io(PEER).close(early);
    let [near, _] = connect_after(f, address);
    let io = f.io(near.thread);
    let too_many = (0..=<F::Io as Net>::SEND_PARTS_MAX).map(|_| SendPart::Bytes(vec![1]));
    assert!(panics(|| io.send(near.conn, too_many.collect())), "too many parts");
    assert!(panics(|| io.send(near.conn, bytes(0, 1))), "nothing to send");
    io.send(near.conn, bytes(10, 1));
    assert!(panics(|| io.send(near.conn, bytes(10, 2))), "two at once");
    assert!(panics(|| io.migrate(near.conn, GroupId(1), Vec::new())), "it sends");
}

/// Like [`connect`], but first drains the events of abandoned connections.
fn connect_after<F: Fixture>(f: &mut F, address: SocketAddr) -> [End; 2] {
    let mut events = Vec::new();
    for round in 0..100 {
        step(f, round, &mut events);
    }
    connect(f, address)
}
