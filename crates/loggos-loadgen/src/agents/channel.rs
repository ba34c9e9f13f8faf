//! The connection between a coordinator and an agent, with TLS if the agent has a certificate.
//!
//! Both reader and writer set a deadline for the whole message, so a peer that trickles bytes
//! cannot block them.

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tokio_rustls::rustls::{Connection, Stream};

pub(super) struct Channel {
    pub socket: TcpStream,
    tls: Option<RefCell<Connection>>,
}

pub(super) trait Duplex: Read + Write {}

impl<S: Read + Write> Duplex for S {}

impl Channel {
    pub(super) fn new(socket: TcpStream) -> Channel {
        Channel { socket, tls: None }
    }

    /// Encrypts everything from now on. The handshake runs with the next message.
    pub(super) fn start_tls(&mut self, connection: impl Into<Connection>) {
        self.tls = Some(RefCell::new(connection.into()));
    }

    /// The bytes that a coordinator signs to answer a challenge. They depend on the TLS session, so
    /// nobody can pass the answer on to the agent over a connection of their own.
    pub(super) fn bind(&self, nonce: &str) -> io::Result<Vec<u8>> {
        let Some(tls) = &self.tls else { return Ok(nonce.into()) };
        let label = b"EXPERIMENTAL-loggos-agent";
        let bound = tls.borrow().export_keying_material(vec![0; 32], label, Some(nonce.as_bytes()));
        bound.map_err(io::Error::other)
    }

    /// Runs `work` on a stream that fails once `timeout` has passed.
    pub(super) fn within<T>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&mut dyn Duplex) -> T,
    ) -> T {
        let socket = &mut Timed { stream: &self.socket, until: Instant::now() + timeout };
        match self.tls.as_ref().map(RefCell::borrow_mut).as_deref_mut() {
            None => work(socket),
            Some(Connection::Client(tls)) => work(&mut Stream::new(tls, socket)),
            Some(Connection::Server(tls)) => work(&mut Stream::new(tls, socket)),
        }
    }
}

/// A stream with one overall deadline, which partial progress does not extend.
struct Timed<'a> {
    stream: &'a TcpStream,
    until: Instant,
}

impl Timed<'_> {
    /// Returns the remaining time. Zero is an error, because to a socket it would mean no timeout.
    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.until.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(late()) } else { Ok(Some(left)) }
    }
}

fn late() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, "timed out in the middle of a message")
}

/// Converts `WouldBlock`, which is how a socket reports its timeout, to a timeout error.
fn in_time(result: io::Result<usize>) -> io::Result<usize> {
    result.map_err(|error| if error.kind() == ErrorKind::WouldBlock { late() } else { error })
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.left()?)?;
        in_time(self.stream.read(buffer))
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        in_time(self.stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
