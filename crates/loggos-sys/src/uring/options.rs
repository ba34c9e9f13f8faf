//! The configuration of a [`super::Uring`]. The defaults are suitable for production.

use std::time::Duration;

use loggos_io::LogSync;

use crate::shared::{Resolver, SocketOptions};

/// The options of one ring.
#[derive(Clone, Debug)]
pub struct UringOptions {
    /// Entries of the submission queue; a power of two.
    pub submission_entries: u32,
    /// Entries of the completion queue; a power of two, at least `submission_entries`.
    pub completion_entries: u32,
    /// Receive buffers shared by all connections; a power of two up to 32768.
    pub recv_buffers: u16,
    /// Size of one receive buffer in bytes.
    pub recv_buffer_bytes: usize,
    /// The maximum number of open connections, at most [`UringOptions::CONNECTIONS_LIMIT`].
    pub connections_max: usize,
    /// The length of the kernel's queue of connections waiting to be accepted.
    pub listen_backlog: i32,
    /// The connection fails if sent bytes stay unacknowledged, or the peer's receive window stays
    /// closed, for this long (TCP_USER_TIMEOUT).
    pub send_timeout: Duration,
    /// SO_SNDBUF in bytes; `None` leaves the kernel's own tuning. Tests make it tiny.
    pub send_buffer_bytes: Option<usize>,
    /// SO_RCVBUF in bytes; `None` leaves the kernel's own tuning.
    pub recv_socket_bytes: Option<usize>,
    /// About how much the kernel holds, in each direction, for an accepted connection that has
    /// stalled. `None` leaves the kernel's own limits, which are megabytes.
    pub queue_bytes: Option<usize>,
    /// Whether a durable write uses `RWF_DSYNC` or a separate flush.
    pub log_sync: LogSync,
    /// The longest time that a turn polls the ring before it sleeps. Zero disables polling. An idle
    /// thread does not poll, regardless of this setting.
    pub busy_poll_max: Duration,
    /// Resolves names. All rings of a process share one.
    pub resolver: Resolver,
}

impl UringOptions {
    /// The options that apply to every socket.
    pub(crate) fn sockets(&self) -> SocketOptions {
        SocketOptions {
            send_timeout: self.send_timeout,
            send_buffer_bytes: self.send_buffer_bytes,
            recv_socket_bytes: self.recv_socket_bytes,
            queue_bytes: self.queue_bytes,
        }
    }

    /// The default of [`UringOptions::busy_poll_max`], which is longer than a durable write or a
    /// round trip. With three replicas on two cores, 100 us performed worse and 400 us no better.
    pub const BUSY_POLL_DEFAULT: Duration = Duration::from_micros(200);
    /// The upper bound of [`UringOptions::connections_max`].
    pub const CONNECTIONS_LIMIT: usize = 1 << 16;
}

impl Default for UringOptions {
    fn default() -> UringOptions {
        UringOptions {
            submission_entries: 256,
            completion_entries: 4096,
            recv_buffers: 64,
            recv_buffer_bytes: 32 * 1024,
            connections_max: 4096,
            listen_backlog: 1024,
            send_timeout: Duration::from_secs(10),
            send_buffer_bytes: None,
            recv_socket_bytes: None,
            queue_bytes: None,
            log_sync: LogSync::Dsync,
            busy_poll_max: UringOptions::BUSY_POLL_DEFAULT,
            resolver: Resolver::default(),
        }
    }
}
