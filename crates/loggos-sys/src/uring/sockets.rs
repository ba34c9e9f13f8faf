//! The network of [`Uring`]: listeners, connections, and the state machine of each.
//!
//! Called through the [`Net`] trait and by the completions of [`Uring`]. Guarantees: a connection
//! has at most one receive and one send in flight (two could reorder or interleave its bytes);
//! `Closed` comes once, after all received bytes; a socket is closed only after the last completion
//! of its operations, so that none can reach a reused descriptor.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use io_uring::types::Fd;
use io_uring::{cqueue, opcode};
use loggos_base::{GroupId, Instant};
use loggos_io::{CloseReason, ConnId, Event, LookupId, MIGRATION_BYTES_MAX, Net, SendPart};
use rustix::net::{SocketFlags, SocketType};

use super::hangups::{HangupCheck, wake_hung_up};
use super::kernel_memory::{AcceptState, SendState, SocketAddress};
use super::ops::{Op, OpId, UNTRACKED};
use super::recv::{BUFFER_GROUP, RecvPool};
use super::ring::Completion;
use super::{ATTEMPTS_MAX, RecvChunk, Uring, zero_copy};
use crate::shared::connections::ConnectionTable;
use crate::shared::migration::{Dispatched, HandoffMessage, Refused, WakeTarget};
use crate::shared::socket_options::{ACCEPT_RETRY, configure, family, listen, shutdown};

/// Each turn may re-arm this many starved receives, even if fewer buffers are free.
const REARM_MIN: usize = 16;

/// The state of a connection's receiving side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Receiving {
    /// No receive is in flight, because the connection is paused, still connecting, or closed.
    Idle,
    /// Waits for a buffer, in [`Sockets::starved`].
    Starved,
    /// A receive is in flight.
    Armed(OpId),
    /// A receive is in flight, and the kernel was asked to cancel it (pause, close).
    Cancelling(OpId),
}

struct Conn {
    fd: OwnedFd,
    receiving: Receiving,
    connecting: Option<OpId>,
    sending: Option<OpId>,
    /// Kept between sends, so that sending allocates nothing.
    send_state: Option<Box<SendState>>,
    paused: bool,
    /// Whether the connection is listed in [`Sockets::hangups`].
    awaits_check: bool,
    /// Set while the connection waits for its receive to end, before it is sent to another thread.
    migrating: Option<Box<Migrating>>,
    /// The error of a failed send. It is reported as `Closed` after all received bytes.
    failed: Option<io::Error>,
    /// No event may follow: this side has closed the connection, or `Closed` was reported.
    over: bool,
}

/// The state of a pending migration to another thread.
struct Migrating {
    group: GroupId,
    /// All bytes received on the connection so far.
    received: Vec<u8>,
}

struct Listener {
    fd: OwnedFd,
    /// When to accept again after a failure.
    retry_at: Option<Instant>,
    state: Option<Box<AcceptState>>,
}

/// All sockets of one thread.
pub(super) struct Sockets {
    conns: ConnectionTable<Conn>,
    listeners: Vec<Listener>,
    /// Connections whose receive found no buffer, oldest first.
    starved: VecDeque<ConnId>,
    hangups: HangupCheck,
}

impl Sockets {
    pub(super) fn new(max: usize) -> Sockets {
        Sockets {
            conns: ConnectionTable::new(max),
            listeners: Vec::new(),
            starved: VecDeque::new(),
            hangups: HangupCheck::default(),
        }
    }

    pub(super) fn allow(&mut self, max: usize) {
        self.conns.allow(max);
    }

    /// Whether no connection is left, closing ones included.
    pub(super) fn is_empty(&self) -> bool {
        self.conns.len() == 0
    }

    /// All connections, closing ones included.
    #[cfg(test)]
    pub(super) fn all(&self) -> Vec<ConnId> {
        self.conns.ids()
    }

