//! Encodes each [`Message`] between replicas as a frame, and decodes it again.
//!
//! A value is sent as the payload, with the checksum it was sealed with. Guarantee: decoding
//! returns exactly the message that was encoded. Interpreting it, such as detecting a stale ballot,
//! is left to the core.

use std::num::NonZeroU32;
use std::num::NonZeroU64;

use loggos_base::limits::{KIB, MEMBERS_MAX};
use loggos_base::{Ballot, Batch, BlockPool, Checksum, Epoch, Extent, GroupId, NodeId, Slot};
use loggos_log::RoomLevel;
use loggos_paxos::{
    ACCEPT_AHEAD_SLOTS_LIMIT, AcceptedSlot, Fitness, Message, Release, SnapshotMessage,
};
use loggos_protocol::{
    FieldReader, FieldWriter, FrameEncoder, FrameKind, PAYLOAD_SIZE_MAX, PayloadStamp, WireError,
};

use super::buffers::{Frame, into_batch, stamp_of};

/// Values smaller than this are copied into the frame's buffer, because a separate part in a
/// vectored send costs more than the copy.
pub(crate) const INLINE_VALUE_BYTES_MAX: usize = 2 * KIB;
/// The maximum number of slots that one promise can report.
pub(crate) const PROMISE_SLOTS_MAX: usize = 64 * KIB;

// A promise must be able to report every slot that a replica may have accepted ahead.
const _: () = assert!(ACCEPT_AHEAD_SLOTS_LIMIT as usize <= PROMISE_SLOTS_MAX);

/// The encoded size of an accepted slot: slot, ballot round, ballot node and checksum.
const ACCEPTED_SLOT_SIZE: usize = 8 + 8 + 2 + 4;

const _: () = assert!(PROMISE_SLOTS_MAX * ACCEPTED_SLOT_SIZE <= PAYLOAD_SIZE_MAX);

/// Decodes the field types that appear only in messages between nodes.
trait PeerFields {
    fn ballot(&mut self) -> Result<Ballot, WireError>;
    fn slot(&mut self) -> Result<Slot, WireError>;
}

impl PeerFields for FieldReader<'_> {
    fn ballot(&mut self) -> Result<Ballot, WireError> {
        Ok(Ballot { round: self.u64()?, node: NodeId(self.u16()?) })
    }
    fn slot(&mut self) -> Result<Slot, WireError> {
        let slot = Slot(self.u64()?);
        if slot > Slot::MAX {
            return Err(self.malformed("it names a slot over the limit"));
        }
        Ok(slot)
    }
}

fn put_ballot(ballot: Ballot, out: &mut Vec<u8>) {
    out.put_u64(ballot.round);
    out.put_u16(ballot.node.0);
}

fn put_range(first: Slot, last: Slot, out: &mut Vec<u8>) {
    out.put_u64(first.0);
    out.put_u64(last.0);
}

/// Appends the frame of `message` to `out`. Returns `Some(value)` if only the head was appended:
/// the caller must send the value directly after it. Returns `None` if the frame is complete.
///
/// # Panics
/// When a promise reports more than [`PROMISE_SLOTS_MAX`] slots.
pub fn encode_message(
    message: &Message<Batch>,
    group: GroupId,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
) -> Option<Batch> {
    let start = FrameEncoder::begin(out);
    let (kind, value) = put_meta(message, out);
    let meta_end = out.len();
    if let Message::Promise { accepted, .. } = message {
        assert!(accepted.len() <= PROMISE_SLOTS_MAX, "a promise of {} slots", accepted.len());
        accepted.iter().for_each(|entry| put_accepted_slot(entry, out));
        let payload = PayloadStamp::of(&out[meta_end..]);
        encoder.finish(kind, group, start..meta_end, payload, out);
        return None;
    }
    let Some(value) = value else {
        encoder.finish(kind, group, start..meta_end, PayloadStamp::NONE, out);
        return None;
    };
    encoder.finish(kind, group, start..meta_end, stamp_of(value), out);
    if value.value_size() >= INLINE_VALUE_BYTES_MAX {
        return Some(value.clone());
    }
    out.extend_from_slice(value.value());
    None
}

