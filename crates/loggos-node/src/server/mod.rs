//! The client-facing side of a node: the native protocol on the node's one port, and the loop that
//! drives a group's thread.
//!
//! Called by `loggos serve` and by the simulator. Guarantee: every request gets one reply, or its
//! connection ends. A client that sends faster than the cluster commits is slowed down by its
//! socket, never by an unbounded queue.

mod access;
mod accounts;
mod acl_limits;
mod admission;
mod append_checks;
mod audit_log;
mod authorizer;
mod backups;
mod board;
mod client_hello;
mod client_memory;
mod clients;
mod commands;
mod cuts;
mod errand;
mod error;
mod forwarder;
mod internal_logs;
mod key_memory;
mod keys;
mod limits;
mod log_numbers;
mod long_polls;
mod lookups;
mod read_index;
mod reads;
mod record_read;
mod relays;
mod reply_buffers;
mod restore_gate;
mod service;
mod shutdown;
mod side_effects;
mod verifiers;

use std::time::Duration;

pub use access::{AccessOptions, hash_secret};
pub use admission::ConnectionLimits;
pub use board::Board;
pub use errand::{Errand, Inquiry, InquiryReply};
pub use forwarder::Forwarder;
pub use key_memory::KeyMemory;
pub(crate) use limits::ServerCounters;
pub use limits::{Gauges, ServerLimits};
pub use service::Turn;
pub use service::{Server, run};
pub use shutdown::StopStage;

/// The maximum number of connections that the thread of a group holds.
pub const CONNECTIONS_MAX: usize =
    CLIENTS_MAX + CONTROL_MAX + HANDSHAKES_MAX + PEER_CONNECTIONS_RESERVED;
/// The maximum number of clients of a group at a time; one more is refused.
const CLIENTS_MAX: usize = 4096;
/// The further clients that may inspect or repair the cluster: a few for each node of a map.
const CONTROL_MAX: usize = 512;
/// The maximum number of connections at a time whose handshake is pending.
const HANDSHAKES_MAX: usize = 512;
/// The connections reserved for peers: two per member, doubled to allow for connections that are
/// being replaced or migrated to another thread.
const PEER_CONNECTIONS_RESERVED: usize = 64;
/// A connection is closed if its handshake takes longer than this. It exceeds the peers' own
/// handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

const _: () = assert!(4 * loggos_base::limits::MEMBERS_MAX <= PEER_CONNECTIONS_RESERVED);
