//! Finding the leader: blocking connects and hellos, off the measuring threads.
//!
//! When a worker needs a connection, it runs this on a separate thread. The result is a connection,
//! with its handshake complete, to a node that claims to be the leader. If the leader cannot be
//! reached directly, another member relays the connection.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::{Once, mpsc};
use std::time::Duration;

use loggos_base::{GroupId, NodeId};
use loggos_client::{
    ClientConnection, ConnectionError, Incoming, MemberRole, NodeStatus, Response, Welcome,
};
use loggos_security::Credentials;

/// How long one connect or one hello may take.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the leader's own address is waited for before other ways are tried.
const DIRECT_HEAD_START: Duration = Duration::from_millis(250);
/// The read buffer size during the handshake.
const HELLO_READ_BYTES: usize = 8 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address cannot be resolved, or nothing answers there.
    #[error("{address}: {source}")]
    Unreachable {
        /// The address that was dialled.
        address: String,
        source: io::Error,
    },
    /// The peer does not speak the Loggos protocol.
    #[error("{address}: {source}")]
    Foreign {
        /// The address that was dialled.
        address: String,
        source: ConnectionError,
    },
    #[error("{address} refuses: {text}")]
    Refused {
        /// The address that was dialled.
        address: String,
        /// The node's explanation of the refusal.
        text: String,
    },
    #[error("no leader is known to {asked}; see `loggos status`")]
    NoLeader { asked: String },
    /// The node named as the leader does not lead, or is unknown.
    #[error("node {0} was reported as the leader but is not leading (yet)")]
    Stale(NodeId),
}

/// A connection's optional TLS state.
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

    /// Replaces the plaintext in `buffer` with ciphertext. Does nothing without TLS.
    pub(crate) fn encrypt(&mut self, buffer: &mut Vec<u8>) {
        if let Some(session) = &mut self.session {
            self.spare.clear();
            session.encrypt([&buffer[..]], &mut self.spare);
            std::mem::swap(buffer, &mut self.spare);
        }
    }

    /// Replaces the received bytes with their plaintext, which is empty for a partial TLS record.
    ///
    /// # Errors
    /// On a TLS error, after which the connection must be closed.
    pub(crate) fn decrypt(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        let Some(session) = &mut self.session else { return Ok(()) };
        self.spare.clear();
        // The caller reuses the swapped-in buffer for reads, so it needs the same capacity.
        self.spare.reserve_exact(buffer.capacity());
        std::mem::swap(buffer, &mut self.spare);
        session.decrypt(&self.spare, buffer)
    }
}

/// Reads at least one byte. End of stream is an error.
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
    /// The socket, with its handshake complete.
    pub stream: TcpStream,
    /// Encrypts and decrypts the socket's data if TLS is in use.
    pub cipher: Cipher,
    /// The node's handshake reply.
    pub welcome: Welcome,
    /// The protocol state, ready for requests. Tags index the caller's table of operations.
    pub connection: ClientConnection<u32>,
    /// The address that was dialled.
    pub(crate) address: String,
    /// The node at that address relays the connection.
    pub(crate) is_relayed: bool,
}

impl Session {
    /// Whether the node said that it leads.
    pub(crate) fn is_leader(&self) -> bool {
        self.welcome.leader == Some(self.welcome.node)
    }

