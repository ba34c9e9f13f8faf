//! Three production servers and their clients, taking turns in one thread.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::limits::MIB;
use loggos_base::{BlockPool, ClusterDigest, ClusterId, Founding, Incarnation, Instant, NodeId};
use loggos_io::{ConnId, Event, SendPart, Wait};
use loggos_log::Log;
use loggos_node::node::{Node, NodeIdentity, NodeOptions};
use loggos_node::server::Server;

use crate::client::Client;
use crate::memory_io::{Chunk, MemoryIo};

const NODES: usize = 3;
/// The time that a write or a message takes.
const STEP: Duration = Duration::from_micros(100);
/// A cluster that needs more steps for anything is stuck.
const STEPS_MAX: usize = 100_000;

struct Replica {
    io: MemoryIo,
    server: Server,
    events: Vec<Event<Chunk>>,
    wakes_at: Instant,
}

impl Replica {
    fn start(node: NodeId) -> Replica {
        let ids = || (1..=NODES as u16).map(NodeId);
        let members = ids().map(|id| (id, Incarnation(id.0.into()))).collect();
        let identity = NodeIdentity {
            cluster_name: "bench".to_owned(),
            cluster: ClusterDigest::of_name("bench"),
            incarnation: Incarnation(node.0.into()),
            node,
            members: ids().map(|id| (id, format!("127.0.0.1:{id}"))).collect(),
            group_count: 1,
            founding: Some(Founding { cluster: ClusterId(1), members }),
            pending: None,
            is_used: false,
            configuration: None,
        };
        let (mut io, pool) = (MemoryIo::default(), BlockPool::new(32 * MIB));
        let mut options = NodeOptions::new(identity, pool.clone(), node.0.into());
        // The warm-up fills a cache of this size, so that buffers are reused as in a long run.
        options.cache_bytes_max = 2 * MIB;
        options.log.segment_bytes = 16 * MIB as u64;
        Log::format(&mut io, &options.folder(), &options.log, 0).expect("the log is formatted");
        let node = Node::open(&mut io, options).expect("the log opens");
        let server = Server::new(node, pool, io.now, Default::default);
        Replica { wakes_at: io.now, io, server, events: Vec::new() }
    }

    fn turn(&mut self) {
        self.server.turn(&mut self.io, Wait::No, &mut self.events).expect("the node serves");
        self.wakes_at = match self.server.wait(self.io.now) {
            Wait::No => self.io.now,
            Wait::AtMost(span) => self.io.now + span,
        };
    }

    fn accept(&mut self) -> ConnId {
        let (conn, from) = (self.io.new_conn(), SocketAddr::from(([127, 0, 0, 1], 9)));
        self.io.inbox.push(Event::Accepted { conn, from });
        conn
    }
}

/// Callgrind counts the instructions within this function, which it finds by name.
#[inline(never)]
fn counted_turn(replica: &mut Replica) {
    replica.turn();
    // This prevents a tail call.
    black_box(replica);
}

/// The replicas, their connections, and the clients of the leader.
pub(crate) struct Cluster {
    pub(crate) leader: usize,
    /// The replica whose turns are counted.
    pub(crate) counted: Option<usize>,
    replicas: Vec<Replica>,
    /// The other end of each connection between replicas.
    peers: BTreeMap<(usize, ConnId), (usize, ConnId)>,
    clients: BTreeMap<ConnId, Client>,
}

impl Cluster {
    /// Elects a leader, and connects this many clients with a session each.
    pub(crate) fn start(clients: usize) -> Cluster {
        let mut cluster = Cluster {
            leader: 0,
            counted: None,
            replicas: (1..=NODES as u16).map(NodeId).map(Replica::start).collect(),
            peers: BTreeMap::new(),
            clients: BTreeMap::new(),
        };
        let leader = |of: &Cluster| of.replicas.iter().position(|at| at.server.node().leads());
        cluster.run_until(|cluster| leader(cluster).is_some());
        cluster.leader = leader(&cluster).expect("it was elected");
        for _ in 0..clients {
            cluster.clients.insert(cluster.replicas[cluster.leader].accept(), Client::new());
            cluster.await_answers();
        }
        cluster.clients().for_each(Client::open_session);
        cluster.await_answers();
        cluster
    }

    pub(crate) fn clients(&mut self) -> impl Iterator<Item = &mut Client> {
        self.clients.values_mut()
    }

    /// One of the replicas that do not lead.
    pub(crate) fn follower(&self) -> usize {
        (self.leader + 1) % NODES
    }

    /// The number of records that this replica has applied.
    pub(crate) fn applied_records(&self, replica: usize) -> u64 {
        self.replicas[replica].server.node().machine().records()
    }

    /// How often the leader has read from its files.
    pub(crate) fn disk_reads(&self) -> u64 {
        self.replicas[self.leader].io.disk_reads
    }

    /// Sends the clients' requests, and waits for the answers.
    pub(crate) fn await_answers(&mut self) {
        self.send_requests();
        self.run_until(|cluster| cluster.clients.values().all(Client::is_idle));
    }

    /// Sends the clients' requests, and waits until the leader holds a long poll for each client.
    pub(crate) fn await_polls(&mut self) {
        self.send_requests();
        self.run_until(|cluster| {
            cluster.replicas[cluster.leader].server.gauges().waiting_reads == cluster.clients.len()
        });
    }

    fn send_requests(&mut self) {
        for (conn, client) in &mut self.clients {
            let output = client.connection.take_output(Vec::new());
            self.replicas[self.leader].io.deliver(*conn, &output);
        }
    }

    fn run_until(&mut self, is_reached: impl Fn(&Cluster) -> bool) {
        for _ in 0..STEPS_MAX {
            if is_reached(self) {
                return;
            }
            for (index, replica) in self.replicas.iter_mut().enumerate() {
                replica.io.now = replica.io.now + STEP;
                if !replica.io.inbox.is_empty() || replica.wakes_at <= replica.io.now {
                    if self.counted == Some(index) {
                        counted_turn(replica)
                    } else {
                        replica.turn()
                    }
                    replica.io.finish_turn();
                }
            }
            (0..NODES).for_each(|index| self.transmit(index));
        }
        panic!("the cluster makes no progress");
    }

    /// Carries out the dials and sends of one replica.
    fn transmit(&mut self, from: usize) {
        for (conn, address) in self.replicas[from].io.dials.split_off(0) {
            let to = usize::from(address.port()) - 1;
            let (near, far) = ((from, conn), (to, self.replicas[to].accept()));
            self.peers.extend([(near, far), (far, near)]);
            self.replicas[from].io.inbox.push(Event::Connected { conn });
        }
        for (conn, parts) in self.replicas[from].io.sends.split_off(0) {
            let bytes = Vec::from_iter(parts.iter().map(SendPart::bytes)).concat();
            match self.peers.get(&(from, conn)) {
                Some(&(to, conn)) => self.replicas[to].io.deliver(conn, &bytes),
                None => self.clients.get_mut(&conn).expect("it is no peer").receive(&bytes),
            }
            self.replicas[from].io.inbox.push(Event::Sent { conn, parts });
        }
    }
}