    /// The earliest time at which a failed accept must be retried, or hang-ups are checked.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let retries = self.listeners.iter().filter_map(|listener| listener.retry_at);
        retries.chain(self.hangups.due_at()).min()
    }

    /// Schedules a check whether the connection's receive has missed its end.
    fn check_later(&mut self, now: Instant, id: ConnId) {
        if !std::mem::replace(&mut self.of_op(id).awaits_check, true) {
            self.hangups.add(now, id);
        }
    }

    #[cold]
    fn check_hangups(&mut self, now: Instant) {
        let mut ids = self.hangups.take();
        ids.retain(|id| self.conns.peek(*id).is_some());
        ids.iter().for_each(|id| self.of_op(*id).awaits_check = false);
        let conns = ids.iter().filter_map(|id| self.conns.peek(*id));
        if wake_hung_up(&Vec::from_iter(conns.map(|conn| &conn.fd))).is_err() {
            ids.into_iter().for_each(|id| self.check_later(now, id));
        }
    }

    /// Whether buffers are available for starved receives. If so, the loop must not sleep before
    /// re-arming them.
    pub(super) fn can_rearm_receives(&self, recv: &RecvPool) -> bool {
        !self.starved.is_empty() && recv.available() > 0
    }

    /// Registers a socket, unless there are too many.
    fn insert(&mut self, fd: OwnedFd) -> Option<ConnId> {
        self.conns.insert(Conn {
            fd,
            receiving: Receiving::Idle,
            connecting: None,
            sending: None,
            send_state: None,
            paused: false,
            awaits_check: false,
            migrating: None,
            failed: None,
            over: false,
        })
    }

    /// Looks up a connection, even if it is closing.
    fn get(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.conns.get(id)
    }

    /// Looks up a connection, unless it is closing.
    fn live(&mut self, id: ConnId) -> Option<&mut Conn> {
        self.get(id).filter(|conn| !conn.over)
    }

    /// The connection of an operation in flight.
    fn of_op(&mut self, id: ConnId) -> &mut Conn {
        self.get(id).expect("a connection stays until the last completion of its operations")
    }

    /// Marks a connection for migration. Returns true if it can be sent now, and false if its
    /// receive must end first or it is already closed.
    fn prepare_migration(&mut self, id: ConnId, group: GroupId, received: Vec<u8>) -> bool {
        let Some(conn) = self.live(id) else { return false };
        assert!(conn.sending.is_none(), "nothing was sent on a connection that is migrated");
        assert!(conn.connecting.is_none() && conn.migrating.is_none(), "it was accepted here");
        conn.paused = true;
        conn.migrating = Some(Box::new(Migrating { group, received }));
        matches!(conn.receiving, Receiving::Idle | Receiving::Starved)
    }

    /// Marks the connection's armed receive as cancelling, and returns it for the caller to cancel.
    fn cancel_receive(&mut self, id: ConnId) -> Option<OpId> {
        let conn = self.live(id)?;
        let Receiving::Armed(op) = conn.receiving else { return None };
        conn.receiving = Receiving::Cancelling(op);
        Some(op)
    }

    /// Removes a connection that is sent to another thread.
    fn take_migrating(&mut self, id: ConnId) -> Option<(OwnedFd, GroupId, Vec<u8>)> {
        let Migrating { group, received } = *self.live(id)?.migrating.take()?;
        let conn = self.conns.remove(id).expect("found above");
        Some((conn.fd, group, received))
    }

    /// Frees the connection if it is closed and has no operations in flight.
    fn release(&mut self, id: ConnId) {
        let Some(conn) = self.get(id) else { return };
        let receiving = matches!(conn.receiving, Receiving::Armed(_) | Receiving::Cancelling(_));
        let idle = !receiving && conn.connecting.is_none() && conn.sending.is_none();
        if conn.over && idle {
            self.conns.remove(id);
        }
    }
}

/// The state transitions of listeners and connections.
impl Uring {
    /// Takes ownership of a connected stream socket in blocking mode, and starts receiving on it.
    pub(super) fn adopt_socket(&mut self, fd: OwnedFd) -> Option<ConnId> {
        let id = self.sockets.insert(fd)?;
        self.arm_receive(id);
        Some(id)
    }

