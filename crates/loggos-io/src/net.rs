//! The network part of the interface. A connection receives continuously, and has at most one send
//! in flight.

use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::{fmt, io};

use loggos_base::limits::KIB;
use loggos_base::{Batch, GroupId, NodeId};

/// The most bytes that may have been received on a connection when it is migrated to another
/// thread. A handshake is far smaller, and by the protocol nothing follows it before its reply.
pub const MIGRATION_BYTES_MAX: usize = 256 * KIB;

/// A connection. Never reused within a process, so that events of a closed connection cannot be
/// mistaken for those of a later one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(pub u64);

/// Names one [`Net::look_up`]; never reused within a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LookupId(pub u64);

/// Where a connection comes from, as limits count it: an IPv4 address, or the first half of an IPv6
/// address, since one host may use every address of the other half.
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

/// What a connection proves of its other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Nothing: it is not encrypted.
    Plain,
    /// It is encrypted, and the other side has no certificate that names this cluster.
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
    /// The bytes to send.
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

/// Why a connection has ended.
#[derive(Debug)]
pub enum CloseReason {
    /// The other side has closed the connection.
    Ended,
    /// Connecting, sending or receiving failed.
    Failed(io::Error),
}

impl CloseReason {
    /// Whether TLS has refused what arrived. No system call fails with that kind of error.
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

/// Stream sockets. An open connection receives in order and without being asked, unless it is
/// paused; it sends one list of parts at a time. Calls on a connection that has ended do nothing.
pub trait Net {
    /// Received bytes, in one of the kernel's buffers until the chunk is dropped. Drop it soon: all
    /// connections share a bounded number of these buffers.
    type Chunk: Deref<Target = [u8]> + fmt::Debug;

    /// Starts to listen; returns the bound address. [`super::Event::Accepted`] follows for each
    /// connection.
    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr>;
    /// Starts to look up the addresses of `name` (`host:port`). Ends in [`super::Event::LookedUp`]:
    /// late or, if the system's resolver hangs, never. Nothing blocks meanwhile. The caller must
    /// not repeat a look-up in flight.
    fn look_up(&mut self, name: &str) -> LookupId;
    /// Starts to connect. Ends in `Connected` or `Closed` for the returned id.
    fn connect(&mut self, address: SocketAddr) -> ConnId;
    /// As [`Net::connect`]. Under TLS the other side must prove that it is this member.
    fn connect_member(&mut self, address: SocketAddr, _member: NodeId) -> ConnId {
        self.connect(address)
    }
    /// What an accepted connection has proved, once bytes have arrived on it.
    fn channel(&self, _conn: ConnId) -> Channel {
        Channel::Plain
    }
    /// The subject of a client's verified certificate, to which an access token may be bound.
    fn client_name(&self, _conn: ConnId) -> Option<String> {
        None
    }

    /// Sends `parts` one after the other, whole: the implementation continues short sends. Ends in
    /// `Sent` or `Closed`. At most [`Net::SEND_PARTS_MAX`] parts, not all empty.
    ///
    /// # Panics
    /// When a send is in flight on `conn` already (two at once could interleave), or `conn` is not
    /// open yet.
    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>);
    /// Stops receiving on `conn`, for back-pressure. Bytes that are on their way may still arrive.
    fn pause(&mut self, conn: ConnId);
    /// Receives on `conn` again.
    fn resume(&mut self, conn: ConnId);
    /// Whether the thread of `group` serves it yet. Until then migrated connections wait.
    fn is_served(&self, _group: GroupId) -> bool {
        true
    }
    /// Migrates the connection, on which nothing was sent, to the thread that serves `group`, with
    /// everything that was `received` on it so far, events of the present turn included. That
    /// thread gets [`super::Event::Migrated`], and the connection belongs to it from then on. There
    /// is no further event of it here. If that thread has no room for it, or more than
    /// [`MIGRATION_BYTES_MAX`] bytes have arrived, the connection is closed.
    ///
    /// # Panics
    /// When a send is in flight on `conn`.
    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>);
    /// Closes the connection. Operations in flight are dropped, and there is no further event of
    /// it. What was reported as `Sent` still arrives, unless the network or the other side fails.
    fn close(&mut self, conn: ConnId);

    /// The most parts of one send.
    const SEND_PARTS_MAX: usize = 64;
}
