//! The path of an append, from its caller to a numbered request that is retried until answered.

pub(crate) mod appends;
pub(crate) mod block_headers;
#[cfg(feature = "tokio")]
pub(crate) mod callers;
#[cfg(feature = "tokio")]
pub(crate) mod chain;
#[cfg(feature = "tokio")]
pub(crate) mod driver;
#[cfg(feature = "tokio")]
pub(crate) mod inbox;
#[cfg(feature = "tokio")]
pub(crate) mod lanes;
#[doc(hidden)]
pub mod runs;
pub mod send_window;
#[cfg(feature = "tokio")]
pub(crate) mod sessionless;
