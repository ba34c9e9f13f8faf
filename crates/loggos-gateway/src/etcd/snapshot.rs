//! The snapshots and hashes of etcd's service `Maintenance`.
//!
//! A snapshot is not in etcd's format. It has the lines of an [export](super::export), which
//! `loggos kv import` reads. These lines are followed by empty lines up to a multiple of 512 bytes,
//! and the SHA-256 of all preceding bytes, which `etcdctl` expects.

use std::io::{self, BufRead, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, stream};
use loggos_client::kv::{self, KeyValue, Replied, Revision};
use loggos_protocol::kv::LARGE_VALUE_BYTES_MAX;
use ring::digest;
use serde::{Deserialize, Serialize};

use super::context::Context;
use super::error::EtcdError;
use super::export::{Encoder, Entry, SNAPSHOT_BLOCK_BYTES, Source};
use super::kv::revision_of;
use super::message::Messages;
use super::messages::{Empty, HashResponse, RevisionRequest, SnapshotResponse};

/// Hashes all keys at a revision. The result is not comparable with etcd's hashes.
pub(super) async fn hash(at: Context, request: RevisionRequest) -> Result<HashResponse, EtcdError> {
    let Replied { header, value } = at.space.status().await?;
    let revision =
        if request.revision > 0 { revision_of(request.revision) } else { header.revision };
    let (mut pages, mut hash) =
        (Source::without_leases(&at.space, revision), crc32fast::Hasher::new());
    hash.update(&revision.0.to_le_bytes());
    while let Some(page) = pages.next_page().await? {
        page.iter().for_each(|kv| hash.update(&SnapshotLine::encode(kv)));
    }
    // etcd reports -1 if the history was never compacted.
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

/// One key in a snapshot of version 0.3.0 or earlier, which has no revisions and no leases.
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

    /// Decodes a snapshot into puts. Returns `None` if it is truncated, corrupt or not a snapshot.
    pub fn decode_all(snapshot: &[u8]) -> Option<Vec<kv::Put>> {
        SnapshotLine::read_all(snapshot).ok().flatten()
    }

    /// Like [`SnapshotLine::decode_all`], but stops reading at the first line that is not a key.
    ///
    /// # Errors
    /// If `input` cannot be read.
    pub fn read_all(mut input: impl BufRead) -> io::Result<Option<Vec<kv::Put>>> {
        const SUM_BYTES: usize = digest::SHA256_OUTPUT_LEN;
        let (mut puts, mut sum) = (Vec::new(), digest::Context::new(&digest::SHA256));
        // The checksum may begin with white space, so that is held back until a key follows.
        let mut held = Vec::new();
        while held.len() < 2 * LARGE_VALUE_BYTES_MAX {
            let start = held.len();
            input.by_ref().take(2 * LARGE_VALUE_BYTES_MAX as u64).read_until(b'\n', &mut held)?;
            if let Some(put) = SnapshotLine::decode(&held[start..]) {
                puts.push(put);
                sum.update(&std::mem::take(&mut held));
            } else if start == held.len() || !held[start..].trim_ascii().is_empty() {
                break;
            }
        }
        input.take(SUM_BYTES as u64 + 1).read_to_end(&mut held)?;
        let Some((padding, stored)) = held.split_last_chunk::<SUM_BYTES>() else { return Ok(None) };
        sum.update(padding);
        Ok((padding.trim_ascii().is_empty() && sum.finish().as_ref() == stored).then_some(puts))
    }

    fn decode(line: &[u8]) -> Option<kv::Put> {
        let SnapshotLine { key, value, lease } = serde_json::from_slice(line).ok()?;
        let put = kv::Put::new(STANDARD.decode(key).ok()?, STANDARD.decode(value).ok()?);
        Some(put.with_lease(kv::LeaseId(lease)))
    }
}

/// A snapshot that is being sent.
struct Snapshot {
    at: Context,
    source: Option<(kv::Header, Source)>,
    encoder: Encoder,
    sum: digest::Context,
    sent_bytes: usize,
}

impl Snapshot {
    /// Returns the next chunk, and the state to continue with unless this chunk is the last.
    async fn next(mut self) -> Result<(SnapshotResponse, Option<Snapshot>), EtcdError> {
        let mut blob = Vec::new();
        let (header, mut source) = match self.source.take() {
            Some(begun) => begun,
            None => {
                let mut header = self.at.space.status().await?.header;
                let source = Source::open(&self.at.space).await?;
                (header.revision, blob) = (source.revision, self.encoder.begin(&source, true));
                (header, source)
            }
        };
        let page = source.next_page().await?;
        let is_last = page.is_none();
        for kv in page.into_iter().flatten() {
            blob.extend(self.encoder.entry(Entry::Key(kv)));
        }
        if is_last {
            blob.extend(self.encoder.end());
            let end = (self.sent_bytes + blob.len()).next_multiple_of(SNAPSHOT_BLOCK_BYTES);
            blob.resize(end - self.sent_bytes, b'\n');
        } else if blob.is_empty() {
            // The page had only deleted keys. Send a space, so that no chunk is empty.
            blob.push(b' ');
        }
        self.sum.update(&blob);
        self.sent_bytes += blob.len();
        let mut response =
            SnapshotResponse { header: self.at.header(header), remaining_bytes: 0, blob };
        if is_last {
            response.blob.extend_from_slice(self.sum.finish().as_ref());
            return Ok((response, None));
        }
        // This is a lower bound, because the total size is unknown until the end.
        response.remaining_bytes = digest::SHA256_OUTPUT_LEN as u64;
        Ok((response, Some(Snapshot { source: Some((header, source)), ..self })))
    }
}

pub(super) fn snapshot(at: Context, _: Messages<Empty>) -> Messages<SnapshotResponse> {
    let sum = digest::Context::new(&digest::SHA256);
    let next = async |left: Option<Snapshot>| match left {
        Some(snapshot) => snapshot.next().await.map(Some),
        None => Ok(None),
    };
    let first = Snapshot { at, source: None, encoder: Encoder::default(), sum, sent_bytes: 0 };
    stream::try_unfold(Some(first), next).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_read_whatever_bytes_its_checksum_has() {
        for number in 0..1000 {
            let kv = KeyValue { key: number.to_string().into(), ..KeyValue::default() };
            let lines = [b" ", &SnapshotLine::encode(&kv)[..], b" \n\n"].concat();
            let whole = [&lines, digest::digest(&digest::SHA256, &lines).as_ref()].concat();
            assert_eq!(SnapshotLine::decode_all(&whole), Some(vec![kv::Put::new(kv.key, "")]));
            for damaged in [&whole[1..], &whole[..whole.len() - 1], &whole.repeat(2)] {
                assert_eq!(SnapshotLine::decode_all(damaged), None);
            }
        }
        assert_eq!(SnapshotLine::read_all(io::BufReader::new(io::repeat(0))).unwrap(), None);
    }
}
