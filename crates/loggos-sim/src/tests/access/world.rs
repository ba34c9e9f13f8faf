//! Three nodes with TLS and tokens on the simulated network and disks, and a host for callers.
//!
//! The servers, their TLS layers and the cryptography are the real ones. Keys are random, but no
//! length depends on them, so a seed repeats its run.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::rng::Rng;
use loggos_base::{BlockPool, ClusterId, Founding, GroupId, Incarnation, Instant, NodeId, Secret};
use loggos_io::{Event, Io, Wait};
use loggos_log::{DataDir, FormatRequest, Member};
use loggos_node::node::{Node, NodeIdentity, NodeOptions};
use loggos_node::server::{AccessOptions, Server, hash_secret};
use loggos_node::wire::status::ResourceStatus;
use loggos_security::{Authority, KeyKind, Secured, TlsLayer, TlsMode, TlsOptions, Validity};
use loggos_testkit::disk::{DiskOptions, SimDisk};
use loggos_tls::{Certificates, Pem, Role, TlsFiles};

use crate::machines::network::{Chunk, Delivery, NetEvent, NetOptions, Network, Port};
use crate::machines::sim_io::SimIo;
use crate::parts::coverage::Coverage;
use crate::parts::host::{HostId, address_of};
use crate::parts::time::{Schedule, Time};

pub(super) const CLUSTER: &str = "access";
pub(super) const NODES: usize = 3;
const SEGMENT_BYTES: u64 = 256 * KIB as u64;
const ENTRY_BYTES_MAX: usize = 16 * KIB;
const TURN: Duration = Duration::from_micros(20);

pub(super) fn root_secret() -> Secret {
    Secret::of_random([0; 32])
}

pub(super) fn node_id(index: usize) -> NodeId {
    NodeId(index as u16 + 1)
}

pub(super) fn valid() -> Validity {
    Validity::days(1, None)
}

/// Two authorities that everybody trusts, as during a change from one to the other.
pub(super) struct Authorities {
    pub trusted: [Authority; 2],
    bundle: Vec<u8>,
}

impl Authorities {
    fn new() -> Authorities {
        let trusted = [(); 2].map(|()| Authority::generate(CLUSTER, KeyKind::Ed25519).unwrap());
        let pems = trusted.each_ref().map(|own| own.certificate(valid()).unwrap().certificate);
        Authorities { trusted, bundle: pems.concat().into_bytes() }
    }

    /// Builds certificates that trust both authorities, optionally with an identity of their own.
    pub(super) fn certificates(&self, own: Option<(&Authority, Role, Validity)>) -> Certificates {
        let issued = own.map(|(by, role, validity)| by.issue(role, &[], validity).unwrap());
        let own = issued.map(|issued| (issued.certificate.into_bytes(), issued.key.into_bytes()));
        Certificates::parse(&TlsFiles::default(), &Pem { ca: self.bundle.clone(), own }).unwrap()
    }
}

/// One node's process.
struct Process {
    groups: Vec<(Server, TlsLayer<Chunk>)>,
    certificates: Certificates,
    wakes_at: Time,
}

