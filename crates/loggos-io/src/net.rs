//! The network part of the interface. A connection receives continuously, and has at most one send
//! in flight.

use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::{fmt, io};

use loggos_base::limits::KIB;
use loggos_base::{Batch, GroupId, NodeId};

/// The most bytes that may have been received on a connection when it is migrated to another
/// thread. A handshake is far smaller, and the protocol forbids sending more before its reply.
pub const MIGRATION_BYTES_MAX: usize = 256 * KIB;

/// Identifies a connection. Never reused within a process, so that events of a closed connection
/// cannot be mistaken for those of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

/// Identifies one [`Net::look_up`]; never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LookupId(pub u64);

/// The origin of a connection, for per-source limits: an IPv4 address or an IPv6 /64 prefix, since
/// one host may use any address in its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Source(bool, u64);

impl Source {
    pub fn of(from: SocketAddr) -> Source {
        match from.ip().to_canonical() {
            IpAddr::V4(address) => Source(false, address.to_bits().into()),
            IpAddr::V6(address) => Source(true, (address.to_bits() >> 64) as u64),
        }
    }
}

/// The identity that the other side of a connection has proved through TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// The connection is neither encrypted nor authenticated.
    Plain,
    /// The connection is encrypted, and the other side has no certificate that names this cluster.
    Anonymous,
    /// The other side has the certificate of a client of this cluster.
    Client,
    /// The other side has the certificate of this member.
    Node(NodeId),
}

/// One part of a gathered send; kept until the send has completed.
#[derive(Debug)]
pub enum SendPart {
    /// Bytes that were encoded for this send.
    Bytes(Vec<u8>),
    /// The value of a sealed batch: the same memory that is written to the disk.
    Value(Batch),
}

impl SendPart {
    pub fn bytes(&self) -> &[u8] {
        match self {
            SendPart::Bytes(bytes) => bytes,
            SendPart::Value(batch) => batch.value(),
        }
    }

    /// The bytes of memory that the part keeps alive.
    pub fn memory_size(&self) -> usize {
        match self {
            SendPart::Bytes(bytes) => bytes.len(),
            SendPart::Value(batch) => batch.memory_size(),
        }
    }
}

#[derive(Debug)]
pub enum CloseReason {
    /// The other side has closed the connection.
    Ended,
    /// Connecting, sending or receiving failed.
    Failed(io::Error),
}

impl CloseReason {
    /// Whether TLS rejected the incoming data. System calls never fail with `InvalidData`, so that
    /// kind identifies TLS errors.
    pub fn is_of_tls(&self) -> bool {
        matches!(self, CloseReason::Failed(error) if error.kind() == io::ErrorKind::InvalidData)
    }
}

impl fmt::Display for CloseReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CloseReason::Ended => f.write_str("closed by the other side"),
            CloseReason::Failed(error) => fmt::Display::fmt(error, f),
        }
    }
}

/// Stream sockets. An open connection receives continuously and in order, unless it is paused; it
/// sends one list of parts at a time. Calls on a connection that has ended do nothing.
pub trait Net {
    /// Received bytes, in one of the kernel's buffers until the chunk is dropped. Drop it soon: all
    /// connections share a bounded number of these buffers.
    type Chunk: Deref<Target = [u8]> + fmt::Debug;

    /// Starts to listen; returns the bound address. [`super::Event::Accepted`] follows for each
    /// connection.
    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr>;
    /// Starts resolving `name` (`host:port`) without blocking. The result arrives as
    /// [`super::Event::LookedUp`], which may never happen if the system's resolver hangs. The
    /// caller must not repeat a look-up that is in flight.
    fn look_up(&mut self, name: &str) -> LookupId;
    /// Starts to connect. Ends in `Connected` or `Closed` for the returned id.
    fn connect(&mut self, address: SocketAddr) -> ConnId;
    /// Like [`Net::connect`]. Under TLS the other side must prove that it is this member.
    fn connect_member(&mut self, address: SocketAddr, _member: NodeId) -> ConnId {
        self.connect(address)
    }
    /// The identity that an accepted connection has proved. Valid once bytes have been received on
    /// it.
    fn channel(&self, _conn: ConnId) -> Channel {
        Channel::Plain
    }
    /// The subject of a client's verified certificate, to which an access token may be bound.
    fn client_name(&self, _conn: ConnId) -> Option<String> {
        None
    }

    /// Sends all of `parts` in order, continuing after short sends. Ends in `Sent` or `Closed`. At
    /// most [`Net::SEND_PARTS_MAX`] parts, not all empty.
    ///
    /// # Panics
    /// When a send is in flight on `conn` already (two at once could interleave), or `conn` is not
    /// open yet.
    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>);
    /// Stops receiving on `conn`, for back-pressure. Bytes that are on their way may still arrive.
    fn pause(&mut self, conn: ConnId);
    /// Resumes receiving on a paused connection.
    fn resume(&mut self, conn: ConnId);
    /// Whether `group` has started serving. Until then, connections migrated to it wait.
    fn is_served(&self, _group: GroupId) -> bool {
        true
    }
    /// Migrates a connection to the thread that serves `group`. Nothing may have been sent on it
    /// yet. `received` must hold all bytes received so far, including those in this turn's events.
    /// The other thread gets [`super::Event::Migrated`] and owns the connection, and this thread
    /// gets no further events for it. The connection is closed if that thread has no room for it,
    /// or if more than [`MIGRATION_BYTES_MAX`] bytes have arrived.
    ///
    /// # Panics
    /// When a send is in flight on `conn`.
    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>);
    /// Closes the connection, drops its operations in flight, and emits no further events for it.
    /// Data already reported as `Sent` is still delivered, unless the network or the other side
    /// fails.
    fn close(&mut self, conn: ConnId);

    /// The most parts of one send.
    const SEND_PARTS_MAX: usize = 64;
}
