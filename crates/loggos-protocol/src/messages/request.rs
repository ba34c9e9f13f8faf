//! Client requests and their encoding in frames.

use super::{ReadLevel, RequestId};
use crate::conditions::{AppendConditions, Retention, SessionConfig};
use crate::decoder::{Frame, PayloadBuffer};
use crate::error::WireError;
use crate::fields::{FieldReader, FieldWriter};
use crate::frame::{FrameEncoder, PayloadStamp};
use crate::ids::{Epoch, FenceToken, GroupId, LogId, NodeId, Position, Sequence, SessionId};
use crate::kind::FrameKind;
use crate::limits::LOG_NAME_BYTES_MAX;

const FLAG_IF_TAIL: u8 = 1;
const FLAG_FENCE: u8 = 2;

/// A request from a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request<'a> {
    /// Append these records atomically and in order.
    Append {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
        /// The append's session, sequence number and conditions.
        conditions: AppendConditions,
        /// How many records `block` holds.
        records: u32,
        /// The record block, which has not been validated yet.
        block: &'a [u8],
    },
    /// Read records starting at a position.
    Read {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
        /// The position of the first record to return.
        from: Position,
        /// The maximum number of records to return.
        records_max: u32,
        /// The maximum number of record bytes to return. The first record is returned even if it is
        /// larger.
        bytes_max: u32,
        /// The consistency level of the read.
        level: ReadLevel,
        /// If there is no record at `from` yet, wait up to this many milliseconds for one.
        wait_ms: u32,
    },
    /// Return the log's tail: the position that the next record will get.
    Tail {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
        /// The consistency level of the read.
        level: ReadLevel,
    },
    /// Abandon the records of a slot that no member can read any more.
    Abandon {
        /// The id that is echoed in the response.
        request: RequestId,
        /// A slot that [`crate::DamageStatus::lost`] lists at the leader.
        slot: u64,
    },
    /// Confirm that the members' clocks are correct. The leader accepts any clock jump, and sets
    /// the group's time back if it is ahead of the clocks. The node must support feature level 2.
    ConfirmClock {
        /// The id that is echoed in the response.
        request: RequestId,
    },
    /// Take the next step of a membership change. Repeat the request as long as the reply is
    /// [`crate::ErrorCode::ChangePending`].
    ChangeMembers {
        /// The id that is echoed in the response.
        request: RequestId,
        /// If set, the change is proposed only in this epoch.
        if_epoch: Option<Epoch>,
        /// The desired state, as an encoded [`crate::MemberChange`].
        change: &'a [u8],
    },
    /// Propose values that a restore has built, with their own timestamps. Repeating it is safe.
    Restore {
        /// The id that is echoed in the response.
        request: RequestId,
        /// At most 64 batches, each prefixed with its length (u32).
        values: &'a [u8],
    },
    /// Create, revoke, list or check tokens.
    Access {
        /// The id that is echoed in the response.
        request: RequestId,
        /// An encoded [`crate::AccessRequest`]. It may hold a secret.
        asked: &'a [u8],
    },
    /// Change a key space, through the log.
    ChangeKeys {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The block of a [`crate::kv::ChangeRequest`].
        block: &'a [u8],
    },
    /// Read a key space, or wait for its events.
    QueryKeys {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The consistency level of the read.
        level: ReadLevel,
        /// The query, as an encoded [`crate::kv::QueryRequest`].
        query: &'a [u8],
    },
    /// Transfer the leadership to a member.
    TransferLeadership {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The member that should become the leader.
        node: NodeId,
    },
    /// Found the cluster, or return its id if it is already founded.
    Init {
        /// The id that is echoed in the response.
        request: RequestId,
        /// Answer after this many milliseconds at the latest.
        wait_ms: u32,
    },
    /// Return the node's status.
    Status {
        /// The id that is echoed in the response.
        request: RequestId,
    },
    /// Open a session, in which each append takes effect once.
    OpenSession {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The session's timeout, window and nonce.
        config: SessionConfig,
    },
    /// Close a session before it expires.
    CloseSession {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The session to close.
        session: SessionId,
    },
    /// Create a log, or return the existing log with that name.
    CreateLog {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log's name, as users write it.
        name: &'a str,
        /// The largest record that the log accepts, in bytes.
        record_bytes_max: u32,
        /// The log's retention policy.
        retention: Retention,
    },
    /// Delete a log with all of its records.
    DeleteLog {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
    },
    /// Drop the log's records below a position.
    Trim {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
        /// The first position to keep. A position beyond the tail is clamped to the tail.
        before: Position,
        /// Trim only if the log has not accepted a higher fencing token. The log then adopts this
        /// one.
        fence: Option<FenceToken>,
    },
    /// Set a log's retention policy.
    SetRetention {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
        /// The new retention policy.
        retention: Retention,
    },
    /// Describe the log with this name.
    FindLog {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The log's name, as users write it.
        name: &'a str,
        /// The consistency level of the read.
        level: ReadLevel,
    },
    /// List the logs whose names sort after `after`, in name order.
    ListLogs {
        /// The id that is echoed in the response.
        request: RequestId,
        /// The name to start after. An empty string starts at the beginning.
        after: &'a str,
        /// The maximum number of logs to return, or 0 for the server's page size. With `u32::MAX`,
        /// later pages on this connection describe the same slot as the first page.
        logs_max: u32,
        /// The consistency level of the read.
        level: ReadLevel,
    },
    /// Subscribe to the log starting at `from`. As records are applied, the server sends
    /// [`super::Response::Records`] while there is credit, until [`Request::Unfollow`].
    Follow {
        /// Identifies the subscription, and is echoed in every response.
        request: RequestId,
        /// The log that the request applies to.
        log: LogId,
        /// The position of the first record to return.
        from: Position,
        /// The number of record bytes, including length prefixes, that the server may send before
        /// it needs a [`Request::Credit`]. The server may exceed it by one record.
        credit_bytes: u32,
    },
    /// Grant more credit to a subscription. There is no response.
    Credit {
        /// The [`Request::Follow`] that it belongs to.
        request: RequestId,
        /// Bytes of records, with their length prefixes.
        bytes: u32,
    },
    /// Cancel a subscription. Its last response is [`super::Response::Done`].
    Unfollow {
        /// The [`Request::Follow`] that it belongs to.
        request: RequestId,
    },
}

