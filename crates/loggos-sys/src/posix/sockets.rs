//! The network of [`Posix`]: non-blocking sockets, with edge-triggered epoll.
//!
//! Called through the [`Net`] trait and by the turn of [`Posix`]. Guarantees: a connection has at
//! most one send in progress; `Closed` comes once, after all received bytes; no event names a
//! connection that is gone, because ids are never reused.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;

use loggos_base::{GroupId, Instant};
use loggos_io::{CloseReason, ConnId, Event, LookupId, MIGRATION_BYTES_MAX, Net, SendPart};
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{
    RecvFlags, SendAncillaryBuffer, SendFlags, SocketFlags, SocketType, acceptfrom_with, sockopt,
};

use super::{Chunk, Posix};
use crate::shared::connections::{ConnectionTable, INDEX_BITS};
use crate::shared::migration::{Dispatched, HandoffMessage};
use crate::shared::socket_options::{ACCEPT_RETRY, configure, family, listen, shutdown};

/// The maximum number of connections accepted from one listener in one turn.
const ACCEPTS_MAX: usize = 64;
/// The maximum number of buffers that one connection fills per turn, so that it cannot starve the
/// others.
const READS_MAX: usize = 8;

/// The epoll user data of the waker. Listener `i` uses `i + 1`, which is below every connection id.
pub(super) const WAKER: u64 = 0;

/// The epoll flags for a hang-up or an error. The socket must then be read until it returns EOF or
/// the error.
const ENDED: EventFlags = EventFlags::RDHUP.union(EventFlags::HUP).union(EventFlags::ERR);

struct Conn {
    fd: OwnedFd,
    is_connecting: bool,
    /// Whether the socket may have unread data. A short read clears this flag, because epoll
    /// reports any later data.
    is_readable: bool,
    /// Whether epoll has reported a hang-up or an error, or a send has failed.
    has_ended: bool,
    /// Whether the connection is in [`Sockets::readable`].
    is_queued: bool,
    paused: bool,
    sending: Option<Sending>,
    /// The error of a failed send. It is reported as `Closed` after all received bytes.
    failed: Option<io::Error>,
}

struct Sending {
    parts: Vec<SendPart>,
    /// The index of the first part that is not fully sent. `offset` bytes of it have been sent.
    first: usize,
    offset: usize,
}

impl Sending {
    /// Skips `count` bytes that were sent. Returns whether all have been sent now.
    fn advance(&mut self, mut count: usize) -> bool {
        while let Some(part) = self.parts.get(self.first) {
            let left = part.bytes().len() - self.offset;
            if count < left {
                self.offset += count;
                return false;
            }
            count -= left;
            (self.first, self.offset) = (self.first + 1, 0);
        }
        assert_eq!(count, 0, "the kernel sends no more than it was given");
        true
    }
}

struct Listener {
    fd: OwnedFd,
    /// Whether connections may be waiting to be accepted.
    is_ready: bool,
    /// When to accept again after a failure.
    retry_at: Option<Instant>,
}

/// All sockets of one thread.
pub(super) struct Sockets {
    conns: ConnectionTable<Conn>,
    listeners: Vec<Listener>,
    /// The connections that may have unread data, in round-robin order.
    readable: VecDeque<ConnId>,
    /// Connections whose send has not been tried yet.
    unsent: Vec<ConnId>,
}

impl Sockets {
    pub(crate) fn new(max: usize) -> Sockets {
        Sockets {
            conns: ConnectionTable::new(max),
            listeners: Vec::new(),
            readable: VecDeque::new(),
            unsent: Vec::new(),
        }
    }

    pub(super) fn allow(&mut self, max: usize) {
        self.conns.allow(max);
    }

    /// The earliest time at which a failed accept must be retried.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.listeners.iter().filter_map(|listener| listener.retry_at).min()
    }

    /// Whether a listener may have waiting connections. Edge-triggered epoll will not report them
    /// again.
    pub(crate) fn has_pending_accepts(&self) -> bool {
        self.listeners.iter().any(|listener| listener.is_ready && listener.retry_at.is_none())
    }

    /// Whether a connection may have unread data. Edge-triggered epoll will not report it again.
    pub(crate) fn has_pending_reads(&self) -> bool {
        !self.readable.is_empty()
    }

    /// Registers a socket, unless there are too many.
    fn insert(&mut self, fd: OwnedFd, is_connecting: bool) -> Option<ConnId> {
        self.conns.insert(Conn {
            fd,
            is_connecting,
            is_readable: false,
            has_ended: false,
            is_queued: false,
            paused: false,
            sending: None,
            failed: None,
        })
    }

    /// The connection, unless it has ended.
    fn get(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conns.get(id)
    }

    /// Queues a connection that may have something to read, unless it is paused.
    fn queue_read(&mut self, id: ConnId) {
        let Some(conn) = self.get(id) else { return };
        if conn.is_readable && !conn.paused && !conn.is_connecting && !conn.is_queued {
            conn.is_queued = true;
            self.readable.push_back(id);
        }
    }
}

