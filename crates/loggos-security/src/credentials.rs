//! The credentials that a command presents to a cluster: optional TLS and an optional access token.
//!
//! Built from the flags. Used by every client command and by the load generator.

use std::io;
use std::sync::Arc;

use loggos_base::Secret;
use loggos_client::{ClientOptions, Tls};
use loggos_tls::{Certificates, Destination};

/// Generates a random secret for a root token.
///
/// # Errors
/// When the system gives no random bytes.
pub fn random_secret() -> io::Result<Secret> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    let random = random.map_err(|_| io::Error::other("cannot get random bytes from the OS"))?;
    Ok(Secret::of_random(random.expose()))
}

/// A client's TLS settings and access token. The default is plaintext without a token.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// If set, all connections use TLS.
    pub certificates: Option<Certificates>,
    /// The name of the cluster to connect to. If `None`, the name in the authority's certificate is
    /// used, if it has one.
    pub cluster: Option<String>,
    pub token: Option<Secret>,
}

impl Credentials {
    /// The identity that a node's certificate must prove: membership of the cluster if its name is
    /// known, otherwise the dialled host.
    pub fn destination(&self) -> Destination {
        let cluster = self.cluster.clone().or_else(|| self.certificates.as_ref()?.cluster());
        cluster.map_or(Destination::Host, Destination::Cluster)
    }

    /// The default client options, with these credentials.
    pub fn client_options(&self) -> ClientOptions {
        let options = ClientOptions { token: self.token.clone(), ..ClientOptions::default() };
        let Some(certificates) = self.certificates.clone() else { return options };
        let transport = match self.destination() {
            Destination::Cluster(name) => Tls::of_cluster(certificates, &name),
            _ => Tls::new(certificates),
        };
        ClientOptions { transport: Arc::new(transport), ..options }
    }
}