impl Request<'_> {
    /// The id that the response will carry.
    pub fn id(&self) -> RequestId {
        match *self {
            Request::Append { request, .. }
            | Request::Read { request, .. }
            | Request::Tail { request, .. }
            | Request::TransferLeadership { request, .. }
            | Request::Abandon { request, .. }
            | Request::ConfirmClock { request }
            | Request::Restore { request, .. }
            | Request::Access { request, .. }
            | Request::ChangeKeys { request, .. }
            | Request::QueryKeys { request, .. }
            | Request::ChangeMembers { request, .. }
            | Request::Init { request, .. }
            | Request::Status { request }
            | Request::OpenSession { request, .. }
            | Request::CloseSession { request, .. }
            | Request::CreateLog { request, .. }
            | Request::DeleteLog { request, .. }
            | Request::Trim { request, .. }
            | Request::SetRetention { request, .. }
            | Request::FindLog { request, .. }
            | Request::ListLogs { request, .. }
            | Request::Follow { request, .. }
            | Request::Credit { request, .. }
            | Request::Unfollow { request } => request,
        }
    }

    /// The client-facing id of the log that the request applies to.
    pub fn log(&self) -> Option<LogId> {
        match *self {
            Request::Append { log, .. }
            | Request::Read { log, .. }
            | Request::Tail { log, .. }
            | Request::DeleteLog { log, .. }
            | Request::Trim { log, .. }
            | Request::SetRetention { log, .. }
            | Request::Follow { log, .. } => Some(log),
            Request::TransferLeadership { .. }
            | Request::Abandon { .. }
            | Request::ConfirmClock { .. }
            | Request::Restore { .. }
            | Request::Access { .. }
            | Request::ChangeKeys { .. }
            | Request::QueryKeys { .. }
            | Request::ChangeMembers { .. }
            | Request::Init { .. }
            | Request::Status { .. }
            | Request::OpenSession { .. }
            | Request::CloseSession { .. }
            | Request::CreateLog { .. }
            | Request::FindLog { .. }
            | Request::ListLogs { .. }
            | Request::Credit { .. }
            | Request::Unfollow { .. } => None,
        }
    }

    /// The name of the log that the request applies to.
    pub fn log_name(&self) -> Option<&str> {
        match self {
            Request::CreateLog { name, .. } | Request::FindLog { name, .. } => Some(name),
            _ => None,
        }
    }
}

