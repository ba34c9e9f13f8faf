//! The memory of zero-copy sends. The conformance tests cover their other behaviour.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use loggos_base::{Batch, BlockPool};
use loggos_io::{Event, Io, Net, SendPart, Wait};

use super::support::ring_or_skip;
use crate::uring::{Uring, UringOptions};

const VALUE_BYTES: usize = 100_000;

fn turn_until(
    uring: &mut Uring,
    is_done: impl Fn(&Uring, &[Event<<Uring as Net>::Chunk>]) -> bool,
) {
    let mut events = Vec::new();
    for _ in 0..3000 {
        uring.turn(Wait::AtMost(Duration::from_millis(10)), &mut events).unwrap();
        if is_done(uring, &events) {
            return;
        }
    }
    panic!("it did not happen: {events:?}");
}

/// Completes a send to a peer that has no room for it, so that the kernel still needs the bytes.
fn send_unread(pool: &BlockPool) -> (Uring, TcpStream) {
    let options =
        UringOptions { send_buffer_bytes: Some(2 * VALUE_BYTES), ..UringOptions::default() };
    let mut uring = Uring::new(None, options).unwrap();
    uring.enable_zero_copy_send();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    rustix::net::sockopt::set_socket_recv_buffer_size(&listener, 16_384).unwrap();
    let conn = uring.connect(listener.local_addr().unwrap());
    turn_until(&mut uring, |_, events| matches!(events, [Event::Connected { .. }]));
    let value = SendPart::Value(Batch::copy_of(pool, &vec![7; VALUE_BYTES]));
    uring.send(conn, vec![value, SendPart::Bytes(vec![7; 100])]);
    turn_until(&mut uring, |_, events| matches!(events, [Event::Sent { .. }]));
    (uring, listener.accept().unwrap().0)
}

fn check_received(mut peer: TcpStream) {
    let mut received = vec![0; VALUE_BYTES + 100];
    peer.read_exact(&mut received).unwrap();
    assert!(received.iter().all(|byte| *byte == 7));
}

#[test]
fn a_batch_is_kept_until_the_peer_has_it() {
    let Some(()) = ring_or_skip() else { return };
    let pool = BlockPool::new(1 << 20);
    let (mut uring, peer) = send_unread(&pool);
    assert_eq!(uring.ops.lent_count(), 1);
    // This would overwrite the batch if its buffer were back in the pool.
    drop(Batch::copy_of(&pool, &vec![9; VALUE_BYTES]));
    check_received(peer);
    turn_until(&mut uring, |uring, _| uring.ops.lent_count() == 0);
}

#[test]
fn a_dropped_ring_does_not_free_what_is_still_being_sent() {
    let Some(()) = ring_or_skip() else { return };
    let pool = BlockPool::new(1 << 20);
    let (uring, peer) = send_unread(&pool);
    drop(uring);
    drop(Batch::copy_of(&pool, &vec![9; VALUE_BYTES]));
    check_received(peer);
}
