//! TLS as the nodes, clients and gateways of [Loggos](https://docs.rs/loggos) speak it: version 1.3
//! alone, under the cluster's own certificate authority.
//!
//! [`Certificates`] are what one side trusts and shows. They can be replaced while they are in use.
//! A certificate names its [`Subject`] by a URI, so a member is known by its cluster and its id,
//! wherever it runs. A [`Session`] encrypts one connection over memory, for any kind of socket.
//!
//! Programs that append and read use the feature `tls` of `loggos-client` instead.
//! `docs/security.md` has the threat model.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod certificates;
mod error;
mod session;
mod subject;
mod verifier;

pub use certificates::{Certificates, Expiry, Pem, TlsFiles};
pub use error::TlsError;
pub use session::{ClientHello, ClientHelloReader, Session, group_of_protocol, is_handshake};
pub use subject::{Role, Subject};
pub use verifier::Destination;
