//! The settings of every socket, and the plain system calls on sockets.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::net::{AddressFamily, Shutdown, SocketFlags, SocketType, sockopt};

/// The pause before accepting again after the process has run out of descriptors or memory.
pub(crate) const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// TCP keepalive: silence before the first probe, time between probes, and probes before the
/// connection fails.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_COUNT: u32 = 3;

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
    // Avoid BBR: on loopback, its pacing gives a sixth of CUBIC's throughput for six times the CPU.
    if sockopt::tcp_congestion(fd).is_ok_and(|name| name == "bbr") {
        let _ = sockopt::set_tcp_congestion(fd, "cubic");
    }
    set_buffers(fd, options);
}

/// Opens a listening socket. Returns it with the address that it is bound to.
pub(crate) fn listen(
    address: SocketAddr,
    flags: SocketFlags,
    backlog: i32,
    options: &SocketOptions,
) -> io::Result<(OwnedFd, SocketAddr)> {
    let fd = rustix::net::socket_with(family(&address), SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&fd, true)?;
    // Accepted sockets inherit the buffer sizes, which affect the TCP window only if they are set
    // before `listen`.
    set_buffers(&fd, options);
    rustix::net::bind(&fd, &address)?;
    rustix::net::listen(&fd, backlog)?;
    let bound = SocketAddr::try_from(rustix::net::getsockname(&fd)?)?;
    Ok((fd, bound))
}

fn set_buffers(fd: &OwnedFd, options: &SocketOptions) {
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
