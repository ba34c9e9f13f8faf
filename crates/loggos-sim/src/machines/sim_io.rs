//! The `io` of one simulated host: its disk, its port to the network and its clock.
//!
//! The production server runs on it unchanged. [`SimIo`] decides nothing: it queues the node's
//! network requests, which the cluster carries out after the turn, and returns the deliveries on
//! the next turn.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use loggos_base::{GroupId, Instant};
use loggos_io::{Clock, ConnId, Event, Io, LookupId, MIGRATION_BYTES_MAX, Net, SendPart, Wait};
use loggos_log::group_of_token;
use loggos_testkit::disk::SimDisk;

use super::network::{Chunk, Port, group_of_lookup};
use crate::parts::time::Time;

/// The time of day at which every run begins, in milliseconds since 1970.
const TIME_OF_DAY_MS: u64 = 1_700_000_000_000;

/// The `io` shared by all groups of a node. Each simulated thread uses it in turn, and receives
/// only its own events ([`SimIo::group`]).
pub(crate) struct SimIo {
    pub disk: SimDisk,
    pub port: Port,
    /// Events that were delivered and not yet handed out.
    pub inbox: Vec<Event<Chunk>>,
    /// Groups that get [`Event::Woken`] in their next turn.
    pub woken: BTreeSet<GroupId>,
    /// The first group of the thread whose turn it is.
    pub group: GroupId,
    /// Groups whose numbers are equal modulo this share a thread.
    pub threads: u16,
    /// How many connections have migrated from one group to another. The owner resets it.
    pub migrated: u64,
    /// The connections that do not belong to the first group, closed ones included: commands for
    /// them may still be waiting.
    owners: BTreeMap<ConnId, GroupId>,
    now: Instant,
    time_of_day_ms: u64,
    /// How far the host's time of day is off, in milliseconds.
    pub time_of_day_offset_ms: i64,
}

impl SimIo {
    pub(crate) fn new(disk: SimDisk, port: Port, now: Instant) -> SimIo {
        let (inbox, woken, owners) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
        let (group, migrated) = (GroupId(0), 0);
        let (time_of_day_ms, time_of_day_offset_ms) = (TIME_OF_DAY_MS, 0);
        SimIo {
            disk,
            port,
            inbox,
            woken,
            group,
            threads: u16::MAX,
            migrated,
            owners,
            now,
            time_of_day_ms,
            time_of_day_offset_ms,
        }
    }

    /// Begins a turn: sets the clock, and takes the disk's completions.
    pub(crate) fn begin_turn(&mut self, world: Time, now: Instant) {
        self.now = now;
        let time_of_day_ms = TIME_OF_DAY_MS + world.0 / 1_000_000;
        self.time_of_day_ms = time_of_day_ms.saturating_add_signed(self.time_of_day_offset_ms);
        while let Some(event) = self.disk.pop_completed(Instant(world.0)) {
            self.inbox.push(Event::Disk(event));
        }
    }

    pub(crate) fn owner(&self, conn: ConnId) -> GroupId {
        self.owners.get(&conn).copied().unwrap_or_default()
    }

    fn owner_of(&self, event: &Event<Chunk>) -> GroupId {
        match event {
            Event::Disk(event) => GroupId(group_of_token(event.token).0 % self.threads),
            Event::Accepted { conn, .. }
            | Event::Migrated { conn, .. }
            | Event::Connected { conn }
            | Event::Received { conn, .. }
            | Event::Sent { conn, .. }
            | Event::Closed { conn, .. } => self.owner(*conn),
            Event::LookedUp { lookup, .. } => group_of_lookup(*lookup),
            Event::Woken => self.group,
        }
    }

    /// Ends a turn: starts the disk operations that were queued in it.
    pub(crate) fn end_turn(&mut self, world: Time) {
        self.disk.submit(Instant(world.0));
    }
}

impl Io for SimIo {
    fn turn(&mut self, _: Wait, events: &mut Vec<Event<Chunk>>) -> io::Result<()> {
        let (mut inbox, first) = (std::mem::take(&mut self.inbox), events.len());
        events.extend(inbox.extract_if(.., |event| self.owner_of(event) == self.group));
        self.inbox = inbox;
        events[first..].iter().for_each(|event| self.port.delivered(event));
        if self.woken.remove(&self.group) {
            events.push(Event::Woken);
        }
        Ok(())
    }
}

impl Clock for SimIo {
    fn now(&self) -> Instant {
        self.now
    }

    fn measure(&self) -> Instant {
        self.now
    }

    fn time_of_day_ms(&self) -> u64 {
        self.time_of_day_ms
    }
}

impl Net for SimIo {
    type Chunk = Chunk;

    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        Ok(address)
    }
    fn look_up(&mut self, name: &str) -> LookupId {
        self.port.look_up(self.group, name)
    }
    fn connect(&mut self, address: SocketAddr) -> ConnId {
        let conn = self.port.connect(address);
        if self.group != GroupId(0) {
            self.owners.insert(conn, self.group);
        }
        conn
    }
    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        assert!(parts.len() <= SimIo::SEND_PARTS_MAX, "{} parts in one send", parts.len());
        self.port.send(conn, parts);
    }
    fn pause(&mut self, conn: ConnId) {
        self.port.pause(conn);
    }
    fn resume(&mut self, conn: ConnId) {
        self.port.resume(conn);
    }
    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>) {
        let Some(from) = self.port.accepted_from(conn) else { return };
        if received.len() > MIGRATION_BYTES_MAX {
            return self.port.close(conn);
        }
        self.owners.insert(conn, group);
        self.migrated += 1;
        // Queue the migration ahead of the connection's pending events.
        let is_of_it = |event: &Event<Chunk>| match event {
            Event::Received { conn: of, .. } | Event::Closed { conn: of, .. } => *of == conn,
            _ => false,
        };
        let at = self.inbox.iter().position(is_of_it).unwrap_or(self.inbox.len());
        self.inbox.insert(at, Event::Migrated { conn, from, received });
    }
    fn close(&mut self, conn: ConnId) {
        self.port.close(conn);
    }
}

loggos_io::delegate_storage!(SimIo, disk);
loggos_io::delegate_disk!(impl[] SimIo, disk: SimDisk);
