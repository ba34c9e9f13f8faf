//! Loggos: a high-throughput Multi-Paxos replicated log on io_uring.
//!
//! This crate contains the command line, and re-exports the stable parts of the internal crates
//! under `crates/`. Names are listed one by one, so that nothing becomes public by accident.
//!
//! `docs/architecture.md` is the map of the code, and `docs/formats.md` describes the formats on
//! disk and on the wire. Programs that use a cluster need only the crate `loggos-client`.

// The print macros panic if the stream is closed or full, and block if nobody reads it. Use
// `cli/stderr.rs` and `cli/output.rs` instead.
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod cli;
#[deprecated(note = "use the crate `loggos-client`; see docs/upgrading.md")]
pub mod client;
pub mod embedded;

#[doc(hidden)]
pub use loggos_io::delegate_storage;

/// Identifiers, time, checksums, units and block-aligned memory.
pub mod base {
    pub use loggos_base::{
        Abandonment, AppendConditions, Ballot, Batch, BlockBuf, BlockPool, Checksum, ClusterDigest,
        ClusterId, Configuration, Epoch, FenceToken, Founding, GroupId, Incarnation, Instant,
        LogConfig, LogId, NodeId, Position, Retention, SESSION_CONFIG_SIZE, Sequence,
        SessionConfig, SessionId, Slot, SlotLayout, TokenId,
    };

    /// Sizes and limits that all parts share.
    pub mod limits {
        pub use loggos_base::limits::{
            APPEND_BYTES_MAX, APPEND_RECORDS_MAX, BLOCK_SIZE, ENTRY_HEADER_SIZE, GROUPS_MAX, KIB,
            LOG_NAME_BYTES_MAX, LOG_NUMBER_BITS, LOGS_PER_BATCH_MAX, MEMBERS_MAX, MIB,
            RECORD_BYTES_MAX, SECTOR_SIZE, SESSION_WINDOW_MAX, VALUE_BYTES_MAX, block_align,
        };
    }

    /// The encoding of record blocks.
    pub mod records {
        pub use loggos_base::records::push_record;
    }

    /// A small seeded random number generator.
    pub mod rng {
        pub use loggos_base::rng::Rng;
    }

    /// The checksums of an entry's sectors.
    pub mod sectors {
        pub use loggos_base::sectors::{
            CHECKSUMS_AT, CHECKSUMS_END, EntryIntegrity, entry_size, is_zero, seal,
            value_bytes_max, verify,
        };
    }
}

/// The boundary to the system: disk, network and clock as traits.
pub mod io {
    pub use loggos_io::{
        Channel, Clock, Disk, DiskEvent, Event, FileId, FileOptions, Io, Net, Storage, Sync, Token,
        Wait, WritePart,
    };
}

/// The durable segmented log of one group.
pub mod log {
    pub use loggos_log::{Entry, Log, LogEvent, LogOptions, PositionLookup, layout_bytes_max};
}

/// One replica of one group.
pub mod node {
    pub use loggos_node::node::{Node, NodeIdentity, NodeOptions};
}

/// Multi-Paxos as a pure state machine.
pub mod paxos {
    pub use loggos_paxos::{
        Config, Core, Effect, Effects, Input, Membership, Message, Outgoing, PersistId, Recovered,
        Role, SnapshotMessage, Value,
    };
}

/// Client request handling, and the event loop of a group's thread.
pub mod server {
    pub use loggos_node::server::{Server, run};
}

/// The deterministic simulator of whole clusters.
#[cfg(feature = "sim")]
pub mod sim {

    /// Entry points that run single parts on arbitrary bytes.
    pub mod fuzz {
        pub use loggos_sim::fuzz::{
            ClientRun, LogRun, ServerRun, drive_client, drive_server, recover_log,
        };
    }
}

/// The state machine that applies chosen batches.
pub mod state_machine {
    pub use loggos_state::{
        BATCH_HEADER_SIZE, BatchBuilder, BatchView, Command, CommandKind, StateEncoding,
        StateMachine,
    };
}

/// Disk, network and clock on io_uring.
pub mod uring {
    pub use loggos_sys::shared::{DirectStorage, DrainStatus, Waker};
    pub use loggos_sys::uring::{Uring, UringOptions};
}

/// Messages between nodes, and the frames that carry them.
pub mod wire {
    pub use loggos_node::wire::{
        FrameDecoder, FrameEncoder, FrameKind, HelloRole, NodeStatus, Request, RequestId, Response,
        decode_message, encode_message,
    };

    /// The encoding of client requests and responses.
    pub mod client {
        pub use loggos_node::wire::client::{decode_request, encode_request, encode_response};
    }

    /// Entry points that run the decoders on arbitrary bytes.
    pub mod fuzz {
        pub use loggos_node::wire::fuzz::{decode_fields, decode_stream};
    }

    /// The first frame in each direction.
    pub mod hello {
        pub use loggos_node::wire::hello::decode_hello;
    }

    /// What a node reports about itself.
    pub mod status {
        pub use loggos_node::wire::status::{IoBackend, NodeStatus, ResourceStatus, RoleStatus};
    }
}

/// Compiles the README's example with the doc tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
