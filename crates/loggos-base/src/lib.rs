//! Basic types shared by the other crates: identifiers, time, checksums, units and block-aligned
//! memory.
//!
//! Nothing here does I/O, reads a clock or starts a thread. The only `unsafe` in this crate is in
//! [`memory`], which owns the aligned allocations.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![allow(missing_docs, reason = "most items are public only for the other internal crates")]
#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

pub mod checksum;
pub(crate) mod fair_queue;
pub mod hash;
pub mod ids;
pub mod limits;
pub(crate) mod log_map;
pub mod memory;
pub(crate) mod position_index;
pub mod rng;
pub mod sectors;
pub(crate) mod slot_layout;
pub mod time;

pub use checksum::RunningChecksum;
pub use fair_queue::FairQueue;
pub use hash::IdMap;
pub use ids::IncarnationTag;
pub use ids::{Abandonment, Ballot, Slot, TokenId};
pub use log_map::LogMap;
pub use loggos_protocol::{
    AccessRequest, Action, DEFAULT_LOG_NAME, Extent, FEATURE_LEVEL_MAX, Member, MemberChange,
    Meter, Quota, Secret, Token,
};
pub use loggos_protocol::{
    AppendConditions, Checksum, ClusterDigest, ClusterId, Configuration, Epoch, FenceToken,
    Founding, GroupId, Incarnation, LogConfig, LogId, NodeId, Position, Retention, Sequence,
    SessionConfig, SessionId,
};
pub use memory::{Batch, BlockBuf, BlockPool};
pub use position_index::PositionIndex;
pub use slot_layout::SlotLayout;
pub use slot_layout::Span;
pub use time::Instant;

/// The encoded size of a [`SessionConfig`] in a command.
pub const SESSION_CONFIG_SIZE: usize = SessionConfig::ENCODED_SIZE;

/// The types and functions for encoding and decoding record blocks.
pub mod records {
    pub use loggos_protocol::push_record;
    pub use loggos_protocol::{
        Codecs, CompressedBlock, Compression, CompressionError, FramedRecord, HeaderList,
        KEY_HEADER, LOST_HEADER, Piece, RECORD_PREFIX_SIZE, RecordParts, Records, RecordsError,
        Timestamps, check_record_block, push_compressed, push_header, push_record_parts,
        push_timestamp,
    };
}
