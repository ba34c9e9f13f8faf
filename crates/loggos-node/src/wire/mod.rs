//! Messages between nodes, and the frames that carry them and client messages.
//!
//! Callers: `node/` (peers) and `server/` (clients). Frames, the handshake and client messages are
//! defined in `loggos-protocol`. This module assembles a frame's payload directly in the memory of
//! a [`Batch`](loggos_base::Batch). Nothing here opens a socket, and nothing here panics on its
//! input: every damaged, foreign, oversized or misplaced byte produces a [`WireError`], after which
//! the connection is closed.

#![forbid(unsafe_code)]

mod buffers;
pub mod fuzz;
pub mod peer;
#[cfg(test)]
mod tests;

pub(crate) use buffers::Frame;
pub use buffers::FrameDecoder;
pub use loggos_protocol::{
    ErrorCode, Hello, HelloReply, Limits, PROTOCOL_VERSION, ReadLevel, RefuseReason, Standing,
    Timestamps, Welcome,
};
pub use loggos_protocol::{
    FrameEncoder, FrameKind, HelloRole, NodeStatus, Request, RequestId, Response,
};
pub(crate) use loggos_protocol::{META_SIZE_MAX, PAYLOAD_SIZE_MAX, WireError, push_timestamp};
pub(crate) use peer::encode_alive;
pub use peer::{Alive, Resources, TokenPolicy, decode_alive};
pub use peer::{decode_message, encode_message};

/// Client requests and their responses.
pub mod client {
    pub use loggos_protocol::decode_response;
    pub use loggos_protocol::{decode_request, encode_request, encode_response};
}

/// The first frame in each direction.
pub mod hello {
    pub use loggos_protocol::decode_hello;
    pub use loggos_protocol::{
        decode_hello_reply, encode_hello, encode_hello_reply, members_digest,
    };
}

/// The status that a node reports.
pub mod status {
    pub(crate) use loggos_protocol::{
        ActivityStatus, CompactionStatus, SecurityStatus, StateDiffers, StateStatus,
    };
    pub use loggos_protocol::{
        BallotStatus, BatchingStatus, DamageStatus, LeaseStatus, LogStatus, LostRecords,
        MemberRole, MemberStatus, SessionsStatus, SnapshotStatus, SpaceHeldStatus, StageStatus,
    };
    pub use loggos_protocol::{IoBackend, NodeStatus, ResourceStatus, RoleStatus};
}
