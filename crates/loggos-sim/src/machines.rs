//! The simulated machines: nodes, clients, their clocks, and the network between them.

pub(crate) mod client;
pub(crate) mod clock;
pub(crate) mod cluster;
pub(crate) mod library;
pub(crate) mod lone_node;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod sim_io;
pub(crate) mod single_node;
pub(crate) mod store;
pub(crate) mod tier_worker;
