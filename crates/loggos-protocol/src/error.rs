//! Errors in received bytes. The receiver must close the connection after any of them, because a
//! stream that has lost its framing cannot be read further.

use crate::kind::{FRAME_VERSION, FrameKind};

/// Why received bytes were rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The stream does not start with a frame: the other side speaks a different protocol.
    #[error("this is not the loggos protocol (a frame begins with other bytes)")]
    BadMagic,
    /// The frame layout has an unsupported version.
    #[error("the frame version is {found}, but this side supports {FRAME_VERSION}")]
    BadVersion {
        /// The version in the frame's header.
        found: u8,
    },
    /// The header and meta do not match their checksum.
    #[error("a frame's header is damaged (checksum)")]
    HeaderChecksum,
    /// The payload does not match its checksum.
    #[error("the payload of a {kind:?} frame is damaged (checksum)")]
    PayloadChecksum {
        /// The kind of the frame that is damaged.
        kind: FrameKind,
    },
    /// A stated size is over the limit of this connection.
    #[error("a frame states {size} bytes of {what}, over the limit of {limit}")]
    TooLarge {
        /// Which part it is: `meta` or `payload`.
        what: &'static str,
        /// The stated size in bytes.
        size: u32,
        /// The limit in bytes.
        limit: u32,
    },
    /// A frame was lost, duplicated or reordered in transit, or two sends were interleaved.
    #[error("frame {found} arrived, but frame {expected} was expected")]
    OutOfSequence {
        /// The expected sequence number.
        expected: u32,
        /// The frame's actual sequence number.
        found: u32,
    },
    /// A kind that this version does not know.
    #[error("a frame of unknown kind {0}")]
    UnknownKind(u16),
    /// A known kind in the wrong place (a response from a client, a request before the hello).
    #[error("a {kind:?} frame arrived, but {expected} was expected")]
    UnexpectedKind {
        /// The kind that was received.
        kind: FrameKind,
        /// A description of the expected frame.
        expected: &'static str,
    },
    /// The frame is complete, but its fields are invalid for its kind.
    #[error("a malformed {kind:?} frame: {why}")]
    Malformed {
        /// The kind of the frame that is damaged.
        kind: FrameKind,
        /// A description of the problem.
        why: &'static str,
    },
}
