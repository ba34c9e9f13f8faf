//! Kafka's protocol, through a minimal client. `tools/conformance` covers the real clients.

mod acls;
mod admin;
mod bench;
mod brokers;
pub(crate) mod client;
mod compaction;
mod consumer_protocol;
mod divergence;
mod fetch_sessions;
mod follower_fetch;
mod groups;
mod leader_epochs;
mod limits;
mod quotas;
mod records;
mod security;
mod settings;
mod slow_cluster;
mod stored_batches;
mod topics;
mod transactions;
