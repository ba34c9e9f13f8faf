//! The options for starting a gateway.

use loggos_client::{ClientOptions, Compression, NodeId, Quota};
use loggos_tls::Certificates;

/// The cluster that a gateway serves, and how clients connect to it.
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    /// The addresses of the cluster's nodes. One reachable node is enough.
    pub targets: Vec<String>,
    /// How to connect to the nodes. If a token is set, it must be an administrator's, and the
    /// gateway requires its own clients to authenticate too.
    pub client: ClientOptions,
    /// The node that the gateway is embedded in, if any.
    pub own_node: Option<NodeId>,
    /// The address among `targets` at which the gateway reaches that node.
    pub own_address: Option<String>,
    /// The zone of that node, which is the broker's rack. With placement on, the map overrides it.
    pub zone: Option<String>,
    /// The host and port at which clients reach this gateway.
    pub advertised: (String, u16),
    /// The number of partitions of a new topic, unless the client chooses one.
    pub partitions: u32,
    /// Whether a client may create a topic by asking for its metadata.
    pub creates_topics: bool,
    /// The maximum number of concurrent client connections.
    pub connections_max: usize,
    /// The memory that the clients share with those of the process's other ports.
    pub memory: loggos_budget::Budget,
    /// The default limits for access tokens that do not set their own.
    pub quota: Quota,
    /// How the gateway compresses the records that it appends.
    pub compression: Compression,
    /// The TLS settings. With `None`, the gateway serves only plain text.
    pub tls: Option<TlsOptions>,
}

/// The TLS settings for a gateway's clients. TLS and plain text share one port.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    /// The certificates to use. They must include the gateway's own, which should be valid for its
    /// advertised host.
    pub certificates: Certificates,
    /// Rejects clients that do not use TLS.
    pub is_required: bool,
    /// Rejects clients without a certificate of the gateway's cluster.
    pub verifies_clients: bool,
}
