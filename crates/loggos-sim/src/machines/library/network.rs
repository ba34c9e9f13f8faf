//! The transport of a library client over the simulated network.
//!
//! The client's tasks dial, read and write here. The cluster takes their commands and delivers the
//! events. Like a socket, a connection delivers bytes in order and then end-of-stream, and closes
//! when dropped.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use loggos_client::{Connection, Dialing, Transport};
use loggos_io::{CloseReason, ConnId, Event, LookupId, SendPart};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::machines::network::{Chunk, NetCommand, conn_of};
use crate::parts::host::HostId;

/// The maximum number of bytes that one write accepts.
const WRITE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Default)]
struct End {
    connected: bool,
    received: VecDeque<Chunk>,
    /// A send is in flight.
    sending: bool,
    /// Why the connection ended, if it has. `Ok` means that the peer closed it.
    closed: Option<Result<(), String>>,
    /// The task that waits to read or to be connected.
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl End {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    fn error(&self) -> Option<io::Error> {
        let why = match self.closed.as_ref()? {
            Ok(()) => "the other side has hung up",
            Err(why) => why,
        };
        Some(io::Error::new(io::ErrorKind::ConnectionReset, why.to_owned()))
    }
}

#[derive(Debug, Default)]
struct Lookup {
    found: Option<Result<SocketAddr, String>>,
    waker: Option<Waker>,
}

#[derive(Debug)]
enum Command {
    LookUp(LookupId, String),
    Connect(ConnId, SocketAddr),
    Send(ConnId, Vec<u8>),
    Close(ConnId),
}

#[derive(Debug)]
struct State {
    host: HostId,
    commands: Vec<Command>,
    connections: u64,
    lookup_count: u64,
    ends: BTreeMap<ConnId, End>,
    lookups: BTreeMap<LookupId, Lookup>,
    /// Behind a NAT: the only target that can be dialled. Other attempts get no answer.
    forwarded: Option<String>,
    /// Commands are held back.
    is_paused: bool,
}

/// The network as one host sees it.
#[derive(Debug)]
pub(crate) struct HostNet {
    state: Mutex<State>,
    /// Notified when there are commands.
    wake: Arc<Notify>,
}

impl HostNet {
    pub(crate) fn new(host: HostId, wake: Arc<Notify>) -> HostNet {
        let state = State {
            host,
            commands: Vec::new(),
            connections: 0,
            lookup_count: 0,
            ends: BTreeMap::new(),
            lookups: BTreeMap::new(),
            forwarded: None,
            is_paused: false,
        };
        HostNet { state: Mutex::new(state), wake }
    }

    /// The network for the host's next process, which must not reuse the ids of connections.
    pub(crate) fn successor(&self) -> HostNet {
        let state = self.lock();
        let next = HostNet::new(state.host, self.wake.clone());
        next.lock().connections = state.connections;
        next
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("one thread, which does not panic and go on")
    }

    /// Lets new connections reach only this target, or every target again.
    pub(super) fn set_forwarded(&self, target: Option<String>) {
        self.lock().forwarded = target;
    }

    pub(crate) fn set_paused(&self, is_paused: bool) {
        self.lock().is_paused = is_paused;
        self.wake.notify_one();
    }

    pub(crate) fn take_commands(&self) -> Vec<NetCommand> {
        let mut state = self.lock();
        if state.is_paused || state.commands.is_empty() {
            return Vec::new();
        }
        let commands = std::mem::take(&mut state.commands);
        let command = |ask| match ask {
            Command::LookUp(lookup, name) => NetCommand::LookUp(lookup, name),
            Command::Connect(conn, address) => NetCommand::Connect(conn, address),
            Command::Send(conn, bytes) => NetCommand::Send(conn, vec![SendPart::Bytes(bytes)]),
            Command::Close(conn) => NetCommand::Close(conn),
        };
        commands.into_iter().map(command).collect()
    }

    pub(crate) fn on_event(&self, event: Event<Chunk>) {
        let mut state = self.lock();
        let State { ends, lookups, .. } = &mut *state;
        // Events of dropped connections are ignored.
        match event {
            Event::Connected { conn } => {
                if let Some(end) = ends.get_mut(&conn) {
                    end.connected = true;
                    end.wake();
                }
            }
            Event::Received { conn, chunk } => {
                if let Some(end) = ends.get_mut(&conn) {
                    end.received.push_back(chunk);
                    end.wake();
                }
            }
            Event::Sent { conn, .. } => {
                if let Some(end) = ends.get_mut(&conn) {
                    end.sending = false;
                    end.wake();
                }
            }
            Event::Closed { conn, reason } => {
                if let Some(end) = ends.get_mut(&conn) {
                    end.closed = Some(match reason {
                        CloseReason::Ended => Ok(()),
                        other => Err(format!("{other:?}")),
                    });
                    end.wake();
                }
            }
            Event::LookedUp { lookup, addresses } => {
                if let Some(lookup) = lookups.get_mut(&lookup) {
                    let first = addresses.map(|addresses| addresses[0]);
                    lookup.found = Some(first.map_err(|error| error.to_string()));
                    lookup.waker.take().into_iter().for_each(Waker::wake);
                }
            }
            Event::Disk(_) | Event::Accepted { .. } | Event::Migrated { .. } | Event::Woken => {
                unreachable!("a client has no disk, and does not listen")
            }
        }
    }

