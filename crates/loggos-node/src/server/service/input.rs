//! Decodes client input: first the handshake, then requests for as long as there is capacity to
//! serve them.
//!
//! Part of the [`Server`]. Back-pressure: while the node accepts no appends, or a client does not
//! read its replies, the client's input is held back and its socket is not read. So nothing is
//! queued without a bound. Waiting principals take turns and get an equal number of bytes, however
//! many connections they have. The connections of one principal take turns too. A small request
//! on a connection without a backlog goes first, so light traffic does not wait behind bulk data.
//! While the tier limits appends, the turns go by connection instead.

use std::net::{IpAddr, SocketAddr};

use loggos_base::limits::KIB;
use loggos_base::{Action, GroupId, NodeId, Quota};
use loggos_io::{Channel, ConnId, Io, Net, Source};
use loggos_protocol::decode_routed_hello;

use super::Server;
use crate::node::{ALREADY_RUNNING, Node};
use crate::server::Board;
use crate::server::accounts::Principal;
use crate::server::client_hello::ClientHello;
use crate::server::clients::{Due, Input, NextFrame, Phase};
use crate::server::error::{RequestError, refusal};
use crate::wire::{
    ErrorCode, Frame, Hello, HelloReply, HelloRole, Limits, PAYLOAD_SIZE_MAX, PROTOCOL_VERSION,
    RefuseReason, Standing, WireError,
};

/// The bytes decoded for one principal in its turn, while others wait.
const QUANTUM_BYTES: usize = 64 * KIB;
/// Input up to this size may overtake waiting connections, by at most [`QUANTUM_BYTES`] in total.
const SMALL_INPUT_BYTES_MAX: usize = 8 * KIB;
enum HandshakeOutcome {
    /// The connection is from a peer, with this id, handshake data and highest feature level.
    Peer((NodeId, Standing, u16)),
    /// The connection stays with this server, as a client or relay, or until it is answered.
    Stays,
    /// The thread of another group must reply to the handshake.
    OtherGroup(GroupId),
}

impl Server {
    /// Whether some input that was held back can be decoded or dropped now.
    pub(super) fn may_resume(&self) -> bool {
        let has_room = self.has_room();
        self.backpressured.iter().any(|conn| {
            !self.is_client(*conn) || (has_room && self.clients.takes_replies(*conn, &self.limits))
        })
    }

    fn has_room(&self) -> bool {
        self.node.gate().has_append_room()
            && self.node.gate().admitted_bytes() < self.node.gate().admitted_bytes_max()
            && self.cuts.holder().is_none()
    }

    /// Called when bytes have arrived on a connection that is not a peer's.
    pub(super) fn on_received<I: Io>(&mut self, io: &mut I, conn: ConnId, bytes: &[u8]) {
        self.close_invalid(io);
        let may_migrate = || self.node.identity().group_count > 1 || self.node.map().is_some();
        let (admitted, limit) =
            (self.node.gate().admitted_bytes(), self.node.gate().admitted_bytes_max());
        let rest = match self.clients.on_received(io.now(), conn, bytes, may_migrate) {
            Input::Decode if self.is_contended || admitted >= limit => {
                self.decode_out_of_turn(io, conn, bytes)
            }
            Input::Decode => self.decode(io, conn, bytes, limit),
            Input::TooMuch => {
                return self.clients.reject(io, conn, "it sent too much data with its handshake");
            }
            Input::Done => return self.relays.on_received(io, conn, bytes),
        };
        self.charge_throttle(io, admitted);
        if bytes.len() > SMALL_INPUT_BYTES_MAX {
            self.clients.note_bulk(io.now(), conn);
        } else if self.clients.is_light_beside_bulk(io.now(), conn)
            && (!rest.is_empty() || self.node.gate().admitted_bytes() > admitted)
        {
            self.node.load().keep_queue_short(io.now());
        }
        if !rest.is_empty() {
            self.clients.pause(io, conn, rest);
            self.hold_back(conn);
        }
    }

