//! The file of `loggos kv export` and `etcdctl snapshot save`: JSON lines with a header, the
//! leases, the keys and a checksum.
//!
//! The checksum covers the entries rather than their bytes, so that a change of line endings or a
//! byte order mark does not invalidate the file.

use std::collections::BTreeMap;
use std::io::{BufRead, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use loggos_client::kv::{
    KeyRange, KeySpace, KeyValue, KvError, LeaseId, Range, Rejection, Revision,
};
use loggos_protocol::Checksum;
use loggos_protocol::kv::LARGE_VALUE_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// The TTL given to a key lease that expired during a copy, so that watchers see its keys deleted.
pub const ENDED_LEASE_TTL_S: u64 = 1;
/// A snapshot is padded to a multiple of this size, and ends with a hash that `etcdctl` expects.
pub(super) const SNAPSHOT_BLOCK_BYTES: usize = 512;
const FORMAT: u32 = 1;
const LINE_BYTES_MAX: u64 = 2 * LARGE_VALUE_BYTES_MAX as u64;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The keys of one revision and their leases, a page at a time.
pub struct Source {
    space: KeySpace,
    /// The revision at which all pages are read.
    pub revision: Revision,
    /// The time to live of each lease, in seconds.
    pub leases: BTreeMap<LeaseId, u64>,
    next: Option<Bytes>,
    /// The number of keys in the pages so far.
    pub keys_read: usize,
}

impl Source {
    /// Reads the leases, and fixes the revision.
    pub async fn open(space: &KeySpace) -> Result<Source, KvError> {
        let (listed, mut leases) = (space.leases().await?, BTreeMap::new());
        for id in listed.value {
            let ttl_s = match space.lease(id, false).await {
                Err(KvError::Rejected(Rejection::LeaseNotFound)) => ENDED_LEASE_TTL_S,
                found => found?.value.ttl_s,
            };
            leases.insert(id, ttl_s);
        }
        Ok(Source { leases, ..Source::without_leases(space, listed.header.revision) })
    }

    pub(super) fn without_leases(space: &KeySpace, revision: Revision) -> Source {
        let (space, leases) = (space.clone(), BTreeMap::new());
        Source { space, revision, leases, next: Some(Bytes::new()), keys_read: 0 }
    }

    /// The next keys, or `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<KeyValue>>, KvError> {
        let Some(start) = self.next.take() else { return Ok(None) };
        let range = Range { revision: self.revision, ..Range::new(KeyRange::starting_at(start)) };
        let (found, next) = self.space.page(range).await?.value;
        (self.next, self.keys_read) = (next, self.keys_read + found.kvs.len());
        Ok(Some(found.kvs))
    }
}

/// A lease or key in an export.
pub enum Entry {
    /// A lease and its time to live in seconds.
    Lease(LeaseId, u64),
    /// A key with its revisions.
    Key(KeyValue),
}

/// Lease ids are in hexadecimal, as `etcdctl` prints them. As numbers, many tools would round them.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Line {
    LoggosKeys {
        format: u32,
        revision: u64,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        snapshot: bool,
    },
    Lease {
        id: String,
        ttl_s: u64,
    },
    Key {
        key: String,
        value: String,
        create_revision: u64,
        mod_revision: u64,
        version: u64,
        lease: String,
    },
    End {
        checksum: u32,
    },
}

impl Line {
    fn decode(text: &[u8]) -> Option<Line> {
        serde_json::from_slice(text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text)).ok()
    }

    fn into_entry(self) -> Option<Entry> {
        let lease_of = |id: String| u64::from_str_radix(&id, 16).ok().map(LeaseId);
        match self {
            Line::Lease { id, ttl_s } => Some(Entry::Lease(lease_of(id)?, ttl_s)),
            Line::Key { key, value, create_revision, mod_revision, version, lease } => {
                Some(Entry::Key(KeyValue {
                    key: STANDARD.decode(key).ok()?.into(),
                    value: STANDARD.decode(value).ok()?.into(),
                    create_revision: Revision(create_revision),
                    mod_revision: Revision(mod_revision),
                    version,
                    lease: lease_of(lease)?,
                }))
            }
            Line::LoggosKeys { .. } | Line::End { .. } => None,
        }
    }
}

/// Produces the lines of a file, in order.
#[derive(Default)]
pub struct Encoder {
    checksum: u32,
}

