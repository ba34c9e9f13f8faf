//! A client's handshake message, with the address and TLS identity of its connection.
//!
//! Built by the [`super::Server`] at each handshake. Guarantee: a relayed client is judged by its
//! own address, certificate and token, never by those of the member that relays it.

use std::net::SocketAddr;

use loggos_base::NodeId;
use loggos_io::Channel;
use loggos_protocol::{Codecs, Origin, Routing, encode_routed_hello};

use super::error::refusal;
use crate::wire::{FrameEncoder, Hello, HelloReply, RefuseReason};

/// A client that waits for the reply to its hello.
#[derive(Clone, Debug)]
pub(super) struct ClientHello {
    pub hello: Hello,
    pub codecs: Codecs,
    /// The member that the client wants to reach, if it has named one.
    pub to: Option<NodeId>,
    pub origin: Origin,
    /// Whether another member has relayed the connection.
    pub is_relayed: bool,
}

impl ClientHello {
    /// `address`, `channel` and `subject` describe the connection on which the hello has arrived.
    pub(super) fn new(
        (hello, codecs, routing): (Hello, Codecs, Routing),
        (address, is_member_host): (SocketAddr, bool),
        channel: Channel,
        subject: Option<String>,
    ) -> ClientHello {
        let is_relayed = routing.origin.is_some();
        let own = Origin {
            address,
            is_encrypted: channel != Channel::Plain,
            has_cluster_certificate: matches!(channel, Channel::Client | Channel::Node(_)),
            subject,
        };
        let origin = match (routing.origin, channel) {
            (Some(origin), Channel::Node(_)) => origin,
            // Without TLS, trust a relayed address only if it comes from a member's host. Otherwise
            // clients could forge their address to evade quotas and mislead the audit log.
            (Some(origin), Channel::Plain) if is_member_host => {
                Origin { address: origin.address, ..own }
            }
            _ => own,
        };
        ClientHello { hello, codecs, to: routing.to, origin, is_relayed }
    }

    /// The TLS status of the client's own connection, even if a member relays it.
    pub(super) fn channel(&self) -> Channel {
        match self.origin {
            Origin { is_encrypted: false, .. } => Channel::Plain,
            Origin { has_cluster_certificate: false, .. } => Channel::Anonymous,
            _ => Channel::Client,
        }
    }

    /// Whether the client has presented a token's secret or a certificate.
    pub(super) fn has_credentials(&self) -> bool {
        self.hello.token.is_some() || self.origin.subject.is_some()
    }

    /// The refusal of this client by a node that requires a token.
    pub(super) fn unauthenticated(&self) -> HelloReply {
        let advice = "this node requires an access token: use --token-file, or set LOGGOS_TOKEN";
        let text = match (&self.hello.token, &self.origin.subject) {
            (Some(_), _) => "the token is not known, was revoked, or has expired".to_owned(),
            (None, Some(subject)) => {
                format!("no token is bound to the certificate subject {subject:?}, and {advice}")
            }
            (None, None) => advice.to_owned(),
        };
        refusal(RefuseReason::Unauthenticated, text)
    }

    /// Appends the hello that a relaying member sends. Like the client's own, it is the first frame
    /// of its connection, so the client's later frames keep their sequence numbers.
    pub(super) fn encode_relayed(&self, out: &mut Vec<u8>) {
        let routing = Routing { to: self.to, origin: Some(self.origin.clone()) };
        encode_routed_hello(&self.hello, self.codecs, &routing, &mut FrameEncoder::new(), out);
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::GroupId;

    use super::*;
    use crate::wire::{HelloRole, PROTOCOL_VERSION};

    #[test]
    fn only_a_member_can_vouch_for_a_certificate() {
        let [claimed, real] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let checked_from = |is_member_host, channel, has_cluster_certificate| {
            let hello = Hello {
                protocol_version: PROTOCOL_VERSION,
                cluster: None,
                role: HelloRole::Client,
                group: GroupId(0),
                token: None,
            };
            let subject = Some("shop".to_owned());
            let origin =
                Origin { address: claimed, is_encrypted: true, has_cluster_certificate, subject };
            let routing = Routing { to: Some(NodeId(1)), origin: Some(origin) };
            let client = ClientHello::new(
                (hello, Codecs::default(), routing),
                (real, is_member_host),
                channel,
                None,
            );
            (client.origin.address, client.channel(), client.has_credentials())
        };
        assert_eq!(checked_from(false, Channel::Plain, true), (real, Channel::Plain, false));
        let checked = |channel, has_certificate| checked_from(true, channel, has_certificate);
        let member = Channel::Node(NodeId(2));
        assert_eq!(checked(member, true), (claimed, Channel::Client, true));
        assert_eq!(checked(member, false), (claimed, Channel::Anonymous, true));
        assert_eq!(checked(Channel::Client, true), (real, Channel::Client, false));
        assert_eq!(checked(Channel::Anonymous, true), (real, Channel::Anonymous, false));
        assert_eq!(checked(Channel::Plain, true), (claimed, Channel::Plain, false));
    }
}
