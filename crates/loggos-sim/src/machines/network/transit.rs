//! Bytes in transit: they are sent in chunks, delayed by partitions and pauses, delivered, and
//! acknowledged.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use loggos_io::{CloseReason, Event};

use super::connection::{End, Pipe, Transmission};
use super::{Blackhole, Chunk, Delivery, KEEPALIVE, NetEvent, NetSchedule, Network};
use crate::parts::coverage::Coverage;
use crate::parts::fault_class::Fault;
use crate::parts::time::Time;

/// The base of the wait before a lost packet is sent again.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// Removes the first `count` bytes, and returns them.
fn take_front(bytes: &mut VecDeque<u8>, count: usize) -> Chunk {
    let (front, back) = bytes.as_slices();
    let split = count.min(front.len());
    let taken = [&front[..split], &back[..count - split]].concat();
    bytes.drain(..count);
    taken
}

impl Network {
    /// Transmits as many unsent bytes as the path's capacity allows.
    pub(super) fn push(&mut self, queue: &mut dyn NetSchedule, key: u64, to: usize) {
        let (chunk_max, capacity) = (self.options.chunk_max, self.options.capacity);
        loop {
            let pipe = &mut self.conns.get_mut(&key).expect("the caller has looked").pipes[to];
            let room = capacity.saturating_sub(pipe.inflight);
            let most = pipe.unsent.len().min(room).min(chunk_max);
            // As TCP does, wait for room for more than a few bytes.
            let whole = pipe.unsent.len().min(chunk_max).min(capacity / 2);
            if most == 0 || most < whole {
                break;
            }
            let count = 1 + self.rng.below(most as u64) as usize;
            // Usually send as much as fits, and sometimes a random part of it.
            let count = if self.rng.below(4) > 0 { most } else { count };
            let bytes: Chunk = take_front(&mut pipe.unsent, count);
            pipe.inflight += count;
            self.transmit(queue, key, to, Transmission::Bytes(bytes));
        }
        let conn = self.conn_mut(key);
        if conn.pipes[to].unsent.is_empty()
            && let Some(parts) = conn.pipes[to].parts.take()
        {
            let End { host, conn, .. } = conn.ends[1 - to];
            self.out.push(Delivery { host, event: Event::Sent { conn, parts } });
        }
    }

    pub(super) fn transmit(
        &mut self,
        queue: &mut dyn NetSchedule,
        key: u64,
        to: usize,
        transmission: Transmission,
    ) {
        let (from_host, to_host) = {
            let ends = &self.conns[&key].ends;
            (ends[1 - to].host, ends[to].host)
        };
        let mut delay = self.latency(from_host, to_host);
        let link = self.link(from_host, to_host);
        delay += self.links.transmission(link, queue.now(), transmission.size());
        let mut tries = 0;
        while tries < 4 && self.rng.below(1_000_000) < self.options.loss_ppm {
            delay += RETRANSMIT * (1 << tries);
            tries += 1;
        }
        let now = queue.now();
        let pipe = &mut self.conn_mut(key).pipes[to];
        let earliest = pipe.in_transit.back().map_or(now, |(at, _)| *at);
        pipe.ended |= !matches!(transmission, Transmission::Bytes(_));
        pipe.in_transit.push_back((earliest.max(now + delay), transmission));
        self.arm(queue, key, to);
    }

    pub(super) fn arm(&mut self, queue: &mut dyn NetSchedule, key: u64, to: usize) {
        let pipe = &mut self.conn_mut(key).pipes[to];
        if pipe.armed || pipe.held_since.is_some() {
            return;
        }
        if let Some((at, _)) = pipe.in_transit.front() {
            pipe.armed = true;
            queue.at(*at, NetEvent::Arrive(key, to));
        }
    }