/// The state transitions of listeners and connections.
impl Posix {
    /// Takes ownership of a connected stream socket, and starts receiving on it.
    pub(super) fn adopt_socket(&mut self, fd: OwnedFd) -> io::Result<Option<ConnId>> {
        rustix::io::ioctl_fionbio(&fd, true)?;
        self.insert_socket(fd, false)
    }

    /// Registers a non-blocking socket. Returns `None` if the connection table is full.
    fn insert_socket(&mut self, fd: OwnedFd, is_connecting: bool) -> io::Result<Option<ConnId>> {
        let Some(id) = self.sockets.insert(fd, is_connecting) else { return Ok(None) };
        let fd = &self.sockets.get(id).expect("inserted above").fd;
        let flags = EventFlags::IN | EventFlags::OUT | EventFlags::RDHUP | EventFlags::ET;
        // If the socket is already readable, the next `epoll_wait` reports it.
        if let Err(error) = epoll::add(&self.epoll, fd, EventData::new_u64(id.0), flags) {
            self.sockets.conns.remove(id);
            return Err(error.into());
        }
        Ok(Some(id))
    }

    /// Handles an epoll event for the listener or connection whose user data is `of`.
    pub(super) fn on_socket(&mut self, of: u64, flags: EventFlags, events: &mut Vec<Event<Chunk>>) {
        if of >> INDEX_BITS == 0 {
            self.sockets.listeners[of as usize - 1].is_ready = true;
            return;
        }
        let id = ConnId(of);
        // The connection may have been closed since the event was queued.
        let Some(conn) = self.sockets.get(id) else { return };
        if conn.is_connecting {
            if !flags.intersects(EventFlags::OUT | ENDED) {
                return;
            }
            conn.is_connecting = false;
            let failure = match sockopt::socket_error(&conn.fd) {
                Ok(outcome) => outcome.err(),
                Err(errno) => Some(errno),
            };
            if let Some(errno) = failure {
                return self.report_closed(id, CloseReason::Failed(errno.into()), events);
            }
            events.push(Event::Connected { conn: id });
        }
        conn.is_readable |= flags.intersects(EventFlags::IN | ENDED);
        conn.has_ended |= flags.intersects(ENDED);
        let may_send = conn.sending.is_some() && flags.intersects(EventFlags::OUT | ENDED);
        self.sockets.queue_read(id);
        if may_send {
            self.send_more(id, events);
        }
    }

    /// Accepts connections that wait in the kernel.
    pub(super) fn accept(&mut self, events: &mut Vec<Event<Chunk>>) {
        for index in 0..self.sockets.listeners.len() {
            let listener = &mut self.sockets.listeners[index];
            if listener.retry_at.is_some_and(|at| at <= super::read_clock()) {
                listener.retry_at = None;
            }
            for _ in 0..ACCEPTS_MAX {
                let listener = &self.sockets.listeners[index];
                if !listener.is_ready || listener.retry_at.is_some() {
                    break;
                }
                self.accept_one(index, events);
            }
        }
    }

    fn accept_one(&mut self, index: usize, events: &mut Vec<Event<Chunk>>) {
        let listener = &mut self.sockets.listeners[index];
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (fd, from) = match acceptfrom_with(&listener.fd, flags) {
            Ok(accepted) => accepted,
            Err(Errno::AGAIN) => {
                listener.is_ready = false;
                return;
            }
            Err(errno) => {
                if [Errno::MFILE, Errno::NFILE, Errno::NOBUFS, Errno::NOMEM].contains(&errno) {
                    // An immediate retry would spin, so wait for other connections to free
                    // resources.
                    listener.retry_at = Some(super::read_clock() + ACCEPT_RETRY);
                }
                return; // otherwise the peer gave up before it was accepted
            }
        };
        let Some(from) = from.and_then(|from| SocketAddr::try_from(from).ok()) else { return };
        configure(&fd, &self.options.sockets);
        // If the connection table is full, the socket is closed and the peer sees EOF.
        if let Ok(Some(conn)) = self.insert_socket(fd, false) {
            events.push(Event::Accepted { conn, from });
        }
    }

