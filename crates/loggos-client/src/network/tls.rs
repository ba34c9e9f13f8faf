//! TLS 1.3 to the nodes of a cluster, as a [`Transport`].
//!
//! No application data, including the access token, is sent until the node has presented a
//! certificate from a trusted authority.

use loggos_protocol::GroupId;
use loggos_tls::{Certificates, Destination, Session, TlsError};
use tokio_rustls::TlsConnector;

use crate::network::transport::{Connection, Dialing, Transport, connect_tcp};

/// TLS over TCP.
///
/// ```no_run
/// use loggos_client::{Certificates, ClientOptions, Secret, Tls, TlsFiles};
/// # use std::sync::Arc;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let certificates = Certificates::load(&TlsFiles { ca: "ca.pem".into(), own: None })?;
/// let options = ClientOptions {
///     transport: Arc::new(Tls::new(certificates)),
///     token: Secret::new(&std::fs::read_to_string("token")?),
///     ..ClientOptions::default()
/// };
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Tls {
    certificates: Certificates,
    destination: Destination,
}

impl Tls {
    /// Requires each node's certificate to match the host that is dialled, as in HTTPS.
    pub fn new(certificates: Certificates) -> Tls {
        Tls { certificates, destination: Destination::Host }
    }

    /// Requires each node's certificate to identify a member of the named cluster, on any host.
    pub fn of_cluster(certificates: Certificates, cluster: &str) -> Tls {
        Tls { certificates, destination: Destination::Cluster(cluster.to_owned()) }
    }
}

impl Transport for Tls {
    fn dial(&self, target: String) -> Dialing {
        self.dial_group(target, GroupId(0))
    }

    fn dial_group(&self, target: String, group: GroupId) -> Dialing {
        let protocols = vec![Session::protocol_of(group)];
        let config = self.certificates.client_config(self.destination.clone(), protocols);
        Box::pin(async move {
            let host = Session::host_of(&target)?;
            let stream = TlsConnector::from(config).connect(host, connect_tcp(target).await?).await;
            stream.map(Connection::over).map_err(TlsError::explain)
        })
    }
}
