//! etcd's service `Maintenance`: status, alarms, hashes and snapshots of a key space.
//!
//! A snapshot is not in etcd's format. It has a line of JSON for each key of one revision, which
//! `loggos kv import` reads. These lines are followed by empty lines up to a multiple of 512 bytes,
//! and the SHA-256 of all preceding bytes, which `etcdctl` expects.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use loggos_client::kv::{self, Change, KeyRange, KeySpace, KeyValue, Range, Replied, Revision};
use ring::digest;
use serde::{Deserialize, Serialize};

use super::VERSION;
use super::call::{Context, Messages};
use super::error::EtcdError;
use super::kv::revision_of;
use super::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, Empty, HashResponse, RevisionRequest,
    SnapshotResponse, StatusResponse,
};

/// The alarm that a full key space raises; the only one.
const NO_SPACE: i32 = 1;
/// A key space takes no less, as etcd's file has a first page.
const SIZE_MIN: u64 = 4096;

pub(super) async fn status(at: Context, _: Empty) -> Result<StatusResponse, EtcdError> {
    let Replied { header, value } = at.space.status().await?;
    let size = value.bytes.max(SIZE_MIN) as i64;
    Ok(StatusResponse {
        header: at.header(header),
        version: VERSION.to_owned(),
        db_size: size,
        leader: header.leader.map_or(0, |leader| leader.0.into()),
        raft_index: header.slot,
        raft_term: header.term,
        raft_applied_index: header.slot,
        errors: value.has_alarm.then(|| "alarm:NOSPACE".to_owned()).into_iter().collect(),
        db_size_in_use: size,
        db_size_quota: value.settings.quota_bytes.min(i64::MAX as u64) as i64,
    })
}

pub(super) async fn alarm(at: Context, request: AlarmRequest) -> Result<AlarmResponse, EtcdError> {
    let Replied { header, value } = at.space.status().await?;
    let member_id = header.leader.map_or(0, |leader| leader.0.into());
    let is_meant = value.has_alarm && matches!(request.alarm, 0 | NO_SPACE);
    match request.action {
        0 => {}
        2 if is_meant => drop(at.space.change(Change::ClearAlarm).await?),
        2 => {}
        _ => return Err(EtcdError::invalid("only the quota raises an alarm")),
    }
    let alarms = is_meant.then_some(AlarmMember { member_id, alarm: NO_SPACE });
    Ok(AlarmResponse { header: at.header(header), alarms: alarms.into_iter().collect() })
}

/// What a compaction drops is freed at once.
pub(super) async fn defragment(_: Context, _: Empty) -> Result<Empty, EtcdError> {
    Ok(Empty {})
}

/// All keys of one revision, a page at a time.
struct Pages {
    space: KeySpace,
    revision: Revision,
    next: Option<Bytes>,
}

impl Pages {
    fn new(at: &Context, revision: Revision) -> Pages {
        Pages { space: at.space.clone(), revision, next: Some(Bytes::new()) }
    }

    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, EtcdError> {
        let Some(start) = self.next.take() else { return Ok(None) };
        let range = Range { revision: self.revision, ..Range::new(KeyRange::starting_at(start)) };
        let found;
        (found, self.next) = self.space.page(range).await?.value;
        Ok(Some(found.kvs))
    }
}

/// Of the keys as they are at a revision. It cannot be compared with one of etcd.
pub(super) async fn hash(at: Context, request: RevisionRequest) -> Result<HashResponse, EtcdError> {
    let Replied { header, value } = at.space.status().await?;
    let revision =
        if request.revision > 0 { revision_of(request.revision) } else { header.revision };
    let (mut pages, mut hash) = (Pages::new(&at, revision), crc32fast::Hasher::new());
    hash.update(&revision.0.to_le_bytes());
    while let Some(page) = pages.next().await? {
        page.iter().for_each(|kv| hash.update(&SnapshotLine::encode(kv)));
    }
    // etcd tells of no compaction by -1.
    let compact_revision =
        if value.compacted == Revision::NONE { -1 } else { value.compacted.0 as i64 };
    let hash_revision = revision.0 as i64;
    Ok(HashResponse {
        header: at.header(header),
        hash: hash.finalize(),
        compact_revision,
        hash_revision,
    })
}

/// One key in a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotLine {
    key: String,
    value: String,
    lease: u64,
}

impl SnapshotLine {
    fn encode(kv: &KeyValue) -> Vec<u8> {
        let (key, value) = (STANDARD.encode(&kv.key), STANDARD.encode(&kv.value));
        let line = serde_json::json!(SnapshotLine { key, value, lease: kv.lease.0 });
        format!("{line}\n").into_bytes()
    }

    /// The keys of a whole snapshot, as puts. `None`: it is cut off, damaged, or something else.
    pub fn decode_all(snapshot: &[u8]) -> Option<Vec<kv::Put>> {
        let (lines, sum) = snapshot.split_last_chunk::<{ digest::SHA256_OUTPUT_LEN }>()?;
        (digest::digest(&digest::SHA256, lines).as_ref() == sum).then_some(())?;
        let put = |line: serde_json::Result<SnapshotLine>| {
            let SnapshotLine { key, value, lease } = line.ok()?;
            let put = kv::Put::new(STANDARD.decode(key).ok()?, STANDARD.decode(value).ok()?);
            Some(put.with_lease(kv::LeaseId(lease)))
        };
        serde_json::Deserializer::from_slice(lines).into_iter().map(put).collect()
    }
}

/// A snapshot that is being sent.
struct Snapshot {
    at: Context,
    pages: Option<(kv::Header, Pages)>,
    sum: digest::Context,
    sent_bytes: usize,
}

impl Snapshot {
    /// The next part, and what is left after it.
    async fn next(mut self) -> Result<(SnapshotResponse, Option<Snapshot>), EtcdError> {
        let (header, mut pages) = match self.pages.take() {
            Some(begun) => begun,
            None => {
                let header = self.at.space.status().await?.header;
                (header, Pages::new(&self.at, header.revision))
            }
        };
        let page = pages.next().await?;
        let padding = || vec![b'\n'; 512 - self.sent_bytes % 512];
        let lines = |page: &Vec<KeyValue>| page.iter().flat_map(SnapshotLine::encode).collect();
        let mut blob = page.as_ref().map_or_else(padding, lines);
        if blob.is_empty() {
            // A page of deleted keys. No part is empty.
            blob.push(b' ');
        }
        self.sum.update(&blob);
        self.sent_bytes += blob.len();
        let mut response =
            SnapshotResponse { header: self.at.header(header), remaining_bytes: 0, blob };
        if page.is_none() {
            response.blob.extend_from_slice(self.sum.finish().as_ref());
            return Ok((response, None));
        }
        // At least that much: the size is not known before the end.
        response.remaining_bytes = digest::SHA256_OUTPUT_LEN as u64;
        Ok((response, Some(Snapshot { pages: Some((header, pages)), ..self })))
    }
}

pub(super) fn snapshot(at: Context, _: Messages<Empty>) -> Messages<SnapshotResponse> {
    let sum = digest::Context::new(&digest::SHA256);
    let next = async |left: Option<Snapshot>| match left {
        Some(snapshot) => snapshot.next().await.map(Some),
        None => Ok(None),
    };
    stream::try_unfold(Some(Snapshot { at, pages: None, sum, sent_bytes: 0 }), next).boxed()
}
