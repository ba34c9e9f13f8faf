//! Finding the leader: blocking connects and hellos, off the measuring threads.
//!
//! When a worker needs a connection, it runs this on a separate thread. The result is a connection,
//! with its handshake complete, to a node that claims to be the leader.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use loggos_base::{GroupId, NodeId};
use loggos_client::{ClientConnection, ConnectionError, Incoming, Welcome};
use loggos_security::Credentials;

/// How long one connect or one hello may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of a hello's answer read at once.
const HELLO_READ_BYTES: usize = 8 * 1024;

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address cannot be resolved, or nothing answers there.
    #[error("{address}: {source}")]
    Unreachable {
        /// The address that was dialled.
        address: String,
        /// The system's own word.
        source: io::Error,
    },
    /// Something answers, but not our protocol.
    #[error("{address}: {source}")]
    Foreign {
        /// The address that was dialled.
        address: String,
        /// What is wrong with it.
        source: ConnectionError,
    },
    /// The node refuses us.
    #[error("{address} refuses: {text}")]
    Refused {
        /// The address that was dialled.
        address: String,
        /// Why the node refuses, in words.
        text: String,
    },
    /// The nodes answer, and none knows a leader.
    #[error("no leader is known to {asked}; see `loggos status`")]
    NoLeader {
        /// The nodes that were asked.
        asked: String,
    },
    /// The node named as the leader does not lead, or is unknown.
    #[error("node {0} was reported as the leader but is not leading (yet)")]
    Stale(NodeId),
}

/// TLS on a connection, or none.
#[derive(Debug)]
pub struct Cipher {
    session: Option<loggos_tls::Session>,
    spare: Vec<u8>,
}

impl Cipher {
    /// Does the handshake on a blocking socket, if the credentials ask for TLS.
    fn start(
        stream: &mut TcpStream,
        address: &str,
        credentials: &Credentials,
        group: GroupId,
    ) -> io::Result<Cipher> {
        let Some(certificates) = &credentials.certificates else {
            return Ok(Cipher { session: None, spare: Vec::new() });
        };
        let mut session =
            loggos_tls::Session::dial(certificates, credentials.destination(), address, group)?;
        while session.is_handshaking() {
            let mut output = Vec::new();
            session.take_output(&mut output);
            stream.write_all(&output)?;
            session.decrypt(&read_some(stream)?, &mut Vec::new())?;
        }
        Ok(Cipher { session: Some(session), spare: Vec::new() })
    }

    /// Replaces plain text by what is to be sent for it.
    pub(crate) fn encrypt(&mut self, buffer: &mut Vec<u8>) {
        if let Some(session) = &mut self.session {
            self.spare.clear();
            session.encrypt([&buffer[..]], &mut self.spare);
            std::mem::swap(buffer, &mut self.spare);
        }
    }

    /// Replaces what was received by its plain text, which may be none yet.
    ///
    /// # Errors
    /// When the connection must end.
    pub(crate) fn decrypt(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        let Some(session) = &mut self.session else { return Ok(()) };
        self.spare.clear();
        // The caller reads into what it gets.
        self.spare.reserve_exact(buffer.capacity());
        std::mem::swap(buffer, &mut self.spare);
        session.decrypt(&self.spare, buffer)
    }
}

/// At least one byte.
fn read_some(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut buffer = [0; HELLO_READ_BYTES];
    match stream.read(&mut buffer)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        count => Ok(buffer[..count].to_vec()),
    }
}

/// A connection with the hellos exchanged.
#[derive(Debug)]
pub struct Session {
    /// The socket, behind the handshake.
    pub stream: TcpStream,
    /// What its bytes go through.
    pub cipher: Cipher,
    /// What the node says of itself.
    pub welcome: Welcome,
    /// The protocol's half, ready for requests; their tags are the caller's places.
    pub connection: ClientConnection<u32>,
}

