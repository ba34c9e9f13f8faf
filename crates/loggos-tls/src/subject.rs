//! The identity in a certificate, stored as a URI among its subject alternative names.
//!
//! ```text
//! loggos://CLUSTER/node/3      loggos://CLUSTER/client/NAME      loggos://CLUSTER/ca
//! ```

use std::fmt;

use loggos_protocol::NodeId;
use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

const SCHEME: &str = "loggos://";

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The name of its cluster.
    pub cluster: String,
    /// The holder's role in that cluster.
    pub role: Role,
}

/// The role of a certificate's holder in its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// The member with this id.
    Node(NodeId),
    /// A client or a gateway of this name.
    Client(String),
    /// The authority that issues the other certificates.
    Authority,
}

impl Subject {
    /// A member of the cluster of this name.
    pub fn node(cluster: &str, node: NodeId) -> Subject {
        Subject { cluster: cluster.to_owned(), role: Role::Node(node) }
    }

    /// The subject of a certificate, or `None` unless it has exactly one `loggos://` URI and that
    /// URI is valid.
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Option<Subject> {
        let certificate = EndEntityCert::try_from(certificate).ok()?;
        let mut uris = certificate.valid_uri_names().filter(|uri| uri.starts_with(SCHEME));
        uris.next().filter(|_| uris.next().is_none()).and_then(Subject::parse)
    }

    fn parse(uri: &str) -> Option<Subject> {
        let (cluster, path) = uri.strip_prefix(SCHEME)?.split_once('/')?;
        let role = match path.split_once('/') {
            Some(("node", id)) => Role::Node(NodeId(id.parse().ok()?)),
            Some(("client", name)) => Role::Client(name.to_owned()),
            None if path == "ca" => Role::Authority,
            _ => return None,
        };
        // Accept only the canonical spelling. Otherwise `node/+3` could get past an authority that
        // checks signing requests for the text `node/3`.
        Some(Subject { cluster: cluster.to_owned(), role }).filter(|of| of.to_string() == uri)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/", self.cluster)?;
        match &self.role {
            Role::Node(node) => write!(f, "node/{node}"),
            Role::Client(name) => write!(f, "client/{name}"),
            Role::Authority => f.write_str("ca"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_subject_has_one_spelling() {
        assert_eq!(Subject::parse("loggos://a/node/3"), Some(Subject::node("a", NodeId(3))));
        let client = Subject::parse("loggos://a/client/node/3").unwrap();
        assert_eq!(client.role, Role::Client("node/3".to_owned()));
        for path in ["node/03", "node/+3", "node/3/", "node/65536", "node", "ca/", ""] {
            assert_eq!(Subject::parse(&format!("loggos://a/{path}")), None, "{path}");
        }
    }
}
