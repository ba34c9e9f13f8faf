//! The Loggos wire protocol: ids, records, frames, the handshake, and client requests and
//! responses.
//!
//! Use this crate to write a client, a proxy or a tool that inspects traffic. Applications should
//! use [`loggos-client`](https://docs.rs/loggos-client) instead, which finds the leader, reconnects
//! and retries.
//!
//! This crate opens no sockets and never panics on received data. Corrupt, foreign, oversized or
//! unexpected input results in a [`WireError`], after which the connection must be closed.
//!
//! A connection carries only frames. The first in each direction is the handshake ([`Hello`],
//! [`HelloReply`]), whose layout never changes, so that any two versions can report an
//! incompatibility to each other. [`Request`]s and [`Response`]s follow. Requests are pipelined and
//! may be answered in any order:
//!
//! ```
//! use loggos_protocol::*;
//!
//! let mut bytes = Vec::new();
//! let tail = Request::Tail { request: RequestId(1), log: LogId(0), level: ReadLevel::Lease };
//! encode_request(&tail, GroupId(0), &mut FrameEncoder::new(), &mut bytes);
//!
//! let mut decoder = FrameDecoder::plain();
//! let frame = decoder.next(&mut &bytes[..], &())?.expect("the frame is whole");
//! assert_eq!(decode_request(&frame)?, tail);
//! # Ok::<(), WireError>(())
//! ```

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod checksum;
pub mod compaction;
mod compressed_block;
mod compression;
mod conditions;
mod configuration;
#[doc(hidden)]
pub mod cut;
mod decoder;
mod envelope;
mod error;
mod extent;
mod fields;
mod founding;
mod frame;
mod guard;
mod handshake;
mod ids;
#[doc(hidden)]
pub mod internal_logs;
#[doc(hidden)]
pub mod kafka;
#[doc(hidden)]
pub mod kafka_fields;
mod kind;
pub mod kv;
mod limits;
#[doc(hidden)]
pub mod mail;
mod messages;
#[doc(hidden)]
pub mod placement;
mod producer;
mod quota;
mod records;
mod routing;
pub mod spanning;
mod status;
#[doc(hidden)]
pub mod steady_clock;
#[cfg(test)]
mod tests;
pub mod tier;
mod timestamps;
mod tokens;
#[doc(hidden)]
pub mod transaction;

pub use checksum::Checksum;
#[doc(hidden)]
pub use compressed_block::sparse;
pub use compressed_block::{
    CompressedBlock, CompressionError, Piece, decompress_records, push_compressed,
    push_compressed_batch,
};
pub use compression::{Codecs, Compression};
pub use conditions::{AppendConditions, LogConfig, Retention, SessionConfig};
pub use configuration::{Configuration, FEATURE_LEVEL_MAX, Member, MemberChange, split_address};
pub use decoder::{Frame, FrameDecoder, PayloadBuffer};
pub use envelope::{
    EnvelopeError, HeaderList, KEY_HEADER, LOST_HEADER, OVERSIZE_HEADER, RecordParts,
    TOMBSTONE_HEADER, push_header,
};
pub use error::WireError;
pub use extent::Extent;
pub use fields::{FieldReader, FieldWriter};
pub use founding::Founding;
pub use frame::{FRAME_HEADER_SIZE, FrameEncoder, PayloadStamp};
pub use guard::FenceGuard;
pub use handshake::{
    CLUSTER_NAME_BYTES_MAX, Hello, HelloReply, HelloRole, Limits, PROTOCOL_VERSION, RefuseReason,
    Standing, Welcome, decode_hello, decode_hello_reply, decode_hello_with_codecs,
    decode_routed_hello, encode_hello, encode_hello_reply, encode_hello_with_codecs,
    encode_routed_hello, members_digest,
};
pub use ids::{
    ClusterDigest, ClusterId, DEFAULT_LOG_NAME, Epoch, FenceToken, GroupId, Incarnation, LogId,
    NodeId, Position, Sequence, SessionId,
};
pub use kind::{FRAME_VERSION, FrameKind};
pub use limits::{
    ADDRESS_BYTES_MAX, APPEND_BYTES_MAX, APPEND_RECORDS_MAX, GROUPS_MAX, HUGE_APPEND_BYTES_MAX,
    HUGE_FEATURE_LEVEL, HUGE_PAYLOAD_SIZE_MAX, HUGE_RECORD_BYTES_MAX, LARGE_APPEND_BYTES_MAX,
    LOG_NAME_BYTES_MAX, LOG_NUMBER_BITS, MEMBERS_MAX, META_SIZE_MAX, OVERSIZE_RECORD_BYTES_MAX,
    PAYLOAD_SIZE_MAX, RECORD_BYTES_MAX, SESSION_WINDOW_MAX,
};
pub use messages::{
    AppendHead, ErrorCode, ReadLevel, RecordsHead, Request, RequestId, Response, decode_request,
    decode_response, encode_append, encode_records, encode_request, encode_response,
};
pub use producer::{ProducerBatch, ProducerRejection};
pub use quota::{Meter, Quota};
pub use records::{
    FramedRecord, RECORD_PREFIX_SIZE, Records, RecordsError, check_record_block, has_block_header,
    is_huge_record, push_lost_record, push_record, push_record_parts, split_record,
};
pub use routing::{Origin, Routing};
pub use status::{
    ActivityStatus, BallotStatus, BatchingStatus, CertificateStatus, ClockStatus, CompactionStatus,
    DamageStatus, IoBackend, KeySpaceStatus, LeaseStatus, LimitStatus, LogStatus, LostRecords,
    MemberRole, MemberStatus, NodeStatus, ResourceStatus, RoleStatus, SecurityStatus,
    SessionsStatus, SnapshotStatus, SpaceHeldStatus, StageStatus, StateDiffers, StateStatus,
};
pub use timestamps::{Timestamps, push_timestamp};
#[doc(hidden)]
pub use tokens::records as token_records;
pub use tokens::{AccessRequest, Action, Permission, Rule, Secret, StoredToken, Token};
