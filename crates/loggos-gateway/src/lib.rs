//! The HTTP gateway for [Loggos](https://docs.rs/loggos), a replicated log. It serves a JSON API,
//! the S2 and etcd APIs, Prometheus metrics and a web console, so that a cluster can be used from
//! curl, a browser or any language.
//!
//! A [`Gateway`] runs on its own threads and talks to the cluster only through the client library.
//! `loggos serve --http` embeds one, and `loggos gateway` runs any number of them elsewhere; they
//! store nothing on disk. `docs/http.md` describes the API.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod common;
mod console;
mod etcd;
mod json;
mod monitoring;
mod s2;
mod serving;

pub use common::limits::CONNECTIONS_MAX;
pub use common::options::{Api, ExtraOptions, GatewayOptions, HttpsOptions};
pub use common::origin::AllowedOrigin;
#[doc(hidden)]
pub use etcd::export as key_export;
pub use etcd::{RemoteError, RemoteEtcd, SnapshotLine};
pub use json::keys::key_json;
pub use serving::server::{Gateway, StopHandle};