fn put_accepted_slot(entry: &AcceptedSlot, out: &mut Vec<u8>) {
    out.put_u64(entry.slot.0);
    put_ballot(entry.ballot, out);
    out.put_u32(entry.checksum.0);
}

fn put_release(release: &Release, out: &mut Vec<u8>) {
    put_ballot(release.ballot, out);
    out.put_u64(release.sequence);
}

fn release(fields: &mut FieldReader<'_>) -> Result<Release, WireError> {
    Ok(Release { ballot: fields.ballot()?, sequence: fields.u64()? })
}

/// Writes the fields; returns the kind and the value, if the message has one.
fn put_meta<'m>(message: &'m Message<Batch>, out: &mut Vec<u8>) -> (FrameKind, Option<&'m Batch>) {
    match message {
        Message::PreVote { ballot, chosen } => {
            put_ballot(*ballot, out);
            out.put_u64(chosen.0);
            (FrameKind::PreVote, None)
        }
        Message::PreVoteReply { ballot, granted, promised, chosen } => {
            put_ballot(*ballot, out);
            out.put_u8(u8::from(*granted));
            put_ballot(*promised, out);
            out.put_u64(chosen.0);
            (FrameKind::PreVoteReply, None)
        }
        Message::Prepare { ballot, chosen, release } => {
            put_ballot(*ballot, out);
            out.put_u64(chosen.0);
            put_release(release, out);
            (FrameKind::Prepare, None)
        }
        Message::Promise { ballot, chosen, accepted: _, truncated } => {
            put_ballot(*ballot, out);
            out.put_u64(chosen.0);
            out.put_u8(u8::from(*truncated));
            (FrameKind::Promise, None)
        }
        Message::Truncation { ballot, sequence, id, votes } => {
            put_ballot(*ballot, out);
            out.put_u64(*sequence);
            out.put_u64(*id);
            out.put_u8(u8::from(*votes));
            (FrameKind::Truncation, None)
        }
        Message::TruncationBound { ballot, id, through } => {
            put_ballot(*ballot, out);
            out.put_u64(*id);
            out.put_u64(through.0);
            (FrameKind::TruncationBound, None)
        }
        Message::Nack { ballot, promised } => {
            put_ballot(*ballot, out);
            put_ballot(*promised, out);
            (FrameKind::Nack, None)
        }
        Message::Accept { ballot, slot, chosen, value } => {
            put_ballot(*ballot, out);
            out.put_u64(slot.0);
            out.put_u64(chosen.0);
            (FrameKind::Accept, Some(value))
        }
        Message::Accepted { ballot, slot } => {
            put_ballot(*ballot, out);
            out.put_u64(slot.0);
            (FrameKind::Accepted, None)
        }
        Message::AcceptRejected { ballot, slot } => {
            put_ballot(*ballot, out);
            out.put_u64(slot.0);
            (FrameKind::AcceptRejected, None)
        }
        Message::Heartbeat { ballot, chosen, sequence, lease_ms } => {
            put_ballot(*ballot, out);
            out.put_u64(chosen.0);
            out.put_u64(*sequence);
            out.put_u32(*lease_ms);
            (FrameKind::Heartbeat, None)
        }
        Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness } => {
            put_ballot(*ballot, out);
            out.put_u64(*sequence);
            out.put_u64(chosen.0);
            out.put_u8(u8::from(*granted));
            out.put_u8(*priority);
            out.put_u8(u8::from(fitness.disk_full));
            out.put_u8(u8::from(fitness.retiring));
            out.put_u8(u8::from(fitness.bound));
            out.put_u32(fitness.write_us.map_or(0, NonZeroU32::get));
            (FrameKind::HeartbeatReply, None)
        }
        Message::TimeoutNow { release, chosen, slow } => {
            put_release(release, out);
            out.put_u64(chosen.0);
            out.put_u8(u8::from(*slow));
            (FrameKind::TimeoutNow, None)
        }
        Message::ReadIndex { id, lease } => {
            out.put_u64(*id);
            out.put_u8(u8::from(*lease));
            (FrameKind::ReadIndex, None)
        }
        Message::ReadIndexReply { id, index } => {
            out.put_u64(*id);
            out.put_u64(index.0);
            (FrameKind::ReadIndexReply, None)
        }
        Message::Fetch { first, last } => {
            put_range(*first, *last, out);
            (FrameKind::Fetch, None)
        }
        Message::Learn { slot, ballot, value } => {
            out.put_u64(slot.0);
            put_ballot(*ballot, out);
            (FrameKind::Learn, Some(value))
        }
        Message::FetchAccepted { ballot, slot } => {
            put_ballot(*ballot, out);
            out.put_u64(slot.0);
            (FrameKind::FetchAccepted, None)
        }
        Message::SlotsTrimmed { through } => {
            out.put_u64(through.0);
            (FrameKind::SlotsTrimmed, None)
        }
        Message::Snapshot(message) => put_snapshot_meta(message, out),
        Message::StateHash { slot, hash } => {
            out.put_u64(slot.0);
            out.put_u64(*hash);
            (FrameKind::StateHash, None)
        }
        Message::AcceptedValue { ballot, slot, accepted, value } => {
            put_ballot(*ballot, out);
            out.put_u64(slot.0);
            put_ballot(*accepted, out);
            (FrameKind::AcceptedValue, Some(value))
        }
    }
}

