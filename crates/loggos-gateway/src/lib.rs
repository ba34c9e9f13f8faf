//! HTTP for [Loggos](https://docs.rs/loggos), a replicated log: a JSON API, the APIs of S2 and of
//! etcd, metrics for Prometheus and a web console, so that curl, any language and a browser can use
//! a cluster.
//!
//! A [`Gateway`] has threads of its own and talks to the cluster by the client library alone. So
//! `loggos serve --http` embeds one, and `loggos gateway` runs any number of them elsewhere; they
//! store nothing on disk. `docs/http.md` describes the API.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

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
mod error;
mod etcd;
mod follow;
mod history;
mod https;
mod limits;
mod logs;
mod metrics;
mod openapi;
mod options;
mod records;
mod request;
mod request_metrics;
mod routes;
mod s2;
mod server;

pub use consensus::key_json;
pub use etcd::SnapshotLine;
pub use limits::CONNECTIONS_MAX;
pub use options::{Api, GatewayOptions, HttpsOptions};
pub use server::{Gateway, StopHandle};