    fn start_connect(&mut self, address: SocketAddr) -> io::Result<ConnId> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let fd = rustix::net::socket_with(family(&address), SocketType::STREAM, flags, None)?;
        configure(&fd, &self.options.sockets);
        match rustix::net::connect(&fd, &address) {
            // Register only after `connect`, because epoll reports a hang-up for an unconnected
            // socket.
            Ok(()) | Err(Errno::INPROGRESS) => self.insert_socket(fd, true)?,
            Err(errno) => return Err(errno.into()),
        }
        .ok_or_else(|| io::Error::other("too many connections"))
    }

    /// Reads up to `READS_MAX` buffers from each readable connection.
    pub(super) fn receive(&mut self, events: &mut Vec<Event<Chunk>>) {
        for _ in 0..self.sockets.readable.len() {
            if self.recv.is_empty() {
                return; // no buffers are free until the caller drops some chunks
            }
            let Some(id) = self.sockets.readable.pop_front() else { return };
            let Some(conn) = self.sockets.get(id) else { continue };
            conn.is_queued = false;
            for _ in 0..READS_MAX {
                if !self.receive_once(id, events) {
                    break;
                }
            }
            self.sockets.queue_read(id);
        }
    }

    /// Reads a connection once. Returns whether there may be more to read now.
    fn receive_once(&mut self, id: ConnId, events: &mut Vec<Event<Chunk>>) -> bool {
        let Some(conn) = self.sockets.get(id).filter(|conn| !conn.paused) else { return false };
        let Some(mut buffer) = self.recv.take() else { return false };
        let received = rustix::net::recv(&conn.fd, &mut buffer[..], RecvFlags::empty());
        match received {
            Ok((count, _)) if count > 0 => {
                // A short read has drained the socket, and epoll reports any later data. After a
                // hang-up, keep reading, because epoll will not report the EOF again.
                conn.is_readable = count == buffer.len() || conn.has_ended;
                let is_readable = conn.is_readable;
                events.push(Event::Received { conn: id, chunk: self.recv.chunk(buffer, count) });
                return is_readable;
            }
            _ => self.recv.give_back(buffer),
        }
        match received {
            Ok(_) => self.report_closed(id, CloseReason::Ended, events),
            Err(Errno::INTR) => return true,
            Err(Errno::AGAIN) => conn.is_readable = false,
            Err(errno) => self.report_closed(id, CloseReason::Failed(errno.into()), events),
        }
        false
    }

    /// Reports that a connection has ended, and closes its socket.
    fn report_closed(&mut self, id: ConnId, reason: CloseReason, events: &mut Vec<Event<Chunk>>) {
        let conn = self.sockets.conns.remove(id).expect("a connection ends once");
        // Prefer the error of a failed send to the EOF that it caused.
        let reason = conn.failed.map_or(reason, CloseReason::Failed);
        events.push(Event::Closed { conn: id, reason });
        shutdown(&conn.fd);
    }

    /// Tries the sends that were requested since the last turn.
    pub(super) fn start_sends(&mut self, events: &mut Vec<Event<Chunk>>) {
        let mut unsent = std::mem::take(&mut self.sockets.unsent);
        unsent.drain(..).for_each(|id| self.send_more(id, events));
        self.sockets.unsent = unsent;
    }

    /// Sends until the socket's buffer is full. Epoll reports when there is room again.
    fn send_more(&mut self, id: ConnId, events: &mut Vec<Event<Chunk>>) {
        let Some(conn) = self.sockets.get(id) else { return };
        let Some(sending) = &mut conn.sending else { return };
        loop {
            match send_once(&conn.fd, sending) {
                Ok(count) => {
                    if sending.advance(count) {
                        let sent = conn.sending.take().expect("seen above");
                        return events.push(Event::Sent { conn: id, parts: sent.parts });
                    }
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return,
                Err(errno) => return self.fail_send(id, errno.into(), events),
            }
        }
    }

    /// Handles a failed send. Bytes already received must still be delivered, so this shuts the
    /// socket down and lets the receive path report `Closed`. A paused connection closes at once.
    fn fail_send(&mut self, id: ConnId, error: io::Error, events: &mut Vec<Event<Chunk>>) {
        let conn = self.sockets.get(id).expect("it was sending");
        conn.sending = None;
        shutdown(&conn.fd);
        conn.failed = Some(error);
        (conn.is_readable, conn.has_ended) = (true, true);
        if conn.paused {
            return self.report_closed(id, CloseReason::Ended, events);
        }
        self.sockets.queue_read(id);
    }

    /// Sends a connection to the thread of `group`, or closes it if that thread's queue is full.
    fn send_connection(&mut self, fd: OwnedFd, group: GroupId, mut received: Vec<u8>) {
        // If the peer has already disconnected, just drop the socket.
        let Ok(Some(from)) = rustix::net::getpeername(&fd) else { return };
        let Ok(from) = SocketAddr::try_from(from) else { return };
        let Some(endpoint) = &mut self.migration else { return };
        // Free the spare capacity, which would otherwise be held while the connection is queued.
        received.shrink_to_fit();
        let sent = endpoint.send(group, HandoffMessage { fd, from, received });
        if matches!(sent, Ok(Dispatched::Asleep(_))) {
            endpoint.wake(group);
        }
    }
}