fn put_snapshot_meta<'m>(
    message: &'m SnapshotMessage<Batch>,
    out: &mut Vec<u8>,
) -> (FrameKind, Option<&'m Batch>) {
    match message {
        SnapshotMessage::Fetch { slot, offset } => {
            out.put_u64(slot.0);
            out.put_u64(*offset);
            (FrameKind::FetchSnapshot, None)
        }
        SnapshotMessage::Chunk { slot, size, offset, bytes } => {
            out.put_u64(slot.0);
            out.put_u64(*size);
            out.put_u64(*offset);
            (FrameKind::SnapshotChunk, Some(bytes))
        }
        SnapshotMessage::Founding(founding) => (FrameKind::FoundedAs, Some(founding)),
        SnapshotMessage::FetchLayouts { first, last } => {
            put_range(*first, *last, out);
            (FrameKind::FetchLayouts, None)
        }
        SnapshotMessage::Layouts { first, last, layouts } => {
            put_range(*first, *last, out);
            (FrameKind::Layouts, Some(layouts))
        }
        SnapshotMessage::FetchCovered { first, last } => {
            put_range(*first, *last, out);
            (FrameKind::FetchCovered, None)
        }
        SnapshotMessage::Layout { slot, layout } => {
            out.put_u64(slot.0);
            (FrameKind::CoveredLayout, Some(layout))
        }
        SnapshotMessage::Slot { slot, ballot, value } => {
            out.put_u64(slot.0);
            put_ballot(*ballot, out);
            (FrameKind::CoveredSlot, Some(value))
        }
    }
}

/// A keepalive between two members. It reports on both of their connections, so that one that died
/// silently is detected. It is not a Paxos message, and never reaches the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alive {
    /// The sender's number for the connection that carries this keepalive.
    pub line: u64,
    /// The `line` of the connection in the opposite direction, or 0 if the sender does not know it.
    pub heard_line: u64,
    /// The bytes that the sender has received on the connection `heard_line`.
    pub heard_bytes: u64,
    /// The durable progress of all members as known to the sender, including its own. Relaying it
    /// spreads reports that only one member has seen.
    pub extents: Vec<(NodeId, Extent)>,
    /// The sender has checkpointed all slots up to this one, and will never request them again.
    pub covered: Slot,
    /// The sender durably holds the start of this epoch and every retained record before it. 0
    /// while the sender lacks any of them.
    pub held: Epoch,
    /// The sender's time of day, in milliseconds since 1970.
    pub time_of_day_ms: u64,
    /// The sender's free capacity. Omitted for receivers that do not support feature level 7.
    pub resources: Option<Resources>,
}

