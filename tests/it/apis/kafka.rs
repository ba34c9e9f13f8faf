//! Kafka's protocol, through a minimal client. `tools/conformance` covers the real clients.

mod client;
mod records;
mod security;
