//! The hosts of a simulation: first the nodes, then the clients; each with a name and addresses.

use std::net::SocketAddr;

const PORT: u16 = 7400;

/// Stands for whatever address the host has at the moment.
pub(crate) const ANY_SUBNET: u8 = 255;

/// A host by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostId(pub u16);

/// An address that leads to the host wherever it moves.
pub(crate) fn address_of(host: HostId) -> SocketAddr {
    address_at(host, ANY_SUBNET)
}

/// The address that the host has in this subnet: it moves from subnet to subnet.
pub(crate) fn address_at(host: HostId, subnet: u8) -> SocketAddr {
    let [high, low] = host.0.to_be_bytes();
    SocketAddr::from(([10, subnet, high, low], PORT))
}

/// The host and the subnet of an address.
pub(crate) fn host_at(address: SocketAddr) -> (HostId, u8) {
    let SocketAddr::V4(address) = address else {
        panic!("the simulation gives out addresses of version 4 only")
    };
    let [_, subnet, high, low] = address.ip().octets();
    (HostId(u16::from_be_bytes([high, low])), subnet)
}

/// The name under which a node is listed.
pub(crate) fn name_of(host: HostId) -> String {
    format!("node-{}.simulated:{PORT}", host.0)
}