/// A member's remaining capacity, as reported in keepalives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    pub level: RoomLevel,
    /// The disk space left for appends. `None` if it exceeds all that can be in flight.
    pub append_bytes: Option<u64>,
    /// What a full member can still store for its quorum. It is sent in place of `append_bytes`.
    /// `None` also from version 0.3.0, which sends 0.
    pub reserve_bytes: Option<NonZeroU64>,
    /// Whether the member's key spaces have used up their share of its memory.
    pub lacks_key_memory: bool,
    /// Whether the member cannot use the tier's store.
    pub lacks_store: bool,
    /// Whether the member's disk has stopped completing operations.
    pub is_hung: bool,
    /// Whether the member has no clients, so it does not need to learn of chosen slots promptly.
    pub has_no_clients: bool,
    /// Whether the member's segments are too small for huge entries.
    pub has_small_segments: bool,
    /// Whether the member's disk is full, but compaction by key may still write to it.
    pub has_cleaning_room: bool,
    /// The first slot that holds a record which the member still retains.
    pub first_needed: Slot,
    pub token_policy: TokenPolicy,
}

/// What a node's own settings say about access tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TokenPolicy {
    /// The node has not said yet, or its version does not report this.
    #[default]
    Unknown = 0,
    /// The node has no root token, so it cannot serve a cluster that requires tokens.
    Off = 1,
    /// The node has a root token, and would serve anonymous clients too.
    Optional = 2,
    Required = 3,
}

impl Resources {
    pub(crate) const FEATURE_LEVEL: u16 = 7;
    const LACKS_KEY_MEMORY: u8 = 1;
    const LACKS_STORE: u8 = 2;
    const NO_CLIENTS: u8 = 4;
    const SMALL_SEGMENTS: u8 = 8;
    const CLEANING_ROOM: u8 = 16;
    const HUNG: u8 = 128;
    /// The two bits below `HUNG` hold the token policy.
    const TOKEN_POLICY_SHIFT: u8 = 5;

    #[inline]
    pub(crate) fn has_shortage(&self) -> bool {
        let Resources { has_no_clients, has_small_segments, token_policy, .. } = *self;
        self.differs_urgently(&Resources {
            has_no_clients,
            has_small_segments,
            token_policy,
            ..Resources::default()
        })
    }

    /// Whether any field but `first_needed` has changed, so that peers must be told at once.
    pub(crate) fn differs_urgently(&self, earlier: &Resources) -> bool {
        *self != Resources { first_needed: self.first_needed, ..*earlier }
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.level as u8);
        let memory = if self.lacks_key_memory { Resources::LACKS_KEY_MEMORY } else { 0 };
        let store = if self.lacks_store { Resources::LACKS_STORE } else { 0 };
        let clients = if self.has_no_clients { Resources::NO_CLIENTS } else { 0 };
        let segments = if self.has_small_segments { Resources::SMALL_SEGMENTS } else { 0 };
        let cleaning = if self.has_cleaning_room { Resources::CLEANING_ROOM } else { 0 };
        let tokens = (self.token_policy as u8) << Resources::TOKEN_POLICY_SHIFT;
        let hung = if self.is_hung { Resources::HUNG } else { 0 };
        out.put_u8(memory | store | clients | segments | cleaning | tokens | hung);
        out.put_u64(self.reserve_bytes.map(u64::from).or(self.append_bytes).unwrap_or(u64::MAX));
        out.put_u64(self.first_needed.0);
    }

    fn read(fields: &mut FieldReader<'_>) -> Result<Resources, WireError> {
        let level = match fields.u8()? {
            0 => RoomLevel::Nothing,
            1 => RoomLevel::Trims,
            2 => RoomLevel::Copies,
            3 => RoomLevel::Appends,
            _ => return Err(fields.malformed("its disk space level is unknown")),
        };
        // Unknown flags are ignored, so that later versions can add some.
        let flags = fields.u8()?;
        let bytes = Some(fields.u64()?).filter(|bytes| *bytes != u64::MAX);
        let reserve_bytes = bytes.filter(|_| level < RoomLevel::Appends).and_then(NonZeroU64::new);
        Ok(Resources {
            level,
            lacks_key_memory: flags & Resources::LACKS_KEY_MEMORY != 0,
            lacks_store: flags & Resources::LACKS_STORE != 0,
            is_hung: flags & Resources::HUNG != 0,
            has_small_segments: flags & Resources::SMALL_SEGMENTS != 0,
            has_cleaning_room: flags & Resources::CLEANING_ROOM != 0,
            has_no_clients: flags & Resources::NO_CLIENTS != 0,
            append_bytes: if reserve_bytes.is_some() { Some(0) } else { bytes },
            reserve_bytes,
            first_needed: fields.slot()?,
            token_policy: match (flags >> Resources::TOKEN_POLICY_SHIFT) & 3 {
                0 => TokenPolicy::Unknown,
                1 => TokenPolicy::Off,
                2 => TokenPolicy::Optional,
                _ => TokenPolicy::Required,
            },
        })
    }
}

