//! The file of `loggos kv export`: JSON lines with a header, the leases, the keys and a checksum.
//!
//! The checksum covers the entries rather than their bytes, so that a change of line endings or a
//! byte order mark does not invalidate the file.

use std::io::{BufRead, Read};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_base::Checksum;
use loggos_client::kv::{KeyValue, LeaseId, Revision};
use loggos_protocol::kv::LARGE_VALUE_BYTES_MAX;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;
const LINE_BYTES_MAX: u64 = 2 * LARGE_VALUE_BYTES_MAX as u64;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A lease or key in an export.
pub(super) enum Entry {
    /// A lease and its time to live in seconds.
    Lease(LeaseId, u64),
    Key(KeyValue),
}

/// Lease ids are in hexadecimal, as `etcdctl` prints them. As numbers, many tools would round them.
#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum Line {
    LoggosKeys {
        format: u32,
        revision: u64,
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
pub(super) struct Encoder {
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

    pub(super) fn header(&mut self, revision: Revision) -> Vec<u8> {
        self.line(&Line::LoggosKeys { format: FORMAT, revision: revision.0 })
    }

    pub(super) fn entry(&mut self, entry: Entry) -> Vec<u8> {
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

    pub(super) fn end(mut self) -> Vec<u8> {
        self.line(&Line::End { checksum: self.checksum })
    }
}

/// Reads a line, or as much of it as a valid line can have.
pub(super) fn read_line(input: &mut dyn BufRead) -> Result<Vec<u8>, String> {
    let mut text = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut text).map_err(|error| error.to_string())?;
    Ok(text)
}

/// Reads a file one line at a time.
pub(super) struct Decoder {
    pub revision: Revision,
    sum: Encoder,
    lines: u64,
}

impl Decoder {
    /// Returns `None` if this is not the first line of an export.
    pub(super) fn begin(first_line: &[u8]) -> Result<Option<Decoder>, String> {
        match Line::decode(first_line) {
            Some(Line::LoggosKeys { format: FORMAT, revision }) => {
                let (revision, mut sum) = (Revision(revision), Encoder::default());
                sum.header(revision);
                Ok(Some(Decoder { revision, sum, lines: 1 }))
            }
            Some(Line::LoggosKeys { .. }) => Err("a newer version wrote this export".to_owned()),
            _ => Ok(None),
        }
    }

    /// Returns the next entry, or `None` once the whole file has been verified.
    pub(super) fn next(&mut self, input: &mut dyn BufRead) -> Result<Option<Entry>, String> {
        let text = self.next_text(input)?.ok_or("the export is cut off")?;
        let number = self.lines;
        let damaged = || format!("line {number} is damaged or cut off");
        match Line::decode(&text).ok_or_else(damaged)? {
            Line::End { checksum } if checksum != self.sum.checksum => {
                Err("the checksum is wrong: the export was changed".to_owned())
            }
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
