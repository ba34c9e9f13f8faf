//! How a client opens connections: over TCP, or any other network that delivers bytes in order.
//!
//! The transport is set in the client's options. The Loggos simulator supplies its own network, on
//! which the client's tasks run unchanged. A [`Connection`] is an ordered byte stream in each
//! direction.

use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, ready};

use bytes::{Bytes, BytesMut};
use loggos_protocol::{ClusterDigest, Codecs, Compression, GroupId, Secret};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::sync::watch;

use crate::network::pipe::ClientEnd;
use crate::network::root_tokens::RootTokens;

/// The two directions of a connection.
pub struct Connection {
    /// The stream of bytes from the node.
    pub reader: Box<dyn AsyncRead + Send + Unpin>,
    /// The stream of bytes to the node.
    pub writer: Box<dyn AsyncWrite + Send + Unpin>,
}

impl Connection {
    /// Wraps a bidirectional stream, such as a TLS session.
    pub fn over(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Connection {
        let (reader, writer) = tokio::io::split(stream);
        Connection { reader: Box::new(reader), writer: Box::new(writer) }
    }
}

/// Bytes read from a socket at a time.
const RECEIVE_BYTES: usize = 64 * 1024;

/// An open connection, over a socket or an in-process pipe.
pub(crate) struct Stream {
    pub(crate) reader: Reader,
    pub(crate) writer: Box<dyn AsyncWrite + Send + Unpin>,
}

impl Stream {
    pub(crate) async fn open(
        transport: &dyn Transport,
        target: &str,
        group: GroupId,
    ) -> io::Result<Stream> {
        if let Some(pipe) = transport.open_pipe(target, group) {
            return Ok(Stream { writer: pipe.writer(), reader: Reader::Pipe(pipe) });
        }
        let Connection { reader, writer } = transport.dial_group(target.to_owned(), group).await?;
        Ok(Stream { reader: Reader::Socket(reader, BytesMut::new()), writer })
    }
}

pub(crate) enum Reader {
    Socket(Box<dyn AsyncRead + Send + Unpin>, BytesMut),
    Pipe(ClientEnd),
}

impl Reader {
    /// Returns the next bytes, or an empty buffer at the end of the stream. This is cancel safe.
    pub(crate) async fn receive(&mut self) -> io::Result<Bytes> {
        match self {
            Reader::Socket(socket, buffer) => {
                buffer.reserve(RECEIVE_BYTES);
                socket.read_buf(buffer).await?;
                Ok(buffer.split().freeze())
            }
            Reader::Pipe(pipe) => {
                Ok(std::future::poll_fn(|context| pipe.poll_receive(context)).await)
            }
        }
    }
}

/// Writes some of `bytes`. Returns the number written, and whether the writer is flushed (TLS may
/// buffer data). A call with empty `bytes` waits for the flush. The future is cancel safe.
pub(crate) fn write<'a>(
    writer: &'a mut (impl AsyncWrite + Unpin),
    bytes: &'a [u8],
) -> impl Future<Output = io::Result<(usize, bool)>> + 'a {
    std::future::poll_fn(move |context| {
        let mut writer = Pin::new(&mut *writer);
        if bytes.is_empty() {
            return writer.poll_flush(context).map_ok(|()| (0, true));
        }
        Poll::Ready(match ready!(writer.as_mut().poll_write(context, bytes))? {
            0 => Err(io::Error::other("the socket accepts no more data")),
            size => Ok((size, writer.poll_flush(context)?.is_ready())),
        })
    })
}

/// A connection attempt in progress, returned by [`Transport::dial`].
pub type Dialing = Pin<Box<dyn Future<Output = io::Result<Connection>> + Send>>;

/// A way to open connections to nodes.
///
/// ```
/// use loggos_client::{ClientOptions, Connection, Dialing, Transport};
/// # use std::{io, sync::Arc};
/// # use tokio::net::TcpStream;
/// # async fn encrypt(stream: TcpStream) -> io::Result<TcpStream> { Ok(stream) }
///
/// #[derive(Debug)]
/// struct Tunnel;
///
/// impl Transport for Tunnel {
///     fn dial(&self, target: String) -> Dialing {
///         Box::pin(async {
///             let stream = TcpStream::connect(target).await?;
///             Ok(Connection::over(encrypt(stream).await?))
///         })
///     }
/// }
///
/// let options = ClientOptions { transport: Arc::new(Tunnel), ..ClientOptions::default() };
/// ```
pub trait Transport: Debug + Send + Sync {
    /// Connects to `target` (`host:port`).
    fn dial(&self, target: String) -> Dialing;

