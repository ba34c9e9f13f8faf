//! What every other folder may import: identifiers, time, checksums, units and block-aligned
//! memory.
//!
//! Nothing here does IO, reads a clock or starts a thread. The only `unsafe` outside `uring/`
//! is in [`memory`], which owns the aligned allocations.

#[macro_use]
pub(crate) mod mutants;

pub(crate) mod checksum;
pub(crate) mod fair_queue;
pub(crate) mod hash;
pub(crate) mod ids;
pub mod limits;
pub(crate) mod log_map;
pub(crate) mod memory;
pub(crate) mod position_index;
pub mod rng;
pub mod sectors;
pub(crate) mod slot_layout;
pub(crate) mod time;

pub(crate) use checksum::RunningChecksum;
pub(crate) use fair_queue::FairQueue;
pub(crate) use hash::{IdMap, IdSet};
pub(crate) use ids::IncarnationTag;
pub use ids::{Abandonment, Ballot, Slot, TokenId};
pub(crate) use log_map::LogMap;
pub(crate) use loggos_protocol::{
    AccessRequest, Action, DEFAULT_LOG_NAME, Extent, FEATURE_LEVEL_MAX, Member, MemberChange,
    Meter, Quota, Secret, Token,
};
pub use loggos_protocol::{
    AppendConditions, Checksum, ClusterDigest, ClusterId, Configuration, Epoch, FenceToken,
    Founding, GroupId, Incarnation, LogConfig, LogId, NodeId, Position, Retention, Sequence,
    SessionConfig, SessionId,
};
pub use memory::{Batch, BlockBuf, BlockPool};
pub(crate) use position_index::PositionIndex;
pub use slot_layout::SlotLayout;
pub(crate) use slot_layout::Span;
pub use time::Instant;

/// Bytes of [`SessionConfig`] in a command.
pub const SESSION_CONFIG_SIZE: usize = SessionConfig::ENCODED_SIZE;

/// What a record block is made of.
pub mod records {
    pub use loggos_protocol::push_record;
    pub(crate) use loggos_protocol::{
        FramedRecord, HeaderList, KEY_HEADER, LOST_HEADER, RECORD_PREFIX_SIZE, RecordParts,
        Records, RecordsError, Timestamps, check_record_block, push_header, push_record_parts,
        push_timestamp,
    };
}
