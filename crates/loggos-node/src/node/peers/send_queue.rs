//! The send queue of one connection: encoded bytes and sealed values, in order.
//!
//! Used by the node for its peers and by the server for its clients. One send is in flight at a
//! time; data queued meanwhile is sent together in the next one. The owner bounds the queue: by
//! windows and [`SendQueue::memory_bytes`] towards peers, by [`SendQueue::queued_bytes`] towards
//! clients.

use std::collections::VecDeque;

use loggos_base::Batch;
use loggos_base::limits::{KIB, MIB};
use loggos_io::{ConnId, Net, SendPart};

/// The maximum number of buffers that each connection keeps for reuse.
const SPARE_BUFFERS_MAX: usize = 4;
/// A buffer that has grown beyond this is not kept.
pub(crate) const SPARE_BUFFER_BYTES_MAX: usize = 256 * KIB;
/// Encoded bytes are gathered in one buffer up to about this size. Then the next one starts, so
/// that a long queue is not copied when it grows.
const BUFFER_BYTES_TARGET: usize = 64 * KIB;
/// The maximum number of bytes of one send. A single part may be larger.
const SEND_BYTES_MAX: usize = 4 * MIB;

#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    queue: VecDeque<SendPart>,
    queued_bytes: usize,
    in_flight: bool,
    in_flight_bytes: usize,
    /// Bytes of all completed sends.
    sent_bytes: u64,
    /// The unused bytes in the memory blocks of the queued values.
    padding_bytes: usize,
    in_flight_padding_bytes: usize,
    spare_buffers: Vec<Vec<u8>>,
    spare_list: Vec<SendPart>,
}

impl SendQueue {
    /// Bytes that are queued or in flight.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes + self.in_flight_bytes
    }

    pub(crate) fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// The memory that the queue uses, including the padding of each value to whole blocks.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.queued_bytes() + self.padding_bytes + self.in_flight_padding_bytes
    }

    /// Queues encoded bytes without copying them.
    pub(crate) fn push_bytes(&mut self, bytes: Vec<u8>) {
        self.queued_bytes += bytes.len();
        self.queue.push_back(SendPart::Bytes(bytes));
    }

    /// Lets `encode` write to the end of the queue.
    pub(crate) fn encode<R>(&mut self, encode: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let start_new = match self.queue.back() {
            Some(SendPart::Bytes(bytes)) => bytes.len() >= BUFFER_BYTES_TARGET,
            _ => true,
        };
        if start_new {
            let buffer = self.spare_buffers.pop().unwrap_or_default();
            self.queue.push_back(SendPart::Bytes(buffer));
        }
        let Some(SendPart::Bytes(bytes)) = self.queue.back_mut() else {
            unreachable!("the last part was made bytes above")
        };
        let before = bytes.len();
        let result = encode(bytes);
        assert!(bytes.len() >= before, "encoding only adds");
        self.queued_bytes += bytes.len() - before;
        result
    }

    /// Queues a value without copying it. Its buffer is shared with the disk write.
    pub(crate) fn push_value(&mut self, batch: Batch) {
        let part = SendPart::Value(batch);
        self.queued_bytes += part.bytes().len();
        self.padding_bytes += padding_of(&part);
        self.queue.push_back(part);
    }

    /// Starts a send of what is queued, unless one is in flight.
    #[inline(always)]
    pub(crate) fn flush<N: Net>(&mut self, net: &mut N, conn: ConnId) {
        if !self.in_flight && self.queued_bytes > 0 {
            self.start_send(net, conn);
        }
    }

    fn start_send<N: Net>(&mut self, net: &mut N, conn: ConnId) {
        let mut parts = std::mem::take(&mut self.spare_list);
        let (mut bytes, mut padding) = (0, 0);
        while let Some(part) = self.queue.pop_front() {
            bytes += part.bytes().len();
            padding += padding_of(&part);
            parts.push(part);
            if parts.len() == N::SEND_PARTS_MAX || bytes >= SEND_BYTES_MAX {
                break;
            }
        }
        assert!(bytes > 0, "a send carries something");
        self.queued_bytes -= bytes;
        self.in_flight_bytes = bytes;
        self.padding_bytes -= padding;
        self.in_flight_padding_bytes = padding;
        self.in_flight = true;
        net.send(conn, parts);
    }

    /// Handles the completion of the send in flight, and keeps its buffers for reuse.
    #[inline]
    pub(crate) fn on_sent(&mut self, mut parts: Vec<SendPart>) {
        assert!(self.in_flight, "a completion belongs to a send");
        self.in_flight = false;
        self.sent_bytes += self.in_flight_bytes as u64;
        self.in_flight_bytes = 0;
        self.in_flight_padding_bytes = 0;
        for part in parts.drain(..) {
            if let SendPart::Bytes(mut bytes) = part
                && self.spare_buffers.len() < SPARE_BUFFERS_MAX
                && (1..=SPARE_BUFFER_BYTES_MAX).contains(&bytes.capacity())
            {
                bytes.clear();
                self.spare_buffers.push(bytes);
            }
        }
        self.spare_list = parts;
    }
}

#[inline]
fn padding_of(part: &SendPart) -> usize {
    part.memory_size() - part.bytes().len()
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;

    use loggos_base::{BlockPool, GroupId};
    use loggos_io::LookupId;

    use super::*;

    /// Records the bytes of all sends.
    #[derive(Default)]
    struct RecordingNet {
        parts: Vec<SendPart>,
        bytes: Vec<u8>,
    }

    impl Net for RecordingNet {
        type Chunk = Vec<u8>;
        fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
            Ok(address)
        }
        fn look_up(&mut self, _: &str) -> LookupId {
            unreachable!("a send queue looks no names up")
        }
        fn connect(&mut self, _: SocketAddr) -> ConnId {
            ConnId(1)
        }
        fn send(&mut self, _: ConnId, parts: Vec<SendPart>) {
            assert!(self.parts.is_empty() && parts.len() <= Self::SEND_PARTS_MAX);
            parts.iter().for_each(|part| self.bytes.extend_from_slice(part.bytes()));
            self.parts = parts;
        }
        fn pause(&mut self, _: ConnId) {}
        fn resume(&mut self, _: ConnId) {}
        fn migrate(&mut self, _: ConnId, _: GroupId, _: Vec<u8>) {}
        fn close(&mut self, _: ConnId) {}
    }

    #[test]
    fn sends_everything_in_order_one_send_at_a_time() {
        let pool = BlockPool::new(1 << 20);
        let (mut queue, mut net) = (SendQueue::default(), RecordingNet::default());
        let mut expected = Vec::new();
        for round in 0..500u32 {
            let head = round.to_le_bytes();
            let value = vec![round as u8; 1 + round as usize * 7];
            queue.encode(|out| out.extend_from_slice(&head));
            expected.extend_from_slice(&head);
            if round % 3 == 0 {
                queue.push_value(Batch::copy_of(&pool, &value));
                expected.extend_from_slice(&value);
            }
            if round % 50 == 0 {
                queue.flush(&mut net, ConnId(1));
                queue.flush(&mut net, ConnId(1));
            }
            if round % 100 == 0 && !net.parts.is_empty() {
                queue.on_sent(std::mem::take(&mut net.parts));
            }
        }
        while queue.queued_bytes() > 0 {
            if !net.parts.is_empty() {
                queue.on_sent(std::mem::take(&mut net.parts));
            }
            queue.flush(&mut net, ConnId(1));
        }
        assert_eq!(net.bytes, expected);
    }
}
