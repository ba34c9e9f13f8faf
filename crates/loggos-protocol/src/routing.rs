//! The part of a client's hello that lets one member relay the connection to another.
//!
//! A client that cannot reach a member names it in a hello to any other member. That one connects
//! to the named member, repeats the hello with the client's [`Origin`], and then copies bytes.
//!
//! ```text
//! origin  address text, encrypted u8, has a certificate of the cluster u8,
//!         the certificate's subject as a text (empty: none)
//! ```

use std::net::SocketAddr;

use crate::error::WireError;
use crate::fields::{FieldReader, FieldWriter};
use crate::ids::NodeId;
use crate::limits::ADDRESS_BYTES_MAX;
use crate::tokens::Secret;

/// The destination and the origin of a client's hello. The default is a direct connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Routing {
    /// The member that should answer. Older nodes ignore this, so check the node in the welcome.
    pub to: Option<NodeId>,
    /// Set by the member that relays the connection.
    pub origin: Option<Origin>,
}

impl Routing {
    /// Nodes that support this feature level understand routing, whatever their cluster's level.
    pub const FEATURE_LEVEL: u16 = 4;
}

/// What the node that accepted a client's connection knows about the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The address from which the client has connected.
    pub address: SocketAddr,
    /// Whether the client uses TLS.
    pub is_encrypted: bool,
    /// Whether the client has presented a certificate that names this cluster.
    pub has_cluster_certificate: bool,
    /// The subject of its certificate, to which an access token may be bound.
    pub subject: Option<String>,
}

impl Origin {
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        out.put_text(&self.address.to_string(), ADDRESS_BYTES_MAX);
        out.put_u8(u8::from(self.is_encrypted));
        out.put_u8(u8::from(self.has_cluster_certificate));
        // Omit an overlong subject: if truncated, it could match another client's.
        let subject = self.subject.as_deref().filter(|subject| subject.len() <= Secret::BYTES_MAX);
        out.put_text(subject.unwrap_or_default(), Secret::BYTES_MAX);
    }

    pub(crate) fn read(fields: &mut FieldReader<'_>) -> Result<Origin, WireError> {
        Ok(Origin {
            address: fields.text()?.parse().map_err(|_| fields.malformed("an invalid origin"))?,
            is_encrypted: fields.flag()?,
            has_cluster_certificate: fields.flag()?,
            subject: Some(fields.text()?.to_owned()).filter(|subject| !subject.is_empty()),
        })
    }
}
