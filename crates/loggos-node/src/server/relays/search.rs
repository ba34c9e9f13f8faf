//! Finds a replica for a client of a group that this node cannot serve, and completes the handshake
//! there. The replica authenticates the client.
//!
//! Followers are tried first. A client that stays on the relay is then redirected by its first
//! append, so bulk data does not cross this node for long.

use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::{ClusterId, Instant, NodeId};
use loggos_io::{ConnId, Io, LookupId, Net};
use loggos_protocol::placement::{ClusterMap, PlacedNode};
use loggos_protocol::{FrameDecoder, decode_hello_reply};

use crate::server::client_hello::ClientHello;
use crate::server::error::refusal;
use crate::wire::{HelloReply, RefuseReason};

/// How long a replica has to answer before the next one is tried, and how long the last one has.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(750);
const LAST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    LookingUp(LookupId),
    Dialled(ConnId),
    Exhausted,
}

#[derive(Debug)]
pub(super) struct Search {
    /// The client's hello, addressed to the node that is being tried.
    pub client: ClientHello,
    /// The node that the client is told it has reached, unless it has named one itself.
    answers_as: Option<NodeId>,
    cluster: ClusterId,
    /// The nodes still to try, the best one last.
    untried: Vec<(NodeId, String)>,
    pub attempt: Attempt,
    pub deadline: Instant,
    received: Vec<u8>,
}

impl Search {
    /// `turn` spreads the searches over the followers.
    pub(super) fn new(client: &ClientHello, own: NodeId, map: &ClusterMap, turn: usize) -> Search {
        let placement = map.group(client.hello.group);
        let nodes = match client.to {
            _ if client.is_relayed => Vec::new(),
            Some(named) => vec![named],
            None => placement.iter().flat_map(|group| group.holders()).collect(),
        };
        let others = nodes.into_iter().filter(|node| *node != own);
        let mut nodes = Vec::from_iter(others.filter_map(|node| map.node(node)));
        let shift = turn % nodes.len().max(1);
        nodes.rotate_left(shift);
        let rank = |node: &&PlacedNode| {
            placement.map(|of| (!node.is_silent, of.nodes.contains(&node.id), of.leader != node.id))
        };
        nodes.sort_by_key(rank);
        Search {
            client: client.clone(),
            answers_as: client.to.is_none().then_some(own),
            cluster: map.cluster,
            untried: nodes.iter().map(|node| (node.id, node.address.clone())).collect(),
            attempt: Attempt::Exhausted,
            deadline: Instant::default(),
            received: Vec::new(),
        }
    }

    pub(super) fn try_next(&mut self, io: &mut impl Io) {
        self.received.clear();
        self.attempt = self.untried.pop().map_or(Attempt::Exhausted, |(node, address)| {
            self.client.to = Some(node);
            match address.parse() {
                Ok(address) => Attempt::Dialled(io.connect_member(address, node)),
                Err(_) => Attempt::LookingUp(Net::look_up(io, &address)),
            }
        });
        let is_last = self.untried.is_empty();
        self.deadline = io.now() + if is_last { LAST_ATTEMPT_TIMEOUT } else { ATTEMPT_TIMEOUT };
    }

    /// Makes the addresses that a name has resolved to the next ones to try.
    pub(super) fn on_looked_up(&mut self, addresses: &[SocketAddr]) {
        let node = self.client.to.unwrap_or_default();
        self.untried.extend(addresses.iter().take(4).rev().map(|at| (node, at.to_string())));
    }

    /// Returns the reply for the client once it is complete, or an error if another replica should
    /// be tried.
    pub(super) fn on_received(&mut self, bytes: &[u8]) -> Result<Option<HelloReply>, ()> {
        self.received.extend_from_slice(bytes);
        let mut decoder = FrameDecoder::plain();
        decoder.limit_payload(0);
        let mut rest = &self.received[..];
        let Some(frame) = decoder.next(&mut rest, &()).map_err(drop)? else { return Ok(None) };
        let mut reply = decode_hello_reply(&frame).map_err(drop)?;
        match &mut reply {
            // The map of a recovered copy may list the original's addresses.
            HelloReply::Welcome(welcome) if welcome.standing.cluster != Some(self.cluster) => {
                return Err(());
            }
            HelloReply::Welcome(welcome) => welcome.node = self.answers_as.unwrap_or(welcome.node),
            HelloReply::Refused { reason, .. } => {
                use RefuseReason::{NoSuchGroup, NotFounded, Starting, WrongNode};
                if matches!(reason, NoSuchGroup | NotFounded | Starting | WrongNode) {
                    return Err(());
                }
            }
        }
        Ok(Some(reply))
    }

    /// The refusal after every attempt has failed. Clients would take `NoSuchGroup` as final.
    pub(super) fn refusal(&self) -> HelloReply {
        let group = self.client.hello.group;
        let text = format!("this node serves no replica of group {group}, and has reached none");
        refusal(RefuseReason::Starting, text)
    }
}
