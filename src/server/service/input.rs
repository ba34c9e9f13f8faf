//! The input of clients: the handshake first, then requests, decoded as far as there is room for
//! what they ask.
//!
//! Part of the [`Server`]. Back-pressure: while the node takes no appends, or a client does not
//! take its replies, the client's input is held back and its socket is not read. So nothing is
//! queued without a bound.

use super::Server;
use crate::base::limits::APPEND_BYTES_MAX;
use crate::base::{GroupId, NodeId};
use crate::io::{ConnId, Io, Net};
use crate::server::clients::{Input, Phase, refusal};
use crate::server::error::RequestError;
use crate::wire::hello::decode_hello;
use crate::wire::{
    ErrorCode, Frame, Hello, HelloReply, HelloRole, PAYLOAD_SIZE_MAX, PROTOCOL_VERSION,
    RefuseReason, Standing, WireError,
};

/// The result of a handshake.
enum HandshakeOutcome {
    /// The connection is a member's, which knows the feature levels up to this one.
    Peer((NodeId, Standing, u16)),
    /// The connection is a client's.
    Client,
    /// The connection is being closed.
    Refused,
    /// The thread of another group must reply to the handshake.
    OtherGroup(GroupId),
}

impl Server {
    /// Whether the connection's input may be decoded now: the node takes appends, and the client
    /// takes its replies. Handshakes are never held back: one may be of the peer whose acceptances
    /// would make room.
    pub(super) fn may_read(&self, conn: ConnId) -> bool {
        self.clients.phase(conn) != Some(Phase::Client)
            || (self.node.has_append_room() && self.clients.takes_replies(conn, &self.limits))
    }

    /// Bytes have arrived on a connection that is not a peer's.
    pub(super) fn on_received<I: Io>(&mut self, io: &mut I, conn: ConnId, bytes: &[u8]) {
        let may_migrate = self.node.group_count() > 1;
        match self.clients.on_received(conn, bytes, may_migrate) {
            Input::Decode => self.decode(io, conn, bytes),
            Input::TooMuch => self.clients.reject(io, conn, "it sends too much with its handshake"),
            Input::Done => {}
        }
    }

    /// Decodes input that was held back, if there is room now.
    pub(super) fn resume<I: Io>(&mut self, io: &mut I, conn: ConnId) {
        if !self.may_read(conn) {
            self.backpressured.push_back(conn);
            return;
        }
        let Some(backlog) = self.clients.take_backlog(conn) else { return };
        self.decode(io, conn, &backlog);
        self.clients.resume(io, conn, backlog);
    }

    /// Decodes frames until the bytes end, or there is no room for what they ask.
    fn decode<I: Io>(&mut self, io: &mut I, conn: ConnId, bytes: &[u8]) {
        let mut rest = bytes;
        loop {
            if !rest.is_empty() && !self.may_read(conn) {
                let takes_replies = self.clients.takes_replies(conn, &self.limits);
                self.clients_held_back += u64::from(!takes_replies);
                self.clients.pause(io, conn, rest);
                self.backpressured.push_back(conn);
                return;
            }
            // A connection that is being closed or migrated gets no further reply from here.
            let Some(phase @ (Phase::Handshake | Phase::Client)) = self.clients.phase(conn) else {
                return;
            };
            // Taken out, because the frame borrows it.
            let mut decoder = self.clients.take_decoder(conn, rest);
            let result = match decoder.next(&mut rest, &self.pool) {
                Ok(None) => return self.clients.return_decoder(conn, decoder),
                Ok(Some(frame)) if phase == Phase::Client => self.on_frame(io, conn, &frame),
                Ok(Some(frame)) => match self.on_handshake(io, conn, &frame) {
                    HandshakeOutcome::OtherGroup(group) => {
                        self.clients.migrate(conn, group);
                        self.migrating.push(conn);
                        return;
                    }
                    HandshakeOutcome::Peer(peer) => {
                        self.clients.remove(conn);
                        decoder.limit_payload(PAYLOAD_SIZE_MAX);
                        return self.node.adopt_peer(io, conn, peer, decoder, rest);
                    }
                    HandshakeOutcome::Client | HandshakeOutcome::Refused => {
                        decoder.limit_payload(APPEND_BYTES_MAX);
                        Ok(())
                    }
                },
                Err(error) => Err(error),
            };
            if let Err(error) = result {
                let error = RequestError::new(ErrorCode::BadRequest, error.to_string());
                return self.clients.refuse_garbage(io, conn, error);
            }
            self.clients.return_decoder(conn, decoder);
        }
    }

    /// Serves a frame of a client, which must be for this group.
    fn on_frame<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        frame: &Frame<'_>,
    ) -> Result<(), WireError> {
        if frame.group != self.node.group() {
            let why = "it is for another group";
            return Err(WireError::Malformed { kind: frame.kind, why });
        }
        self.on_request(io, conn, frame)
    }

    /// Replies to a handshake, unless the thread of another group must.
    fn on_handshake<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        frame: &Frame<'_>,
    ) -> HandshakeOutcome {
        let (reply, role) = match decode_hello(frame) {
            Err(error) => (refusal(RefuseReason::Malformed, error.to_string()), None),
            // Another version is answered here: nothing is known of what follows its first frame.
            Ok(hello)
                if hello.protocol_version == PROTOCOL_VERSION
                    && self.is_for_other_thread(hello.group) =>
            {
                match self.refuse_for_other_thread(io, &hello) {
                    None => return HandshakeOutcome::OtherGroup(hello.group),
                    Some(refused) => (refused, None),
                }
            }
            Ok(hello) => {
                self.node.learn_members(io.now(), &hello);
                let reply = self.clients.admit(&hello.role, self.node.reply_to(&hello));
                (reply, Some(hello.role))
            }
        };
        self.clients.reply_to_handshake(io, conn, &reply);
        match (reply, role) {
            (HelloReply::Refused { .. }, _) => HandshakeOutcome::Refused,
            (
                HelloReply::Welcome(_),
                Some(HelloRole::Peer { node, standing, feature_level_max, .. }),
            ) => HandshakeOutcome::Peer((node, standing, feature_level_max)),
            (HelloReply::Welcome(_), _) => {
                self.clients.promote(conn);
                HandshakeOutcome::Client
            }
        }
    }

    /// Whether another thread of this node serves the group.
    fn is_for_other_thread(&self, group: GroupId) -> bool {
        group != self.node.group() && group.0 < self.node.group_count()
    }

    /// The refusal of a handshake with another group, if the thread of that group cannot reply.
    ///
    /// While a group opens its log, which may take minutes, a client is refused at once and asks
    /// another node. A peer's connection waits for the group: the peer has no other node to ask,
    /// and dialling again would delay it.
    fn refuse_for_other_thread<I: Io>(&self, io: &I, hello: &Hello) -> Option<HelloReply> {
        if self.node.is_blank() {
            // The other groups open once the cluster is founded.
            return Some(refusal(RefuseReason::NotFounded, self.node.not_founded()));
        }
        if hello.role != HelloRole::Client || Net::is_served(io, hello.group) {
            return None;
        }
        let text = format!("the node is starting: group {} still opens its log", hello.group);
        Some(refusal(RefuseReason::Starting, text))
    }
}
