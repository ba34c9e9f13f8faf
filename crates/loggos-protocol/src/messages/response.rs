//! Responses to clients and their encoding in frames.

use super::{ErrorCode, RequestId};
use crate::decoder::{Frame, PayloadBuffer};
use crate::error::WireError;
use crate::fields::{FieldReader, FieldWriter};
use crate::frame::{FrameEncoder, PayloadStamp};
use crate::handshake::TEXT_BYTES_MAX;
use crate::ids::{ClusterId, GroupId, LogId, NodeId, Position, SessionId};
use crate::kind::FrameKind;
use crate::timestamps::Timestamps;

/// A node's response to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response<'a> {
    /// The records are chosen, durable on a quorum, and have their positions.
    Appended {
        /// The request that this answers.
        request: RequestId,
        /// The position of the first record. The others follow consecutively.
        first: Position,
        /// How many records were appended.
        records: u32,
    },
    /// The requested records. Empty if there is no record at that position yet.
    Records {
        /// The request that this answers.
        request: RequestId,
        /// The position of the first record in `block`.
        first: Position,
        /// How many records `block` holds.
        records: u32,
        /// The log's tail (the next position to be assigned), as applied on the replying node.
        tail: Position,
        /// The record block ([`crate::Records`]).
        block: &'a [u8],
        /// When the records arrived; empty when that is not known.
        timestamps: Timestamps<'a>,
    },
    /// The log's tail: the position that the next record will get.
    TailReply {
        /// The request that this answers.
        request: RequestId,
        /// The position after the last record.
        tail: Position,
    },
    /// The status of the node.
    StatusReply {
        /// The request that this answers.
        request: RequestId,
        /// JSON of a [`crate::NodeStatus`].
        json: &'a [u8],
    },
    /// The leadership has been transferred: the member has begun to take over, or leads already.
    LeadershipTransferred {
        /// The request that this answers.
        request: RequestId,
        /// The member that takes over.
        node: NodeId,
    },
    /// The cluster is founded.
    Founded {
        /// The request that this answers.
        request: RequestId,
        /// The id that it was founded with.
        cluster: ClusterId,
    },
    /// The session is open.
    SessionOpened {
        /// The request that this answers.
        request: RequestId,
        /// The id to use in later requests.
        session: SessionId,
    },
    /// The log was created, or already existed.
    LogCreated {
        /// The request that this answers.
        request: RequestId,
        /// The id to use in later requests.
        log: LogId,
        /// Whether this request created the log.
        created: bool,
    },
    /// The log has been trimmed.
    Trimmed {
        /// The request that this answers.
        request: RequestId,
        /// The position of the oldest retained record, or the log's tail if there is none.
        first: Position,
    },
    /// The logs that were requested.
    LogsReply {
        /// The request that this answers.
        request: RequestId,
        /// JSON of a list of [`crate::LogStatus`].
        json: &'a [u8],
    },
    /// The access tokens that were requested.
    Tokens {
        /// The request that this answers.
        request: RequestId,
        /// The concatenated tokens. Decode them with [`crate::Token::decode_all`].
        tokens: &'a [u8],
    },
    /// The tokens that [`crate::AccessRequest::Export`] has asked for.
    StoredTokens {
        /// The request that this answers.
        request: RequestId,
        /// The concatenated tokens. Decode them with [`crate::StoredToken::decode_all`].
        tokens: &'a [u8],
    },
    /// The reply from a key space.
    Keys {
        /// The request that this answers.
        request: RequestId,
        /// The round of the highest ballot that the node has promised.
        term: u64,
        /// The leader, if the node knows one.
        leader: Option<NodeId>,
        /// The result, as an encoded [`crate::kv::Reply`].
        reply: &'a [u8],
    },
    /// The request succeeded, or the subscription has ended.
    Done {
        /// The request that this answers.
        request: RequestId,
    },
    /// The request has failed.
    Failed {
        /// The request that this answers.
        request: RequestId,
        /// The reason, in machine-readable form.
        error: ErrorCode,
        /// The leader to retry at, if known.
        leader: Option<NodeId>,
        /// A value whose meaning depends on the error code, or 0 if the code defines none.
        detail: u64,
        /// The reason, in human-readable form.
        text: &'a str,
    },
}

impl Response<'_> {
    /// The id of the request it answers.
    pub fn id(&self) -> RequestId {
        match *self {
            Response::Appended { request, .. }
            | Response::Records { request, .. }
            | Response::TailReply { request, .. }
            | Response::StatusReply { request, .. }
            | Response::LeadershipTransferred { request, .. }
            | Response::Founded { request, .. }
            | Response::SessionOpened { request, .. }
            | Response::LogCreated { request, .. }
            | Response::Trimmed { request, .. }
            | Response::LogsReply { request, .. }
            | Response::Tokens { request, .. }
            | Response::StoredTokens { request, .. }
            | Response::Keys { request, .. }
            | Response::Done { request }
            | Response::Failed { request, .. } => request,
        }
    }
}