    /// Connects to one group of the node at `target`. TLS names the group in its handshake.
    fn dial_group(&self, target: String, _group: GroupId) -> Dialing {
        self.dial(target)
    }

    /// Connects without a socket, if that node runs in this process.
    #[doc(hidden)]
    fn open_pipe(&self, _target: &str, _group: GroupId) -> Option<ClientEnd> {
        None
    }

    /// The only cluster that clients may use, if this process runs one of its nodes.
    #[doc(hidden)]
    fn own_cluster(&self) -> Option<loggos_protocol::ClusterId> {
        None
    }

    /// Adds the flags with which the client states a special purpose in its hello.
    #[doc(hidden)]
    fn add_purpose(&self, flags: Codecs) -> Codecs {
        flags
    }

    /// The root tokens of the node that this process runs.
    #[doc(hidden)]
    fn root_tokens(&self) -> Option<&RootTokens> {
        None
    }

    /// Draws the number that identifies a new client's sessions and key changes. Only a simulated
    /// network should replace the random default. Two clients with the same number, even one after
    /// the other, would have their writes mistaken for each other's retries.
    fn draw_client_nonce(&self) -> u128 {
        let half = |half: u8| u128::from(RandomState::new().hash_one((std::process::id(), half)));
        half(0) << 64 | half(1)
    }
}

/// The process-wide limit on concurrent host name lookups. The system resolver can block each one
/// indefinitely.
const LOOKUPS_MAX: usize = 64;

static LOOKUPS: AtomicUsize = AtomicUsize::new(0);

/// A guard that counts towards [`LOOKUPS`] until it is dropped.
struct Lookup;

impl Lookup {
    fn begin() -> io::Result<Lookup> {
        let lookup = Lookup;
        if LOOKUPS.fetch_add(1, Ordering::Relaxed) < LOOKUPS_MAX {
            Ok(lookup)
        } else {
            Err(io::Error::other("too many names are being looked up"))
        }
    }
}

impl Drop for Lookup {
    fn drop(&mut self) {
        LOOKUPS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Resolves `target` on a dedicated thread. The runtime waits for its own blocking threads at
/// shutdown, so a hung lookup there would keep the program from exiting.
async fn resolve(target: String) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = target.parse() {
        return Ok(vec![address]);
    }
    let lookup = Lookup::begin()?;
    let (found, answer) = oneshot::channel();
    std::thread::Builder::new().name("loggos-resolver".to_owned()).spawn(move || {
        let addresses = target.to_socket_addrs().map(Iterator::collect);
        drop(lookup);
        // The caller may have stopped waiting.
        drop(found.send(addresses));
    })?;
    answer.await.map_err(|_| io::Error::other("the host name lookup failed"))?
}

pub(crate) async fn connect_tcp(target: String) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(&resolve(target).await?[..]).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Plain TCP, with Nagle's algorithm disabled.
#[derive(Debug)]
pub struct Tcp;

impl Transport for Tcp {
    fn dial(&self, target: String) -> Dialing {
        Box::pin(async move {
            let (reader, writer) = connect_tcp(target).await?.into_split();
            Ok(Connection { reader: Box::new(reader), writer: Box::new(writer) })
        })
    }
}

/// The transport of a client with a special purpose.
#[derive(Debug)]
pub(crate) struct Special(pub Arc<dyn Transport>, pub Purpose);

#[derive(Debug)]
pub(crate) enum Purpose {
    Restore,
    Control,
    Node(Arc<RootTokens>),
}

impl Transport for Special {
    fn dial(&self, target: String) -> Dialing {
        self.0.dial(target)
    }

    fn dial_group(&self, target: String, group: GroupId) -> Dialing {
        self.0.dial_group(target, group)
    }

    fn add_purpose(&self, flags: Codecs) -> Codecs {
        self.0.add_purpose(match self.1 {
            Purpose::Restore => flags.restoring(),
            Purpose::Control => flags.for_control(),
            Purpose::Node(_) => flags,
        })
    }

    fn root_tokens(&self) -> Option<&RootTokens> {
        if let Purpose::Node(tokens) = &self.1 { Some(tokens) } else { self.0.root_tokens() }
    }

    fn draw_client_nonce(&self) -> u128 {
        self.0.draw_client_nonce()
    }
}

/// The settings that all of a client's connections to one group share.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    pub(crate) transport: Arc<dyn Transport>,
    /// The expected cluster, or `None` to accept any.
    pub(crate) cluster: Option<ClusterDigest>,
    pub(crate) group: GroupId,
    pub(crate) token: Option<Secret>,
    pub(crate) compression: watch::Receiver<Compression>,
    pub(crate) reads_uncommitted: bool,
}
