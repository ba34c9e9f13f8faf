//! Handles `accept` errors: the listener retries at once, waits, or stops.
//!
//! Used by the null server and the agents. When file descriptors run out, the connection stays in
//! the backlog and `accept` fails repeatedly. Without a pause, the thread would take a whole core
//! from the system under test and flood the log. It therefore pauses, and warns only once until
//! `accept` succeeds again.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::Errno;

/// The pause between `accept` attempts while file descriptors, memory or threads are exhausted.
pub(super) const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);

/// What a failed `accept` means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failure {
    /// The peer disconnected before it was accepted. The listener still works.
    Peer,
    /// Descriptors, memory or threads ran out. The connection may remain in the backlog.
    Exhausted,
    Listener,
}

impl Failure {
    fn of(error: &io::Error) -> Failure {
        match Errno::from_io_error(error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM | Errno::AGAIN) => {
                Failure::Exhausted
            }
            Some(Errno::INVAL | Errno::BADF | Errno::NOTSOCK | Errno::OPNOTSUPP) => {
                Failure::Listener
            }
            _ => Failure::Peer,
        }
    }
}

/// Wraps a listener and handles its recoverable errors.
pub(super) struct Acceptor<'a, N> {
    listener: &'a TcpListener,
    stop: &'a AtomicBool,
    /// Called with each log message.
    note: N,
    /// Whether resources have run out since the last successful `accept`.
    exhausted: bool,
}

impl<'a, N: Fn(&str)> Acceptor<'a, N> {
    /// Wraps `listener`. The `stop` flag is checked only when `accept` returns.
    pub(super) fn new(listener: &'a TcpListener, stop: &'a AtomicBool, note: N) -> Self {
        Acceptor { listener, stop, note, exhausted: false }
    }

    /// Returns the next connection, or `None` once `stop` is set.
    ///
    /// # Errors
    /// When the listener fails for good.
    pub(super) fn next(&mut self) -> io::Result<Option<(TcpStream, SocketAddr)>> {
        loop {
            let accepted = self.listener.accept();
            if self.stop.load(Ordering::SeqCst) {
                return Ok(None);
            }
            match accepted {
                Ok(accepted) => {
                    if std::mem::take(&mut self.exhausted) {
                        (self.note)("accepting connections again");
                    }
                    return Ok(Some(accepted));
                }
                Err(error) => self.failed(error)?,
            }
        }
    }

    /// Handles an error from `accept` or from setting up an accepted connection.
    ///
    /// # Errors
    /// `error` itself when the listener fails for good.
    pub(super) fn failed(&mut self, error: io::Error) -> io::Result<()> {
        match Failure::of(&error) {
            Failure::Listener => Err(error),
            Failure::Peer => {
                (self.note)(&format!("failed to accept a connection: {error}"));
                Ok(())
            }
            Failure::Exhausted => {
                if !std::mem::replace(&mut self.exhausted, true) {
                    (self.note)(&format!("cannot accept connections at the moment: {error}"));
                }
                std::thread::sleep(EXHAUSTED_PAUSE);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    fn error(errno: Errno) -> io::Error {
        errno.into()
    }

    #[test]
    fn an_episode_without_descriptors_is_told_once_and_each_try_waits() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (stop, notes) = (AtomicBool::new(false), RefCell::new(Vec::new()));
        let note = |line: &str| notes.borrow_mut().push(line.to_owned());
        let mut acceptor = Acceptor::new(&listener, &stop, note);
        let begin = std::time::Instant::now();
        for errno in [Errno::MFILE, Errno::NFILE, Errno::MFILE] {
            acceptor.failed(error(errno)).unwrap();
        }
        assert!(begin.elapsed() >= 3 * EXHAUSTED_PAUSE);
        let _peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(acceptor.next().unwrap().is_some());
        acceptor.failed(error(Errno::NOMEM)).unwrap();
        let notes = notes.borrow();
        assert_eq!(notes.len(), 3, "{notes:?}");
        for (line, word) in
            notes.iter().zip(["cannot accept", "connections again", "cannot accept"])
        {
            assert!(line.contains(word), "{notes:?}");
        }
    }

    #[test]
    fn a_peer_that_has_gone_costs_no_pause_and_a_broken_listener_ends_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stop = AtomicBool::new(false);
        let notes = RefCell::new(0);
        let mut acceptor = Acceptor::new(&listener, &stop, |_: &str| *notes.borrow_mut() += 1);
        acceptor.failed(error(Errno::CONNABORTED)).unwrap();
        assert!(!acceptor.exhausted && *notes.borrow() == 1);
        let broken = acceptor.failed(error(Errno::INVAL)).unwrap_err();
        assert_eq!(broken.kind(), io::ErrorKind::InvalidInput);
    }
}