/// Adds the frame of `request` to the end of `out`.
///
/// # Panics
/// If an append's block exceeds the frame's payload limit. Names longer than [`LOG_NAME_BYTES_MAX`]
/// are truncated instead. The client must check both beforehand.
pub fn encode_request(
    request: &Request<'_>,
    group: GroupId,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
) {
    if let Request::Append { request, log, conditions, records, block } = *request {
        let head = AppendHead { request, log, conditions, records };
        encode_append(&head, group, encoder, out, |out| out.extend_from_slice(block));
        return;
    }
    let start = FrameEncoder::begin(out);
    out.put_u64(request.id().0);
    let mut payload: &[u8] = &[];
    let kind = match *request {
        Request::Append { .. } => unreachable!("encoded above"),
        Request::Read { request: _, log, from, records_max, bytes_max, level, wait_ms } => {
            out.put_u32(log.0);
            out.put_u64(from.0);
            out.put_u32(records_max);
            out.put_u32(bytes_max);
            out.put_u8(level as u8);
            out.put_u32(wait_ms);
            FrameKind::Read
        }
        Request::Tail { request: _, log, level } => {
            out.put_u32(log.0);
            out.put_u8(level as u8);
            FrameKind::Tail
        }
        Request::TransferLeadership { request: _, node } => {
            out.put_u16(node.0);
            FrameKind::TransferLeadership
        }
        Request::ChangeMembers { request: _, if_epoch, change } => {
            out.put_u8(u8::from(if_epoch.is_some()));
            if_epoch.iter().for_each(|epoch| out.put_u32(epoch.0));
            out.put_bytes(change);
            FrameKind::ChangeMembers
        }
        Request::Restore { request: _, values } => {
            payload = values;
            FrameKind::Restore
        }
        Request::ChangeKeys { request: _, block } => {
            payload = block;
            FrameKind::ChangeKeys
        }
        Request::QueryKeys { request: _, level, query } => {
            out.put_u8(level as u8);
            payload = query;
            FrameKind::QueryKeys
        }
        Request::Access { request: _, asked } => {
            out.put_bytes(asked);
            FrameKind::Access
        }
        Request::Abandon { request: _, slot } => {
            out.put_u64(slot);
            FrameKind::Abandon
        }
        Request::Init { request: _, wait_ms } => {
            out.put_u32(wait_ms);
            FrameKind::Init
        }
        Request::Status { request: _ } => FrameKind::Status,
        Request::ConfirmClock { request: _ } => FrameKind::ConfirmClock,
        Request::OpenSession { request: _, config } => {
            out.put_u32(config.timeout_ms);
            out.put_u32(config.window);
            out.put_u64(config.nonce as u64);
            out.put_u64((config.nonce >> 64) as u64);
            FrameKind::OpenSession
        }
        Request::CloseSession { request: _, session } => {
            out.put_u64(session.0);
            FrameKind::CloseSession
        }
        Request::CreateLog { request: _, name, record_bytes_max, retention } => {
            out.put_u32(record_bytes_max);
            out.extend_from_slice(&retention.encode());
            out.put_text(name, LOG_NAME_BYTES_MAX);
            FrameKind::CreateLog
        }
        Request::DeleteLog { request: _, log } => {
            out.put_u32(log.0);
            FrameKind::DeleteLog
        }
        Request::Trim { request: _, log, before, fence } => {
            out.put_u32(log.0);
            out.put_u64(before.0);
            out.put_u8(if fence.is_some() { FLAG_FENCE } else { 0 });
            if let Some(token) = fence {
                out.put_u64(token.0);
            }
            FrameKind::Trim
        }
        Request::SetRetention { request: _, log, retention } => {
            out.put_u32(log.0);
            out.extend_from_slice(&retention.encode());
            FrameKind::SetRetention
        }
        Request::FindLog { request: _, name, level } => {
            out.put_u8(level as u8);
            out.put_text(name, LOG_NAME_BYTES_MAX);
            FrameKind::FindLog
        }
        Request::ListLogs { request: _, after, logs_max, level } => {
            out.put_u32(logs_max);
            out.put_u8(level as u8);
            out.put_text(after, LOG_NAME_BYTES_MAX);
            FrameKind::ListLogs
        }
        Request::Follow { request: _, log, from, credit_bytes } => {
            out.put_u32(log.0);
            out.put_u64(from.0);
            out.put_u32(credit_bytes);
            FrameKind::Follow
        }
        Request::Credit { request: _, bytes } => {
            out.put_u32(bytes);
            FrameKind::Credit
        }
        Request::Unfollow { request: _ } => FrameKind::Unfollow,
    };
    let meta_end = out.len();
    encoder.finish(kind, group, start..meta_end, PayloadStamp::of(payload), out);
    out.extend_from_slice(payload);
}

