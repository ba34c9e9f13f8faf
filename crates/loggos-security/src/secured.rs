//! The [`Io`] that a node's thread runs on, with optional TLS on its connections.
//!
//! It temporarily combines a backend with the [`TlsLayer`]. Disk and clock calls go straight to the
//! backend.

use std::io;
use std::net::SocketAddr;

use loggos_base::{GroupId, NodeId};
use loggos_io::{
    Channel, ConnId, Event, Io, LookupId, Net, SendPart, Wait, delegate_disk_and_clock,
};

use super::connection::Chunk;
use super::layer::TlsLayer;

/// Wraps `io`, and applies the TLS state in `layer` to its connections.
pub struct Secured<'a, I: Io> {
    io: &'a mut I,
    layer: &'a mut TlsLayer<I::Chunk>,
}

impl<'a, I: Io> Secured<'a, I> {
    /// Wraps `io`. From the first call on, its connections must be used only through `layer`.
    pub fn new(io: &'a mut I, layer: &'a mut TlsLayer<I::Chunk>) -> Secured<'a, I> {
        Secured { io, layer }
    }

    /// The wrapped backend, for operations outside the [`Io`] trait.
    pub fn backend(&mut self) -> &mut I {
        self.io
    }
}

impl<I: Io> Io for Secured<'_, I> {
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event<Self::Chunk>>) -> io::Result<()> {
        self.layer.begin_turn();
        let wait = self.layer.limit_wait(self.io.now(), wait);
        let mut socket_events = std::mem::take(&mut self.layer.socket_events);
        self.io.turn(wait, &mut socket_events)?;
        for event in socket_events.drain(..) {
            self.layer.on_event(self.io, event, events);
        }
        self.layer.socket_events = socket_events;
        let now = self.io.now();
        self.layer.end_turn(self.io, now, events);
        Ok(())
    }
}

impl<I: Io> Net for Secured<'_, I> {
    type Chunk = Chunk<I::Chunk>;

    const SEND_PARTS_MAX: usize = I::SEND_PARTS_MAX;

    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        self.io.listen(address)
    }

    fn look_up(&mut self, name: &str) -> LookupId {
        self.io.look_up(name)
    }

    fn connect(&mut self, address: SocketAddr) -> ConnId {
        self.io.connect(address)
    }

    fn connect_member(&mut self, address: SocketAddr, member: NodeId) -> ConnId {
        let conn = self.io.connect(address);
        self.layer.on_dialled(conn, address, member);
        conn
    }

    fn channel(&self, conn: ConnId) -> Channel {
        self.layer.channel(conn)
    }

    fn client_name(&self, conn: ConnId) -> Option<String> {
        self.layer.client_name(conn)
    }

    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        self.layer.send(self.io, conn, parts);
    }

    fn pause(&mut self, conn: ConnId) {
        self.io.pause(conn);
    }

    fn resume(&mut self, conn: ConnId) {
        self.io.resume(conn);
    }

    fn is_served(&self, group: GroupId) -> bool {
        self.io.is_served(group)
    }

    /// TLS keys cannot move between threads, so a TLS connection is closed instead of migrated.
    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>) {
        if self.layer.forget(conn) {
            Net::close(self.io, conn);
        } else {
            self.io.migrate(conn, group, received);
        }
    }

    fn close(&mut self, conn: ConnId) {
        self.layer.forget(conn);
        Net::close(self.io, conn);
    }
}

delegate_disk_and_clock!(Secured);
