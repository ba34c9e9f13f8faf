//! The encodings of a head, the list of a group's logs, and the copies of the gateways' catalogs.
//! Each such object is a single chunk.

use bytes::Bytes;
use loggos_base::{ClusterId, FenceToken, LogConfig, LogId, Position};
use loggos_io::tier::{CopiedLog, HeadInfo, ObjectId, StoredLog, WriterId};
use loggos_protocol::kv::{Encoded, Reader};

use super::block::{encode_block, parse_block};
use super::{put_all, take};

const FORMAT_ATTACHED: u64 = 1;
const FORMAT_INLINE: u64 = 2;

#[derive(Clone, Debug)]
pub(crate) struct Head {
    pub info: HeadInfo,
    pub cluster: ClusterId,
    pub group_count: u16,
    /// A bit for each group below `group_count` that holds no logs. It is stored only once groups
    /// were added. An older program, which would overlook groups, then refuses the head.
    pub skipped_groups: u64,
    pub root: Bytes,
    pub logs: LogList,
    pub copies: Option<Attachment>,
    /// The encoded `Lineage`, which says who wrote each version. If an index is lost, a restore
    /// uses it to tell this cluster's objects from those of a clone.
    pub lineage: Bytes,
    /// The tier's version when the upload that wrote this head began. It decodes as 0 if the stored
    /// head lacks this field.
    pub version: u64,
}

/// Where a head keeps the list of its group's logs.
#[derive(Clone, Debug)]
pub(crate) enum LogList {
    /// The list is inside the head, which saves two requests and makes the head self-contained.
    Inline(Bytes),
    /// The list is in a separate object, because it is too long to transfer with every head.
    Attached(Attachment),
}

impl LogList {
    pub(crate) fn attachment(&self) -> Option<Attachment> {
        match self {
            LogList::Inline(_) => None,
            LogList::Attached(attachment) => Some(*attachment),
        }
    }
}

/// A reference to an object that holds a bulky part of a head: the list of logs, or the records of
/// the gateways' metadata logs. Consecutive heads share the object until its content changes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attachment {
    /// The attachment's id, whose version is the number of the first head that refers to it.
    pub object: ObjectId,
    pub digest: u64,
}

impl Encoded for Attachment {
    fn put(&self, out: &mut Vec<u8>) {
        let ObjectId { version, nonce, part, .. } = self.object;
        put_all([version, nonce, part.into(), self.digest], out);
    }

    fn take(from: &mut Reader<'_>) -> Option<Attachment> {
        let object = ObjectId::new(take(from)?, take(from)?, take(from)?);
        Some(Attachment { object, digest: take(from)? })
    }
}

impl Head {
    pub(crate) fn refers_to(&self, object: ObjectId) -> bool {
        [self.logs.attachment(), self.copies].iter().flatten().any(|used| used.object == object)
    }
}

impl Encoded for Head {
    fn put(&self, out: &mut Vec<u8>) {
        let HeadInfo { number, value, writer, grace_ms, interval_ms } = self.info;
        let format = if self.logs.attachment().is_some() { FORMAT_ATTACHED } else { FORMAT_INLINE };
        put_all([format, number, value, writer.0, grace_ms, interval_ms], out);
        let ClusterId(cluster) = self.cluster;
        put_all([(cluster >> 64) as u64, cluster as u64, self.group_count.into()], out);
        self.root.put(out);
        match &self.logs {
            LogList::Inline(list) => list.put(out),
            LogList::Attached(attachment) => attachment.put(out),
        }
        self.copies.put(out);
        self.lineage.put(out);
        self.version.put(out);
        if self.skipped_groups != 0 {
            self.skipped_groups.put(out);
        }
    }

    fn take(from: &mut Reader<'_>) -> Option<Head> {
        let format = u64::take(from)?;
        let (number, value, writer) = (take(from)?, take(from)?, WriterId(take(from)?));
        let (grace_ms, interval_ms) = (take(from)?, take(from)?);
        Some(Head {
            info: HeadInfo { number, value, writer, grace_ms, interval_ms },
            cluster: ClusterId(take::<u128>(from)? << 64 | take::<u128>(from)?),
            group_count: take(from)?,
            root: Encoded::take(from)?,
            logs: match format {
                FORMAT_ATTACHED => LogList::Attached(Encoded::take(from)?),
                FORMAT_INLINE => LogList::Inline(Encoded::take(from)?),
                _ => return None,
            },
            copies: Encoded::take(from)?,
            lineage: Encoded::take(from)?,
            version: take(from).unwrap_or(0),
            skipped_groups: take(from).unwrap_or(0),
        })
    }
}

pub(crate) fn encode_logs(logs: &[StoredLog]) -> Vec<u8> {
    let mut out = Vec::new();
    (logs.len() as u64).put(&mut out);
    for StoredLog { log, config, fence, first, tiered_end, tail, .. } in logs {
        put_all([log.0.into(), fence.0, first.0, tiered_end.0, tail.0], &mut out);
        Bytes::from(config.encode()).put(&mut out);
    }
    // The compaction settings follow the list, each with the index of its log.
    for (index, log) in logs.iter().enumerate() {
        if let Some(settings) = log.compaction {
            (index as u64).put(&mut out);
            settings.put(&mut out);
        }
    }
    out
}

pub(crate) fn decode_logs(bytes: &[u8]) -> Option<Vec<StoredLog>> {
    let mut from = Reader::new(bytes);
    let mut logs = take_list(&mut from, |from| {
        Some(StoredLog {
            log: LogId(take(from)?),
            fence: FenceToken(take(from)?),
            first: Position(take(from)?),
            tiered_end: Position(take(from)?),
            tail: Position(take(from)?),
            config: LogConfig::decode(&Bytes::take(from)?)?,
            compaction: None,
        })
    })?;
    while !from.rest().is_empty() {
        let index: usize = take(&mut from)?;
        logs.get_mut(index)?.compaction = Some(Encoded::take(&mut from)?);
    }
    Some(logs)
}

pub(crate) fn encode_copies(copies: &[CopiedLog]) -> Vec<u8> {
    let mut out = Vec::new();
    (copies.len() as u64).put(&mut out);
    for CopiedLog { log, positions, blocks } in copies {
        put_all([log.0.into(), positions.start.0, positions.end.0, blocks.len() as u64], &mut out);
        for block in blocks {
            let mut encoded = Vec::new();
            encode_block(block, &mut encoded);
            Bytes::from(encoded).put(&mut out);
        }
    }
    out
}

pub(crate) fn decode_copies(bytes: &[u8]) -> Option<Vec<CopiedLog>> {
    take_list(&mut Reader::new(bytes), |from| {
        Some(CopiedLog {
            log: LogId(take(from)?),
            positions: Position(take(from)?)..Position(take(from)?),
            blocks: take_list(from, |from| parse_block(&Bytes::take(from)?))?,
        })
    })
}

fn take_list<T>(from: &mut Reader<'_>, item: fn(&mut Reader<'_>) -> Option<T>) -> Option<Vec<T>> {
    (0..u64::take(from)?).map(|_| item(from)).collect()
}