/// [`Request::Append`] without its block.
#[derive(Clone, Copy, Debug)]
pub struct AppendHead {
    /// The id that is echoed in the response.
    pub request: RequestId,
    /// The log that the request applies to.
    pub log: LogId,
    /// The append's session, sequence number and conditions.
    pub conditions: AppendConditions,
    /// How many records the block holds.
    pub records: u32,
}

/// Adds the frame of an append to the end of `out`; `put_block` adds the block itself, so that the
/// records are copied once.
///
/// # Panics
/// See [`encode_request`].
pub fn encode_append(
    head: &AppendHead,
    group: GroupId,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
    put_block: impl FnOnce(&mut Vec<u8>),
) {
    let start = FrameEncoder::begin(out);
    out.put_u64(head.request.0);
    out.put_u32(head.log.0);
    let AppendConditions { session, sequence, unanswered, if_tail, fence } = head.conditions;
    out.put_u64(session.0);
    out.put_u64(sequence.0);
    out.put_u32(head.records);
    out.put_u16(unanswered);
    let if_tail_flag = if if_tail.is_some() { FLAG_IF_TAIL } else { 0 };
    out.put_u8(if_tail_flag | if fence.is_some() { FLAG_FENCE } else { 0 });
    if let Some(position) = if_tail {
        out.put_u64(position.0);
    }
    if let Some(token) = fence {
        out.put_u64(token.0);
    }
    let meta_end = out.len();
    put_block(out);
    let payload = PayloadStamp::of(&out[meta_end..]);
    encoder.finish(FrameKind::Append, group, start..meta_end, payload, out);
}

