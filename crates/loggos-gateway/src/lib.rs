//! The HTTP gateway for [Loggos](https://docs.rs/loggos), a replicated log. It serves a JSON API,
//! the S2 and etcd APIs, Prometheus metrics and a web console, so that a cluster can be used from
//! curl, a browser or any language.
//!
//! A [`Gateway`] runs on its own threads and talks to the cluster only through the client library.
//! `loggos serve --http` embeds one, and `loggos gateway` runs any number of them elsewhere; they
//! store nothing on disk. `docs/http.md` describes the API.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod abandoned;
mod accounts;
mod activity;
mod app;
mod body;
mod caller;
mod cluster;
mod compression;
mod connecting;
mod connection;
mod consensus;
mod console;
mod cors;
mod error;
mod etcd;
mod etcd_metrics;
mod follow;
mod history;
mod https;
mod huge_responses;
mod kafka;
mod limits;
mod logs;
mod metrics;
mod openapi;
mod options;
mod origin;
mod records;
mod refusals;
mod replacement;
mod request;
mod request_body;
mod request_metrics;
mod routes;
mod s2;
mod server;
mod subscription;
mod tier;
mod timeline;
mod url_authority;

pub use consensus::key_json;
pub use etcd::{RemoteError, RemoteEtcd, SnapshotLine};
pub use limits::CONNECTIONS_MAX;
pub use options::{Api, ExtraOptions, GatewayOptions, HttpsOptions};
pub use origin::AllowedOrigin;
pub use server::{Gateway, StopHandle};
