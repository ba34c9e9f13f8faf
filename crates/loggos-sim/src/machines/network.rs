//! The simulated network: byte streams between hosts, with everything that TCP permits.
//!
//! Bytes arrive late, in chunks of any size, or not at all; then the connection breaks, at any
//! byte, and at each end at its own time. A lost packet is a delay. Within a connection bytes are
//! never lost, repeated or reordered; between connections there is no order. Single messages that
//! are lost, repeated or reordered belong to the explorer and to the core's chaos tests.
//!
//! The cluster hands in the commands of hosts ([`Network::command`]) and the events that are due
//! ([`Network::on_event`]), and takes the deliveries.

mod connection;
mod faults;
mod links;
mod name_service;
mod port;
mod transit;

pub(crate) use port::{Chunk, NetCommand, Port, conn_of, group_of_lookup};

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::parts::coverage::{Branch, Coverage};
use crate::parts::fault_class::{Fault, FaultSet};
use crate::parts::host::{HostId, address_of};
use crate::parts::time::{Schedule, Time};
use connection::{Conn, End, Pipe, Transmission};
use links::Links;
use loggos_base::rng::Rng;
use loggos_io::{ConnId, Event, LookupId, SendPart};
use name_service::NameService;

/// A connection request that got no answer is sent again after this time.
const CONNECT_RETRY: Duration = Duration::from_millis(1000);
/// After this silence an idle end probes the other one.
const KEEPALIVE: Duration = Duration::from_secs(25);
/// The first id for accepted connections, above all ids that hosts assign when dialling.
const ACCEPTED_BASE: u64 = 1 << 60;

/// The properties of the network that a seed draws.
#[derive(Clone, Debug)]
pub struct NetOptions {
    /// The minimum one-way latency. Faults and distance can add to `latency_max`.
    pub latency_min: Duration,
    pub latency_max: Duration,
    /// The largest chunk that arrives at once, in bytes.
    pub chunk_max: usize,
    /// Bytes in transit per direction; more waits at the sender.
    pub capacity: usize,
    /// How long a sender waits for an acknowledgement before it gives the connection up.
    pub send_timeout: Duration,
    /// Lost packets per million.
    pub loss_ppm: u64,
    /// Refused connection attempts per million.
    pub refuse_ppm: u64,
    /// The bandwidth of a link; 0: unlimited.
    pub bytes_per_s: u64,
    /// The maximum latency that distance adds between two hosts.
    pub distance_max: Duration,
    /// Chunks per million that arrive with a flipped bit.
    pub flips_ppm: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetEvent {
    /// The next transmission towards this end may arrive.
    Arrive(u64, usize),
    /// A connection request reaches its host.
    Connect(u64),
    /// The dialling end learns that it is connected.
    Connected(u64),
    /// The dialling end learns that it was refused.
    Refused(u64),
    /// The send timeout expires for data towards this end, which has waited since the given time.
    SenderTimeout(u64, usize, Time),
    /// An end that has heard nothing probes the other one.
    Keepalive(u64, usize),
    /// A look-up is answered.
    LookedUp(u64),
    /// The name service begins to return a moved host's new subnet.
    Published(HostId, u8),
}

#[derive(Debug)]
pub(crate) struct Delivery {
    pub host: HostId,
    pub event: Event<Chunk>,
}

/// What becomes of the bytes on a connection that has silently stopped delivering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blackhole {
    /// They are dropped, and the sender's kernel gives up in the end.
    Dropped,
    /// A device on the path acknowledges them, and the sender's kernel never notices.
    Acknowledged,
}

/// Where the network schedules its events: the queue of its owner.
pub(crate) trait NetSchedule {
    fn now(&self) -> Time;

    fn at(&mut self, at: Time, event: NetEvent);

    fn after(&mut self, delay: Duration, event: NetEvent) {
        self.at(self.now() + delay, event);
    }
}

impl<E: From<NetEvent>> NetSchedule for Schedule<E> {
    fn now(&self) -> Time {
        Schedule::now(self)
    }

    fn at(&mut self, at: Time, event: NetEvent) {
        Schedule::at(self, at, event.into());
    }
}

pub(crate) struct Network {
    options: NetOptions,
    rng: Rng,
    hosts: usize,
    /// The number of nodes, which have the lowest host ids.
    nodes: usize,
    names: NameService,
    /// Look-ups in progress: the host that asked, and the result.
    lookups: BTreeMap<u64, (HostId, LookupId, io::Result<Vec<SocketAddr>>)>,
    /// Coverage counted while executing host commands, until `take_coverage` collects it.
    own_coverage: Coverage,
    conns: BTreeMap<u64, Conn>,
    by_id: BTreeMap<ConnId, (u64, usize)>,
    next_key: u64,
    listening: BTreeSet<HostId>,
    powerless: BTreeSet<HostId>,
    /// Hosts whose process is paused. Their kernel goes on.
    paused_hosts: BTreeSet<HostId>,
    /// The number of cuts of each direction, by `from * hosts + to`.
    cuts: Vec<u32>,
    /// When a cut of each direction was last healed.
    healed_at: Vec<Time>,
    /// The extra latency of each direction.
    extra: Vec<Duration>,
    links: Links,
    /// Connections that delivered a flipped bit, closed ones included.
    corrupted: BTreeSet<ConnId>,
    out: Vec<Delivery>,
}

