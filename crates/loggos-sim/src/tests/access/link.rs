//! One connection of a caller or a stranger: TLS, the client's half of the protocol, and the
//! received replies.

use std::collections::BTreeMap;
use std::mem;

use loggos_base::records::Records;
use loggos_base::{LogId, Position, Secret};
use loggos_client::{ClientConnection, Incoming};
use loggos_io::{ConnId, Event, Net, SendPart};
use loggos_node::wire::{ErrorCode, RefuseReason, Response};
use loggos_tls::{Certificates, Destination, Session};

use super::world::{CLUSTER, World, node_id};
use crate::machines::network::Chunk;
use crate::parts::host::{HostId, address_of};

const INFLIGHT_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Appended(Position),
    Created(LogId),
    Failed(ErrorCode),
    Done,
}

pub(super) struct Link {
    pub conn: ConnId,
    /// The TLS session, or `None` for plain text.
    session: Option<Session>,
    /// The client protocol state. The caller chooses the request tags.
    pub protocol: ClientConnection<u64>,
    /// Plain-text bytes waiting to be sent.
    pub unsent: Vec<u8>,
    /// Every byte sent so far, as an eavesdropper would see it.
    pub sent: Vec<u8>,
    is_free: bool,
    pub is_closed: bool,
    /// The answer to the hello.
    pub hello: Option<Result<(), RefuseReason>>,
    pub outcomes: BTreeMap<u64, Outcome>,
    /// The records pushed to this connection's subscriptions.
    pub records: Vec<(Position, Vec<u8>)>,
}

impl Link {
    pub(super) fn dial(
        world: &mut World,
        node: usize,
        certificates: Option<&Certificates>,
        secret: Option<Secret>,
    ) -> Link {
        let (address, group) = (address_of(HostId(node as u16)), world.group());
        let destination = Destination::Member(CLUSTER.to_owned(), node_id(node));
        let dial = |own| Session::dial(own, destination, &address.to_string(), group).unwrap();
        let mut protocol = ClientConnection::with_token(None, group, secret, INFLIGHT_MAX);
        Link {
            conn: world.callers().connect(address),
            session: certificates.map(dial),
            unsent: protocol.take_output(Vec::new()),
            protocol,
            sent: Vec::new(),
            is_free: false,
            is_closed: false,
            hello: None,
            outcomes: BTreeMap::new(),
            records: Vec::new(),
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.is_closed && self.hello == Some(Ok(()))
    }

    /// Handles the event if it belongs to this connection.
    pub(super) fn on_event(&mut self, event: &Event<Chunk>) {
        match event {
            Event::Connected { conn } | Event::Sent { conn, .. } if *conn == self.conn => {
                self.is_free = true;
            }
            Event::Received { conn, chunk } if *conn == self.conn => self.receive(chunk),
            Event::Closed { conn, .. } if *conn == self.conn => self.is_closed = true,
            _ => {}
        }
    }

    fn receive(&mut self, bytes: &[u8]) {
        let mut plain = Vec::new();
        match &mut self.session {
            Some(session) => self.is_closed |= session.decrypt(bytes, &mut plain).is_err(),
            None => plain.extend_from_slice(bytes),
        }
        let received = self.protocol.receive(&plain, |incoming| match incoming {
            Incoming::Welcome(_) => self.hello = Some(Ok(())),
            Incoming::Refused { reason, .. } => self.hello = Some(Err(reason)),
            Incoming::Pushed { response: Response::Records { first, block, .. }, .. } => {
                let bodies =
                    Records::new(block).map(|of| of.unwrap().parts().unwrap().body.to_vec());
                self.records.extend((first.0..).map(Position).zip(bodies));
            }
            Incoming::Pushed { .. } => {}
            Incoming::Reply { tag, response } => {
                let outcome = match response {
                    Response::Appended { first, .. } => Outcome::Appended(first),
                    Response::LogCreated { log, .. } => Outcome::Created(log),
                    Response::Failed { error, .. } => Outcome::Failed(error),
                    _ => Outcome::Done,
                };
                self.outcomes.insert(tag, outcome);
            }
        });
        // A link that replays a handshake cannot decode the response.
        assert!(received.is_ok() || self.hello != Some(Ok(())), "{received:?}");
    }

    /// Sends pending output, unless a send is already in flight.
    pub(super) fn flush(&mut self, world: &mut World) {
        if !self.is_free || self.is_closed {
            return;
        }
        self.unsent.extend(self.protocol.take_output(Vec::new()));
        let mut out = Vec::new();
        match &mut self.session {
            Some(session) if session.is_handshaking() => session.take_output(&mut out),
            Some(session) => session.encrypt([&mem::take(&mut self.unsent)[..]], &mut out),
            None => out = mem::take(&mut self.unsent),
        }
        if !out.is_empty() {
            self.sent.extend_from_slice(&out);
            self.is_free = false;
            world.callers().send(self.conn, vec![SendPart::Bytes(out)]);
        }
    }
}