    /// Re-arms accepts whose retry delay has passed, and receives that had run out of buffers.
    /// Wakes the receives that have missed the end of their connection.
    pub(super) fn rearm(&mut self) {
        if self.sockets.hangups.due_at().is_some_and(|at| at <= self.now) {
            self.sockets.check_hangups(self.now);
        }
        let clock = crate::shared::read_clock;
        for index in 0..self.sockets.listeners.len() {
            if self.sockets.listeners[index].retry_at.is_some_and(|at| at <= clock()) {
                self.arm_accept(index);
            }
        }
        if self.sockets.starved.is_empty() || self.recv.available() == 0 {
            return;
        }
        // Re-arm only a limited number, or all starved connections would compete for a few buffers.
        let count = usize::from(self.recv.available()).max(REARM_MIN);
        for _ in 0..count {
            let Some(id) = self.sockets.starved.pop_front() else { break };
            let Some(conn) = self.sockets.live(id) else { continue };
            if conn.receiving == Receiving::Starved {
                conn.receiving = Receiving::Idle;
                if !conn.paused {
                    self.arm_receive(id);
                } else if let Some(error) = conn.failed.take() {
                    // No receive will report this, and the caller may never resume the connection.
                    self.deferred
                        .push(Event::Closed { conn: id, reason: CloseReason::Failed(error) });
                    self.end(id);
                }
            }
        }
    }

    fn arm_accept(&mut self, listener: usize) {
        let entry = &mut self.sockets.listeners[listener];
        entry.retry_at = None;
        let fd = Fd(entry.fd.as_raw_fd());
        let mut state = entry.state.take().expect("one accept in flight per listener");
        state.address.length = size_of::<libc::sockaddr_storage>() as libc::socklen_t;
        let address: *mut libc::sockaddr_storage = &mut state.address.storage;
        let length: *mut libc::socklen_t = &mut state.address.length;
        let id = self.ops.insert(Op::Accept { listener, state });
        let accept = opcode::Accept::new(fd, address.cast(), length).flags(libc::SOCK_CLOEXEC);
        self.submit(id, accept.build());
    }

    pub(super) fn complete_accept(
        &mut self,
        id: OpId,
        result: i32,
        events: &mut Vec<Event<RecvChunk>>,
    ) {
        let Op::Accept { listener, state } = self.ops.remove(id) else {
            unreachable!("the operation is an accept")
        };
        let from = state.address.decode();
        self.sockets.listeners[listener].state = Some(state);
        if result < 0 {
            self.stats.accept_failures += 1;
            let resources = [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM];
            if resources.contains(&-result) {
                // An immediate retry would spin, so wait for other connections to free resources.
                let retry_at = self.now + ACCEPT_RETRY;
                self.sockets.listeners[listener].retry_at = Some(retry_at);
            } else {
                self.arm_accept(listener); // the peer gave up before it was accepted
            }
            return;
        }
        // SAFETY: the kernel has just opened this descriptor for us; nobody else has it.
        let fd = unsafe { OwnedFd::from_raw_fd(result) };
        self.arm_accept(listener);
        let Some(from) = from else { return };
        configure(&fd, &self.options.sockets());
        match self.sockets.insert(fd) {
            Some(conn) => {
                events.push(Event::Accepted { conn, from });
                self.arm_receive(conn);
            }
            // The descriptor is dropped, so the peer sees the end of the stream.
            None => self.stats.conns_refused += 1,
        }
    }

