//! Clusters in ordinary operation: members, leaders, sessions, and the life of the log.

mod admission;
mod call_order;
mod certificate_tokens;
mod client_ids;
mod compaction;
mod compression;
mod conditions;
mod groups;
mod identity;
mod leadership;
mod life;
mod members;
mod outages;
mod paused_gateways;
mod permissions;
mod producers;
mod relays;
mod security;
mod sessions;
mod small_logs;
mod snapshots;
mod space;
mod spanning_runs;
mod stored_data;
pub(crate) mod tier;
mod trims;
mod upgrade;