    pub(super) fn arrive(
        &mut self,
        queue: &mut dyn NetSchedule,
        key: u64,
        to: usize,
        coverage: &mut Coverage,
    ) {
        let Some(conn) = self.conns.get_mut(&key) else { return };
        conn.pipes[to].armed = false;
        let (from_host, to_host) = (conn.ends[1 - to].host, conn.ends[to].host);
        let now = queue.now();
        match conn.blackholes[to] {
            Some(Blackhole::Acknowledged) => return self.acknowledge_unseen(queue, key, to),
            Some(Blackhole::Dropped) => return self.hold(queue, key, to),
            None => {}
        }
        if self.is_cut(from_host, to_host) || self.powerless.contains(&to_host) {
            return self.hold(queue, key, to);
        }
        while let Some(conn) = self.conns.get_mut(&key) {
            let pipe = &mut conn.pipes[to];
            if pipe.in_transit.front().is_none_or(|(at, _)| *at > now) {
                break;
            }
            let (_, mut transmission) = pipe.in_transit.pop_front().expect("looked at above");
            if let Transmission::Bytes(bytes) = &mut transmission
                && self.links.flip(bytes)
            {
                self.corrupted.extend(conn.ends.iter().map(|end| end.conn));
                coverage.hit(Fault::WireFlip);
            }
            if conn.ends[to].ghost {
                coverage.hit(Fault::HalfOpen);
                return self.break_end(key, 1 - to, io::ErrorKind::ConnectionReset);
            }
            if !conn.ends[to].open {
                // The process is gone: its kernel resets the connection.
                if matches!(transmission, Transmission::Bytes(_)) {
                    return self.break_end(key, 1 - to, io::ErrorKind::ConnectionReset);
                }
                continue;
            }
            let is_held = conn.ends[to].paused || !pipe.waiting.is_empty();
            if is_held || self.paused_hosts.contains(&to_host) {
                let conn = self.conns.get_mut(&key).expect("as above");
                conn.pipes[to].waiting.push_back(transmission);
            } else {
                self.deliver(queue, key, to, transmission);
            }
        }
        if self.conns.contains_key(&key) {
            self.arm(queue, key, to);
        }
    }

    pub(super) fn deliver(
        &mut self,
        queue: &mut dyn NetSchedule,
        key: u64,
        to: usize,
        transmission: Transmission,
    ) {
        if to == 0 && matches!(transmission, Transmission::Bytes(_)) {
            // Data may overtake the event that reports the connection.
            self.connected(key);
        }
        let End { host, conn, .. } = self.conns[&key].ends[to];
        match transmission {
            Transmission::Bytes(chunk) => {
                let count = chunk.len();
                self.out.push(Delivery { host, event: Event::Received { conn, chunk } });
                self.acknowledge(queue, key, to, count);
            }
            Transmission::End => self.end(key, to, CloseReason::Ended),
            Transmission::Reset => {
                self.end(key, to, CloseReason::Failed(io::ErrorKind::ConnectionReset.into()));
            }
        }
    }

    pub(super) fn acknowledge(
        &mut self,
        queue: &mut dyn NetSchedule,
        key: u64,
        to: usize,
        count: usize,
    ) {
        let ends = &self.conns[&key].ends;
        let (from_host, to_host) = (ends[1 - to].host, ends[to].host);
        let is_lost = self.conns[&key].blackholes[1 - to] == Some(Blackhole::Dropped);
        if is_lost || self.is_cut(to_host, from_host) {
            self.conn_mut(key).pipes[to].unacknowledged += count;
            return self.await_answer(queue, key, to);
        }
        self.conn_mut(key).pipes[to].inflight -= count;
        self.push(queue, key, to);
    }

    /// Models a middlebox that acknowledges and discards the data due at this end.
    pub(super) fn acknowledge_unseen(&mut self, queue: &mut dyn NetSchedule, key: u64, to: usize) {
        let now = queue.now();
        let pipe = &mut self.conn_mut(key).pipes[to];
        while pipe.in_transit.front().is_some_and(|(at, _)| *at <= now) {
            let (_, transmission) = pipe.in_transit.pop_front().expect("looked at above");
            pipe.inflight -= transmission.size();
            if !matches!(transmission, Transmission::Bytes(_)) {
                // The receiver notices the close only through a keepalive.
                queue.after(KEEPALIVE, NetEvent::Keepalive(key, to));
            }
        }
        self.push(queue, key, to);
        self.arm(queue, key, to);
    }

    pub(super) fn hold(&mut self, queue: &mut dyn NetSchedule, key: u64, to: usize) {
        let pipe = &mut self.conn_mut(key).pipes[to];
        pipe.held_since.get_or_insert(queue.now());
        self.await_answer(queue, key, to);
    }

    pub(super) fn await_answer(&mut self, queue: &mut dyn NetSchedule, key: u64, to: usize) {
        let since = queue.now();
        let timeout = self.options.send_timeout;
        queue.after(timeout, NetEvent::SenderTimeout(key, to, since));
    }

