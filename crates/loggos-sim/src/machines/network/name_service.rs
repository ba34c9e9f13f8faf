//! The name service: where each host is, and what look-ups of its name return.
//!
//! Hosts move to other addresses, and look-ups fail, hang, return an old address or another host's.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::rng::Rng;

use crate::parts::coverage::Coverage;
use crate::parts::fault_class::{Fault, FaultSet};
use crate::parts::host::{ANY_SUBNET, HostId, address_at, address_of, host_at, name_of};

/// How long after a move look-ups may still return the old address.
const PUBLISHED_AFTER_MAX: Duration = Duration::from_millis(2000);
/// The maximum durations of a normal look-up and of a hanging one.
const LOOK_UP_MAX: Duration = Duration::from_millis(5);
const HANG_MAX: Duration = Duration::from_secs(5);
/// How many addresses a host has before it returns to the first one.
const SUBNETS: u8 = 200;

pub(super) struct NameService {
    rng: Rng,
    /// Each host's current subnet. Look-ups return `published`, which may lag behind.
    subnets: Vec<u8>,
    published: Vec<u8>,
    faults: FaultSet,
}

impl NameService {
    pub(super) fn new(hosts: usize, seed: u64) -> NameService {
        let (subnets, published) = (vec![0; hosts], vec![0; hosts]);
        NameService { rng: Rng::new(seed), subnets, published, faults: FaultSet::NONE }
    }

    pub(super) fn set_faults(&mut self, faults: FaultSet) {
        self.faults = faults;
    }

    /// The host of an address, and whether it is still there.
    pub(super) fn resolve(&self, address: SocketAddr) -> (HostId, bool) {
        let (host, subnet) = host_at(address);
        let is_there = subnet == ANY_SUBNET || self.subnets[usize::from(host.0)] == subnet;
        (host, is_there)
    }

    /// The result of a look-up, and how long it takes.
    pub(super) fn look_up(
        &mut self,
        name: &str,
        nodes: usize,
        coverage: &mut Coverage,
    ) -> (Duration, io::Result<Vec<SocketAddr>>) {
        let hosts = 0..self.subnets.len();
        let host = hosts.map(|host| HostId(host as u16)).find(|host| name_of(*host) == name);
        let Some(host) = host else {
            return (LOOK_UP_MAX, Err(io::Error::other("no such name")));
        };
        // Always draw these, so that disabling one fault class does not change the others.
        let (kind, other) = (self.rng.below(20), self.rng.below(nodes as u64) as u16);
        let (soon, late) = (
            self.rng.between(Duration::ZERO, LOOK_UP_MAX),
            self.rng.between(LOOK_UP_MAX, HANG_MAX),
        );
        let found = address_at(host, self.published[usize::from(host.0)]);
        let class = match kind {
            0..=2 => Fault::LookupFailed,
            3..=4 => Fault::LookupHangs,
            5..=7 => Fault::LookupWrong,
            _ => return (soon, Ok(vec![found])),
        };
        if !self.faults.has(class) {
            return (soon, Ok(vec![found]));
        }
        coverage.hit(class);
        match class {
            Fault::LookupFailed => (soon, Err(io::Error::other("the name server fails"))),
            Fault::LookupHangs => (late, Ok(vec![found])),
            // Return the wrong address, either alone or followed by the right one.
            _ if kind == 5 => (soon, Ok(vec![address_of(HostId(other))])),
            _ => (soon, Ok(vec![address_of(HostId(other)), found])),
        }
    }

    /// Moves the host. Returns its new subnet, and after how long look-ups return it.
    pub(super) fn move_host(&mut self, host: HostId) -> (u8, Duration) {
        let subnet = &mut self.subnets[usize::from(host.0)];
        *subnet = (*subnet + 1) % SUBNETS;
        (*subnet, self.rng.between(Duration::ZERO, PUBLISHED_AFTER_MAX))
    }

    /// Whether look-ups return the host's present subnet.
    pub(super) fn is_published(&self, host: HostId) -> bool {
        self.subnets[usize::from(host.0)] == self.published[usize::from(host.0)]
    }

    /// From now on look-ups return this subnet, unless the host has moved on: a late publication
    /// must not hide its present subnet.
    pub(super) fn publish(&mut self, host: HostId, subnet: u8) {
        if self.subnets[usize::from(host.0)] == subnet {
            self.published[usize::from(host.0)] = subnet;
        }
    }
}