    fn start_connect(&mut self, address: SocketAddr) -> io::Result<ConnId> {
        let full = || io::Error::other("too many connections");
        let fd = rustix::net::socket_with(
            family(&address),
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        configure(&fd, &self.options.sockets());
        let raw = Fd(fd.as_raw_fd());
        let Some(conn) = self.sockets.insert(fd) else {
            self.stats.conns_refused += 1;
            return Err(full());
        };
        let address = Box::new(SocketAddress::encode(&address));
        let (pointer, length) = (std::ptr::from_ref(&address.storage), address.length);
        let id = self.ops.insert(Op::Connect { conn, address });
        self.sockets.of_op(conn).connecting = Some(id);
        self.submit(id, opcode::Connect::new(raw, pointer.cast(), length).build());
        Ok(conn)
    }

    pub(super) fn complete_connect(
        &mut self,
        id: OpId,
        result: i32,
        events: &mut Vec<Event<RecvChunk>>,
    ) {
        let Op::Connect { conn, .. } = self.ops.remove(id) else {
            unreachable!("the operation is a connect")
        };
        let state = self.sockets.of_op(conn);
        state.connecting = None;
        if state.over {
            return self.sockets.release(conn);
        }
        if result < 0 {
            let error = io::Error::from_raw_os_error(-result);
            return self.report_closed(conn, CloseReason::Failed(error), events);
        }
        events.push(Event::Connected { conn });
        if !self.sockets.of_op(conn).paused {
            self.arm_receive(conn);
        }
    }

    fn arm_receive(&mut self, id: ConnId) {
        let op = self.ops.insert(Op::Receive { conn: id });
        let conn = self.sockets.of_op(id);
        assert_eq!(conn.receiving, Receiving::Idle, "one receive in flight per connection");
        conn.receiving = Receiving::Armed(op);
        let fd = Fd(conn.fd.as_raw_fd());
        self.submit(op, opcode::RecvMulti::new(fd, BUFFER_GROUP).build());
    }

    /// A receive has completed: with bytes, the end of the stream, or an error.
    pub(super) fn complete_receive(
        &mut self,
        id: OpId,
        completion: Completion,
        events: &mut Vec<Event<RecvChunk>>,
    ) {
        let Op::Receive { conn } = *self.ops.get(id) else {
            unreachable!("the operation is a receive")
        };
        let (result, more) = (completion.result, cqueue::more(completion.flags));
        // Always take the buffer, so that it returns to the pool even if its bytes are discarded.
        let chunk = cqueue::buffer_select(completion.flags)
            .map(|buffer| self.recv.take(buffer, usize::try_from(result).unwrap_or(0)));
        let state = self.sockets.of_op(conn);
        let over = state.over;
        if let Some(chunk) = chunk.filter(|chunk| !over && !chunk.is_empty()) {
            match &mut state.migrating {
                Some(to) if to.received.len() + chunk.len() > MIGRATION_BYTES_MAX => {
                    self.abort_migration(conn);
                }
                Some(to) => to.received.extend_from_slice(&chunk),
                None => events.push(Event::Received { conn, chunk }),
            }
        }
        let state = self.sockets.of_op(conn);
        let over = state.over;
        if more {
            // If a cancelled receive is still delivering bytes, the cancel is either pending or has
            // missed: the kernel cannot find a receive in the middle of a delivery. A miss goes
            // unnoticed and an extra cancel is harmless, so cancel again after each delivery.
            // Otherwise a paused connection could keep receiving for ever.
            if state.paused && !over && state.receiving == Receiving::Cancelling(id) {
                self.cancel(id);
            }
            return self.sockets.check_later(self.now, conn);
        }
        state.receiving = Receiving::Idle;
        self.ops.remove(id);
        if over {
            return self.sockets.release(conn);
        }
        if state.migrating.is_some() {
            // If the stream has ended or failed, the other thread's first receive detects that.
            return self.finish_migration(conn);
        }
        self.after_receive(conn, result, events);
    }

    /// A receive has ended with `result`: arms the next one, or ends the connection.
    fn after_receive(&mut self, id: ConnId, result: i32, events: &mut Vec<Event<RecvChunk>>) {
        let conn = self.sockets.of_op(id);
        match -result {
            0 => return self.report_closed(id, CloseReason::Ended, events),
            // There was no buffer; the bytes stay in the socket.
            libc::ENOBUFS => {
                self.stats.recv_starved += 1;
                conn.receiving = Receiving::Starved;
                self.sockets.starved.push_back(id);
                return;
            }
            libc::ECANCELED | libc::EINTR | libc::EAGAIN => {}
            error if error > 0 => {
                let error = io::Error::from_raw_os_error(error);
                return self.report_closed(id, CloseReason::Failed(error), events);
            }
            _ => {} // bytes, which were reported above
        }
        if !conn.paused {
            self.arm_receive(id);
        } else if let Some(error) = conn.failed.take() {
            self.report_closed(id, CloseReason::Failed(error), events);
        }
    }

    /// Reports that a connection has ended, once, and cancels what is in flight on it.
    fn report_closed(
        &mut self,
        id: ConnId,
        reason: CloseReason,
        events: &mut Vec<Event<RecvChunk>>,
    ) {
        let conn = self.sockets.of_op(id);
        assert!(!conn.over, "a connection ends once");
        // Prefer the error of a failed send to the EOF that it caused.
        let reason = conn.failed.take().map_or(reason, CloseReason::Failed);
        events.push(Event::Closed { conn: id, reason });
        self.end(id);
    }

    /// Shuts the socket down and cancels its operations. Their memory stays until they complete.
    fn end(&mut self, id: ConnId) {
        let conn = self.sockets.of_op(id);
        conn.over = true;
        let receiving = match conn.receiving {
            Receiving::Armed(op) => {
                conn.receiving = Receiving::Cancelling(op);
                Some(op)
            }
            _ => None,
        };
        let ops = [receiving, conn.sending, conn.connecting];
        shutdown(&conn.fd);
        for op in ops.into_iter().flatten() {
            self.cancel(op);
        }
        self.sockets.release(id);
    }

    /// Closes a connection that has received too many bytes to be migrated.
    fn abort_migration(&mut self, conn: ConnId) {
        self.stats.conns_refused += 1;
        Net::close(self, conn);
    }

    /// Sends a connection to its new thread, once it has no operations in flight.
    fn finish_migration(&mut self, conn: ConnId) {
        if let Some((fd, group, received)) = self.sockets.take_migrating(conn) {
            self.send_connection(fd, group, received);
        }
    }

    /// Sends a connection to the thread of `group`, or closes it if that thread's queue is full.
    pub(super) fn send_connection(&mut self, fd: OwnedFd, group: GroupId, mut received: Vec<u8>) {
        // If the peer has already disconnected, just drop the socket.
        let Ok(Some(from)) = rustix::net::getpeername(&fd) else { return };
        let Ok(from) = SocketAddr::try_from(from) else { return };
        let Some(endpoint) = &mut self.migration else { return };
        // Free the spare capacity, which would otherwise be held while the connection is queued.
        received.shrink_to_fit();
        match endpoint.send(group, HandoffMessage { fd, from, received }) {
            Ok(Dispatched::Awake) | Err(Refused::NoGroup) => {}
            Ok(Dispatched::Asleep(WakeTarget::Waker)) => endpoint.wake(group),
            Ok(Dispatched::Asleep(WakeTarget::Ring(ring))) => {
                let id = self.ops.insert(Op::Message { group });
                let message = opcode::MsgRingData::new(Fd(ring), 0, UNTRACKED, None);
                self.submit(id, message.build());
            }
            Err(Refused::NoRoom) => self.stats.conns_refused += 1,
        }
    }

    /// Handles the completion of a `MSG_RING` wake-up, and falls back to the eventfd if it failed.
    pub(super) fn complete_message(&mut self, id: OpId, result: i32) {
        let Op::Message { group } = self.ops.remove(id) else {
            unreachable!("the operation is a message")
        };
        if result < 0
            && let Some(endpoint) = &self.migration
        {
            endpoint.wake(group);
        }
    }

    fn submit_send(&mut self, id: OpId) {
        let Op::Send { conn, state } = self.ops.get(id) else {
            unreachable!("the operation is a send")
        };
        state.message.msg_iov = state.iovecs[state.first..].as_mut_ptr();
        state.message.msg_iovlen = state.iovecs.len() - state.first;
        #[cfg(test)]
        {
            state.message.msg_iovlen = self.faults.shorten(state.message.msg_iovlen);
        }
        let message: *const libc::msghdr = &state.message;
        let fd = Fd(self.sockets.of_op(*conn).fd.as_raw_fd());
        let flags = (libc::MSG_NOSIGNAL | libc::MSG_WAITALL) as u32;
        let entry = if state.is_zero_copy {
            opcode::SendMsgZc::new(fd, message).flags(flags).build()
        } else {
            opcode::SendMsg::new(fd, message).flags(flags).build()
        };
        self.submit(id, entry);
    }

    pub(super) fn complete_send(
        &mut self,
        mut id: OpId,
        Completion { result, flags, .. }: Completion,
        events: &mut Vec<Event<RecvChunk>>,
    ) {
        if cqueue::more(flags) {
            let send = zero_copy::take_send(&mut self.ops, id);
            id = self.ops.insert(send);
        }
        let attempt = self.ops.attempt(id);
        let Op::Send { conn, state } = self.ops.get(id) else {
            unreachable!("the operation is a send")
        };
        let (conn, over) = (*conn, self.sockets.of_op(*conn).over);
        // Fall back to a copying send if locked memory has run out or zero-copy is unsupported.
        let falls_back = matches!(-result, libc::ENOMEM | libc::ENOBUFS | libc::EOPNOTSUPP)
            && state.is_zero_copy;
        state.is_zero_copy &= result >= 0;
        let again = falls_back
            || (matches!(-result, libc::EINTR | libc::EAGAIN) && attempt <= ATTEMPTS_MAX);
        let unfinished = if result >= 0 { !state.advance(result as usize) } else { again };
        if unfinished && !over {
            self.stats.retries += u64::from(again);
            self.sockets.of_op(conn).sending = Some(id);
            return self.submit_send(id);
        }
        let Op::Send { mut state, .. } = self.ops.remove(id) else { unreachable!("checked above") };
        let parts = std::mem::take(&mut state.parts);
        state.iovecs.clear();
        state.lent = None;
        let connection = self.sockets.of_op(conn);
        connection.sending = None;
        connection.send_state = Some(state);
        if over {
            return self.sockets.release(conn);
        }
        if result >= 0 {
            events.push(Event::Sent { conn, parts });
        } else {
            self.fail_send(conn, io::Error::from_raw_os_error(-result), events);
        }
    }

    /// Handles a failed send. Bytes already received must still be delivered, so this shuts the
    /// socket down and lets the receive path report `Closed`.
    fn fail_send(&mut self, id: ConnId, error: io::Error, events: &mut Vec<Event<RecvChunk>>) {
        let conn = self.sockets.of_op(id);
        shutdown(&conn.fd);
        conn.failed = Some(error);
        if conn.receiving == Receiving::Idle {
            // The connection is paused, so there is no receive that would report the close.
            self.report_closed(id, CloseReason::Ended, events);
        }
    }
}

impl Net for Uring {
    type Chunk = RecvChunk;

    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let (backlog, options) = (self.options.listen_backlog, self.options.sockets());
        let (fd, bound) = listen(address, SocketFlags::CLOEXEC, backlog, &options)?;
        let state = Some(Box::new(AcceptState { address: SocketAddress::empty() }));
        self.sockets.listeners.push(Listener { fd, retry_at: None, state });
        self.arm_accept(self.sockets.listeners.len() - 1);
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
        let Some(state) = self.sockets.live(conn) else { return };
        assert!(state.sending.is_none(), "one send in flight per connection");
        assert!(state.connecting.is_none(), "a connection is open before it sends");
        if state.failed.is_some() {
            return;
        }
        let mut send_state = state.send_state.take().unwrap_or_else(SendState::new);
        let lent = self.zero_copy_bytes_min.and_then(|bytes| zero_copy::lend(&parts, bytes));
        send_state.load(parts, lent);
        assert!(!send_state.iovecs.is_empty(), "a send has bytes");
        let id = self.ops.insert(Op::Send { conn, state: send_state });
        self.sockets.of_op(conn).sending = Some(id);
        self.submit_send(id);
    }