/// Decodes the request in `frame`.
///
/// # Errors
/// [`WireError::UnexpectedKind`] if the frame is not a request, or [`WireError::Malformed`] if its
/// fields are invalid for its kind.
pub fn decode_request<'f, B: PayloadBuffer>(
    frame: &'f Frame<'_, B>,
) -> Result<Request<'f>, WireError> {
    let kind = frame.kind;
    if !kind.is_request() {
        return Err(WireError::UnexpectedKind { kind, expected: "a request" });
    }
    let mut fields = FieldReader::new(kind, frame.meta);
    let request = RequestId(fields.u64()?);
    let decoded = match kind {
        FrameKind::Append => append(request, &mut fields, frame.payload())?,
        FrameKind::Read => Request::Read {
            request,
            log: LogId(fields.u32()?),
            from: Position(fields.u64()?),
            records_max: fields.u32()?,
            bytes_max: fields.u32()?,
            level: level(&mut fields)?,
            wait_ms: fields.u32()?,
        },
        FrameKind::Tail => {
            Request::Tail { request, log: LogId(fields.u32()?), level: level(&mut fields)? }
        }
        FrameKind::TransferLeadership => {
            Request::TransferLeadership { request, node: NodeId(fields.u16()?) }
        }
        FrameKind::ChangeMembers => {
            let if_epoch = if fields.flag()? { Some(Epoch(fields.u32()?)) } else { None };
            Request::ChangeMembers { request, if_epoch, change: fields.bytes()? }
        }
        FrameKind::Restore => Request::Restore { request, values: frame.payload() },
        FrameKind::ChangeKeys => Request::ChangeKeys { request, block: frame.payload() },
        FrameKind::QueryKeys => {
            Request::QueryKeys { request, level: level(&mut fields)?, query: frame.payload() }
        }
        FrameKind::Access => Request::Access { request, asked: fields.bytes()? },
        FrameKind::Abandon => Request::Abandon { request, slot: fields.u64()? },
        FrameKind::Init => Request::Init { request, wait_ms: fields.u32()? },
        FrameKind::OpenSession => {
            let (timeout_ms, window) = (fields.u32()?, fields.u32()?);
            let nonce = u128::from(fields.u64()?) | u128::from(fields.u64()?) << 64;
            let config = SessionConfig { timeout_ms, window, nonce };
            Request::OpenSession { request, config }
        }
        FrameKind::CloseSession => {
            Request::CloseSession { request, session: SessionId(fields.u64()?) }
        }
        FrameKind::CreateLog => {
            let (record_bytes_max, retention) = (fields.u32()?, retention(&mut fields)?);
            Request::CreateLog { request, name: fields.text()?, record_bytes_max, retention }
        }
        FrameKind::DeleteLog => Request::DeleteLog { request, log: LogId(fields.u32()?) },
        FrameKind::Trim => {
            let (log, before) = (LogId(fields.u32()?), Position(fields.u64()?));
            let fence = match fields.u8()? {
                0 => None,
                FLAG_FENCE => Some(FenceToken(fields.u64()?)),
                _ => return Err(fields.malformed("an unknown condition")),
            };
            Request::Trim { request, log, before, fence }
        }
        FrameKind::SetRetention => {
            let log = LogId(fields.u32()?);
            Request::SetRetention { request, log, retention: retention(&mut fields)? }
        }
        FrameKind::FindLog => {
            let level = level(&mut fields)?;
            Request::FindLog { request, name: fields.text()?, level }
        }
        FrameKind::ListLogs => {
            let (logs_max, level) = (fields.u32()?, level(&mut fields)?);
            Request::ListLogs { request, after: fields.text()?, logs_max, level }
        }
        FrameKind::Follow => Request::Follow {
            request,
            log: LogId(fields.u32()?),
            from: Position(fields.u64()?),
            credit_bytes: fields.u32()?,
        },
        FrameKind::Credit => Request::Credit { request, bytes: fields.u32()? },
        FrameKind::Unfollow => Request::Unfollow { request },
        FrameKind::ConfirmClock => Request::ConfirmClock { request },
        _ => Request::Status { request },
    };
    fields.end()?;
    let carries_payload = matches!(
        kind,
        FrameKind::Append | FrameKind::Restore | FrameKind::ChangeKeys | FrameKind::QueryKeys
    );
    if !carries_payload && !frame.payload().is_empty() {
        return Err(fields.malformed("it carries a payload"));
    }
    Ok(decoded)
}

fn retention(fields: &mut FieldReader<'_>) -> Result<Retention, WireError> {
    let mut bytes = [0; Retention::ENCODED_SIZE];
    for limit in bytes.as_chunks_mut().0 {
        *limit = fields.u64()?.to_le_bytes();
    }
    Ok(Retention::decode(&bytes))
}

fn level(fields: &mut FieldReader<'_>) -> Result<ReadLevel, WireError> {
    let number = fields.u8()?;
    ReadLevel::from_number(number).ok_or_else(|| fields.malformed("an unknown read level"))
}

#[inline]
fn append<'f>(
    request: RequestId,
    fields: &mut FieldReader<'f>,
    block: &'f [u8],
) -> Result<Request<'f>, WireError> {
    let log = LogId(fields.u32()?);
    let (session, sequence) = (SessionId(fields.u64()?), Sequence(fields.u64()?));
    let records = fields.u32()?;
    let unanswered = fields.u16()?;
    let flags = fields.u8()?;
    if flags & !(FLAG_IF_TAIL | FLAG_FENCE) != 0 {
        return Err(fields.malformed("an unknown condition"));
    }
    let if_tail = match flags & FLAG_IF_TAIL {
        0 => None,
        _ => Some(Position(fields.u64()?)),
    };
    let fence = match flags & FLAG_FENCE {
        0 => None,
        _ => Some(FenceToken(fields.u64()?)),
    };
    let conditions = AppendConditions { session, sequence, unanswered, if_tail, fence };
    Ok(Request::Append { request, log, conditions, records, block })
}