impl Session {
    /// Whether the node said that it leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.welcome.leader == Some(self.welcome.node)
    }

    /// The address of member `node`, as the node knows it.
    fn address_of(&self, node: NodeId) -> Option<&str> {
        let mut members = self.welcome.members.iter();
        members.find(|(member, _)| *member == node).map(|(_, address)| address.as_str())
    }
}

/// Connects to `group` of the node at `address` (`host:port`) for `inflight_max` requests in flight
/// and exchanges hellos.
///
/// # Errors
/// All but [`ConnectError::NoLeader`] and [`ConnectError::Stale`].
pub fn connect(
    address: &str,
    credentials: &Credentials,
    group: GroupId,
    inflight_max: usize,
) -> Result<Session, ConnectError> {
    let address_owned = || address.to_owned();
    let unreachable =
        |source: io::Error| ConnectError::Unreachable { address: address_owned(), source };
    let mut stream = open(address).map_err(unreachable)?;
    let mut cipher =
        Cipher::start(&mut stream, address, credentials, group).map_err(unreachable)?;
    let mut connection =
        ClientConnection::with_token(None, group, credentials.token.clone(), inflight_max);
    let mut hello = connection.take_output(Vec::new());
    cipher.encrypt(&mut hello);
    stream.write_all(&hello).map_err(unreachable)?;

    let mut reply = None;
    // Ends: every turn reads at least a byte, and a hello's answer has a largest size.
    while reply.is_none() {
        let mut buffer = read_some(&mut stream).map_err(unreachable)?;
        cipher.decrypt(&mut buffer).map_err(unreachable)?;
        let received = connection.receive(&buffer, |incoming| match incoming {
            Incoming::Welcome(welcome) => reply = Some(Ok(welcome.clone())),
            Incoming::Refused { text, .. } => reply = Some(Err(text.to_owned())),
            Incoming::Reply { .. } | Incoming::Pushed { .. } => {
                unreachable!("nothing was asked yet")
            }
        });
        received.map_err(|source| ConnectError::Foreign { address: address_owned(), source })?;
    }
    match reply.expect("the loop ends with a reply") {
        Ok(welcome) => {
            stream.set_read_timeout(None).map_err(unreachable)?;
            stream.set_write_timeout(None).map_err(unreachable)?;
            Ok(Session { stream, cipher, welcome, connection })
        }
        Err(text) => Err(ConnectError::Refused { address: address_owned(), text }),
    }
}

fn open(address: &str) -> io::Result<TcpStream> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in address.to_socket_addrs()? {
        match open_one(address) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn open_one(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    stream.set_write_timeout(Some(CONNECT_TIMEOUT))?;
    Ok(stream)
}

/// Asks `addresses` in turn until one leads `group` or names its leader, and connects to that one.
/// Each address is asked once: whoever wants to wait for an election calls again.
///
/// # Errors
/// The last failure, when no address leads to a leader.
pub(crate) fn connect_to_leader(
    addresses: &[String],
    credentials: &Credentials,
    group: GroupId,
    inflight_max: usize,
) -> Result<Session, ConnectError> {
    let connect = |address: &str| connect(address, credentials, group, inflight_max);
    let mut last = ConnectError::NoLeader { asked: addresses.join(", ") };
    for address in addresses {
        match connect(address).and_then(|session| follow(session, connect)) {
            Ok(session) => return Ok(session),
            // That there is no leader says more than that some other node is down.
            Err(error) if !matches!(last, ConnectError::Refused { .. }) => last = error,
            Err(_) => {}
        }
    }
    Err(last)
}

/// The session itself if its node leads, else one with the node that it names.
fn follow(
    session: Session,
    connect: impl Fn(&str) -> Result<Session, ConnectError>,
) -> Result<Session, ConnectError> {
    if session.is_leader() {
        return Ok(session);
    }
    let Some(leader) = session.welcome.leader else {
        return Err(ConnectError::NoLeader { asked: format!("node {}", session.welcome.node) });
    };
    let address = session.address_of(leader).ok_or(ConnectError::Stale(leader))?.to_owned();
    let next = connect(&address)?;
    if next.is_leader() { Ok(next) } else { Err(ConnectError::Stale(leader)) }
}