    async fn resolve(&self, target: &str) -> io::Result<SocketAddr> {
        if let Ok(address) = target.parse() {
            return Ok(address);
        }
        let lookup = {
            let mut state = self.lock();
            state.lookup_count += 1;
            let lookup = LookupId(state.lookup_count);
            state.commands.push(Command::LookUp(lookup, target.to_owned()));
            state.lookups.insert(lookup, Lookup::default());
            lookup
        };
        self.wake.notify_one();
        std::future::poll_fn(|context| {
            let mut state = self.lock();
            let waiting = state.lookups.get_mut(&lookup).expect("removed below only");
            let Some(found) = waiting.found.take() else {
                waiting.waker = Some(context.waker().clone());
                return Poll::Pending;
            };
            state.lookups.remove(&lookup);
            Poll::Ready(found.map_err(io::Error::other))
        })
        .await
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SimTransport {
    pub net: Arc<HostNet>,
    pub client_nonce: u128,
}

impl Transport for SimTransport {
    fn draw_client_nonce(&self) -> u128 {
        self.client_nonce
    }

    fn dial(&self, target: String) -> Dialing {
        if self.net.lock().forwarded.as_ref().is_some_and(|forwarded| *forwarded != target) {
            return Box::pin(std::future::pending());
        }
        let net = self.net.clone();
        Box::pin(async move {
            let address = net.resolve(&target).await?;
            let conn = {
                let mut state = net.lock();
                state.connections += 1;
                let conn = conn_of(state.host, state.connections);
                state.commands.push(Command::Connect(conn, address));
                state.ends.insert(conn, End::default());
                conn
            };
            net.wake.notify_one();
            let socket = Arc::new(Socket { net, conn });
            std::future::poll_fn(|context| {
                socket.with_end(|end| match end.error() {
                    Some(error) => Poll::Ready(Err(error)),
                    None if end.connected => Poll::Ready(Ok(())),
                    None => {
                        end.reader = Some(context.waker().clone());
                        Poll::Pending
                    }
                })
            })
            .await?;
            let (reader, writer) = (Half(socket.clone()), Half(socket));
            Ok(Connection { reader: Box::new(reader), writer: Box::new(writer) })
        })
    }
}

/// A connection, which is closed when it is dropped.
struct Socket {
    net: Arc<HostNet>,
    conn: ConnId,
}

impl Socket {
    fn with_end<T>(&self, act: impl FnOnce(&mut End) -> T) -> T {
        act(self.net.lock().ends.get_mut(&self.conn).expect("it is there until it is dropped"))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let mut state = self.net.lock();
        let end = state.ends.remove(&self.conn).expect("it is dropped once");
        if end.closed.is_none() {
            state.commands.push(Command::Close(self.conn));
            self.net.wake.notify_one();
        }
    }
}

/// One direction of a connection.
struct Half(Arc<Socket>);

impl AsyncRead for Half {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.with_end(|end| {
            if let Some(chunk) = end.received.front_mut() {
                let size = chunk.len().min(buffer.remaining());
                buffer.put_slice(&chunk[..size]);
                chunk.drain(..size);
                if chunk.is_empty() {
                    end.received.pop_front();
                }
                return Poll::Ready(Ok(()));
            }
            match &end.closed {
                Some(Ok(())) => Poll::Ready(Ok(())),
                Some(Err(_)) => Poll::Ready(Err(end.error().expect("it has ended"))),
                None => {
                    end.reader = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
    }
}

impl AsyncWrite for Half {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Socket { net, conn } = &*self.0;
        let mut state = net.lock();
        let State { commands, ends, .. } = &mut *state;
        let end = ends.get_mut(conn).expect("it is there until it is dropped");
        if let Some(error) = end.error() {
            return Poll::Ready(Err(error));
        }
        if end.sending {
            end.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
        end.sending = true;
        commands.push(Command::Send(*conn, bytes.to_vec()));
        net.wake.notify_one();
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
