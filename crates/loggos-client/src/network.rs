//! Finds the nodes, connects to them, and exchanges requests and replies.

#[cfg(feature = "tokio")]
pub(crate) mod addresses;
pub(crate) mod connection;
#[cfg(feature = "tokio")]
pub(crate) mod handshake;
pub(crate) mod inflight;
#[cfg(feature = "tokio")]
pub(crate) mod link;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub mod pipe;
#[cfg(feature = "tokio")]
pub(crate) mod probe;
pub(crate) mod reused_buffer;
#[cfg(feature = "tokio")]
pub(crate) mod root_tokens;
#[cfg(feature = "tokio")]
pub(crate) mod route;
#[cfg(feature = "tokio")]
pub(crate) mod session;
#[cfg(feature = "tls")]
pub(crate) mod tls;
#[cfg(feature = "tokio")]
pub(crate) mod transport;
