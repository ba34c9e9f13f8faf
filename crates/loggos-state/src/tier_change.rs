//! The commands that change a group's tier, and their encoding.
//!
//! They have the kind `SetRetention`, with a longer block than a retention has:
//! [`MARKER`], a variant number, and the fields in the encoding of key spaces. A version without
//! tiering does not understand such a command, and stops before its slot.

use bytes::Bytes;
use loggos_base::{LogId, Position, Retention, Slot};
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::tier::{LocalRetention, TierSettings};

const MARKER: [u8; Retention::ENCODED_SIZE] = [0xff; Retention::ENCODED_SIZE];
/// Announces an erasure period in the encoded settings. It appears where the flush interval would
/// otherwise be, which is never 0.
const ERASURE_MARKER: u64 = 0;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TierChange {
    Configure(TierSettings),
    /// Overrides how much of the command's log stays on local disk. `None` restores the default.
    SetLocalRetention(Option<LocalRetention>),
    /// Like `SetLocalRetention`, but also takes effect without a tier. From feature level 8 on.
    PresetLocalRetention(Option<LocalRetention>),
    Commit(TierCommit),
    /// Replaces [`crate::Tier::lineage`], provided that the tier is still at `base_version`. From
    /// feature level 7 on.
    SetLineage {
        base_version: u64,
        version: u64,
        lineage: Bytes,
    },
    /// Switches to a copy of the store if the tier is still at `base_version`, for which
    /// the leader has verified that copy. From feature level 8 on.
    Move {
        base_version: u64,
        url: String,
        lineage: Bytes,
    },
}

/// Commits an upload: replaces the manifest's root, and releases the local copies of its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TierCommit {
    pub base_version: u64,
    pub root: Bytes,
    pub evictions: Vec<Eviction>,
}

impl TierCommit {
    /// The maximum encoded size of a commit, not counting its root and evictions.
    pub const OVERHEAD_BYTES_MAX: usize = MARKER.len() + 20;
}

/// States that a log's records below `end` are in the object store, and may leave the local disk.
/// If `end` is unchanged, it only updates the slot and time of the first local record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eviction {
    pub log: LogId,
    /// The log's new first local position. Retained records below it are in the object store.
    pub end: Position,
    /// The uncompressed size of the records that this upload has added.
    pub bytes: u64,
    /// The record at `end` has its newest copy in this slot or a later one.
    pub rest_from: Slot,
    /// The record at `end` did not arrive before this time.
    pub rest_ms: u64,
}

impl Eviction {
    pub const ENCODED_BYTES_MAX: usize = 45;
}

impl Encoded for Eviction {
    fn put(&self, out: &mut Vec<u8>) {
        let Eviction { log, end, bytes, rest_from, rest_ms } = *self;
        [log.0.into(), end.0, bytes, rest_from.0, rest_ms].iter().for_each(|field| field.put(out));
    }

    fn take(from: &mut Reader<'_>) -> Option<Eviction> {
        Some(Eviction {
            log: take_log(from)?,
            end: Position(u64::take(from)?),
            bytes: u64::take(from)?,
            rest_from: Slot(u64::take(from)?),
            rest_ms: u64::take(from)?,
        })
    }
}

impl TierChange {
    /// Encodes the command's payload.
    pub fn encode(&self) -> Vec<u8> {
        let mut block = MARKER.to_vec();
        let out = &mut block;
        match self {
            TierChange::Configure(settings) => {
                out.push(0);
                put_settings(settings, out);
            }
            TierChange::SetLocalRetention(None) => out.push(1),
            TierChange::SetLocalRetention(Some(local)) => {
                out.push(2);
                put_retention(local, out);
            }
            TierChange::Commit(TierCommit { base_version, root, evictions }) => {
                out.push(3);
                base_version.put(out);
                root.put(out);
                evictions.put(out);
            }
            TierChange::SetLineage { base_version, version, lineage } => {
                out.push(4);
                base_version.put(out);
                version.put(out);
                lineage.put(out);
            }
            TierChange::PresetLocalRetention(None) => out.push(5),
            TierChange::PresetLocalRetention(Some(local)) => {
                out.push(6);
                put_retention(local, out);
            }
            TierChange::Move { base_version, url, lineage } => {
                out.push(7);
                base_version.put(out);
                url.put(out);
                lineage.put(out);
            }
        }
        block
    }

    pub(super) fn decode(block: &[u8]) -> Option<TierChange> {
        let from = &mut Reader::new(block.strip_prefix(&MARKER)?);
        let change = match u64::take(from)? {
            0 => TierChange::Configure(take_settings(from)?),
            1 => TierChange::SetLocalRetention(None),
            2 => TierChange::SetLocalRetention(Some(take_retention(from)?)),
            3 => TierChange::Commit(TierCommit {
                base_version: Encoded::take(from)?,
                root: Encoded::take(from)?,
                evictions: Encoded::take(from)?,
            }),
            4 => TierChange::SetLineage {
                base_version: Encoded::take(from)?,
                version: Encoded::take(from)?,
                lineage: Encoded::take(from)?,
            },
            5 => TierChange::PresetLocalRetention(None),
            6 => TierChange::PresetLocalRetention(Some(take_retention(from)?)),
            7 => TierChange::Move {
                base_version: Encoded::take(from)?,
                url: Encoded::take(from)?,
                lineage: Encoded::take(from)?,
            },
            _ => return None,
        };
        from.rest().is_empty().then_some(change)
    }
}

pub(super) fn take_log(from: &mut Reader<'_>) -> Option<LogId> {
    u64::take(from)?.try_into().ok().map(LogId)
}

pub(super) fn put_retention(local: &LocalRetention, out: &mut Vec<u8>) {
    local.age_s.put(out);
    local.bytes.put(out);
}

pub(super) fn take_retention(from: &mut Reader<'_>) -> Option<LocalRetention> {
    Some(LocalRetention { age_s: Encoded::take(from)?, bytes: Encoded::take(from)? })
}

pub(super) fn put_settings(settings: &TierSettings, out: &mut Vec<u8>) {
    settings.url.put(out);
    put_retention(&settings.local, out);
    if let Some(erasure_ms) = settings.erasure_ms {
        ERASURE_MARKER.put(out);
        erasure_ms.put(out);
    }
    settings.flush_ms.put(out);
    settings.grace_ms.put(out);
}

pub(super) fn take_settings(from: &mut Reader<'_>) -> Option<TierSettings> {
    let mut settings = TierSettings::new(String::take(from)?);
    settings.local = take_retention(from)?;
    settings.flush_ms = u64::take(from)?;
    if settings.flush_ms == ERASURE_MARKER {
        (settings.erasure_ms, settings.flush_ms) = (Some(u64::take(from)?), u64::take(from)?);
    }
    settings.grace_ms = u64::take(from)?;
    Some(settings)
}
