//! One group's view of its thread's [`Io`]. It records which connections and lookups belong to the
//! group.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use loggos_base::GroupId;
use loggos_io::{ConnId, Event, Io, LookupId, Net, SendPart, Wait, delegate_disk_and_clock};

use super::{Owner, Scheduler};

/// The I/O that one group's server runs on.
pub struct GroupIo<'a, I: Io> {
    pub(super) io: &'a mut I,
    pub(super) scheduler: &'a mut Scheduler<I::Chunk>,
    pub(super) lane: usize,
}

impl<I: Io> Io for GroupIo<'_, I> {
    /// Returns the events that the scheduler has collected. It never waits.
    fn turn(&mut self, _: Wait, events: &mut Vec<Event<I::Chunk>>) -> io::Result<()> {
        events.append(&mut self.scheduler.lanes[self.lane].inbox);
        Ok(())
    }
}

impl<I: Io> Net for GroupIo<'_, I> {
    type Chunk = I::Chunk;

    const SEND_PARTS_MAX: usize = I::SEND_PARTS_MAX;

    fn listen(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        self.io.listen(address)
    }

    fn look_up(&mut self, name: &str) -> LookupId {
        let lookup = self.io.look_up(name);
        self.scheduler.lookups.insert(lookup, self.lane);
        lookup
    }

    fn connect(&mut self, address: SocketAddr) -> ConnId {
        let conn = self.io.connect(address);
        self.scheduler.owners.insert(conn, Owner { lane: self.lane, from: None });
        conn
    }

    fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        self.io.send(conn, parts);
    }

    fn pause(&mut self, conn: ConnId) {
        self.io.pause(conn);
    }

    fn resume(&mut self, conn: ConnId) {
        self.io.resume(conn);
    }

    fn is_served(&self, group: GroupId) -> bool {
        let flag = self.scheduler.layout.is_serving.get(usize::from(group.0));
        flag.is_some_and(|flag| flag.load(Ordering::Acquire))
    }

    fn migrate(&mut self, conn: ConnId, group: GroupId, received: Vec<u8>) {
        self.scheduler.migrate(self.io, conn, group, received);
    }

    /// Closes the connection, unless it has been migrated to another group.
    fn close(&mut self, conn: ConnId) {
        if self.scheduler.owners.get(&conn).is_none_or(|owner| owner.lane == self.lane) {
            self.scheduler.owners.remove(&conn);
            Net::close(self.io, conn);
        }
    }
}

delegate_disk_and_clock!(GroupIo);