    /// Lets small input overtake the waiting clients. Handshakes always pass, because the node may
    /// need that very peer's votes to make room.
    ///
    /// During a backup's hold, only its own input passes. That ends the hold, whatever it is.
    fn decode_out_of_turn<'b, I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        bytes: &'b [u8],
    ) -> &'b [u8] {
        let may_pass = bytes.len() <= SMALL_INPUT_BYTES_MAX
            && match self.cuts.holder() {
                Some(holder) => holder == conn,
                None => self.overtaking_bytes < QUANTUM_BYTES,
            };
        if self.cuts.holder() == Some(conn) {
            self.end_hold(io.now());
        }
        let before = self.node.gate().admitted_bytes();
        let rest = self.decode(io, conn, bytes, if may_pass { usize::MAX } else { 0 });
        self.overtaking_bytes += self.node.gate().admitted_bytes().saturating_sub(before);
        rest
    }

    fn is_client(&self, conn: ConnId) -> bool {
        self.clients.phase(conn) == Some(Phase::Client)
    }

    /// Counts the bytes admitted beyond `before` against the tier's rate limit, if there is one.
    #[inline(always)]
    fn charge_throttle<I: Io>(&mut self, io: &I, before: usize) {
        if self.node.gate().is_limited_by_tier() {
            let bytes = self.node.gate().admitted_bytes().saturating_sub(before);
            self.node.load().charge_throttle(io.now(), bytes);
        }
    }

    fn hold_back(&mut self, conn: ConnId) {
        let principal = self.clients.principal(conn).expect("only clients are held back");
        // The tier's throttle bounds each connection's wait, which needs a single queue for all.
        let queue = if self.node.gate().is_limited_by_tier() { Principal::Root } else { principal };
        self.backpressured.push(queue, conn);
    }

    /// Decodes input that was held back, as far as there is room now.
    pub(super) fn resume_backpressured<I: Io>(&mut self, io: &mut I) {
        self.close_invalid(io);
        self.backpressured.retain(|conn| self.clients.phase(*conn) == Some(Phase::Client));
        let is_shared = self.clients.accounts().principals().len() > 1
            && !self.node.gate().is_limited_by_tier();
        let mut blocked = Vec::new();
        // The loop terminates, because each iteration sets a connection aside or decodes some of
        // its input.
        while self.has_room()
            && let Some(conn) = self.backpressured.pop()
        {
            if !self.clients.takes_replies(conn, &self.limits) {
                blocked.push(conn);
                continue;
            }
            let (backlog, start) = self.clients.take_backlog(conn);
            let end =
                if is_shared { backlog.len().min(start + QUANTUM_BYTES) } else { backlog.len() };
            if backlog.len() > SMALL_INPUT_BYTES_MAX {
                self.clients.note_bulk(io.now(), conn);
            }
            let admitted = self.node.gate().admitted_bytes();
            let limit = admitted + QUANTUM_BYTES;
            let decoded = end - self.decode(io, conn, &backlog[start..end], limit).len();
            self.charge_throttle(io, admitted);
            self.overtaking_bytes = 0;
            self.node.propose_if_large(io.now());
            if self.clients.return_backlog(io, conn, (backlog, decoded)) && self.is_client(conn) {
                self.hold_back(conn);
            }
        }
        self.is_contended = !self.backpressured.is_empty() || self.cuts.holder().is_some();
        if self.node.gate().is_paused_by_tier() {
            self.node.load().set_paused_connections(self.backpressured.iter().count());
        }
        blocked.into_iter().for_each(|conn| self.hold_back(conn));
    }

    /// Decodes frames until the bytes end, there is no room for another request, or the node has
    /// admitted `limit` bytes. Returns the bytes that must wait.
    fn decode<'b, I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        bytes: &'b [u8],
        limit: usize,
    ) -> &'b [u8] {
        let Some(mut decoder) = self.clients.take_decoder(conn) else { return &[] };
        let mut rest = bytes;
        while !rest.is_empty() {
            let has_room =
                self.node.gate().admitted_bytes() < limit && self.node.gate().has_append_room();
            let next = self.clients.next_frame(conn, has_room, &self.limits);
            match next {
                NextFrame::Handshake | NextFrame::Request { .. } => {}
                NextFrame::Ignored => {
                    rest = &[];
                    break;
                }
                NextFrame::WaitsForRoom => break,
                NextFrame::WaitsForClient => {
                    self.clients_held_back += 1;
                    break;
                }
            }
            let served = match (&decoder.next(&mut rest, &self.pool), next) {
                (Ok(None), _) => break,
                (Ok(Some(frame)), NextFrame::Request { principal, is_metered }) => {
                    if frame.payload().len() > PAYLOAD_SIZE_MAX {
                        // This client's next huge request must queue behind those of other clients.
                        self.clients.note_upload(conn, false);
                    }
                    if is_metered {
                        let bytes = frame.meta.len() + frame.payload().len();
                        self.clients.charge_request(principal, bytes);
                    }
                    self.on_frame(io, conn, principal, frame).map(|()| None)
                }
                (Ok(Some(frame)), _) => Ok(Some(self.on_handshake(io, conn, frame))),
                (Err(error), _) => Err(*error),
            };
            match served {
                Ok(None) => {}
                Ok(Some(HandshakeOutcome::Stays)) => decoder.accept_huge_payloads(),
                Ok(Some(HandshakeOutcome::OtherGroup(group))) => {
                    self.clients.migrate(conn, group);
                    self.migrating.push(conn);
                }
                Ok(Some(HandshakeOutcome::Peer(peer))) => {
                    self.clients.remove(conn);
                    decoder.accept_huge_payloads();
                    if let Some(old) = self.node.peers_mut().adopt(io.now(), conn, peer, *decoder) {
                        Net::close(io, old);
                    }
                    if !rest.is_empty() {
                        self.node.on_received(io, conn, rest);
                    }
                    return &[];
                }
                Err(error) => {
                    let error = RequestError::new(ErrorCode::BadRequest, error.to_string());
                    self.clients.refuse_input(io.now(), conn, error);
                }
            }
        }
        self.clients.return_decoder(io.now(), conn, (decoder, bytes.len() - rest.len()));
        rest
    }

    /// Serves a frame of a client, which must be for this group.
    fn on_frame<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        principal: Principal,
        frame: &Frame<'_>,
    ) -> Result<(), WireError> {
        if frame.group != self.node.options().group {
            let why = "it is for another group";
            return Err(WireError::Malformed { kind: frame.kind, why });
        }
        self.on_request(io, conn, principal, frame)
    }

    /// Replies to a handshake, unless the thread of another group must.
    #[cold]
    fn on_handshake<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        frame: &Frame<'_>,
    ) -> HandshakeOutcome {
        self.node.request_upkeep();
        let (hello, codecs, routing) = match decode_routed_hello(frame) {
            Ok(decoded) => decoded,
            Err(error) => {
                return self.refuse(io, conn, &refusal(RefuseReason::Malformed, error.to_string()));
            }
        };
        let options = self.authorizer.options();
        if let Some(refused) = options.check_channel(io.channel(conn), &hello.role) {
            return self.refuse(io, conn, &refused);
        }
        // A hello of another protocol version is answered here, because the format of its later
        // frames is unknown.
        if hello.protocol_version == PROTOCOL_VERSION && self.is_other_group(hello.group) {
            return match self.refuse_for_other_thread(io, conn, &hello) {
                None => HandshakeOutcome::OtherGroup(hello.group),
                Some(refused) => self.refuse(io, conn, &refused),
            };
        }
        let HelloRole::Peer { node, standing, feature_level_max, .. } = hello.role else {
            let (from, subject) = (self.clients.address(conn), io.client_name(conn));
            let from = (from, routing.origin.is_some() && has_node_at(&self.node, from.ip()));
            let client =
                ClientHello::new((hello, codecs, routing), from, io.channel(conn), subject);
            self.clients.on_hello(conn, &client);
            if let Some(refused) = options.check_channel(client.channel(), &HelloRole::Client) {
                return self.refuse(io, conn, &refused);
            }
            if let Some(map) = self.node.map().filter(|_| self.must_forward(&client)) {
                let own = self.node.identity().own_node();
                self.relays.forward(io, &mut self.clients, (conn, &client), (own, map));
                return HandshakeOutcome::Stays;
            }
            let is_unknown = || self.authorizer.authenticate(&self.node, &client).is_none();
            let must_prove = !self.authorizer.admits_anonymously(&self.node, &client);
            if must_prove && client.has_credentials() && is_unknown() {
                self.clients.delay(io.now(), conn, client);
            } else {
                self.answer_client(io, conn, &client);
            }
            return HandshakeOutcome::Stays;
        };
        // This comes first, because a copy's configuration would replace the real members.
        if let Some(why) = self.node.peers_mut().check_duplicate(&hello, io.now()) {
            return self.refuse(io, conn, &refusal(RefuseReason::Starting, why.to_owned()));
        }
        self.node.learn_members(io.now(), &hello);
        let reply = hello_reply(&self.node, &hello);
        match reply {
            // Every move causes these, so they are not worth a warning.
            HelloReply::Refused {
                reason: reason @ (RefuseReason::NotMember | RefuseReason::Removed),
                ..
            } if self.node.map().is_some() => {
                let text = format!("replica {node} is not a member at the moment");
                self.clients.reply_quietly(io, conn, &refusal(reason, text))
            }
            _ => self.clients.reply_to_handshake(io, conn, &reply),
        }
        match reply {
            HelloReply::Welcome(_) => {
                self.board.iter().for_each(Board::note_dialled);
                HandshakeOutcome::Peer((node, standing, feature_level_max))
            }
            HelloReply::Refused { .. } => HandshakeOutcome::Stays,
        }
    }

    /// Whether the client needs another replica, because this one is still new. Clients that ask
    /// for this very node and need no stored token, such as `status`, are served.
    fn must_forward(&self, client: &ClientHello) -> bool {
        let identity = self.node.identity();
        let needs_no_table = !client.has_credentials()
            || self.authorizer.authenticate(&self.node, client) == Some(Principal::Root);
        let is_wanted = client.to == Some(identity.own_node()) && !client.is_relayed;
        self.node.is_newcomer() && !(is_wanted && needs_no_table && identity.is_admitted())
    }

    fn refuse<I: Io>(&mut self, io: &mut I, conn: ConnId, reply: &HelloReply) -> HandshakeOutcome {
        self.clients.reply_to_handshake(io, conn, reply);
        HandshakeOutcome::Stays
    }

    /// Answers the hellos whose delay is over, checking them against the current tokens. Also runs
    /// the mail's timer.
    pub(super) fn answer_delayed<I: Io>(&mut self, io: &mut I) {
        while let Some(due) = self.clients.take_delayed(io.now()) {
            match due {
                Due::Hello(conn, hello) => self.answer_client(io, conn, &hello),
                Due::Timer => self.on_mail_timer(io.now()),
            }
        }
    }

    /// Welcomes, relays or rejects a client. A token restricts its client even if the node requires
    /// none.
    #[cold]
    fn answer_client<I: Io>(&mut self, io: &mut I, conn: ConnId, client: &ClientHello) {
        let (node, options) = (&self.node, self.authorizer.options());
        let identified = self.authorizer.authenticate(node, client);
        let needs_tokens = client.has_credentials() && identified != Some(Principal::Root);
        let may_be_anonymous = self.authorizer.admits_anonymously(node, client);
        if !may_be_anonymous && needs_tokens && self.lacks_tokens() {
            let text = format!("group {} is waiting for the access tokens", node.options().group);
            return self.clients.reply_quietly(io, conn, &refusal(RefuseReason::Starting, text));
        }
        let anybody = Principal::Address(Source::of(self.clients.address(conn)));
        let Some(principal) = identified.or(may_be_anonymous.then_some(anybody)) else {
            return self.clients.reply_to_handshake(io, conn, &client.unauthenticated());
        };
        let token = self.authorizer.token_of(node, principal).expect("it was just identified");
        let quota = match token {
            None if principal == Principal::Root => Quota::default(),
            _ => token.map(|token| token.quota).unwrap_or_default().or(options.quota),
        };
        let onward = client.to.filter(|to| *to != node.identity().own_node());
        let relayed = self.relays.connections() + usize::from(onward.is_some());
        let reply = match hello_reply(node, &client.hello) {
            welcome @ HelloReply::Welcome(_) => {
                let is_control = client.codecs.is_for_control()
                    && token.is_none_or(|token| token.has(Action::Admin));
                self.clients.check_room(principal, &quota, relayed, is_control).unwrap_or(welcome)
            }
            refused => refused,
        };
        if let (HelloReply::Welcome(_), Some(member)) = (&reply, onward) {
            match self.relays.start(io, node, (conn, client), member) {
                // Not logged, because every `status` requests a relay to each member that is down.
                Some(refused) => self.clients.reply_quietly(io, conn, &refused),
                None => _ = self.clients.remove(conn),
            }
            return;
        }
        self.clients.reply_to_handshake(io, conn, &reply);
        if let HelloReply::Welcome(_) = reply {
            self.clients.promote(conn, principal, &quota);
            token.into_iter().for_each(|token| self.authorizer.watch(principal, token));
        }
    }

    /// Whether `group` is another of this node's groups, on this thread or on another.
    fn is_other_group(&self, group: GroupId) -> bool {
        // Any possible group may have been added since this node got its map.
        let homes = self.node.identity().group_count;
        let count = self.node.map().map_or(homes, |_| loggos_base::limits::GROUPS_MAX as u16);
        group != self.node.options().group && group.0 < count
    }

    /// Returns a refusal if the handshake is for another group that cannot take the connection now.
    ///
    /// While a group opens its log, which may take minutes, a client is refused at once and asks
    /// another node. A peer's connection waits for the group: the peer has no other node to ask,
    /// and dialling again would delay it.
    fn refuse_for_other_thread<I: Io>(
        &self,
        io: &I,
        conn: ConnId,
        hello: &Hello,
    ) -> Option<HelloReply> {
        if self.node.identity().is_blank() {
            // The other groups open once the cluster is founded.
            return Some(refusal(RefuseReason::NotFounded, self.node.identity().not_founded()));
        }
        let may_wait = hello.role != HelloRole::Client && self.node.map().is_none();
        if may_wait || Net::is_served(io, hello.group) {
            // A TLS session cannot move between threads, so the client must select its group with
            // ALPN. If it did, it connected just before the group was ready.
            let group = hello.group;
            let text = format!(
                "group {group} is still opening, or the TLS handshake did not name it by ALPN as \
                 loggos/{group}"
            );
            return (io.channel(conn) != Channel::Plain)
                .then(|| refusal(RefuseReason::Starting, text));
        }
        if self.node.map().is_some_and(|map| map.group(hello.group).is_none()) {
            let text = format!("this node knows no group {} so far", hello.group);
            return Some(refusal(RefuseReason::Starting, text));
        }
        let text = format!("the node is starting: group {} is still opening its log", hello.group);
        Some(refusal(RefuseReason::Starting, text))
    }
}

