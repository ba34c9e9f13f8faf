//! A worker's runtime and its sockets: on io_uring, or on epoll where that is forbidden.
//!
//! Used by `worker`. Buffers are passed by value, as io_uring requires.

use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::net::TcpStream;

use loggos_protocol::IoBackend;
use rustix::net::Shutdown;

use super::connect::Cipher;

/// The io_uring queue size: two operations per connection, plus headroom.
const RING_ENTRIES: u32 = 4096;

/// Runs `worker` to its end on a runtime of this thread.
///
/// # Errors
/// When the runtime cannot be made.
pub(crate) fn run_on<T>(io: IoBackend, worker: impl Future<Output = T>) -> io::Result<T> {
    if io == IoBackend::Uring {
        // Use the default ring flags, because `tokio-uring` hangs with `DEFER_TASKRUN`.
        let mut builder = tokio_uring::builder();
        builder.entries(RING_ENTRIES);
        return Ok(tokio_uring::Runtime::new(&builder)?.block_on(worker));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(tokio::task::LocalSet::new().block_on(&runtime, worker))
}

/// The backend for tests that need any: io_uring where the host permits it.
#[cfg(test)]
pub(crate) fn usable_backend() -> IoBackend {
    match run_on(IoBackend::Uring, async {}) {
        Ok(()) => IoBackend::Uring,
        Err(_) => IoBackend::Posix,
    }
}

/// A connected socket of a worker.
pub(crate) struct Stream {
    socket: Socket,
    cipher: RefCell<Cipher>,
}

enum Socket {
    /// A socket driven by the worker's io_uring.
    Uring(tokio_uring::net::TcpStream),
    /// Non-blocking, watched by the worker's epoll.
    Epoll(tokio::net::TcpStream),
}

impl Stream {
    /// Takes over a blocking socket, on the runtime that [`run_on`] has made for `io`.
    ///
    /// # Errors
    /// When epoll cannot watch it.
    pub(crate) fn new(io: IoBackend, stream: TcpStream, cipher: Cipher) -> io::Result<Stream> {
        let socket = if io == IoBackend::Uring {
            // Keep the socket blocking, so that io_uring waits instead of returning `EAGAIN`.
            Socket::Uring(tokio_uring::net::TcpStream::from_std(stream))
        } else {
            stream.set_nonblocking(true)?;
            Socket::Epoll(tokio::net::TcpStream::from_std(stream)?)
        };
        Ok(Stream { socket, cipher: RefCell::new(cipher) })
    }

    /// Applies [`Cipher::decrypt`] to the bytes from [`Stream::read`].
    pub(crate) fn decrypt(&self, buffer: &mut Vec<u8>) -> io::Result<()> {
        self.cipher.borrow_mut().decrypt(buffer)
    }

    /// Clears the buffer, reads into it and returns it. A count of 0 means that the peer closed.
    pub(crate) async fn read(&self, mut buffer: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        buffer.clear();
        let stream = match &self.socket {
            Socket::Uring(stream) => return stream.read(buffer).await,
            Socket::Epoll(stream) => stream,
        };
        loop {
            match stream.try_read_buf(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                result => return (result, buffer),
            }
            if let Err(error) = stream.readable().await {
                return (Err(error), buffer);
            }
        }
    }

    /// Encrypts and writes the whole buffer, and gives its memory back.
    pub(crate) async fn write_all(&self, mut buffer: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        self.cipher.borrow_mut().encrypt(&mut buffer);
        let stream = match &self.socket {
            Socket::Uring(stream) => return stream.write_all(buffer).await,
            Socket::Epoll(stream) => stream,
        };
        let mut written = 0;
        while written < buffer.len() {
            let result = match stream.try_write(&buffer[written..]) {
                Ok(count) => {
                    written += count;
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => stream.writable().await,
                Err(error) => Err(error),
            };
            if result.is_err() {
                return (result, buffer);
            }
        }
        (Ok(()), buffer)
    }

    /// Shuts down both directions, which also ends the pending reads and writes.
    ///
    /// # Errors
    /// When the connection has ended already.
    pub(crate) fn shutdown(&self) -> io::Result<()> {
        match &self.socket {
            Socket::Uring(stream) => stream.shutdown(std::net::Shutdown::Both),
            Socket::Epoll(stream) => Ok(rustix::net::shutdown(stream, Shutdown::Both)?),
        }
    }
}