impl Network {
    /// A network without connections between `hosts` hosts, of which the first `nodes` are nodes.
    pub(crate) fn new(
        options: NetOptions,
        nodes: usize,
        hosts: usize,
        seed: u64,
        names: u64,
    ) -> Network {
        Network {
            links: Links::new(&options, hosts, seed ^ 0x6c69_6e6b),
            options,
            rng: Rng::new(seed),
            hosts,
            nodes,
            names: NameService::new(hosts, names),
            lookups: BTreeMap::new(),
            own_coverage: Coverage::default(),
            conns: BTreeMap::new(),
            by_id: BTreeMap::new(),
            next_key: 0,
            listening: BTreeSet::new(),
            powerless: BTreeSet::new(),
            paused_hosts: BTreeSet::new(),
            cuts: vec![0; hosts * hosts],
            healed_at: vec![Time::default(); hosts * hosts],
            extra: vec![Duration::ZERO; hosts * hosts],
            corrupted: BTreeSet::new(),
            out: Vec::new(),
        }
    }

    pub(crate) fn take_deliveries(&mut self) -> Vec<Delivery> {
        std::mem::take(&mut self.out)
    }

    /// Hands the list of [`Network::take_deliveries`] back for reuse.
    pub(crate) fn recycle(&mut self, mut list: Vec<Delivery>) {
        list.clear();
        if self.out.is_empty() {
            self.out = list;
        }
    }

    fn link(&self, from: HostId, to: HostId) -> usize {
        usize::from(from.0) * self.hosts + usize::from(to.0)
    }

    fn is_cut(&self, from: HostId, to: HostId) -> bool {
        self.cuts[self.link(from, to)] > 0
    }

    fn latency(&mut self, from: HostId, to: HostId) -> Duration {
        let usual = self.rng.between(self.options.latency_min, self.options.latency_max);
        let link = self.link(from, to);
        usual + self.extra[link] + self.links.distance(link)
    }

    pub(crate) fn command(
        &mut self,
        queue: &mut dyn NetSchedule,
        host: HostId,
        command: NetCommand,
    ) {
        match command {
            NetCommand::LookUp(lookup, name) => self.look_up(queue, host, lookup, &name),
            NetCommand::Connect(conn, address) => self.connect(queue, host, conn, address),
            NetCommand::Send(conn, parts) => self.send(queue, conn, parts),
            NetCommand::Pause(conn) => {
                if let Some((key, side)) = self.by_id.get(&conn).copied() {
                    self.conn_mut(key).ends[side].paused = true;
                }
            }
            NetCommand::Resume(conn) => {
                if let Some((key, side)) = self.by_id.get(&conn).copied() {
                    self.conn_mut(key).ends[side].paused = false;
                    self.take_waiting(queue, key, side);
                }
            }
            NetCommand::Close(conn) => self.close(queue, conn),
        }
    }

    fn conn_mut(&mut self, key: u64) -> &mut Conn {
        self.conns.get_mut(&key).expect("an end belongs to a connection")
    }

    fn look_up(&mut self, queue: &mut dyn NetSchedule, host: HostId, lookup: LookupId, name: &str) {
        let (after, addresses) = self.names.look_up(name, self.nodes, &mut self.own_coverage);
        self.next_key += 1;
        self.lookups.insert(self.next_key, (host, lookup, addresses));
        queue.after(after, NetEvent::LookedUp(self.next_key));
    }

    fn looked_up(&mut self, key: u64) {
        let (host, lookup, addresses) = self.lookups.remove(&key).expect("it is answered once");
        self.out.push(Delivery { host, event: Event::LookedUp { lookup, addresses } });
    }

    fn connect(
        &mut self,
        queue: &mut dyn NetSchedule,
        host: HostId,
        conn: ConnId,
        address: SocketAddr,
    ) {
        self.next_key += 1;
        let key = self.next_key;
        let (to, is_there) = self.names.resolve(address);
        let end = |host, conn| End { host, conn, open: true, paused: false, ghost: false };
        let mut ends = [end(host, conn), end(to, ConnId(ACCEPTED_BASE + key))];
        ends[1].open = false;
        let (pipes, blackholes) = (Default::default(), [None; 2]);
        self.conns.insert(key, Conn { ends, pipes, connected: false, is_there, blackholes });
        self.by_id.insert(conn, (key, 0));
        let delay = self.latency(host, to);
        queue.after(delay, NetEvent::Connect(key));
    }