/// Calls `sendmsg` once with all unsent bytes.
fn send_once(fd: &OwnedFd, sending: &Sending) -> Result<usize, Errno> {
    let mut slices = [IoSlice::new(&[]); Posix::SEND_PARTS_MAX];
    let parts = &sending.parts[sending.first..];
    for (place, (slice, part)) in slices.iter_mut().zip(parts).enumerate() {
        let offset = if place == 0 { sending.offset } else { 0 };
        *slice = IoSlice::new(&part.bytes()[offset..]);
    }
    let mut ancillary = SendAncillaryBuffer::default();
    rustix::net::sendmsg(fd, &slices[..parts.len()], &mut ancillary, SendFlags::NOSIGNAL)
}

impl Net for Posix {
    type Chunk = Chunk;

    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (fd, bound) =
            listen(address, flags, self.options.listen_backlog, &self.options.sockets)?;
        let number = self.sockets.listeners.len() as u64 + 1;
        assert!(number >> INDEX_BITS == 0, "few addresses are listened at");
        epoll::add(&self.epoll, &fd, EventData::new_u64(number), EventFlags::IN | EventFlags::ET)?;
        self.sockets.listeners.push(Listener { fd, is_ready: true, retry_at: None });
        Ok(bound)
    }

    fn look_up(&mut self, name: &str) -> LookupId {
        self.lookups.start(name)
    }

    fn connect(&mut self, address: SocketAddr) -> ConnId {
        self.start_connect(address).unwrap_or_else(|error| {
            let conn = self.sockets.conns.unused_id();
            let reason = CloseReason::Failed(error);
            self.deferred.push(Event::Closed { conn, reason });
            conn
        })
    }

    /// A send on a connection that has ended is dropped: its `Closed` was reported or follows.
    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        assert!(parts.len() <= Self::SEND_PARTS_MAX, "{} parts in one send", parts.len());
        let Some(state) = self.sockets.get(conn) else { return };
        assert!(state.sending.is_none(), "one send in flight per connection");
        assert!(!state.is_connecting, "a connection is open before it sends");
        if state.failed.is_some() {
            return;
        }
        assert!(parts.iter().any(|part| !part.bytes().is_empty()), "a send has bytes");
        state.sending = Some(Sending { parts, first: 0, offset: 0 });
        self.sockets.unsent.push(conn);
    }

    /// If a send fails while the connection is paused, `Closed` comes at once, and bytes that the
    /// kernel still holds are lost.
    fn pause(&mut self, conn: ConnId) {
        if let Some(state) = self.sockets.get(conn) {
            state.paused = true;
        }
    }

    fn resume(&mut self, conn: ConnId) {
        if let Some(state) = self.sockets.get(conn) {
            state.paused = false;
            self.sockets.queue_read(conn);
        }
    }

    fn is_served(&self, group: GroupId) -> bool {
        self.migration.as_ref().is_some_and(|endpoint| endpoint.is_served(group))
    }

    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>) {
        if received.len() > MIGRATION_BYTES_MAX {
            return Net::close(self, conn);
        }
        let Some(state) = self.sockets.get(conn) else { return };
        assert!(state.sending.is_none(), "nothing was sent on a connection that is migrated");
        assert!(!state.is_connecting, "it was accepted here");
        let Some(Conn { fd, .. }) = self.sockets.conns.remove(conn) else { return };
        // The other thread registers the socket with its own epoll, and receives any unread bytes.
        if epoll::delete(&self.epoll, &fd).is_ok() {
            self.send_connection(fd, group, received);
        }
    }

    fn close(&mut self, conn: ConnId) {
        self.deferred.retain(
            |event| !matches!(event, Event::Closed { conn: closed, .. } if *closed == conn),
        );
        if let Some(state) = self.sockets.conns.remove(conn) {
            shutdown(&state.fd);
        }
    }
}