/// Adds the frame of `alive` to the end of `out`.
pub(crate) fn encode_alive(
    alive: &Alive,
    group: GroupId,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
) {
    let Alive { line, heard_line, heard_bytes, extents, covered, held, time_of_day_ms, resources } =
        alive;
    assert!(extents.len() <= MEMBERS_MAX, "{} members", extents.len());
    let start = FrameEncoder::begin(out);
    [line, heard_line, heard_bytes, time_of_day_ms]
        .into_iter()
        .for_each(|field| out.put_u64(*field));
    out.put_u16(extents.len() as u16);
    for (node, extent) in extents {
        out.put_u16(node.0);
        extent.write(out);
    }
    out.put_u64(covered.0);
    if *held > Epoch(0) || resources.is_some() {
        out.put_u32(held.0);
    }
    if let Some(resources) = resources {
        resources.write(out);
    }
    encoder.finish(FrameKind::Alive, group, start..out.len(), PayloadStamp::NONE, out);
}

/// The fields of a frame of kind [`FrameKind::Alive`].
///
/// # Errors
/// [`WireError::UnexpectedKind`] for another frame, [`WireError::Malformed`] when its fields are
/// not those of its kind.
pub fn decode_alive(frame: &Frame<'_>) -> Result<Alive, WireError> {
    let kind = frame.kind;
    if kind != FrameKind::Alive {
        return Err(WireError::UnexpectedKind { kind, expected: "a liveness message" });
    }
    if !frame.payload().is_empty() {
        return Err(WireError::Malformed { kind, why: "it carries a payload" });
    }
    let mut fields = FieldReader::new(kind, frame.meta);
    let (line, heard_line, heard_bytes) = (fields.u64()?, fields.u64()?, fields.u64()?);
    let time_of_day_ms = fields.u64()?;
    let count = usize::from(fields.u16()?);
    if count > MEMBERS_MAX {
        return Err(WireError::Malformed { kind, why: "it lists too many members" });
    }
    let mut extents = Vec::with_capacity(count);
    for _ in 0..count {
        extents.push((NodeId(fields.u16()?), Extent::read(&mut fields)?));
    }
    let covered = fields.slot()?;
    let held = Epoch(if fields.end().is_ok() { 0 } else { fields.u32()? });
    let resources = if fields.end().is_ok() { None } else { Some(Resources::read(&mut fields)?) };
    let alive =
        Alive { line, heard_line, heard_bytes, extents, covered, held, time_of_day_ms, resources };
    fields.end()?;
    Ok(alive)
}