    pub(super) fn sender_timeout(
        &mut self,
        queue: &mut dyn NetSchedule,
        key: u64,
        to: usize,
        since: Time,
        coverage: &mut Coverage,
    ) {
        let Some(conn) = self.conns.get_mut(&key) else { return };
        let pipe = &conn.pipes[to];
        let held = pipe.held_since.is_some_and(|held| held <= since);
        if !held && pipe.unacknowledged == 0 {
            return;
        }
        if conn.ends[1 - to].open {
            coverage.hit(Fault::SenderTimeout);
            self.break_end(key, 1 - to, io::ErrorKind::TimedOut);
            if self.conns.contains_key(&key) {
                // The other end notices only when its keepalive fails.
                queue.after(KEEPALIVE, NetEvent::Keepalive(key, to));
            }
        }
    }

    pub(super) fn keepalive(&mut self, queue: &mut dyn NetSchedule, key: u64, side: usize) {
        let Some(conn) = self.conns.get(&key) else { return };
        if !conn.ends[side].open || conn.ends[1 - side].open {
            return;
        }
        let reachable = !self.is_cut(conn.ends[side].host, conn.ends[1 - side].host)
            && !self.powerless.contains(&conn.ends[1 - side].host);
        let kind = if reachable { io::ErrorKind::ConnectionReset } else { io::ErrorKind::TimedOut };
        let _ = queue;
        self.break_end(key, side, kind);
    }

    /// Reports a failed connection to the application at this end.
    pub(super) fn break_end(&mut self, key: u64, side: usize, kind: io::ErrorKind) {
        self.end(key, side, CloseReason::Failed(kind.into()));
    }

    pub(super) fn end(&mut self, key: u64, side: usize, reason: CloseReason) {
        let conn = self.conn_mut(key);
        let End { host, conn: id, open, .. } = conn.ends[side];
        if open {
            conn.ends[side].open = false;
            conn.pipes[side] = Pipe { ended: true, ..Pipe::default() };
            conn.pipes[1 - side].unsent.clear();
            conn.pipes[1 - side].parts = None;
            self.out.push(Delivery { host, event: Event::Closed { conn: id, reason } });
            self.by_id.remove(&id);
        }
        self.forget(key);
    }

    pub(super) fn take_waiting(&mut self, queue: &mut dyn NetSchedule, key: u64, side: usize) {
        loop {
            let Some(conn) = self.conns.get_mut(&key) else { return };
            if conn.ends[side].paused || self.paused_hosts.contains(&conn.ends[side].host) {
                return;
            }
            let Some(transmission) = conn.pipes[side].waiting.pop_front() else { return };
            self.deliver(queue, key, side, transmission);
        }
    }

    pub(super) fn release_holds(&mut self, queue: &mut dyn NetSchedule) {
        let keys: Vec<u64> = self.conns.keys().copied().collect();
        for (key, to) in keys.into_iter().flat_map(|key| [(key, 0), (key, 1)]) {
            self.release_hold(queue, key, to);
        }
    }

    pub(super) fn release_hold(&mut self, queue: &mut dyn NetSchedule, key: u64, to: usize) {
        let Some(conn) = self.conns.get(&key) else { return };
        let (from_host, to_host) = (conn.ends[1 - to].host, conn.ends[to].host);
        let pipe = &conn.pipes[to];
        let (held, unacknowledged) = (pipe.held_since.is_some(), pipe.unacknowledged);
        let [forth_dies, back_dies] = [to, 1 - to].map(|end| conn.blackholes[end].is_some());
        let cut = self.is_cut(from_host, to_host) || self.powerless.contains(&to_host);
        let forth = !cut && !forth_dies;
        if held && forth {
            // The held data arrives after the sender's retransmission timer fires.
            let at = queue.now() + self.rng.between(Duration::ZERO, RETRANSMIT);
            let pipe = &mut self.conn_mut(key).pipes[to];
            pipe.held_since = None;
            pipe.in_transit.iter_mut().for_each(|(due, _)| *due = (*due).max(at));
            self.arm(queue, key, to);
        }
        if unacknowledged > 0 && !back_dies && !self.is_cut(to_host, from_host) {
            let pipe = &mut self.conn_mut(key).pipes[to];
            pipe.unacknowledged = 0;
            pipe.inflight -= unacknowledged;
            self.push(queue, key, to);
        }
    }
}
