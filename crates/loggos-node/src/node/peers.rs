//! The connections to the other members, and what those members report.

pub(crate) mod connection;
pub(crate) mod dial;
pub(crate) mod duplicates;
pub(crate) mod links;
pub(crate) mod member_clocks;
pub(crate) mod member_coverage;
pub(crate) mod peer_durability;
pub(crate) mod peer_events;
pub(crate) mod send_queue;
