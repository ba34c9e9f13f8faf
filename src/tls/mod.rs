//! TLS for a node and for the commands: between the sockets and the server, and in files.
//!
//! [`Secured`] is an [`crate::io::Io`] around another one, so `node/` and `server/` see plain bytes
//! and ask only what a connection has proved. The crate `loggos-tls` has the handshake itself.
//! `docs/security.md` has the threat model.

mod authority;
mod connection;
mod credentials;
mod layer;
mod reload;
mod secured;

pub(crate) use authority::{Authority, Issued, KeyKind, Validity, write_file};
pub(crate) use credentials::{Credentials, random_secret};
pub(crate) use layer::{TlsLayer, TlsMode, TlsOptions};
pub(crate) use reload::{Reloader, certificate_status};
pub(crate) use secured::Secured;
