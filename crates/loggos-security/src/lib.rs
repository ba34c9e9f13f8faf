//! TLS for nodes and commands: the layer between the sockets and the server, and certificate files.
//!
//! [`Secured`] is an [`loggos_io::Io`] that wraps another, so the node and the server see only
//! plaintext and a connection's authenticated identity. The crate `loggos-tls` has the handshake
//! itself. `docs/security.md` has the threat model.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

mod authority;
mod connection;
mod credentials;
mod layer;
mod reload;
mod secured;

pub use authority::{Authority, Issued, KeyKind, Validity, write_file};
pub use credentials::{Credentials, random_secret};
pub use layer::{TlsLayer, TlsMode, TlsOptions};
pub use reload::{Reloader, certificate_status};
pub use secured::Secured;