/// The message of a peer's frame.
///
/// # Errors
/// [`WireError::UnexpectedKind`] for a frame that is no peer message, [`WireError::Malformed`]
/// when its fields are not those of its kind.
pub fn decode_message(frame: Frame<'_>, pool: &BlockPool) -> Result<Message<Batch>, WireError> {
    let kind = frame.kind;
    let carries_payload = kind.has_value() || kind == FrameKind::Promise;
    if !carries_payload && !frame.payload().is_empty() {
        return Err(WireError::Malformed { kind, why: "it carries a payload" });
    }
    let mut fields = FieldReader::new(kind, frame.meta);
    let f = &mut fields;
    let message = match kind {
        FrameKind::PreVote => Message::PreVote { ballot: f.ballot()?, chosen: f.slot()? },
        FrameKind::PreVoteReply => Message::PreVoteReply {
            ballot: f.ballot()?,
            granted: f.flag()?,
            promised: f.ballot()?,
            chosen: f.slot()?,
        },
        FrameKind::Prepare => {
            Message::Prepare { ballot: f.ballot()?, chosen: f.slot()?, release: release(f)? }
        }
        FrameKind::Promise => Message::Promise {
            ballot: f.ballot()?,
            chosen: f.slot()?,
            truncated: f.flag()?,
            accepted: accepted_slots(frame.payload())?,
        },
        FrameKind::Truncation => Message::Truncation {
            ballot: f.ballot()?,
            sequence: f.u64()?,
            id: f.u64()?,
            votes: f.flag()?,
        },
        FrameKind::TruncationBound => {
            Message::TruncationBound { ballot: f.ballot()?, id: f.u64()?, through: f.slot()? }
        }
        FrameKind::Nack => Message::Nack { ballot: f.ballot()?, promised: f.ballot()? },
        FrameKind::Accept => Message::Accept {
            ballot: f.ballot()?,
            slot: f.slot()?,
            chosen: f.slot()?,
            value: Batch::noop(),
        },
        FrameKind::Accepted => Message::Accepted { ballot: f.ballot()?, slot: f.slot()? },
        FrameKind::AcceptRejected => {
            Message::AcceptRejected { ballot: f.ballot()?, slot: f.slot()? }
        }
        FrameKind::Heartbeat => Message::Heartbeat {
            ballot: f.ballot()?,
            chosen: f.slot()?,
            sequence: f.u64()?,
            lease_ms: f.u32()?,
        },
        FrameKind::HeartbeatReply => Message::HeartbeatReply {
            ballot: f.ballot()?,
            sequence: f.u64()?,
            chosen: f.slot()?,
            granted: f.flag()?,
            priority: f.u8()?,
            fitness: Fitness {
                disk_full: f.flag()?,
                retiring: f.flag()?,
                bound: f.flag()?,
                write_us: NonZeroU32::new(f.u32()?),
            },
        },
        FrameKind::TimeoutNow => {
            Message::TimeoutNow { release: release(f)?, chosen: f.slot()?, slow: f.flag()? }
        }
        FrameKind::ReadIndex => Message::ReadIndex { id: f.u64()?, lease: f.flag()? },
        FrameKind::ReadIndexReply => Message::ReadIndexReply { id: f.u64()?, index: f.slot()? },
        FrameKind::Fetch => Message::Fetch { first: f.slot()?, last: f.slot()? },
        FrameKind::Learn => {
            Message::Learn { slot: f.slot()?, ballot: f.ballot()?, value: Batch::noop() }
        }
        FrameKind::FetchAccepted => Message::FetchAccepted { ballot: f.ballot()?, slot: f.slot()? },
        FrameKind::SlotsTrimmed => Message::SlotsTrimmed { through: f.slot()? },
        FrameKind::StateHash => Message::StateHash { slot: f.slot()?, hash: f.u64()? },
        FrameKind::AcceptedValue => Message::AcceptedValue {
            ballot: f.ballot()?,
            slot: f.slot()?,
            accepted: f.ballot()?,
            value: Batch::noop(),
        },
        _ => Message::Snapshot(snapshot_message(kind, f)?),
    };
    fields.end()?;
    with_value(message, frame, pool)
}

