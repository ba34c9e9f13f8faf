//! One TLS connection that works on memory buffers and leaves socket I/O to the caller.
//!
//! Used where `tokio` does not manage the sockets: in a node's I/O ring and in the load generator.
//! The client names its group in the application protocol (`loggos/3`), so a node can migrate the
//! connection to that group's thread before any key exists.

use std::io::{self, BufRead, IoSlice, Write};

use loggos_protocol::GroupId;
use rustls::pki_types::ServerName;
use rustls::server::{Accepted, AcceptedAlert, Acceptor};
use rustls::{ClientConnection, CommonState, Connection};

use crate::certificates::Certificates;
use crate::client_name::client_name;
use crate::error::failure;
use crate::subject::Subject;
use crate::verifier::Destination;

const PROTOCOL_PREFIX: &str = "loggos/";
/// The content type of a TLS handshake record, which is the first byte that a client sends.
const HANDSHAKE_RECORD: u8 = 22;
/// Data is encrypted in chunks of about this size, so that the ciphertext is still in the CPU cache
/// when it is copied out.
const ENCRYPT_BYTES_MAX: usize = 64 * 1024;

/// Whether a connection that begins with this byte speaks TLS. Frames and HTTP begin with letters.
pub fn is_handshake(first: u8) -> bool {
    first == HANDSHAKE_RECORD
}

/// The group that an application protocol names.
pub fn group_of_protocol(protocol: &[u8]) -> Option<GroupId> {
    str::from_utf8(protocol).ok()?.strip_prefix(PROTOCOL_PREFIX)?.parse().ok().map(GroupId)
}

/// Buffers a client's first message, without doing any cryptography.
#[derive(Default)]
pub struct ClientHelloReader(Acceptor);

/// The first message of a client.
pub struct ClientHello(Accepted);

fn refuse((error, mut alert): (rustls::Error, AcceptedAlert), out: &mut Vec<u8>) -> io::Error {
    alert.write_all(out).expect("memory takes any bytes");
    failure(&error)
}

impl ClientHelloReader {
    /// Consumes bytes from `input` until the message is complete. Pass the rest to the [`Session`].
    ///
    /// # Errors
    /// If the input is not a valid client hello. `out` then holds the alert to send.
    pub fn read(
        &mut self,
        input: &mut &[u8],
        out: &mut Vec<u8>,
    ) -> io::Result<Option<ClientHello>> {
        while !input.is_empty() {
            self.0.read_tls(input)?;
            if let Some(accepted) = self.0.accept().map_err(|error| refuse(error, out))? {
                return Ok(Some(ClientHello(accepted)));
            }
        }
        Ok(None)
    }
}

impl ClientHello {
    fn protocol(&self) -> Option<Vec<u8>> {
        let mut offered = self.0.client_hello().alpn()?;
        offered.find(|protocol| group_of_protocol(protocol).is_some()).map(<[u8]>::to_vec)
    }

    /// The group that the client requested, if any.
    pub fn group(&self) -> Option<GroupId> {
        group_of_protocol(&self.protocol()?)
    }

    /// Continues the handshake, at the cost of a key exchange and a signature.
    ///
    /// # Errors
    /// If the two sides cannot agree on parameters. `out` then holds the alert to send.
    pub fn accept(self, certificates: &Certificates, out: &mut Vec<u8>) -> io::Result<Session> {
        let config = certificates.server_config(self.protocol().into_iter().collect());
        let config = config.ok_or_else(|| io::Error::other("TLS: this side has no certificate"))?;
        let connection = self.0.into_connection(config).map_err(|error| refuse(error, out))?;
        Ok(Session::new(connection.into()))
    }
}

/// The keys and the state of one connection.
#[derive(Debug)]
pub struct Session(Box<Connection>);

impl Session {
    fn new(mut connection: Connection) -> Session {
        // No limit is needed, because `encrypt` drains the output after every chunk.
        connection.set_buffer_limit(None);
        Session(Box::new(connection))
    }

