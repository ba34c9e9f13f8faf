//! How a gateway is started.

use loggos_client::{ClientOptions, Quota};
use loggos_tls::Certificates;

use crate::limits::{CONNECTIONS_MAX, ETCD_FACTOR};

/// What a gateway speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// The JSON API, S2, metrics and the console.
    Http,
    /// etcd v3, by gRPC and as JSON.
    Etcd,
}

impl Api {
    /// By how much its limits are higher.
    pub(crate) fn factor(self) -> usize {
        if self == Api::Etcd { ETCD_FACTOR } else { 1 }
    }
}

/// Which cluster a gateway serves, and to whom.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// What it speaks on its port.
    pub api: Api,
    /// Nodes of the cluster, `host:port`; one that answers is enough.
    pub targets: Vec<String>,
    /// How the nodes are dialled: the cluster's name, the transport and the token. With a token,
    /// which must be an administrator's, the gateway asks each of its own clients for one.
    pub client: ClientOptions,
    /// The node that the gateway is embedded in. Its metrics are about this node alone, so that a
    /// scrape of every node counts nothing twice. Without one they are about all members.
    pub own_node: Option<String>,
    /// Connections of clients at a time; more wait until one ends.
    pub connections_max: usize,
    /// The rates of S2 requests for each token that has no such limit of its own.
    pub quota: Quota,
    /// Without it, HTTP is served in plain text only.
    pub https: Option<HttpsOptions>,
}

/// TLS for the clients of a gateway, on the same port as plain text.
#[derive(Clone, Debug)]
pub struct HttpsOptions {
    /// With an own certificate, which should name the gateway's host.
    pub certificates: Certificates,
    /// Plain text gets no more than the health checks and the description of the API.
    pub is_required: bool,
    /// Nor does a client without a certificate that names the same cluster as the own one.
    pub verifies_clients: bool,
}

impl Default for GatewayOptions {
    fn default() -> Self {
        GatewayOptions {
            api: Api::Http,
            targets: Vec::new(),
            client: ClientOptions::default(),
            own_node: None,
            connections_max: CONNECTIONS_MAX,
            quota: Quota::default(),
            https: None,
        }
    }
}
