//! The model's own parser of the manifest and the records in the store.
//!
//! All numbers are varints, except at the end of a chunk: its content is followed by u32 size
//! before LZ4 (0 if it is not compressed) and u32 checksum. The root is a sequence of a level and
//! an entry. A page is a count and entries. A block is a log, a position, a count of arrivals, each
//! with records, bytes and the milliseconds since the last one, and then the records.

use std::ops::Range;

use loggos_base::{LogId, Position};
use loggos_io::tier::ObjectId;

use super::batch::{Bytes, read_record};
use super::cleaning::is_removed;
use super::compressed::decompress_records;
use crate::parts::record::Record;

/// A record's place in the order of the manifest.
pub(crate) type Key = (LogId, Position);

/// A record with its timestamp, or `None` for a gap.
type Stored = Option<(Record, u64)>;

/// A byte range of an object: a page in an index (part 0 of an upload), or else a block of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Chunk {
    pub object: ObjectId,
    offset: usize,
    size: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub keys: Range<Key>,
    pub chunk: Chunk,
}

fn read_key(bytes: &mut Bytes<'_>) -> Result<Key, String> {
    Ok((LogId(bytes.varint()? as u32), Position(bytes.varint()?)))
}

fn read_entry(bytes: &mut Bytes<'_>) -> Result<Entry, String> {
    let keys = read_key(bytes)?..read_key(bytes)?;
    let (version, nonce, part) = (bytes.varint()?, bytes.varint()?, bytes.varint()?);
    let mut object = ObjectId::new(version, nonce, part as u32);
    if part >> 32 == 1 {
        object.rewrite_of = Some((bytes.varint()?, bytes.varint()?, bytes.varint()? as u32));
    }
    let (offset, size) = (bytes.varint()? as usize, bytes.varint()? as usize);
    let _decoded_size = bytes.varint()?;
    Ok(Entry { keys, chunk: Chunk { object, offset, size } })
}

pub(crate) fn read_root(root: &[u8]) -> Result<Vec<Entry>, String> {
    let (bytes, mut entries) = (&mut Bytes(root), Vec::new());
    while !bytes.0.is_empty() {
        let _level = bytes.varint()?;
        entries.push(read_entry(bytes)?);
    }
    Ok(entries)
}

/// The entries for all chunks of an object, which ends with their page, its u32 size and a magic.
pub(crate) fn read_footer(object: &[u8]) -> Result<Vec<Entry>, String> {
    let (rest, trailer) = object.split_at(object.len().saturating_sub(8));
    let size = Bytes(trailer).number(4)? as usize;
    read_entries(&read_chunk(&rest[rest.len().saturating_sub(size)..])?)
}

fn read_entries(page: &[u8]) -> Result<Vec<Entry>, String> {
    let bytes = &mut Bytes(page);
    (0..bytes.varint()?).map(|_| read_entry(bytes)).collect()
}

pub(super) fn read_chunk(chunk: &[u8]) -> Result<Vec<u8>, String> {
    let bytes = &mut Bytes(chunk);
    let content = bytes.take(chunk.len().saturating_sub(8))?;
    match bytes.number(4)? as usize {
        0 => Ok(content.to_vec()),
        size if size > content.len() * 256 => Err("LZ4 cannot compress that well".to_owned()),
        size => lz4_flex::block::decompress(content, size).map_err(|error| error.to_string()),
    }
}

impl Chunk {
    pub(crate) fn is_page(&self) -> bool {
        self.object.part == 0
    }

    fn content(&self, object: &[u8]) -> Result<Vec<u8>, String> {
        let bytes = &mut Bytes(object);
        bytes.take(self.offset)?;
        read_chunk(bytes.take(self.size)?)
    }

    pub(crate) fn read_page(&self, object: &[u8]) -> Result<Vec<Entry>, String> {
        read_entries(&self.content(object)?)
    }

    /// The key of the first record, and the content of each position.
    pub(crate) fn read_block(&self, object: &[u8]) -> Result<(Key, Vec<Stored>), String> {
        let content = self.content(object)?;
        let bytes = &mut Bytes(&content);
        let (first, mut arrivals) = (read_key(bytes)?, Vec::new());
        for _ in 0..bytes.varint()? {
            arrivals.push([bytes.varint()?, bytes.varint()?, bytes.varint()?]);
        }
        let (mut records, mut timestamp_ms) = (Vec::new(), 0);
        for [count, size, elapsed_ms] in arrivals {
            timestamp_ms = elapsed_ms.wrapping_add(timestamp_ms);
            let mut plain = Vec::new();
            decompress_records(Bytes(bytes.take(size as usize)?), &mut plain)?;
            let plain = &mut Bytes(&plain);
            for _ in 0..count {
                let record = Some(read_record(plain)?).filter(|record| !is_removed(record));
                records.push(record.map(|record| (Record::identify(&record), timestamp_ms)));
            }
            if !plain.0.is_empty() {
                return Err("an arrival has more records than it counts".to_owned());
            }
        }
        Ok((first, records))
    }
}