impl Encoder {
    fn line(&mut self, line: &Line) -> Vec<u8> {
        let mut text = serde_json::to_vec(line).expect("it has only strings and numbers");
        let chained = [self.checksum, Checksum::of(&text).0].map(u32::to_le_bytes);
        self.checksum = Checksum::of(chained.as_flattened()).0;
        text.push(b'\n');
        text
    }

    /// The lines before the first key: the header and the leases.
    pub fn begin(&mut self, source: &Source, is_snapshot: bool) -> Vec<u8> {
        let (revision, snapshot) = (source.revision.0, is_snapshot);
        let mut text = self.line(&Line::LoggosKeys { format: FORMAT, revision, snapshot });
        for (id, ttl_s) in &source.leases {
            text.extend(self.entry(Entry::Lease(*id, *ttl_s)));
        }
        text
    }

    /// The line of a lease or a key.
    pub fn entry(&mut self, entry: Entry) -> Vec<u8> {
        self.line(&match entry {
            Entry::Lease(id, ttl_s) => Line::Lease { id: format!("{:x}", id.0), ttl_s },
            Entry::Key(kv) => Line::Key {
                key: STANDARD.encode(kv.key),
                value: STANDARD.encode(kv.value),
                create_revision: kv.create_revision.0,
                mod_revision: kv.mod_revision.0,
                version: kv.version,
                lease: format!("{:x}", kv.lease.0),
            },
        })
    }

    /// The last line, which has the checksum.
    pub fn end(&mut self) -> Vec<u8> {
        self.line(&Line::End { checksum: self.checksum })
    }
}

/// Reads a line, or as much of it as a valid line can have.
pub fn read_line(input: &mut dyn BufRead) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut text).map_err(|error| error.to_string())?;
    Ok(text)
}

/// Checks that only padding and a hash follow. The checksum has already covered the entries.
fn skip_snapshot_end(input: &mut dyn BufRead) -> Result<(), String> {
    let mut rest = Vec::new();
    let read = input.take(4 * SNAPSHOT_BLOCK_BYTES as u64).read_to_end(&mut rest);
    read.map_err(|error| error.to_string())?;
    match rest.split_last_chunk::<{ ring::digest::SHA256_OUTPUT_LEN }>() {
        Some((padding, _)) if padding.trim_ascii().is_empty() => Ok(()),
        _ => Err("the end of the snapshot is damaged".to_owned()),
    }
}

/// Reads a file one line at a time.
pub struct Decoder {
    /// The revision of the key space when the file was written.
    pub revision: Revision,
    /// Whether `etcdctl snapshot save` wrote the file.
    is_snapshot: bool,
    sum: Encoder,
    lines: u64,
}

impl Decoder {
    /// Returns `None` if this is not the first line of an export.
    pub fn begin(first_line: &[u8]) -> Result<Option<Decoder>, String> {
        match Line::decode(first_line) {
            Some(header @ Line::LoggosKeys { format: FORMAT, revision, snapshot }) => {
                let (revision, mut sum) = (Revision(revision), Encoder::default());
                sum.line(&header);
                Ok(Some(Decoder { revision, is_snapshot: snapshot, sum, lines: 1 }))
            }
            Some(Line::LoggosKeys { .. }) => Err("a newer version wrote this export".to_owned()),
            _ => Ok(None),
        }
    }

    /// Returns the next entry, or `None` once the whole file has been verified.
    pub fn next_entry(&mut self, input: &mut dyn BufRead) -> Result<Option<Entry>, String> {
        let text = self.next_text(input)?.ok_or("the export is cut off")?;
        let number = self.lines;
        let damaged = || format!("line {number} is damaged or cut off");
        match Line::decode(&text).ok_or_else(damaged)? {
            Line::End { checksum } if checksum != self.sum.checksum => {
                Err("the checksum is wrong: the export was changed".to_owned())
            }
            Line::End { .. } if self.is_snapshot => skip_snapshot_end(input).map(|()| None),
            Line::End { .. } if self.next_text(input)?.is_some() => {
                Err(format!("line {} follows the end of the export", self.lines))
            }
            Line::End { .. } => Ok(None),
            line => {
                self.sum.line(&line);
                line.into_entry().map(Some).ok_or_else(damaged)
            }
        }
    }

    /// The next line that is not blank.
    fn next_text(&mut self, input: &mut dyn BufRead) -> Result<Option<Vec<u8>>, String> {
        loop {
            self.lines += 1;
            match read_line(input)? {
                text if text.is_empty() => return Ok(None),
                text if text.trim_ascii().is_empty() => {}
                text => return Ok(Some(text)),
            }
        }
    }
}
