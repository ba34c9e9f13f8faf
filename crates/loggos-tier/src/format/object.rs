//! The layout of an object: chunks, a footer that is a page with an entry for each, and a trailer.
//!
//! ```text
//! chunk    content, u32 its size before LZ4 (0: not compressed), u32 checksum
//! trailer  u32 size of the footer's chunk, magic "LgT1"
//! ```
//!
//! A chunk's checksum also covers its object's id and its offset. So a store that answers with
//! another object, or with another range, fails the check like one that returns damaged bytes.

use bytes::Bytes;
use loggos_base::RunningChecksum;
use loggos_io::tier::{ObjectId, RecordBlock};

use super::Flaw;
use super::block::encode_block;
use super::entry::{Entry, Location, decode_page, encode_page};

const MAGIC: &[u8; 4] = b"LgT1";
const TRAILER_SIZE: usize = 8;
/// LZ4 cannot shrink anything by more than this factor.
const LZ4_RATIO_MAX: usize = 256;
pub(crate) const TRUNCATED: Flaw = "it is truncated";

fn checksum(object: ObjectId, offset: u32, bytes: &[u8]) -> [u8; 4] {
    let mut checksum = RunningChecksum::default();
    for number in [object.version, object.nonce, object.part.into(), offset.into()] {
        checksum.update(&number.to_le_bytes());
    }
    checksum.update(bytes);
    checksum.finish().0.to_le_bytes()
}

/// Sets the object id in each of `entries`. A stored footer omits `rewrite_of` from the id, so that
/// older releases can read the object in a backup set. Callers therefore pass the id without that
/// field when they write a footer, and the full id when they read one.
fn located_in(object: ObjectId, mut entries: Vec<Entry>) -> Vec<Entry> {
    entries.iter_mut().for_each(|entry| entry.at.object = object);
    entries
}

/// An object that is ready to be stored.
pub(crate) struct SealedObject {
    pub bytes: Bytes,
    /// An entry for each chunk in the object.
    pub entries: Vec<Entry>,
    /// The entry that points to the object's footer, the page that lists `entries`.
    pub footer: Entry,
}

/// Builds an object from chunks that are pushed in the order of their records.
pub(crate) struct ObjectWriter {
    object: ObjectId,
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// Scratch space that all chunks share.
    compressed: Vec<u8>,
}

impl ObjectWriter {
    pub(crate) fn new(object: ObjectId, capacity: usize) -> ObjectWriter {
        let bytes = Vec::with_capacity(capacity);
        ObjectWriter { object, bytes, entries: Vec::new(), compressed: Vec::new() }
    }

    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn push_block(&mut self, block: &RecordBlock) {
        let decoded_size = block.data.len() + size_of_val(&block.arrivals[..]);
        let at = self.write_chunk(decoded_size, |out| encode_block(block, out));
        self.entries.push(Entry {
            start: (block.log, block.first),
            end: (block.log, block.end()),
            at,
        });
    }

    pub(crate) fn push_page(&mut self, entries: &[Entry]) {
        let entry = self.write_page(entries);
        self.entries.push(entry);
    }

    fn write_page(&mut self, entries: &[Entry]) -> Entry {
        let at = self.write_chunk(size_of_val(entries), |out| out.extend(encode_page(entries)));
        Entry::covering(entries, at)
    }