    /// The application protocol that names a group.
    pub fn protocol_of(group: GroupId) -> Vec<u8> {
        format!("{PROTOCOL_PREFIX}{group}").into_bytes()
    }

    /// The host in `host:port`, which the server's certificate must match.
    ///
    /// # Errors
    /// If the host is neither a domain name nor an IP address.
    pub fn host_of(target: &str) -> io::Result<ServerName<'static>> {
        let host = target.rsplit_once(':').map_or(target, |(host, _)| host);
        ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)
    }

    /// The subject of the other side's certificate, once the handshake is complete.
    pub fn peer_of(connection: &CommonState) -> Option<Subject> {
        Subject::of(
            connection.peer_certificates().filter(|_| !connection.is_handshaking())?.first()?,
        )
    }

    /// The client's name for looking up an access token in `cluster`: its certificate's common
    /// name, or the name that was given to `loggos cert client`. Returns `None` during the
    /// handshake, for members, and for clients of other clusters.
    pub fn client_name_of(connection: &CommonState, cluster: &str) -> Option<String> {
        let chain = connection.peer_certificates().filter(|_| !connection.is_handshaking())?;
        client_name(chain.first()?, cluster)
    }

    /// Calls [`Session::client_name_of`] on this connection.
    pub fn client_name(&self, cluster: &str) -> Option<String> {
        Session::client_name_of(&self.0, cluster)
    }

    /// Begins the handshake with a `group` of the node at `target` (`host:port`).
    ///
    /// # Errors
    /// If `target` has no valid host.
    pub fn dial(
        certificates: &Certificates,
        destination: Destination,
        target: &str,
        group: GroupId,
    ) -> io::Result<Session> {
        let config = certificates.client_config(destination, vec![Session::protocol_of(group)]);
        let connection = ClientConnection::new(config, Session::host_of(target)?);
        Ok(Session::new(connection.map_err(|error| failure(&error))?.into()))
    }

    /// Whether the handshake is still under way.
    pub fn is_handshaking(&self) -> bool {
        self.0.is_handshaking()
    }

    /// Calls [`Session::peer_of`] on this connection.
    pub fn peer(&self) -> Option<Subject> {
        Session::peer_of(&self.0)
    }

    /// Decrypts bytes received from the socket, and appends the plaintext to `plain`.
    ///
    /// # Errors
    /// If the connection must be closed. [`Session::take_output`] may then yield an alert to send.
    pub fn decrypt(&mut self, mut input: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        while !input.is_empty() {
            if self.0.read_tls(&mut input)? == 0 {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "TLS: received data after the connection was closed",
                ));
            }
            let state = self.0.process_new_packets().map_err(|error| failure(&error))?;
            let end = plain.len() + state.plaintext_bytes_to_read();
            let mut reader = self.0.reader();
            while plain.len() < end {
                let piece = reader.fill_buf()?;
                plain.extend_from_slice(piece);
                let size = piece.len();
                reader.consume(size);
            }
        }
        Ok(())
    }

    /// Adds `parts`, encrypted, to `out`. Small parts share a record.
    pub fn encrypt<'a>(&mut self, parts: impl IntoIterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
        let mut pieces = parts.into_iter().flat_map(|part| part.chunks(ENCRYPT_BYTES_MAX));
        let mut gathered = [IoSlice::new(&[]); 16];
        loop {
            let (mut count, mut bytes) = (0, 0);
            while count < gathered.len() && bytes < ENCRYPT_BYTES_MAX {
                let Some(piece) = pieces.next() else { break };
                (gathered[count], count, bytes) =
                    (IoSlice::new(piece), count + 1, bytes + piece.len());
            }
            if count == 0 {
                return;
            }
            let taken = self.0.writer().write_vectored(&gathered[..count]);
            assert_eq!(taken.ok(), Some(bytes), "a buffer without a limit takes everything");
            self.take_output(out);
        }
    }

    /// Appends pending handshake messages and alerts to `out`.
    pub fn take_output(&mut self, out: &mut Vec<u8>) {
        while self.0.wants_write() {
            self.0.write_tls(out).expect("memory takes any bytes");
        }
    }
}
