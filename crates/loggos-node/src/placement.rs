//! The node's side of placement: it starts, stops, creates and deletes replicas while it runs.
//!
//! The [`Keeper`] changes the data directory, on a thread that may block. Each group's [`Lane`]
//! runs a replica or a forwarder, on a serving thread. They meet at the [`Board`]. The decisions
//! are made in `loggos-placement`.

mod keeper;
mod lane;

pub use keeper::Keeper;
pub use lane::{Lane, LaneStep, Service};

pub use crate::server::Board;
