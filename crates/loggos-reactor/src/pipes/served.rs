//! Presents a group's pipes to its server as accepted connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use loggos_base::{GroupId, NodeId};
use loggos_client::pipe::NodeEnd;
use loggos_io::{
    Channel, CloseReason, ConnId, Event, Io, LookupId, Net, SendPart, Wait, delegate_disk_and_clock,
};

use super::{FIRST_CONN, Pipes, Port, Waker, lock};

#[derive(Debug)]
pub(crate) enum Chunk<C> {
    Socket(C),
    Pipe(Bytes),
}

impl<C: Deref<Target = [u8]>> Deref for Chunk<C> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Chunk::Socket(chunk) => chunk,
            Chunk::Pipe(bytes) => bytes,
        }
    }
}

struct Pipe {
    end: NodeEnd,
    is_paused: bool,
    /// The parts of a send that completes once the pipe has room again.
    sent: Option<Vec<SendPart>>,
}

/// The pipes of one group. Dropping this closes them.
pub(crate) struct ServedPipes {
    port: Arc<Port>,
    /// The channel reported for every pipe: the one that the node's own credentials would prove on
    /// a socket.
    channel: Channel,
    open: BTreeMap<ConnId, Pipe>,
    /// The pipes to look at in the next turn.
    changed: Vec<ConnId>,
}

impl ServedPipes {
    pub(crate) fn start(
        pipes: &Pipes,
        group: GroupId,
        channel: Channel,
        waker: Waker,
    ) -> ServedPipes {
        let port = Arc::new(Port { news: Default::default(), has_news: false.into(), waker });
        lock(&pipes.0).insert(group, Arc::downgrade(&port));
        ServedPipes { port, channel, open: BTreeMap::new(), changed: Vec::new() }
    }

    #[inline]
    pub(crate) fn need_turn(&self) -> bool {
        !self.changed.is_empty() || self.port.has_news.load(Ordering::SeqCst)
    }

    fn collect<C>(&mut self, events: &mut Vec<Event<Chunk<C>>>) {
        if self.port.has_news.swap(false, Ordering::SeqCst) {
            let mut news = lock(&self.port.news);
            self.changed.append(&mut news.changed);
            for (conn, end) in news.opened.drain(..) {
                self.open.insert(conn, Pipe { end, is_paused: false, sent: None });
                events.push(Event::Accepted { conn, from: (Ipv4Addr::LOCALHOST, 0).into() });
            }
        }
        for conn in self.changed.drain(..) {
            let Some(pipe) = self.open.get_mut(&conn) else { continue };
            events.extend(
                pipe.sent.take_if(|_| pipe.end.has_room()).map(|parts| Event::Sent { conn, parts }),
            );
            if pipe.is_paused {
                continue;
            }
            let (bytes, has_ended) = pipe.end.receive();
            if !bytes.is_empty() {
                events.push(Event::Received { conn, chunk: Chunk::Pipe(bytes) });
            }
            if has_ended {
                self.open.remove(&conn);
                events.push(Event::Closed { conn, reason: CloseReason::Ended });
            }
        }
    }

    fn send(&mut self, conn: ConnId, mut parts: Vec<SendPart>) {
        let Some(pipe) = self.open.get_mut(&conn) else { return };
        pipe.end.send(parts.iter_mut().map(|part| match part {
            SendPart::Bytes(bytes) => bytes,
            SendPart::Value(_) => unreachable!("only peers are sent values"),
        }));
        assert!(pipe.sent.replace(parts).is_none(), "one send is in flight at a time");
        self.changed.push(conn);
    }

    fn set_paused(&mut self, conn: ConnId, is_paused: bool) {
        if let Some(pipe) = self.open.get_mut(&conn) {
            pipe.is_paused = is_paused;
            self.changed.extend((!is_paused).then_some(conn));
        }
    }
}

/// A group's I/O together with its pipes.
pub(crate) struct Piped<'a, I: Io> {
    pub io: &'a mut I,
    pub pipes: &'a mut ServedPipes,
    /// A scratch buffer, empty between turns.
    pub socket_events: &'a mut Vec<Event<I::Chunk>>,
}

fn is_pipe(conn: ConnId) -> bool {
    conn.0 >= FIRST_CONN
}

impl<I: Io> Io for Piped<'_, I> {
    fn turn(&mut self, wait: Wait, events: &mut Vec<Event<Self::Chunk>>) -> io::Result<()> {
        self.io.turn(wait, self.socket_events)?;
        events.extend(self.socket_events.drain(..).map(|event| event.map_chunk(Chunk::Socket)));
        if self.pipes.need_turn() {
            self.pipes.collect(events);
        }
        Ok(())
    }
}

impl<I: Io> Net for Piped<'_, I> {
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
        self.io.connect_member(address, member)
    }

    fn channel(&self, conn: ConnId) -> Channel {
        if is_pipe(conn) { self.pipes.channel } else { self.io.channel(conn) }
    }

    fn client_name(&self, conn: ConnId) -> Option<String> {
        if is_pipe(conn) { None } else { self.io.client_name(conn) }
    }

    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        if is_pipe(conn) { self.pipes.send(conn, parts) } else { self.io.send(conn, parts) }
    }

    fn pause(&mut self, conn: ConnId) {
        if is_pipe(conn) { self.pipes.set_paused(conn, true) } else { self.io.pause(conn) }
    }

    fn resume(&mut self, conn: ConnId) {
        if is_pipe(conn) { self.pipes.set_paused(conn, false) } else { self.io.resume(conn) }
    }

    fn is_served(&self, group: GroupId) -> bool {
        self.io.is_served(group)
    }

    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>) {
        assert!(!is_pipe(conn), "a pipe is opened to its own group");
        self.io.migrate(conn, group, received);
    }

    fn close(&mut self, conn: ConnId) {
        if is_pipe(conn) {
            self.pipes.open.remove(&conn);
        } else {
            Net::close(self.io, conn);
        }
    }
}

delegate_disk_and_clock!(Piped);