pub(super) struct World {
    pub rng: Rng,
    pub authorities: Authorities,
    pub group_count: u16,
    /// Scheduled network events. A `None` entry only advances the time.
    queue: Schedule<Option<NetEvent>>,
    net: Network,
    coverage: Coverage,
    /// The nodes' hosts, followed by the callers' host.
    hosts: Vec<SimIo>,
    processes: Vec<Process>,
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut rng = Rng::new(seed);
        let options = NetOptions {
            latency_min: Duration::from_micros(50),
            latency_max: Duration::from_micros([100, 3000][rng.below(2) as usize]),
            chunk_max: [100, 1448, 32 * KIB][rng.below(3) as usize],
            capacity: [4 * KIB, 128 * KIB][rng.below(2) as usize],
            send_timeout: Duration::from_secs(10),
            loss_ppm: 0,
            refuse_ppm: 0,
            bytes_per_s: 0,
            distance_max: Duration::ZERO,
            flips_ppm: 0,
        };
        let host = |index| {
            let disk = SimDisk::new(seed + index, DiskOptions::default());
            SimIo::new(disk, Port::new(HostId(index as u16)), Instant(1))
        };
        let mut world = World {
            rng,
            authorities: Authorities::new(),
            group_count: 1 + (seed % 2) as u16,
            queue: Schedule::default(),
            net: Network::new(options, NODES, NODES + 1, seed, seed),
            coverage: Coverage::default(),
            hosts: (0..=NODES as u64).map(host).collect(),
            processes: Vec::new(),
        };
        for index in 0..NODES {
            world.format(index);
            let process = world.start(index, node_id(index));
            world.processes.push(process);
        }
        world
    }

    fn format(&mut self, index: usize) {
        let address = |index: usize| address_of(HostId(index as u16)).to_string();
        let member = |index| Member { node: node_id(index), address: address(index) };
        let request = FormatRequest {
            cluster: CLUSTER.to_owned(),
            incarnation: Incarnation(7),
            node: node_id(index),
            members: (0..NODES).map(member).collect(),
            group_count: self.group_count,
            segment_bytes: SEGMENT_BYTES,
            entry_bytes_max: ENTRY_BYTES_MAX,
            preallocate_bytes: 0,
        };
        DataDir::format(&mut self.hosts[index].disk, &request).unwrap();
    }

    fn issue(&mut self, node: NodeId) -> Certificates {
        let by = &self.authorities.trusted[self.rng.below(2) as usize];
        self.authorities.certificates(Some((by, Role::Node(node), valid())))
    }

    /// Starts a node with the certificate of the member `shown`.
    fn start(&mut self, index: usize, shown: NodeId) -> Process {
        let (certificates, seed) = (self.issue(shown), self.rng.next_u64());
        let (io, now, group_count) = (&mut self.hosts[index], self.queue.now(), self.group_count);
        io.begin_turn(now, Instant(now.0 + 1));
        let members = (0..NODES).map(|index| (node_id(index), Incarnation(7))).collect();
        let founding = Some(Founding { cluster: ClusterId(1), members });
        let identity =
            NodeIdentity { founding, ..NodeIdentity::of_disk(&DataDir::load(io).unwrap()) };
        let root = vec![hash_secret(&root_secret())];
        let access = AccessOptions { root, requires_tls: true, ..AccessOptions::default() };
        let groups = (0..group_count).map(GroupId).map(|group| {
            let pool = BlockPool::new(1 << 20);
            let mut options =
                NodeOptions::new(identity.clone(), pool.clone(), seed).for_group(group);
            (options.log.segment_bytes, options.log.entry_bytes_max) =
                (SEGMENT_BYTES, ENTRY_BYTES_MAX);
            (options.log.spare_segments, options.append_bytes_max) = (1, 8 * KIB);
            io.group = group;
            let node = Node::open(io, options).unwrap();
            let server = Server::new(node, pool, Instant(now.0 + 1), ResourceStatus::default);
            let (certificates, cluster) = (certificates.clone(), CLUSTER.to_owned());
            let tls =
                TlsOptions { certificates, mode: TlsMode::Require, cluster, group, group_count };
            (server.with_access(access.clone()), TlsLayer::new(Some(tls)))
        });
        let groups = groups.collect();
        self.net.set_listening(HostId(index as u16), true);
        Process { groups, certificates, wakes_at: now }
    }

    /// Kills a node, and starts it again with the certificate of the member `shown`.
    pub(super) fn restart(&mut self, index: usize, shown: NodeId) {
        let SimIo { mut disk, mut port, .. } = self.hosts.remove(index);
        disk.kill(&mut self.rng);
        self.net.process_ended(&mut self.queue, HostId(index as u16));
        port.reset();
        self.hosts.insert(index, SimIo::new(disk, port, Instant(1)));
        self.processes[index] = self.start(index, shown);
    }

    /// Gives a running node a new key and certificate.
    pub(super) fn rotate(&mut self, index: usize) {
        let newer = self.issue(node_id(index));
        self.processes[index].certificates.replace(&newer);
    }

    pub(super) fn now(&self) -> Time {
        self.queue.now()
    }

    /// The group that the callers use. With two, their connections migrate.
    pub(super) fn group(&self) -> GroupId {
        GroupId(self.group_count - 1)
    }

    pub(super) fn node(&self, index: usize) -> &Node {
        self.processes[index].groups[usize::from(self.group().0)].0.node()
    }

    /// The largest number of connections for which any TLS layer holds state.
    pub(super) fn tls_connections_max(&self) -> usize {
        let groups = self.processes.iter().flat_map(|process| &process.groups);
        groups.map(|(_, tls)| tls.connection_count()).max().unwrap_or(0)
    }

    /// Whether these bytes occur in any file of any node.
    pub(super) fn is_on_disk(&self, wanted: &[u8]) -> bool {
        self.hosts.iter().any(|SimIo { disk, .. }| {
            let mut files =
                disk.file_names().into_iter().map(|name| disk.file_bytes(&name).unwrap());
            files.any(|bytes| bytes.windows(wanted.len()).any(|window| window == wanted))
        })
    }

    /// The sockets of the callers.
    pub(super) fn callers(&mut self) -> &mut SimIo {
        &mut self.hosts[NODES]
    }

    fn run_node(&mut self, index: usize) {
        let (io, process, now) =
            (&mut self.hosts[index], &mut self.processes[index], self.queue.now());
        io.begin_turn(now, Instant(now.0 + 1));
        if io.inbox.is_empty() && now < process.wakes_at {
            return;
        }
        let mut sleep = Duration::from_secs(1);
        for (group, (server, tls)) in (0..).zip(&mut process.groups) {
            io.group = GroupId(group);
            server.turn(&mut Secured::new(io, tls), Wait::No, &mut Vec::new()).unwrap();
            let now = Instant(now.0 + 1);
            sleep = match tls.limit_wait(now, server.wait(now)) {
                Wait::AtMost(time) if io.inbox.is_empty() => sleep.min(time),
                _ => Duration::ZERO,
            };
        }
        process.wakes_at = now + sleep.max(TURN);
        io.end_turn(now);
    }

    fn deliver(&mut self) {
        for Delivery { host, event } in self.net.take_deliveries() {
            self.hosts[usize::from(host.0)].inbox.push(event);
        }
    }

    /// Advances to the next event, but not beyond `until`. Returns the callers' events.
    pub(super) fn step(&mut self, until: Time) -> Vec<Event<Chunk>> {
        (0..NODES).for_each(|index| self.run_node(index));
        for (host, io) in (0..).zip(&mut self.hosts) {
            for command in io.port.take_commands() {
                self.net.command(&mut self.queue, HostId(host), command);
            }
        }
        self.deliver();
        if self.hosts.iter().all(|io| io.inbox.is_empty()) {
            let disks = self.hosts.iter().filter_map(|io| io.disk.next_completion_at());
            let wakes = self.processes.iter().map(|process| process.wakes_at);
            let next = disks.map(|at| Time(at.0)).chain(wakes).fold(until, Time::min);
            if self.queue.next_at().is_none_or(|at| next < at) {
                self.queue.at(next.max(self.queue.now()), None);
            }
            if let Some(Some(event)) = self.queue.pop() {
                self.net.on_event(&mut self.queue, event, &mut self.coverage);
            }
            self.deliver();
        }
        let (now, mut events) = (self.now(), Vec::new());
        self.callers().begin_turn(now, Instant(now.0 + 1));
        self.callers().turn(Wait::No, &mut events).unwrap();
        events
    }
}
