//! The entries of the manifest. Each maps a range of records to the chunk that holds them, or to a
//! page with further entries.

use std::ops::Range;

use loggos_base::{LogId, Position};
use loggos_io::tier::ObjectId;
use loggos_protocol::kv::{Encoded, Reader};

use super::{Flaw, put_all, take};

/// A flag in the encoded `part` number of an object id. It means that the object is a rewrite (a
/// copy without the deleted records), and that the id of the originally uploaded object follows.
const REWRITE_BIT: u64 = 1 << u32::BITS;

/// The log and position of a record: the sort key of the manifest.
pub(crate) type Key = (LogId, Position);

/// Where a chunk is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub object: ObjectId,
    pub offset: u32,
    pub size: u32,
    /// The approximate memory size of the decoded chunk.
    pub decoded_size: u32,
}

impl Location {
    pub(crate) fn bytes(&self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.size)
    }

    /// Whether the chunk holds index entries rather than records.
    pub(crate) fn is_page(&self) -> bool {
        self.object.part == 0
    }
}

/// Maps a range of records to a chunk. The range spans several logs only if the entry refers to a
/// page of the same index, or to a whole index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub start: Key,
    pub end: Key,
    pub at: Location,
}

impl Entry {
    /// Returns an entry that points to the page `at` and spans the ranges of that page's `entries`.
    pub(crate) fn covering(entries: &[Entry], at: Location) -> Entry {
        Entry { start: entries[0].start, end: entries[entries.len() - 1].end, at }
    }

    pub(crate) fn holds(&self, key: Key) -> bool {
        (self.start..self.end).contains(&key)
    }
}

impl Encoded for Entry {
    fn put(&self, out: &mut Vec<u8>) {
        for (log, position) in [self.start, self.end] {
            put_all([log.0.into(), position.0], out);
        }
        let Location { object, offset, size, decoded_size } = self.at;
        put_all([object.version, object.nonce], out);
        match object.rewrite_of {
            None => u64::from(object.part).put(out),
            Some((version, nonce, part)) => {
                put_all([u64::from(object.part) | REWRITE_BIT, version, nonce, part.into()], out);
            }
        }
        put_all([offset, size, decoded_size].map(u64::from), out);
    }

    fn take(from: &mut Reader<'_>) -> Option<Entry> {
        let mut key = || Some((LogId(take(from)?), Position(take(from)?)));
        let (start, end) = (key()?, key()?);
        let (version, nonce, part) = (take(from)?, take(from)?, u64::take(from)?);
        let mut object = ObjectId::new(version, nonce, (part & !REWRITE_BIT).try_into().ok()?);
        if part & REWRITE_BIT != 0 {
            object.rewrite_of = Some((take(from)?, take(from)?, take(from)?));
        }
        let (offset, size, decoded_size) = (take(from)?, take(from)?, take(from)?);
        let at = Location { object, offset, size, decoded_size };
        (start < end).then_some(Entry { start, end, at })
    }
}

pub(crate) fn encode_page(entries: &[Entry]) -> Vec<u8> {
    let mut out = Vec::new();
    (entries.len() as u64).put(&mut out);
    entries.iter().for_each(|entry| entry.put(&mut out));
    out
}

pub(crate) fn decode_page(bytes: &[u8]) -> Result<Vec<Entry>, Flaw> {
    Vec::<Entry>::decode(bytes)
        .filter(|entries| entries.is_sorted_by(|one, next| one.end <= next.start))
        .ok_or("a page of its index is invalid")
}