    fn send(&mut self, queue: &mut dyn NetSchedule, conn: ConnId, parts: Vec<SendPart>) {
        let Some((key, side)) = self.by_id.get(&conn).copied() else { return };
        let pipe = &mut self.conn_mut(key).pipes[1 - side];
        parts.iter().for_each(|part| pipe.unsent.extend(part.bytes()));
        pipe.parts = Some(parts);
        self.push(queue, key, 1 - side);
    }

    /// The application closes its end. What was sent still arrives, and then the end; or a reset,
    /// if the application has not read everything.
    fn close(&mut self, queue: &mut dyn NetSchedule, conn: ConnId) {
        let Some((key, side)) = self.by_id.remove(&conn) else { return };
        let has_unread =
            self.conns[&key].pipes[side].waiting.iter().any(|transmission| transmission.size() > 0);
        self.own_coverage.add(Branch::ClosedUnread, u64::from(has_unread));
        self.leave(
            queue,
            key,
            side,
            if has_unread { Transmission::Reset } else { Transmission::End },
        );
    }

    /// Closes this end, and queues `last` for the peer after any data in transit.
    fn leave(&mut self, queue: &mut dyn NetSchedule, key: u64, side: usize, last: Transmission) {
        let conn = self.conn_mut(key);
        conn.ends[side].open = false;
        let inward = &mut conn.pipes[side];
        (inward.waiting, inward.in_transit) = Default::default();
        let outward = &mut conn.pipes[1 - side];
        outward.unsent.clear();
        outward.parts = None;
        if conn.ends[1 - side].open && !conn.pipes[1 - side].ended {
            self.transmit(queue, key, 1 - side, last);
        }
        self.forget(key);
    }

    /// Removes a connection once both ends are closed.
    fn forget(&mut self, key: u64) {
        let conn = &self.conns[&key];
        if conn.ends.iter().all(|end| !end.open) {
            for end in &conn.ends {
                self.by_id.remove(&end.conn);
            }
            self.conns.remove(&key);
        }
    }

    pub(crate) fn on_event(
        &mut self,
        queue: &mut dyn NetSchedule,
        event: NetEvent,
        coverage: &mut Coverage,
    ) {
        match event {
            NetEvent::Arrive(key, to) => self.arrive(queue, key, to, coverage),
            NetEvent::Connect(key) => self.connect_arrives(queue, key, coverage),
            NetEvent::Connected(key) => self.connected(key),
            NetEvent::Refused(key) => self.refused(key),
            NetEvent::SenderTimeout(key, to, since) => {
                self.sender_timeout(queue, key, to, since, coverage);
            }
            NetEvent::Keepalive(key, side) => self.keepalive(queue, key, side),
            NetEvent::LookedUp(key) => self.looked_up(key),
            NetEvent::Published(host, subnet) => self.names.publish(host, subnet),
        }
    }

    fn connect_arrives(&mut self, queue: &mut dyn NetSchedule, key: u64, coverage: &mut Coverage) {
        let Some(conn) = self.conns.get_mut(&key) else { return };
        let (from, to) = (conn.ends[0].host, conn.ends[1].host);
        let unreachable = !conn.is_there
            || self.is_cut(from, to)
            || self.is_cut(to, from)
            || self.powerless.contains(&to);
        if unreachable {
            coverage.hit(Fault::ConnectLost);
            queue.after(CONNECT_RETRY, NetEvent::Connect(key));
            return;
        }
        let back = self.latency(to, from);
        let refused = self.rng.below(1_000_000) < self.options.refuse_ppm;
        if refused || !self.listening.contains(&to) {
            coverage.hit(Fault::ConnectRefused);
            return queue.after(back, NetEvent::Refused(key));
        }
        let conn = self.conn_mut(key);
        conn.ends[1].open = true;
        let id = conn.ends[1].conn;
        self.by_id.insert(id, (key, 1));
        let event = Event::Accepted { conn: id, from: address_of(from) };
        self.out.push(Delivery { host: to, event });
        queue.after(back, NetEvent::Connected(key));
    }

    fn connected(&mut self, key: u64) {
        let Some(conn) = self.conns.get_mut(&key) else { return };
        let End { host, conn: id, open, .. } = conn.ends[0];
        if open && !conn.connected {
            conn.connected = true;
            self.out.push(Delivery { host, event: Event::Connected { conn: id } });
        }
    }

    fn refused(&mut self, key: u64) {
        if self.conns.contains_key(&key) {
            self.break_end(key, 0, io::ErrorKind::ConnectionRefused);
        }
    }

