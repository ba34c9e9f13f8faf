//! Memory in kernel-defined layouts: arrays of `iovec`, socket addresses, the parts of a send.
//!
//! It belongs to the operation slab ([`super::ops`]) while an operation is in flight.

use std::net::SocketAddr;
use std::rc::Rc;

use loggos_io::SendPart;

/// An array of `iovec`, reused from operation to operation. Only the kernel reads the pointers in
/// it.
pub(super) type IoVecs = Vec<libc::iovec>;

/// An address in the kernel's layout. It must not move while an operation uses it.
#[repr(C)]
pub(super) struct SocketAddress {
    pub(super) storage: libc::sockaddr_storage,
    pub(super) length: libc::socklen_t,
}

impl SocketAddress {
    pub(super) fn empty() -> SocketAddress {
        // SAFETY: an address of zeros is valid (family "unspecified").
        SocketAddress { storage: unsafe { std::mem::zeroed() }, length: 0 }
    }

    pub(super) fn encode(address: &SocketAddr) -> SocketAddress {
        let mut encoded = SocketAddress::empty();
        let storage: *mut libc::sockaddr_storage = &mut encoded.storage;
        // SAFETY: `sockaddr_storage` is large enough and aligned for both kinds of address.
        unsafe {
            match address {
                SocketAddr::V4(v4) => {
                    let raw = &mut *storage.cast::<libc::sockaddr_in>();
                    raw.sin_family = libc::AF_INET as libc::sa_family_t;
                    raw.sin_port = v4.port().to_be();
                    raw.sin_addr.s_addr = u32::from_ne_bytes(v4.ip().octets());
                    encoded.length = size_of::<libc::sockaddr_in>() as libc::socklen_t;
                }
                SocketAddr::V6(v6) => {
                    let raw = &mut *storage.cast::<libc::sockaddr_in6>();
                    raw.sin6_family = libc::AF_INET6 as libc::sa_family_t;
                    raw.sin6_port = v6.port().to_be();
                    raw.sin6_flowinfo = v6.flowinfo();
                    raw.sin6_scope_id = v6.scope_id();
                    raw.sin6_addr.s6_addr = v6.ip().octets();
                    encoded.length = size_of::<libc::sockaddr_in6>() as libc::socklen_t;
                }
            }
        }
        encoded
    }

    /// Converts to a `SocketAddr`. Returns `None` unless the family is IPv4 or IPv6.
    pub(super) fn decode(&self) -> Option<SocketAddr> {
        let storage: *const libc::sockaddr_storage = &self.storage;
        // SAFETY: the family says which of the two the storage holds; it is large enough and
        // aligned for both.
        unsafe {
            match i32::from(self.storage.ss_family) {
                libc::AF_INET => {
                    let raw = &*storage.cast::<libc::sockaddr_in>();
                    let ip = std::net::Ipv4Addr::from(raw.sin_addr.s_addr.to_ne_bytes());
                    Some((ip, u16::from_be(raw.sin_port)).into())
                }
                libc::AF_INET6 => {
                    let raw = &*storage.cast::<libc::sockaddr_in6>();
                    let ip = std::net::Ipv6Addr::from(raw.sin6_addr.s6_addr);
                    Some((ip, u16::from_be(raw.sin6_port)).into())
                }
                _ => None,
            }
        }
    }
}

/// Where the kernel writes the peer's address on accept.
pub(super) struct AcceptState {
    pub(super) address: SocketAddress,
}

/// A send in flight: the bytes, and how many of them have been sent.
pub(super) struct SendState {
    /// Owns the memory that `iovecs` points to, unless `lent` is set.
    pub(super) parts: Vec<SendPart>,
    /// The parts that the kernel reads instead, if the send began as [zero-copy](super::zero_copy).
    pub(super) lent: Option<Rc<[SendPart]>>,
    pub(super) is_zero_copy: bool,
    pub(super) iovecs: IoVecs,
    /// The first of `iovecs` that is not sent completely.
    pub(super) first: usize,
    pub(super) message: libc::msghdr,
}

impl SendState {
    pub(super) fn new() -> Box<SendState> {
        // SAFETY: a message header of zeros and null pointers is valid.
        let message = unsafe { std::mem::zeroed() };
        Box::new(SendState {
            parts: Vec::new(),
            lent: None,
            is_zero_copy: false,
            iovecs: Vec::new(),
            first: 0,
            message,
        })
    }

    pub(super) fn load(&mut self, parts: Vec<SendPart>, lent: Option<Rc<[SendPart]>>) {
        self.iovecs.clear();
        self.first = 0;
        for part in lent.as_deref().unwrap_or(&parts) {
            let bytes = part.bytes();
            if !bytes.is_empty() {
                let iov_base = bytes.as_ptr().cast_mut().cast();
                self.iovecs.push(libc::iovec { iov_base, iov_len: bytes.len() });
            }
        }
        (self.is_zero_copy, self.parts, self.lent) = (lent.is_some(), parts, lent);
    }

    /// Skips `count` bytes that were sent. Returns whether all have been sent now.
    pub(super) fn advance(&mut self, mut count: usize) -> bool {
        while let Some(entry) = self.iovecs.get_mut(self.first) {
            if count < entry.iov_len {
                entry.iov_base = entry.iov_base.cast::<u8>().wrapping_add(count).cast();
                entry.iov_len -= count;
                return false;
            }
            count -= entry.iov_len;
            self.first += 1;
        }
        assert_eq!(count, 0, "the kernel sends no more than it was given");
        true
    }
}