    fn status(&mut self) -> io::Result<NodeStatus> {
        self.connection.status(0).map_err(|(_, error)| io::Error::other(error))?;
        let mut request = self.connection.take_output(Vec::new());
        self.cipher.encrypt(&mut request);
        self.stream.write_all(&request)?;
        self.stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
        let mut status = NodeStatus::default();
        while self.connection.inflight_count() > 0 {
            let mut buffer = read_some(&mut self.stream)?;
            self.cipher.decrypt(&mut buffer)?;
            let received = self.connection.receive(&buffer, |incoming| {
                if let Incoming::Reply { response: Response::StatusReply { json, .. }, .. } =
                    incoming
                {
                    status = serde_json::from_slice(json).unwrap_or_default();
                }
            });
            received.map_err(io::Error::other)?;
        }
        self.stream.set_read_timeout(None)?;
        Ok(status)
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
/// Any variant except [`ConnectError::NoLeader`] and [`ConnectError::Stale`].
pub fn connect(
    address: &str,
    credentials: &Credentials,
    group: GroupId,
    inflight_max: usize,
) -> Result<Session, ConnectError> {
    connect_through(address, None, credentials, group, inflight_max)
}

/// Like [`connect`], but moves on to another node if this one keeps no records of the group.
pub(crate) fn connect_to_read(
    address: &str,
    credentials: &Credentials,
    group: GroupId,
    inflight_max: usize,
) -> Result<Session, ConnectError> {
    let mut session = connect(address, credentials, group, inflight_max)?;
    let unreachable = |source| ConnectError::Unreachable { address: address.to_owned(), source };
    if session.is_leader() {
        return Ok(session);
    }
    let status = session.status().map_err(unreachable)?;
    if status.node != session.welcome.node.0 {
        // The node holds no replica, and its relay would be measured too.
        let replica = session.address_of(NodeId(status.node));
        let direct = replica.and_then(|at| connect(at, credentials, group, inflight_max).ok());
        let cluster = session.welcome.standing.cluster;
        return Ok(direct.filter(|of| of.welcome.standing.cluster == cluster).unwrap_or(session));
    }
    if !status.members.iter().any(|own| own.id == status.node && own.role == MemberRole::Witness) {
        return Ok(session);
    }
    connect_to_leader(&[session.address], credentials, group, inflight_max)
}

/// Like [`connect`], but the node relays the connection to `member`, if one is given.
fn connect_through(
    address: &str,
    member: Option<NodeId>,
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
        ClientConnection::to_member(None, group, credentials.token.clone(), member, inflight_max);
    let mut hello = connection.take_output(Vec::new());
    cipher.encrypt(&mut hello);
    stream.write_all(&hello).map_err(unreachable)?;

    let mut reply = None;
    // This terminates: each iteration reads at least one byte, and the reply's size is bounded.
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
            Ok(Session {
                stream,
                cipher,
                welcome,
                connection,
                address: address_owned(),
                is_relayed: member.is_some(),
            })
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
/// Each address is asked once, so the caller must retry to wait for an election.
///
/// # Errors
/// The last failure, when no address leads to a leader.
pub(crate) fn connect_to_leader(
    addresses: &[String],
    credentials: &Credentials,
    group: GroupId,
    inflight_max: usize,
) -> Result<Session, ConnectError> {
    let mut last = ConnectError::NoLeader { asked: addresses.join(", ") };
    let mut hop: Option<Hop> = None;
    for address in addresses {
        if let Some(session) = hop.as_mut().and_then(|hop| hop.direct(Duration::ZERO)) {
            return Ok(session);
        }
        let error = match connect(address, credentials, group, inflight_max) {
            Ok(session) if session.is_leader() => return Ok(session),
            Ok(session) => match session.welcome.leader {
                None => ConnectError::NoLeader { asked: format!("node {}", session.welcome.node) },
                Some(leader) => {
                    if hop.as_ref().is_none_or(|hop| hop.leader != leader) {
                        let started = Hop::start(session, leader, credentials, group, inflight_max);
                        if let Some(session) = hop.insert(started).direct(DIRECT_HEAD_START) {
                            return Ok(session);
                        }
                    }
                    ConnectError::Stale(leader)
                }
            },
            Err(error) => error,
        };
        // Keep a refusal, which is more informative than another node being down.
        if !matches!(last, ConnectError::Refused { .. }) {
            last = error;
        }
    }
    // A node that is just taking over needs another attempt. A relay would stay for the whole run.
    let Some(mut hop) = hop.filter(|hop| !hop.is_reachable) else { return Err(last) };
    let (relay, leader) = (hop.from.address.clone(), hop.leader);
    let relayed = connect_through(&relay, Some(leader), credentials, group, inflight_max);
    let relayed = relayed.and_then(|session| Some(session).filter(Session::is_leader).ok_or(last));
    if let Some(session) =
        hop.direct(if relayed.is_ok() { Duration::ZERO } else { CONNECT_TIMEOUT })
    {
        return Ok(session);
    }
    if hop.is_reachable {
        return Err(ConnectError::Stale(leader));
    }
    static WARNED: Once = Once::new();
    relayed.inspect(|_| {
        WARNED.call_once(|| tracing::warn!("{relay} relays to the leader, which adds latency"));
    })
}

/// An attempt, on a thread of its own, to reach the leader at the address that a node has named.
struct Hop {
    from: Session,
    leader: NodeId,
    connected: mpsc::Receiver<Result<Session, ConnectError>>,
    /// Whether the named node has answered at its own address.
    is_reachable: bool,
}

impl Hop {
    fn start(
        from: Session,
        leader: NodeId,
        credentials: &Credentials,
        group: GroupId,
        inflight_max: usize,
    ) -> Hop {
        let (result, connected) = mpsc::channel();
        if let Some(address) = from.address_of(leader) {
            let (address, credentials) = (address.to_owned(), credentials.clone());
            let attempt =
                move || drop(result.send(connect(&address, &credentials, group, inflight_max)));
            // Without a thread the channel closes, and the attempt counts as failed.
            drop(std::thread::Builder::new().spawn(attempt));
        }
        Hop { from, leader, connected, is_reachable: false }
    }

    /// The connection, if it is made within `wait` and leads to the leader of the same cluster.
    fn direct(&mut self, wait: Duration) -> Option<Session> {
        let session = self.connected.recv_timeout(wait).ok()?.ok()?;
        let is_same_cluster =
            session.welcome.standing.cluster == self.from.welcome.standing.cluster;
        self.is_reachable = is_same_cluster && session.welcome.node == self.leader;
        (is_same_cluster && session.is_leader()).then_some(session)
    }
}