    pub(crate) fn set_listening(&mut self, host: HostId, listening: bool) {
        if listening {
            self.listening.insert(host);
        } else {
            self.listening.remove(&host);
        }
    }

    pub(crate) fn power_on(&mut self, queue: &mut dyn NetSchedule, host: HostId) {
        if self.powerless.remove(&host) {
            self.release_holds(queue);
        }
    }

    /// The host's process has ended. Its kernel closes the connections.
    pub(crate) fn process_ended(&mut self, queue: &mut dyn NetSchedule, host: HostId) {
        self.listening.remove(&host);
        self.paused_hosts.remove(&host);
        for (key, side) in self.ends_of(host) {
            if self.conns.contains_key(&key) {
                let id = self.conns[&key].ends[side].conn;
                self.by_id.remove(&id);
                let last =
                    if self.rng.below(2) == 0 { Transmission::End } else { Transmission::Reset };
                self.leave(queue, key, side, last);
            }
        }
    }

    /// Drops the connections of a host that has lost power, without notifying their other ends.
    pub(crate) fn power_lost(&mut self, queue: &mut dyn NetSchedule, host: HostId) {
        self.listening.remove(&host);
        self.paused_hosts.remove(&host);
        self.powerless.insert(host);
        for (key, side) in self.ends_of(host) {
            let Some(conn) = self.conns.get_mut(&key) else { continue };
            let id = conn.ends[side].conn;
            conn.ends[side].open = false;
            conn.ends[side].ghost = true;
            conn.pipes[side].waiting.clear();
            // Data already in transit still arrives, but unsent data is dropped.
            conn.pipes[1 - side].unsent.clear();
            conn.pipes[1 - side].parts = None;
            self.by_id.remove(&id);
            if conn.ends[1 - side].open {
                queue.after(KEEPALIVE, NetEvent::Keepalive(key, 1 - side));
            }
            self.forget(key);
        }
    }

    fn ends_of(&self, host: HostId) -> Vec<(u64, usize)> {
        let ends = self.conns.iter().flat_map(|(key, conn)| {
            conn.ends.iter().enumerate().map(move |(side, end)| (*key, side, end))
        });
        ends.filter(|(_, _, end)| end.host == host && end.open)
            .map(|(key, side, _)| (key, side))
            .collect()
    }

    /// Pauses or resumes the host's process; its kernel goes on.
    pub(crate) fn set_paused(
        &mut self,
        queue: &mut dyn NetSchedule,
        host: HostId,
        paused_hosts: bool,
    ) {
        if paused_hosts {
            self.paused_hosts.insert(host);
        } else if self.paused_hosts.remove(&host) {
            for (key, side) in self.ends_of(host) {
                self.take_waiting(queue, key, side);
            }
        }
    }

    /// The host at the other end of an open connection, and the connection's number there.
    pub(crate) fn other_end(&self, conn: ConnId) -> Option<(HostId, ConnId)> {
        let (key, end) = self.by_id.get(&conn)?;
        let other = &self.conns.get(key)?.ends[1 - end];
        Some((other.host, other.conn))
    }

    /// Whether both ends hold the connection, and everything that was sent has arrived.
    pub(crate) fn is_idle(&self, conn: ConnId) -> bool {
        let conn = self.by_id.get(&conn).and_then(|(key, _)| self.conns.get(key));
        let is_idle = |conn: &Conn| {
            let is_empty = |pipe: &Pipe| {
                pipe.unsent.is_empty() && pipe.in_transit.is_empty() && pipe.waiting.is_empty()
            };
            conn.connected
                && conn.ends.iter().all(|end| end.open)
                && conn.pipes.iter().all(is_empty)
                && conn.blackholes == [None; 2]
        };
        self.out.is_empty() && conn.is_some_and(is_idle)
    }

    /// Whether the connection drops what is sent on it, as it does once a host has moved.
    pub(crate) fn is_silenced(&self, conn: ConnId) -> bool {
        let conn = self.by_id.get(&conn).and_then(|(key, _)| self.conns.get(key));
        conn.is_some_and(|conn| conn.blackholes != [None; 2])
    }

    /// The host that was dialled, if this is the open, dialling end of a connection.
    pub(crate) fn dialled(&self, conn: ConnId) -> Option<HostId> {
        match self.by_id.get(&conn) {
            Some((key, 0)) => Some(self.conns[key].ends[1].host),
            _ => None,
        }
    }

    /// From now on look-ups fail in these ways.
    pub(crate) fn set_lookup_faults(&mut self, faults: FaultSet) {
        self.names.set_faults(faults);
    }

    /// Takes the coverage counted while executing host commands.
    pub(crate) fn take_coverage(&mut self) -> Coverage {
        std::mem::take(&mut self.own_coverage)
    }
}
