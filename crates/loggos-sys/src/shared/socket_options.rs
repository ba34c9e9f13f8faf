//! The settings of every socket, and the plain system calls on sockets.

use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::net::{AddressFamily, Shutdown, sockopt};

/// TCP keepalive: silence before the first probe, time between probes, and probes before the
/// connection fails.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_COUNT: u32 = 3;

/// What every socket is set to.
#[derive(Clone, Copy, Debug)]
pub struct SocketOptions {
    /// See the field of the same name in [`crate::uring::UringOptions`].
    pub send_timeout: Duration,
    /// See the field of the same name in [`crate::uring::UringOptions`].
    pub send_buffer_bytes: Option<usize>,
    /// See the field of the same name in [`crate::uring::UringOptions`].
    pub recv_socket_bytes: Option<usize>,
}

/// Sets the options of every connection. Failures are ignored: each option is an improvement, and a
/// kernel or socket type without it still works.
pub(crate) fn configure(fd: &OwnedFd, options: &SocketOptions) {
    let _ = sockopt::set_tcp_nodelay(fd, true);
    let _ = sockopt::set_tcp_user_timeout(fd, options.send_timeout.as_millis() as u32);
    let _ = sockopt::set_socket_keepalive(fd, true);
    let _ = sockopt::set_tcp_keepidle(fd, KEEPALIVE_IDLE);
    let _ = sockopt::set_tcp_keepintvl(fd, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(fd, KEEPALIVE_COUNT);
    // bbr paces: on loopback it streams at a sixth of cubic's rate with six times the CPU.
    if sockopt::tcp_congestion(fd).is_ok_and(|name| name == "bbr") {
        let _ = sockopt::set_tcp_congestion(fd, "cubic");
    }
    set_buffers(fd, options);
}

pub(crate) fn set_buffers(fd: &OwnedFd, options: &SocketOptions) {
    if let Some(bytes) = options.send_buffer_bytes {
        let _ = sockopt::set_socket_send_buffer_size(fd, bytes);
    }
    if let Some(bytes) = options.recv_socket_bytes {
        let _ = sockopt::set_socket_recv_buffer_size(fd, bytes);
    }
}

/// Ends both directions. Does nothing for a socket that is not connected.
pub(crate) fn shutdown(fd: &OwnedFd) {
    let _ = rustix::net::shutdown(fd.as_fd(), Shutdown::Both);
}

pub(crate) fn family(address: &SocketAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
}
