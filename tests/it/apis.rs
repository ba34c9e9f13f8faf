//! The APIs that other programs use: HTTP, S2, key spaces, and the Rust libraries.

pub(crate) mod compaction;
mod console;
mod cors;
mod deprecated_client;
mod embedded;
mod etcd;
mod examples;
mod http;
mod internal_logs;
pub(crate) mod kafka;
mod keys;
mod large_appends;
mod limits;
mod lost_records;
mod memory;
mod ndjson;
mod parameters;
mod public_paths;
mod s2;
mod subscribers;
mod tier;
