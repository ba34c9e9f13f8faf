//! The options for starting a gateway.

use loggos_client::{ClientOptions, Compression, Quota};
use loggos_tls::Certificates;

use crate::common::limits::{CONNECTIONS_MAX, ETCD_FACTOR};
use crate::common::origin::AllowedOrigin;

/// The APIs that a gateway can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Api {
    /// The JSON API, S2, metrics and the console.
    Http,
    /// etcd v3, over gRPC and JSON.
    Etcd,
}

impl Api {
    /// The factor by which this API's limits are raised.
    pub(crate) fn factor(self) -> usize {
        if self == Api::Etcd { ETCD_FACTOR } else { 1 }
    }
}

/// The configuration of a gateway: the cluster that it serves, and how clients connect.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// The API to serve on the port.
    pub api: Api,
    /// The addresses of the cluster's nodes, as `host:port`. One reachable node is enough.
    pub targets: Vec<String>,
    /// How to connect to the nodes: the cluster's name, the transport and the access token. If a
    /// token is set, it must be an administrator's, and the gateway requires its own clients to
    /// authenticate too.
    pub client: ClientOptions,
    /// The node that the gateway is embedded in. The gateway's metrics cover only this node, so
    /// that a scrape of every node counts nothing twice. With `None`, they cover all members.
    pub own_node: Option<String>,
    /// The maximum number of concurrent client connections.
    pub connections_max: usize,
    /// The default rate limits on S2 requests, for each access token without its own.
    pub quota: Quota,
    /// The TLS settings. With `None`, the gateway serves only plain HTTP.
    pub https: Option<HttpsOptions>,
}

/// Further settings, for [`crate::Gateway::start_with`]. Start from the default and set fields.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExtraOptions {
    /// How the gateway compresses the records that it appends.
    pub compression: Compression,
    /// The other web sites whose pages may use [`Api::Http`] (CORS).
    pub allowed_origins: Vec<AllowedOrigin>,
    /// Allows a listener beyond loopback that does not require both HTTPS and tokens. So does
    /// `LOGGOS_INSECURE=1` in the environment.
    pub is_insecure: bool,
    /// The memory that the clients share with those of the process's other ports.
    #[doc(hidden)]
    pub memory: loggos_budget::Budget,
}

/// The TLS settings for a gateway's clients. HTTPS and plain HTTP share one port.
#[derive(Clone, Debug)]
pub struct HttpsOptions {
    /// Must include the gateway's certificate, which should name its host.
    pub certificates: Certificates,
    /// Restricts plain HTTP to the health checks and the description of the API.
    pub is_required: bool,
    /// Applies the same restriction to clients without a certificate of the gateway's cluster.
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
