//! The settings of every socket, and the plain system calls on sockets.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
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
    /// See the field of the same name in [`crate::uring::UringOptions`].
    pub queue_bytes: Option<usize>,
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
    limit_queues(&fd, options.queue_bytes)?;
    rustix::net::bind(&fd, &address)?;
    rustix::net::listen(&fd, backlog)?;
    let bound = SocketAddr::try_from(rustix::net::getsockname(&fd)?)?;
    Ok((fd, bound))
}

/// Makes the kernel hold only about `bytes` in each direction for a stalled connection that
/// `listener` accepts. Unlike fixed buffer sizes, this does not limit the data in flight.
///
/// # Errors
/// When the kernel rejects an option.
pub fn limit_queues(listener: impl AsFd, bytes: Option<usize>) -> io::Result<()> {
    let (fd, Some(bytes)) = (listener.as_fd(), bytes) else { return Ok(()) };
    set_option(fd, (libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT), bytes)?;
    if bytes < sockopt::socket_recv_buffer_size(fd)? {
        // The kernel doubles this size. Once unlocked, it grows the buffer as the node reads.
        sockopt::set_socket_recv_buffer_size(fd, bytes / 2)?;
        set_option(fd, (libc::SOL_SOCKET, libc::SO_BUF_LOCK), 0)?;
    }
    Ok(())
}

/// Sets an integer option that rustix lacks.
fn set_option(fd: BorrowedFd<'_>, (level, name): (i32, i32), value: usize) -> io::Result<()> {
    let value = i32::try_from(value).unwrap_or(i32::MAX);
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the pointer and the size describe `value`, which outlives the call.
    match unsafe { libc::setsockopt(fd.as_raw_fd(), level, name, (&raw const value).cast(), size) }
    {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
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

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// How much a connection takes from a writer while its other end reads nothing.
    fn absorbed(mut stream: &TcpStream) -> usize {
        stream.set_write_timeout(Some(Duration::from_millis(200))).unwrap();
        std::iter::from_fn(|| stream.write(&[0; 4096]).ok()).sum()
    }

    #[test]
    fn the_kernel_holds_little_for_a_stalled_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        limit_queues(&listener, Some(16 << 10)).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let unread = |stream| rustix::io::ioctl_fionread(stream).unwrap() as usize;
        assert!(absorbed(&accepted) - unread(&client) < 128 << 10);
        assert!(absorbed(&client) > 0 && unread(&accepted) <= 32 << 10);
    }
}
