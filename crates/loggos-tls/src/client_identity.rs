//! Identifies a gateway's client from its certificate. All gateways share this check.

use rustls::CommonState;

use crate::certificates::Certificates;
use crate::session::Session;
use crate::subject::Role;

/// The identity that a client has proved in a completed handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientIdentity {
    /// Whether the certificate names a client or a member of the server's own cluster.
    pub is_of_cluster: bool,
    /// The subject to which an access token can be bound: see [`Session::client_name_of`].
    pub name: Option<String>,
}

impl ClientIdentity {
    /// Identifies the client of a connection that was accepted with these certificates.
    pub fn of(connection: &CommonState, certificates: &Certificates) -> ClientIdentity {
        let cluster = certificates.subject().map(|own| own.cluster);
        let is_of_cluster = Session::peer_of(connection)
            .is_some_and(|peer| Some(peer.cluster) == cluster && peer.role != Role::Authority);
        let cluster = cluster.or_else(|| certificates.cluster()).unwrap_or_default();
        ClientIdentity { is_of_cluster, name: Session::client_name_of(connection, &cluster) }
    }
}
