//! TLS for the nodes, clients and gateways of [Loggos](https://docs.rs/loggos). It supports only
//! TLS 1.3, and uses the cluster's own certificate authority.
//!
//! [`Certificates`] holds the authorities that an endpoint trusts and the certificate it presents.
//! They can be replaced while in use. A certificate names its [`Subject`] with a URI, so a member
//! is identified by its cluster and id, wherever it runs. A [`Session`] encrypts one connection
//! using memory buffers, so it works with any kind of socket.
//!
//! Applications should use the `tls` feature of `loggos-client` instead. See `docs/security.md` for
//! the threat model.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod certificates;
mod client_identity;
mod client_name;
mod error;
mod exposure;
mod session;
mod subject;
mod verifier;

pub use certificates::{Certificates, Expiry, Pem, TlsFiles};
pub use client_identity::ClientIdentity;
pub use error::TlsError;
pub use exposure::{Exposed, INSECURE_VARIABLE, Protection, is_insecure_by_environment};
pub use session::{ClientHello, ClientHelloReader, Session, group_of_protocol, is_handshake};
pub use subject::{Role, Subject};
pub use verifier::Destination;