fn snapshot_message(
    kind: FrameKind,
    f: &mut FieldReader<'_>,
) -> Result<SnapshotMessage<Batch>, WireError> {
    Ok(match kind {
        FrameKind::FetchSnapshot => SnapshotMessage::Fetch { slot: f.slot()?, offset: f.u64()? },
        FrameKind::SnapshotChunk => SnapshotMessage::Chunk {
            slot: f.slot()?,
            size: f.u64()?,
            offset: f.u64()?,
            bytes: Batch::noop(),
        },
        FrameKind::FoundedAs => SnapshotMessage::Founding(Batch::noop()),
        FrameKind::FetchLayouts => {
            SnapshotMessage::FetchLayouts { first: f.slot()?, last: f.slot()? }
        }
        FrameKind::Layouts => {
            SnapshotMessage::Layouts { first: f.slot()?, last: f.slot()?, layouts: Batch::noop() }
        }
        FrameKind::FetchCovered => {
            SnapshotMessage::FetchCovered { first: f.slot()?, last: f.slot()? }
        }
        FrameKind::CoveredLayout => {
            SnapshotMessage::Layout { slot: f.slot()?, layout: Batch::noop() }
        }
        FrameKind::CoveredSlot => {
            SnapshotMessage::Slot { slot: f.slot()?, ballot: f.ballot()?, value: Batch::noop() }
        }
        _ => return Err(WireError::UnexpectedKind { kind, expected: "a peer message" }),
    })
}

/// Moves the frame's payload into the value field of the decoded `message`.
fn with_value(
    mut message: Message<Batch>,
    frame: Frame<'_>,
    pool: &BlockPool,
) -> Result<Message<Batch>, WireError> {
    if let Message::Accept { value, .. }
    | Message::Learn { value, .. }
    | Message::AcceptedValue { value, .. }
    | Message::Snapshot(
        SnapshotMessage::Chunk { bytes: value, .. }
        | SnapshotMessage::Founding(value)
        | SnapshotMessage::Layouts { layouts: value, .. }
        | SnapshotMessage::Layout { layout: value, .. }
        | SnapshotMessage::Slot { value, .. },
    ) = &mut message
    {
        *value = into_batch(frame, pool)?;
    }
    Ok(message)
}

fn accepted_slots(payload: &[u8]) -> Result<Vec<AcceptedSlot>, WireError> {
    let kind = FrameKind::Promise;
    let count = payload.len() / ACCEPTED_SLOT_SIZE;
    if !payload.len().is_multiple_of(ACCEPTED_SLOT_SIZE) || count > PROMISE_SLOTS_MAX {
        return Err(WireError::Malformed { kind, why: "its list of slots has an odd size" });
    }
    let mut fields = FieldReader::new(kind, payload);
    let mut accepted: Vec<AcceptedSlot> = Vec::with_capacity(count);
    for _ in 0..count {
        let entry = AcceptedSlot {
            slot: fields.slot()?,
            ballot: fields.ballot()?,
            checksum: Checksum(fields.u32()?),
        };
        if accepted.last().is_some_and(|last| last.slot >= entry.slot) {
            return Err(fields.malformed("its slots are not in ascending order"));
        }
        accepted.push(entry);
    }
    Ok(accepted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_member_reports_its_reserve_but_no_room_for_appends() {
        let full =
            Resources { level: RoomLevel::Trims, append_bytes: Some(0), ..Resources::default() };
        let nearly_full = Resources { append_bytes: Some(4096), ..Resources::default() };
        for sent in [Resources { reserve_bytes: NonZeroU64::new(4096), ..full }, full, nearly_full]
        {
            let mut bytes = Vec::new();
            sent.write(&mut bytes);
            assert_eq!(Resources::read(&mut FieldReader::new(FrameKind::Alive, &bytes)), Ok(sent));
        }
    }
}