/// Whether a node of the cluster is known to run on `host`.
fn has_node_at(node: &Node, host: IpAddr) -> bool {
    let listed = node.map().into_iter().flat_map(|map| &map.nodes);
    let mut addresses = listed.filter_map(|other| other.address.parse::<SocketAddr>().ok());
    node.peers().has_peer_at(host) || addresses.any(|at| at.ip() == host.to_canonical())
}

/// Welcomes or refuses the client or peer that has sent `hello`.
fn hello_reply(node: &Node, hello: &Hello) -> HelloReply {
    let options = node.options();
    let append_bytes_max = options.large_append_bytes_max() as u32;
    let limits = Limits { append_bytes_max, ..Limits::default() };
    let mut reply = options.identity.reply_to(hello, options.group, node.leading_node(), limits);
    let HelloReply::Welcome(welcome) = &mut reply else { return reply };
    (welcome.node, welcome.members) =
        (options.identity.own_node(), options.node_addresses(node.map()));
    node.map().inspect(|map| map.fill_members(&mut welcome.members));
    if let HelloRole::Peer { node: peer, standing, .. } = &hello.role {
        let durability = node.peers().durability();
        if let Err((reason, text)) = durability.check(*peer, standing) {
            return refusal(reason, text);
        }
        durability.fill(*peer, &mut welcome.standing);
    } else if node.peers().is_rejected_as_duplicate() {
        // The list of members would lead a client of the copy to the original cluster.
        return refusal(RefuseReason::Starting, ALREADY_RUNNING.to_owned());
    }
    reply
}
