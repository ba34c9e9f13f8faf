//! A host's port to the network: its process's requests, and the connections that it holds.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use loggos_base::GroupId;
use loggos_io::{ConnId, Event, LookupId, SendPart};

use crate::parts::host::HostId;

/// Received bytes, as the simulated `io` hands them out.
pub(crate) type Chunk = Vec<u8>;

/// A host's request to the network.
#[derive(Debug)]
pub(crate) enum NetCommand {
    LookUp(LookupId, String),
    Connect(ConnId, SocketAddr),
    /// Send; nothing else is in flight on this connection.
    Send(ConnId, Vec<SendPart>),
    /// Stops delivering received data.
    Pause(ConnId),
    /// Resumes delivering received data.
    Resume(ConnId),
    Close(ConnId),
}

/// What a port knows of a connection that its host holds.
#[derive(Clone, Copy, Debug, Default)]
struct OpenConnection {
    /// The remote address, for an accepted connection.
    from: Option<SocketAddr>,
    is_connecting: bool,
    is_sending: bool,
}

/// A host's end of the network: it numbers the connections and collects the commands.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) host: HostId,
    connections: u64,
    lookups: u64,
    commands: Vec<NetCommand>,
    /// The connections that neither side has closed, as far as the host knows.
    open: BTreeMap<ConnId, OpenConnection>,
}

const HOST_SHIFT: u32 = 40;

pub(crate) fn conn_of(host: HostId, number: u64) -> ConnId {
    ConnId(u64::from(host.0 + 1) << HOST_SHIFT | number)
}

/// The bits of a look-up id from here up hold the requesting group.
const GROUP_SHIFT: u32 = 48;

/// The group that asked for this look-up.
pub(crate) fn group_of_lookup(lookup: LookupId) -> GroupId {
    GroupId((lookup.0 >> GROUP_SHIFT) as u16)
}

impl Port {
    pub(crate) fn new(host: HostId) -> Port {
        Port { host, connections: 0, lookups: 0, commands: Vec::new(), open: BTreeMap::new() }
    }

    /// A number that no other connection of the run has.
    pub(crate) fn next_conn(&mut self) -> ConnId {
        self.connections += 1;
        conn_of(self.host, self.connections)
    }

    pub(crate) fn look_up(&mut self, group: GroupId, name: &str) -> LookupId {
        self.lookups += 1;
        let lookup = LookupId(u64::from(group.0) << GROUP_SHIFT | self.lookups);
        self.commands.push(NetCommand::LookUp(lookup, name.to_owned()));
        lookup
    }

    pub(crate) fn connect(&mut self, address: SocketAddr) -> ConnId {
        let conn = self.next_conn();
        let open = OpenConnection { is_connecting: true, ..OpenConnection::default() };
        self.open.insert(conn, open);
        self.commands.push(NetCommand::Connect(conn, address));
        conn
    }

    /// Sends, unless the connection is gone.
    ///
    /// # Panics
    /// As [`Net::send`].
    pub(crate) fn send(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        assert!(parts.iter().any(|part| !part.bytes().is_empty()), "a send has bytes");
        let Some(open) = self.open.get_mut(&conn) else { return };
        assert!(!open.is_connecting, "{conn:?} is connected before it sends");
        assert!(!open.is_sending, "one send at a time on {conn:?}");
        open.is_sending = true;
        self.commands.push(NetCommand::Send(conn, parts));
    }

    pub(crate) fn close(&mut self, conn: ConnId) {
        self.open.remove(&conn);
        self.commands.push(NetCommand::Close(conn));
    }

    pub(crate) fn pause(&mut self, conn: ConnId) {
        self.commands.push(NetCommand::Pause(conn));
    }

    pub(crate) fn resume(&mut self, conn: ConnId) {
        self.commands.push(NetCommand::Resume(conn));
    }

    /// Updates the state of the connections. Called for each event before the host gets it.
    pub(crate) fn delivered<C>(&mut self, event: &Event<C>) {
        match event {
            Event::Accepted { conn, from } => {
                let open = OpenConnection { from: Some(*from), ..OpenConnection::default() };
                self.open.insert(*conn, open);
            }
            Event::Connected { conn } => {
                self.open.entry(*conn).and_modify(|open| open.is_connecting = false);
            }
            Event::Sent { conn, .. } => {
                self.open.entry(*conn).and_modify(|open| open.is_sending = false);
            }
            Event::Closed { conn, .. } => drop(self.open.remove(conn)),
            _ => {}
        }
    }

    /// Where an accepted connection comes from, if it is still open.
    ///
    /// # Panics
    /// When the connection was dialled, or has a send in flight.
    pub(crate) fn accepted_from(&self, conn: ConnId) -> Option<SocketAddr> {
        let open = self.open.get(&conn)?;
        assert!(!open.is_sending, "{conn:?} has sent nothing");
        Some(open.from.expect("the connection was accepted here"))
    }

    pub(crate) fn take_commands(&mut self) -> Vec<NetCommand> {
        std::mem::take(&mut self.commands)
    }

    /// The host's process has ended, and with it everything in flight.
    pub(crate) fn reset(&mut self) {
        self.commands.clear();
        self.open.clear();
    }
}