    /// If a send fails while the connection is paused, `Closed` comes at once, and bytes that the
    /// kernel still holds are lost.
    fn pause(&mut self, conn: ConnId) {
        let Some(state) = self.sockets.live(conn) else { return };
        state.paused = true;
        if let Receiving::Armed(op) = state.receiving {
            state.receiving = Receiving::Cancelling(op);
            self.cancel(op);
        }
    }

    fn resume(&mut self, conn: ConnId) {
        let Some(state) = self.sockets.live(conn) else { return };
        state.paused = false;
        // If the cancelled receive is still in flight, its completion arms the next one. Two
        // concurrent receives could deliver bytes out of order.
        if state.receiving == Receiving::Idle && state.connecting.is_none() {
            self.arm_receive(conn);
        }
    }

    fn is_served(&self, group: GroupId) -> bool {
        self.migration.as_ref().is_some_and(|endpoint| endpoint.is_served(group))
    }

    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>) {
        if received.len() > MIGRATION_BYTES_MAX {
            return self.abort_migration(conn);
        }
        if self.sockets.prepare_migration(conn, group, received) {
            self.finish_migration(conn);
        } else if let Some(receive) = self.sockets.cancel_receive(conn) {
            self.cancel(receive);
        }
    }

    fn close(&mut self, conn: ConnId) {
        self.deferred.retain(
            |event| !matches!(event, Event::Closed { conn: closed, .. } if *closed == conn),
        );
        if self.sockets.live(conn).is_some() {
            self.end(conn);
        }
    }
}

/// Closes a descriptor that the kernel has opened for an operation whose result nobody wants.
pub(super) fn close_raw(fd: RawFd) {
    // SAFETY: the completion has just given this descriptor to us; nobody else has it.
    drop(unsafe { OwnedFd::from_raw_fd(fd) });
}
