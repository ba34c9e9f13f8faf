//! The servers of a single-node cluster on simulated I/O, for fuzzing and for scripted tests.

use std::net::SocketAddr;

use loggos_base::limits::KIB;
use loggos_base::{BlockPool, ClusterId, Founding, GroupId, Incarnation, Instant, NodeId};
use loggos_log::{DataDir, FormatRequest, Member};
use loggos_node::node::{Node, NodeIdentity, NodeOptions};
use loggos_node::server::Server;
use loggos_node::wire::status::ResourceStatus;
use loggos_testkit::disk::{DiskOptions, SimDisk};

use super::network::Port;
use super::sim_io::SimIo;
use crate::parts::host::HostId;
use crate::parts::time::Time;

const SEGMENT_BYTES: u64 = 64 * KIB as u64;

pub(crate) fn address() -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 7101))
}

/// Formats a founded cluster of one, and starts the server of each group at time 1.
pub(crate) fn start(group_count: u16) -> (Vec<Server>, SimIo) {
    start_with_segments(group_count, SEGMENT_BYTES)
}

pub(crate) fn start_with_segments(group_count: u16, segment_bytes: u64) -> (Vec<Server>, SimIo) {
    restart(format(group_count, segment_bytes), 0)
}

/// Like [`start`] with one group, for a cluster that has yet to be founded.
#[cfg(test)]
pub(crate) fn start_blank() -> (Vec<Server>, SimIo) {
    open(format(1, SEGMENT_BYTES), 0, None, |_| {})
}

/// Like [`start`] with one group, whose options `adjust` may change.
#[cfg(test)]
pub(crate) fn start_adjusted(adjust: fn(&mut NodeOptions)) -> (Vec<Server>, SimIo) {
    open(format(1, SEGMENT_BYTES), 0, Some(ClusterId(1)), adjust)
}

fn format(group_count: u16, segment_bytes: u64) -> SimDisk {
    let mut disk = SimDisk::new(1, DiskOptions::default());
    let node = NodeId(1);
    let request = FormatRequest {
        cluster: "single".to_owned(),
        incarnation: Incarnation(7),
        node,
        members: vec![Member { node, address: address().to_string() }],
        group_count,
        segment_bytes,
        entry_bytes_max: 16 * KIB,
        preallocate_bytes: 0,
    };
    DataDir::format(&mut disk, &request).expect("an empty disk can be formatted");
    disk
}

/// Starts the server of each group at time 1, on a disk that [`start`] has formatted. The host's
/// time of day is ahead by `offset_ms`.
pub(crate) fn restart(disk: SimDisk, offset_ms: i64) -> (Vec<Server>, SimIo) {
    open(disk, offset_ms, Some(ClusterId(1)), |_| {})
}

fn open(
    disk: SimDisk,
    offset_ms: i64,
    cluster: Option<ClusterId>,
    adjust: fn(&mut NodeOptions),
) -> (Vec<Server>, SimIo) {
    let mut io = SimIo::new(disk, Port::new(HostId(0)), Instant(1));
    io.time_of_day_offset_ms = offset_ms;
    io.begin_turn(Time(1), Instant(1));
    let found = DataDir::load(&mut io).expect("a formatted directory is loaded");
    let members = vec![(found.node, found.incarnation)];
    let founding = cluster.map(|cluster| Founding { cluster, members });
    let identity = NodeIdentity { founding, ..NodeIdentity::of_disk(&found) };
    let servers = (0..found.group_count).map(GroupId).map(|group| {
        let pool = BlockPool::new(1 << 20);
        let options = NodeOptions::new(identity.clone(), pool.clone(), 1);
        let mut options = options.for_group(group);
        options.log.segment_bytes = found.segment_bytes;
        options.log.entry_bytes_max = 16 * KIB;
        options.log.spare_segments = 1;
        options.cache_bytes_max = 64 * KIB;
        options.append_bytes_max = 8 * KIB;
        adjust(&mut options);
        io.group = group;
        let node = Node::open(&mut io, options).expect("a formatted log is opened");
        Server::new(node, pool, Instant(1), ResourceStatus::default)
    });
    (servers.collect(), io)
}