    fn write_chunk(&mut self, decoded_size: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Location {
        let narrow = |size: usize| u32::try_from(size).expect("an object is far below 4 GiB");
        let start = self.bytes.len();
        encode(&mut self.bytes);
        let plain_size = self.compress_from(start).unwrap_or(0);
        self.bytes.extend(narrow(plain_size).to_le_bytes());
        let (object, offset) = (self.object, narrow(start));
        self.bytes.extend(checksum(object, offset, &self.bytes[start..]));
        let size = narrow(self.bytes.len() - start);
        Location { object, offset, size, decoded_size: narrow(decoded_size) }
    }

    /// Compresses the bytes from `start` on if that saves an eighth, and returns their old size.
    fn compress_from(&mut self, start: usize) -> Option<usize> {
        let plain_size = self.bytes.len() - start;
        let room = lz4_flex::block::get_maximum_output_size(plain_size);
        self.compressed.resize(room.max(self.compressed.len()), 0);
        let size = lz4_flex::block::compress_into(&self.bytes[start..], &mut self.compressed);
        let size = size.ok().filter(|size| *size < plain_size - plain_size / 8)?;
        self.bytes.truncate(start);
        self.bytes.extend_from_slice(&self.compressed[..size]);
        Some(plain_size)
    }

    /// # Panics
    /// When nothing was pushed.
    pub(crate) fn seal(mut self) -> SealedObject {
        let entries = std::mem::take(&mut self.entries);
        let footer = self.write_page(&located_in(self.object.unmarked(), entries.clone()));
        self.bytes.extend(footer.at.size.to_le_bytes());
        self.bytes.extend(MAGIC);
        SealedObject { bytes: self.bytes.into(), entries, footer }
    }
}

/// Computes the size of an object that has exactly the chunks in `entries`. If the stored object is
/// larger, it has other chunks too, which a caller thus learns without reading the footer.
pub(crate) fn sealed_size(entries: Vec<Entry>) -> u64 {
    let chunks: u64 = entries.iter().map(|entry| u64::from(entry.at.size)).sum();
    let empty = ObjectWriter::new(entries[0].at.object, 0);
    chunks + ObjectWriter { entries, ..empty }.seal().bytes.len() as u64
}

/// Verifies the chunk `at` and returns its content. `bytes` are those of the object from `base` on.
pub(crate) fn open_chunk(at: Location, base: u32, bytes: &Bytes) -> Result<Bytes, Flaw> {
    let start = (at.offset - base) as usize;
    let chunk = bytes.get(start..start + at.size as usize).ok_or(TRUNCATED)?;
    let (covered, stated) = chunk.split_last_chunk().ok_or(TRUNCATED)?;
    if checksum(at.object, at.offset, covered) != *stated {
        return Err("a checksum does not match");
    }
    let (content, plain_size) = covered.split_last_chunk().ok_or(TRUNCATED)?;
    match u32::from_le_bytes(*plain_size) as usize {
        0 => Ok(bytes.slice_ref(content)),
        size => (size <= content.len() * LZ4_RATIO_MAX)
            .then(|| lz4_flex::block::decompress(content, size).ok())
            .flatten()
            .map(Bytes::from)
            .ok_or("a chunk cannot be decompressed"),
    }
}

/// The entries for the chunks of a whole object.
pub(crate) fn read_footer(object: ObjectId, bytes: &Bytes) -> Result<Vec<Entry>, Flaw> {
    read_footer_in_tail(object, bytes.len() as u64, bytes)
}

/// The size of the footer and the trailer of the object that ends with `tail`.
pub(crate) fn footer_bytes(tail: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*tail.strip_suffix(MAGIC)?.last_chunk()?) as usize + TRAILER_SIZE)
}

/// As [`read_footer`], for an object of `object_size` bytes that ends with `tail`.
pub(crate) fn read_footer_in_tail(
    object: ObjectId,
    object_size: u64,
    tail: &Bytes,
) -> Result<Vec<Entry>, Flaw> {
    let bytes = footer_bytes(tail).filter(|bytes| *bytes <= tail.len()).ok_or(TRUNCATED)?;
    let offset = object_size.checked_sub(bytes as u64).ok_or(TRUNCATED)? as u32;
    let at = Location { object, offset, size: (bytes - TRAILER_SIZE) as u32, decoded_size: 0 };
    decode_page(&open_chunk(at, offset, &tail.slice(tail.len() - bytes..))?)
        .map(|entries| located_in(object, entries))
}

/// An object that consists of one chunk, without a footer.
pub(crate) fn seal_single(object: ObjectId, content: &[u8]) -> Bytes {
    let mut writer = ObjectWriter::new(object, content.len() + TRAILER_SIZE);
    writer.write_chunk(content.len(), |out| out.extend_from_slice(content));
    writer.bytes.into()
}

pub(crate) fn open_single(object: ObjectId, bytes: &Bytes) -> Result<Bytes, Flaw> {
    open_chunk(Location { object, offset: 0, size: bytes.len() as u32, decoded_size: 0 }, 0, bytes)
}
