//! One TLS connection, during or after its handshake: its session and its pending output.
//!
//! Owned by the [`super::TlsLayer`]. The socket takes one send at a time, and the handshake has
//! messages of its own. Guarantee: bytes are sent in the order in which they were encrypted, and
//! the caller's buffers are returned once they have been sent.

use std::cell::RefCell;
use std::ops::Deref;
use std::rc::Rc;
use std::{fmt, io, mem};

use loggos_base::limits::{KIB, MIB};
use loggos_io::{Channel, ConnId, Net, SendPart};
use loggos_tls::{Role, Session};

/// The most bytes that the other side may send before the handshake is done. A chain of three
/// certificates with RSA keys has a sixth of that.
pub(super) const HANDSHAKE_BYTES_MAX: usize = 32 * KIB;
/// The limits of the buffer pool: the number of buffers, and the capacity of each.
const SPARE_BUFFERS_MAX: usize = 16;
const SPARE_BYTES_MAX: usize = 2 * MIB;

pub(super) fn too_long() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "TLS: the handshake is too long")
}

/// A per-thread pool of empty buffers.
#[derive(Clone, Default)]
pub(super) struct SpareBuffers(Rc<RefCell<Vec<Vec<u8>>>>);

impl SpareBuffers {
    fn take(&self) -> Vec<u8> {
        self.0.borrow_mut().pop().unwrap_or_default()
    }

    fn put(&self, mut buffer: Vec<u8>) {
        let mut spare = self.0.borrow_mut();
        if spare.len() < SPARE_BUFFERS_MAX && (1..=SPARE_BYTES_MAX).contains(&buffer.capacity()) {
            buffer.clear();
            spare.push(buffer);
        }
    }
}

/// Decrypted input. Its buffer returns to the pool on drop.
pub struct Decrypted(Vec<u8>, SpareBuffers);

impl Drop for Decrypted {
    fn drop(&mut self) {
        self.1.put(mem::take(&mut self.0));
    }
}

/// Received bytes, in plain text.
pub enum Chunk<C> {
    Plain(C),
    Decrypted(Decrypted),
}

impl<C: Deref<Target = [u8]>> Deref for Chunk<C> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Chunk::Plain(chunk) => chunk,
            Chunk::Decrypted(decrypted) => &decrypted.0,
        }
    }
}

/// Omits the bytes, which may contain an access token.
impl<C: Deref<Target = [u8]>> fmt::Debug for Chunk<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} bytes)", self.len())
    }
}

/// A connection with a TLS session.
pub(super) struct Connection {
    session: Session,
    /// The authenticated role of the other side; `None` until the handshake completes.
    channel: Option<Channel>,
    handshake_bytes: usize,
    /// Encrypted bytes not yet passed to the socket, and the caller's plaintext parts that they
    /// carry.
    queued: (Vec<u8>, Option<Vec<SendPart>>),
    /// `Some` while a send is in flight. Holds the caller's parts, if that send carries any.
    in_flight: Option<Option<Vec<SendPart>>>,
    spare: SpareBuffers,
}

impl Connection {
    pub(super) fn new(session: Session, spare: SpareBuffers) -> Connection {
        let queued = (Vec::new(), None);
        Connection { session, channel: None, handshake_bytes: 0, queued, in_flight: None, spare }
    }

    /// The authenticated role of the other side, once the handshake is complete.
    pub(super) fn channel(&self) -> Option<Channel> {
        self.channel
    }

    pub(super) fn client_name(&self, cluster: &str) -> Option<String> {
        self.session.client_name(cluster)
    }

    pub(super) fn is_sending(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Decrypts bytes from the socket. Returns the plaintext, if there is any.
    ///
    /// # Errors
    /// When the connection must end. [`Connection::flush`] may then have an alert to send.
    pub(super) fn receive(&mut self, bytes: &[u8], cluster: &str) -> io::Result<Option<Decrypted>> {
        let mut plain = Decrypted(self.spare.take(), self.spare.clone());
        self.session.decrypt(bytes, &mut plain.0)?;
        if self.session.is_handshaking() {
            self.handshake_bytes += bytes.len();
            if self.handshake_bytes > HANDSHAKE_BYTES_MAX {
                return Err(too_long());
            }
        } else if self.channel.is_none() {
            let subject = self.session.peer().filter(|subject| subject.cluster == cluster);
            self.channel = Some(match subject.map(|subject| subject.role) {
                Some(Role::Node(node)) => Channel::Node(node),
                Some(Role::Client(_)) => Channel::Client,
                Some(Role::Authority) | None => Channel::Anonymous,
            });
        }
        Ok(Some(plain).filter(|plain| !plain.0.is_empty()))
    }

    /// Encrypts and sends the caller's parts.
    pub(super) fn send(&mut self, net: &mut impl Net, conn: ConnId, parts: Vec<SendPart>) {
        assert!(self.channel.is_some(), "nothing is sent before the handshake is done");
        let is_free = self.queued.1.is_none() && !matches!(self.in_flight, Some(Some(_)));
        assert!(is_free, "one send at a time");
        if self.queued.0.is_empty() {
            self.queued.0 = self.spare.take();
        }
        self.session.encrypt(parts.iter().map(SendPart::bytes), &mut self.queued.0);
        self.queued.1 = Some(parts);
        self.flush(net, conn);
    }

    /// Sends the queued output, unless a send is in flight.
    pub(super) fn flush(&mut self, net: &mut impl Net, conn: ConnId) {
        if self.in_flight.is_some() {
            return;
        }
        self.session.take_output(&mut self.queued.0);
        if !self.queued.0.is_empty() {
            let (bytes, parts) = mem::take(&mut self.queued);
            self.in_flight = Some(parts);
            net.send(conn, vec![SendPart::Bytes(bytes)]);
        }
    }

    /// The send in flight has completed. Returns the caller's parts that it carried.
    pub(super) fn on_sent(&mut self, encrypted: Vec<SendPart>) -> Option<Vec<SendPart>> {
        for part in encrypted {
            if let SendPart::Bytes(buffer) = part {
                self.spare.put(buffer);
            }
        }
        self.in_flight.take().flatten()
    }
}