/// Adds the frame of `response` to the end of `out`.
///
/// # Panics
/// If a block or status exceeds the frame's payload limit. The server must stay within it.
pub fn encode_response(
    response: &Response<'_>,
    group: GroupId,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
) {
    let start = FrameEncoder::begin(out);
    out.put_u64(response.id().0);
    let (kind, payload): (FrameKind, &[u8]) = match *response {
        Response::Appended { request: _, first, records } => {
            out.put_u64(first.0);
            out.put_u32(records);
            (FrameKind::Appended, &[])
        }
        Response::Records { request: _, first, records, tail, block, timestamps } => {
            out.put_u64(first.0);
            out.put_u64(tail.0);
            out.put_u32(records);
            out.put_u32(timestamps.bytes().len() as u32);
            let meta_end = out.len();
            out.extend_from_slice(block);
            out.extend_from_slice(timestamps.bytes());
            let payload = PayloadStamp::of(&out[meta_end..]);
            return encoder.finish(FrameKind::Records, group, start..meta_end, payload, out);
        }
        Response::TailReply { request: _, tail } => {
            out.put_u64(tail.0);
            (FrameKind::TailReply, &[])
        }
        Response::StatusReply { request: _, json } => (FrameKind::StatusReply, json),
        Response::LeadershipTransferred { request: _, node } => {
            out.put_u16(node.0);
            (FrameKind::LeadershipTransferred, &[])
        }
        Response::Founded { request: _, cluster } => {
            out.put_u128(cluster.0);
            (FrameKind::Founded, &[])
        }
        Response::SessionOpened { request: _, session } => {
            out.put_u64(session.0);
            (FrameKind::SessionOpened, &[])
        }
        Response::LogCreated { request: _, log, created } => {
            out.put_u32(log.0);
            out.put_u8(u8::from(created));
            (FrameKind::LogCreated, &[])
        }
        Response::Trimmed { request: _, first } => {
            out.put_u64(first.0);
            (FrameKind::Trimmed, &[])
        }
        Response::LogsReply { request: _, json } => (FrameKind::LogsReply, json),
        Response::Tokens { request: _, tokens } => (FrameKind::Tokens, tokens),
        Response::StoredTokens { request: _, tokens } => (FrameKind::StoredTokens, tokens),
        Response::Keys { request: _, term, leader, reply } => {
            out.put_u64(term);
            out.put_u16(leader.unwrap_or_default().0);
            (FrameKind::Keys, reply)
        }
        Response::Done { request: _ } => (FrameKind::Done, &[]),
        Response::Failed { request: _, error, leader, detail, text } => {
            out.put_u16(error.number());
            out.put_u16(leader.unwrap_or_default().0);
            out.put_u64(detail);
            out.put_text(text, TEXT_BYTES_MAX);
            (FrameKind::Failed, &[])
        }
    };
    let meta_end = out.len();
    encoder.finish(kind, group, start..meta_end, PayloadStamp::of(payload), out);
    out.extend_from_slice(payload);
}

/// [`Response::Records`] without its block.
#[derive(Clone, Copy, Debug)]
pub struct RecordsHead {
    /// The request that this answers.
    pub request: RequestId,
    /// The position of the first record.
    pub first: Position,
    /// The log's tail (the next position to be assigned), as applied on the replying node.
    pub tail: Position,
}

impl RecordsHead {
    /// The bytes of a frame that precede its record block.
    pub const FRAMED_SIZE: usize = crate::FRAME_HEADER_SIZE + 32;

    /// Completes a frame in place, so that its records need not be copied. `frame` holds
    /// [`RecordsHead::FRAMED_SIZE`] unused bytes, followed by the record block.
    ///
    /// # Panics
    /// See [`encode_response`].
    #[doc(hidden)]
    pub fn finish_frame(
        &self,
        records: u32,
        timestamps: Timestamps<'_>,
        group: GroupId,
        codecs: crate::Codecs,
        encoder: &mut FrameEncoder,
        frame: &mut Vec<u8>,
    ) {
        let mut meta = Vec::with_capacity(Self::FRAMED_SIZE);
        meta.put_u64(self.request.0);
        meta.put_u64(self.first.0);
        meta.put_u64(self.tail.0);
        meta.put_u32(records);
        meta.put_u32(timestamps.bytes().len() as u32);
        frame[crate::FRAME_HEADER_SIZE..Self::FRAMED_SIZE].copy_from_slice(&meta);
        frame.extend_from_slice(timestamps.bytes());
        let payload = &frame[Self::FRAMED_SIZE..];
        let payload = if codecs.is_in_process() {
            PayloadStamp { size: payload.len(), ..PayloadStamp::NONE }
        } else {
            PayloadStamp::of(payload)
        };
        encoder.finish(FrameKind::Records, group, 0..Self::FRAMED_SIZE, payload, frame);
    }
}

/// Appends a [`Response::Records`] frame without timestamps to `out`. `put_block` writes the record
/// block, which it may gather from several buffers, and returns the number of records written.
///
/// # Panics
/// See [`encode_response`].
pub fn encode_records(
    head: &RecordsHead,
    group: GroupId,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
    put_block: impl FnOnce(&mut Vec<u8>) -> u32,
) {
    let start = FrameEncoder::begin(out);
    out.put_u64(head.request.0);
    out.put_u64(head.first.0);
    out.put_u64(head.tail.0);
    let records_at = out.len();
    out.put_u32(0);
    out.put_u32(0);
    let meta_end = out.len();
    let records = put_block(out);
    out[records_at..records_at + 4].copy_from_slice(&records.to_le_bytes());
    let payload = PayloadStamp::of(&out[meta_end..]);
    encoder.finish(FrameKind::Records, group, start..meta_end, payload, out);
}

/// Decodes the response in `frame`. A read's record block is not validated here.
///
/// # Errors
/// See [`crate::decode_request`].
pub fn decode_response<'f, B: PayloadBuffer>(
    frame: &'f Frame<'_, B>,
) -> Result<Response<'f>, WireError> {
    let kind = frame.kind;
    if !kind.is_response() {
        return Err(WireError::UnexpectedKind { kind, expected: "a response" });
    }
    let mut fields = FieldReader::new(kind, frame.meta);
    let request = RequestId(fields.u64()?);
    let decoded = match kind {
        FrameKind::Appended => {
            Response::Appended { request, first: Position(fields.u64()?), records: fields.u32()? }
        }
        FrameKind::Records => {
            let (first, tail) = (Position(fields.u64()?), Position(fields.u64()?));
            let (records, size) = (fields.u32()?, fields.u32()? as usize);
            let block_size = frame.payload().len().checked_sub(size);
            let block_size =
                block_size.ok_or_else(|| fields.malformed("its timestamps are truncated"))?;
            let (block, timestamps) = frame.payload().split_at(block_size);
            let timestamps = Timestamps::new(timestamps);
            if timestamps.bytes().len() != size {
                return Err(fields.malformed("its timestamps are truncated"));
            }
            Response::Records { request, first, records, tail, block, timestamps }
        }
        FrameKind::TailReply => Response::TailReply { request, tail: Position(fields.u64()?) },
        FrameKind::StatusReply => Response::StatusReply { request, json: frame.payload() },
        FrameKind::LeadershipTransferred => {
            Response::LeadershipTransferred { request, node: NodeId(fields.u16()?) }
        }
        FrameKind::Founded => Response::Founded { request, cluster: ClusterId(fields.u128()?) },
        FrameKind::SessionOpened => {
            Response::SessionOpened { request, session: SessionId(fields.u64()?) }
        }
        FrameKind::LogCreated => {
            let log = LogId(fields.u32()?);
            Response::LogCreated { request, log, created: fields.flag()? }
        }
        FrameKind::Trimmed => Response::Trimmed { request, first: Position(fields.u64()?) },
        FrameKind::LogsReply => Response::LogsReply { request, json: frame.payload() },
        FrameKind::Tokens => Response::Tokens { request, tokens: frame.payload() },
        FrameKind::StoredTokens => Response::StoredTokens { request, tokens: frame.payload() },
        FrameKind::Keys => {
            let (term, leader) = (fields.u64()?, fields.node_option()?);
            Response::Keys { request, term, leader, reply: frame.payload() }
        }
        FrameKind::Done => Response::Done { request },
        _ => {
            let error = ErrorCode::from_number(fields.u16()?)
                .ok_or_else(|| fields.malformed("an unknown error code"))?;
            let (leader, detail) = (fields.node_option()?, fields.u64()?);
            Response::Failed { request, error, leader, detail, text: fields.text()? }
        }
    };
    fields.end()?;
    let carries_payload = matches!(
        kind,
        FrameKind::Records
            | FrameKind::StatusReply
            | FrameKind::LogsReply
            | FrameKind::Tokens
            | FrameKind::StoredTokens
            | FrameKind::Keys
    );
    if !carries_payload && !frame.payload().is_empty() {
        return Err(fields.malformed("it carries a payload"));
    }
    Ok(decoded)
}
