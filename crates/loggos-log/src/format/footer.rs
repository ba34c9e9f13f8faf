//! The index footer of a sealed segment: where each entry is and which records it contains, so that
//! memory keeps only a summary of the segment. Pure; used by the writer, recovery, the scrub and
//! the reads.
//!
//! The writer puts it at the reserved end of the segment once every entry there is durable, and
//! applied or replaced. A footer is derived from the entries: a damaged one is never trusted, and
//! is rebuilt.
//!
//! Fixed-size rows come first. A row contains the slot's records in log 0, which is the whole
//! layout of most slots. The section of layouts follows, for slots with records in other logs or
//! with rejected commands, in the order of the rows. Then come zeros, and the trailer with the
//! sizes as the last bytes.
//!
//! ```text
//! a layout in the section:
//!   0  u32 row
//!   4  u32 spans of other logs than 0
//!   8  u32 bytes of rejections
//!  12  u64 timestamp, if it is not the batch's own
//!  20  the spans, by log: u32 log, u32 records, u64 first
//!  ..  the rejections (see `base::SlotLayout::refused`)
//! ```

use std::rc::Rc;

use loggos_base::limits::{BLOCK_SIZE, HUGE_VALUE_BYTES_MAX, MIB, block_align};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::sectors::entry_size;
use loggos_base::{
    Ballot, Checksum, GroupId, IncarnationTag, LogId, NodeId, Position, Slot, SlotLayout,
};

use super::headers::{
    BlockLocation, FORMAT_VERSION, check_location, get_slot, get_u16, get_u32, get_u64, put_u16,
    put_u32, put_u64,
};
use super::slot_layouts::{
    HEAD_SIZE, SPAN_SIZE, check, decode_spans, encode_span, layout_bytes, other_spans,
};
use crate::index::entry::{EntryState, IndexEntry};

const FOOTER_MAGIC: u32 = u32::from_le_bytes(*b"LgF1");
pub(crate) const ROW_SIZE: usize = 40;
pub(crate) const TRAILER_SIZE: usize = 128;
const STATE_REPLACED: u16 = 0;
const STATE_APPLIED: u16 = 1;

/// The most entries of one segment.
const SEGMENT_ENTRIES_MAX: usize = (FOOTER_BYTES_MAX - TRAILER_SIZE) / ROW_SIZE;

/// The largest footer in bytes. A span is half as large as the smallest command, so a segment of
/// the default size fills up first.
pub(crate) const FOOTER_BYTES_MAX: usize = 32 * MIB;
/// The largest footer that releases below feature level 6 can read: one pooled buffer.
pub(crate) const SMALL_FOOTER_BYTES_MAX: usize = BUFFER_BYTES_MAX;

/// The size of a footer, in whole blocks, with `count` rows and `section` bytes of layouts.
pub(crate) const fn footer_size(count: usize, section: usize) -> usize {
    block_align(count * ROW_SIZE + section + TRAILER_SIZE)
}

/// Whether another entry of `size` bytes, with a layout of up to `layout_bytes_max`, fits between
/// `tail` and the footer. The segment already has `count` entries, which reserve `room` bytes for
/// their layouts.
///
/// If not, the writer moves on to the next segment. So no entry can follow an offset at which even
/// the smallest entry would not fit.
pub(crate) fn has_room(
    tail: u64,
    count: usize,
    room: u64,
    (size, layout_bytes_max): (usize, u32),
    segment_bytes: u64,
    footer_bytes_max: usize,
) -> bool {
    let footer = footer_size(count + 1, (room + u64::from(layout_bytes_max)) as usize);
    footer <= footer_bytes_max && tail + size as u64 + footer as u64 <= segment_bytes
}

/// The fixed part of a footer: its last bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub location: BlockLocation,
    pub count: u32,
    /// The size of the section of layouts.
    pub layouts: u32,
    /// The sequence of the segment's first entry.
    pub first_sequence: u64,
    /// Every slot up to here was applied, and durable in this log, when the footer was written.
    pub applied: Slot,
    /// The checksum of the segment's last entry header.
    pub last: Checksum,
    /// The highest chosen watermark in the segment's entries, stored here to avoid reading them.
    /// Footers written by older builds have 0.
    pub chosen_max: Slot,
}

impl Trailer {
    pub(crate) fn size(&self) -> usize {
        footer_size(self.count as usize, self.layouts as usize)
    }
}

/// Fills the first [`Trailer::size`] bytes of `out`.
///
/// # Panics
/// When an entry is neither applied nor replaced (its row would be wrong), or the trailer disagrees
/// with the entries on the row count or the size of the layouts.
pub(crate) fn encode(trailer: &Trailer, entries: &[IndexEntry], out: &mut [u8]) {
    assert_eq!(trailer.count as usize, entries.len(), "one row per entry");
    let size = trailer.size();
    let out = &mut out[..size];
    out.fill(0);
    for (row, entry) in out.as_chunks_mut::<ROW_SIZE>().0.iter_mut().zip(entries) {
        let state = match entry.state {
            EntryState::Applied => STATE_APPLIED,
            EntryState::Replaced => STATE_REPLACED,
            EntryState::Pending => panic!("slot {} is not applied", entry.slot),
        };
        put_u64(row, 0, entry.slot.0);
        put_u64(row, 8, entry.ballot.round);
        put_u64(row, 16, entry.first.0);
        put_u32(row, 24, entry.offset);
        put_u32(row, 28, entry.value_size);
        put_u32(row, 32, entry.records);
        put_u16(row, 36, entry.ballot.node.0);
        put_u16(row, 38, state);
    }
    let rows = entries.len() * ROW_SIZE;
    encode_section(entries, &mut out[rows..rows + trailer.layouts as usize]);
    let at = size - TRAILER_SIZE;
    put_u32(out, at, FOOTER_MAGIC);
    put_u16(out, at + 4, FORMAT_VERSION);
    put_u64(out, at + 8, trailer.location.incarnation.0);
    put_u16(out, at + 16, trailer.location.group.0);
    put_u32(out, at + 20, trailer.location.generation);
    put_u64(out, at + 24, trailer.location.segment);
    put_u32(out, at + 32, trailer.count);
    put_u32(out, at + 36, trailer.layouts);
    put_u64(out, at + 40, trailer.first_sequence);
    put_u64(out, at + 48, trailer.applied.0);
    put_u32(out, at + 56, trailer.last.0);
    put_u64(out, at + 64, trailer.chosen_max.0);
    let checksum = Checksum::of(&out[..size - 4]);
    put_u32(out, size - 4, checksum.0);
}

/// The footer's size according to its last block; `None` when there seems to be no footer. Not
/// verified: [`decode`] does that.
pub(crate) fn stated_size(last_block: &[u8]) -> Option<usize> {
    let at = last_block.len().checked_sub(TRAILER_SIZE)?;
    let (count, section) =
        (get_u32(last_block, at + 32) as usize, get_u32(last_block, at + 36) as usize);
    let is_footer = get_u32(last_block, at) == FOOTER_MAGIC
        && (1..=SEGMENT_ENTRIES_MAX).contains(&count)
        && section <= FOOTER_BYTES_MAX;
    is_footer.then(|| footer_size(count, section)).filter(|size| *size <= FOOTER_BYTES_MAX)
}

/// Decodes a whole footer of the segment at `location`.
pub(crate) fn decode(
    bytes: &[u8],
    location: &BlockLocation,
) -> Result<(Trailer, Vec<IndexEntry>), String> {
    let (trailer, mut entries) = decode_rows(bytes, location)?;
    decode_section(&bytes[entries.len() * ROW_SIZE..][..trailer.layouts as usize], &mut entries)?;
    Ok((trailer, entries))
}

/// Like [`decode`], but skips the layouts, which are most of a footer with many logs.
pub(crate) fn decode_rows(
    bytes: &[u8],
    location: &BlockLocation,
) -> Result<(Trailer, Vec<IndexEntry>), String> {
    let last_block = bytes.len().checked_sub(BLOCK_SIZE).ok_or("the index footer is cut off")?;
    let size = stated_size(&bytes[last_block..]).ok_or("there is no index footer here")?;
    if size != bytes.len() || Checksum::of(&bytes[..size - 4]).0 != get_u32(bytes, size - 4) {
        return Err("the index footer's checksum does not match".into());
    }
    let at = size - TRAILER_SIZE;
    if get_u16(bytes, at + 4) != FORMAT_VERSION {
        return Err("the index footer has another format version".into());
    }
    let trailer = Trailer {
        location: BlockLocation {
            incarnation: IncarnationTag(get_u64(bytes, at + 8)),
            group: GroupId(get_u16(bytes, at + 16)),
            generation: get_u32(bytes, at + 20),
            segment: get_u64(bytes, at + 24),
        },
        count: get_u32(bytes, at + 32),
        layouts: get_u32(bytes, at + 36),
        first_sequence: get_u64(bytes, at + 40),
        applied: get_slot(bytes, at + 48)?,
        last: Checksum(get_u32(bytes, at + 56)),
        chosen_max: get_slot(bytes, at + 64)?,
    };
    check_location(&trailer.location, location)?;
    if trailer.first_sequence.checked_add(trailer.count.into()).is_none() {
        return Err("the index footer's sequences overflow".into());
    }
    let rows = bytes.as_chunks().0.iter().take(trailer.count as usize).map(decode_row);
    Ok((trailer, rows.collect::<Result<_, _>>()?))
}

fn decode_row(row: &[u8; ROW_SIZE]) -> Result<IndexEntry, String> {
    let entry = IndexEntry {
        slot: get_slot(row, 0)?,
        ballot: Ballot { round: get_u64(row, 8), node: NodeId(get_u16(row, 36)) },
        first: Position(get_u64(row, 16)),
        offset: get_u32(row, 24),
        value_size: get_u32(row, 28),
        records: get_u32(row, 32),
        state: match get_u16(row, 38) {
            STATE_APPLIED => EntryState::Applied,
            STATE_REPLACED => EntryState::Replaced,
            other => {
                return Err(format!("a row of the index footer has the unknown state {other}"));
            }
        },
        // The reservation ended when the footer was written.
        layout_bytes_max: 0,
        more: None,
    };
    let is_possible = if entry.state == EntryState::Applied {
        (1..u64::MAX).contains(&entry.slot.0)
    } else {
        entry.records == 0
    } && entry.value_size as usize <= HUGE_VALUE_BYTES_MAX;
    if !is_possible || entry.first.0.checked_add(entry.records.into()).is_none() {
        return Err(format!("a row of the index footer is impossible (slot {})", entry.slot));
    }
    Ok(entry)
}

// ---- the section of layouts ---------------------------------------------------------------------

/// The size of the section for these rows.
pub(crate) fn section_bytes(entries: &[IndexEntry]) -> usize {
    entries.iter().filter_map(|entry| entry.more.as_deref()).map(layout_bytes).sum()
}

/// Encodes the layouts into `out`, whose length must be [`section_bytes`].
fn encode_section(entries: &[IndexEntry], out: &mut [u8]) {
    let mut rest = out;
    for (row, entry) in entries.iter().enumerate() {
        let Some(layout) = entry.more.as_deref() else { continue };
        let (bytes, behind) = rest.split_at_mut(layout_bytes(layout));
        let others = other_spans(layout).count();
        put_u32(bytes, 0, row as u32);
        put_u32(bytes, 4, others as u32);
        put_u32(bytes, 8, layout.refused.len() as u32);
        put_u64(bytes, 12, layout.timestamp_ms);
        let (spans, refused) = bytes[HEAD_SIZE..].split_at_mut(others * SPAN_SIZE);
        for (out, span) in spans.as_chunks_mut().0.iter_mut().zip(other_spans(layout)) {
            *out = encode_span(span);
        }
        refused.copy_from_slice(&layout.refused);
        rest = behind;
    }
    assert!(rest.is_empty(), "the section has the stated size");
}

/// Adds the layouts in the section to their rows.
fn decode_section(bytes: &[u8], entries: &mut [IndexEntry]) -> Result<(), String> {
    const CUT_OFF: &str = "the layouts in the index footer are cut off";
    let mut rest = bytes;
    let mut row_min = 0;
    while !rest.is_empty() {
        let (head, behind) = rest.split_at_checked(HEAD_SIZE).ok_or(CUT_OFF)?;
        let (row, spans, refused) =
            (get_u32(head, 0) as usize, get_u32(head, 4) as usize, get_u32(head, 8) as usize);
        let spans = spans.checked_mul(SPAN_SIZE).ok_or(CUT_OFF)?;
        let (spans, behind) = behind.split_at_checked(spans).ok_or(CUT_OFF)?;
        let (refused, behind) = behind.split_at_checked(refused).ok_or(CUT_OFF)?;
        let entry = entries
            .get_mut(row)
            .filter(|entry| row >= row_min && entry.state == EntryState::Applied)
            .ok_or("a layout in the index footer belongs to no row")?;
        let timestamp_ms = get_u64(head, 12);
        entry.more = Some(Rc::new(decode_layout(entry, spans, refused, timestamp_ms)?));
        row_min = row + 1;
        rest = behind;
    }
    Ok(())
}

fn decode_layout(
    row: &IndexEntry,
    spans: &[u8],
    refused: &[u8],
    timestamp_ms: u64,
) -> Result<SlotLayout, String> {
    if spans.is_empty() && refused.is_empty() && timestamp_ms == 0 {
        return Err("a layout in the index footer is empty".into());
    }
    let others = decode_spans(spans);
    if others.clone().any(|span| span.log == LogId(0)) {
        return Err("a layout in the index footer repeats its row".into());
    }
    let spans = row.spans().chain(others).collect();
    let layout = SlotLayout { spans, refused: refused.to_vec(), timestamp_ms };
    check(&layout)?;
    Ok(layout)
}

// ---- checks against the entries -----------------------------------------------------------------

/// Whether a footer lists exactly these entries (slot, ballot, value size), in their order and at
/// their offsets in the segment.
pub(crate) fn lists(
    entries: &[IndexEntry],
    found: impl ExactSizeIterator<Item = (Slot, Ballot, u32)>,
) -> bool {
    let mut offset = BLOCK_SIZE as u64;
    let same_count = entries.len() == found.len();
    same_count
        && entries.iter().zip(found).all(|(entry, (slot, ballot, value_size))| {
            let listed = (entry.slot, entry.ballot, entry.value_size, u64::from(entry.offset));
            let is_same = listed == (slot, ballot, value_size, offset);
            offset += entry_size(value_size as usize) as u64;
            is_same
        })
}

/// Where the listed entries end in a segment of `segment_bytes`. They must follow each other from
/// the first block on, with the footer after them.
pub(crate) fn tail_of(
    trailer: &Trailer,
    entries: &[IndexEntry],
    segment_bytes: u64,
) -> Result<u64, String> {
    let mut offset = BLOCK_SIZE as u64;
    for entry in entries {
        if u64::from(entry.offset) != offset {
            let (slot, listed) = (entry.slot, entry.offset);
            return Err(format!("slot {slot} cannot be at offset {listed}, but at {offset}"));
        }
        offset += entry_size(entry.value_size as usize) as u64;
    }
    if offset + trailer.size() as u64 <= segment_bytes {
        Ok(offset)
    } else {
        Err("the index footer lists more entries than fit the segment".into())
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Span;
    use loggos_base::rng::Rng;

    use super::*;

    const LOCATION: BlockLocation = BlockLocation {
        incarnation: IncarnationTag(9),
        group: GroupId(1),
        segment: 4,
        generation: 1,
    };

    /// Some rows are the whole layout of their slot. Others have spans of other logs, or
    /// rejections, or both, with records in log 0 or without.
    fn rows(count: u32) -> Vec<IndexEntry> {
        let row = |i: u32| {
            let applied = !i.is_multiple_of(5);
            let first = Position(u64::from(i) * 7);
            let mut whole = SlotLayout::simple(first, if applied { i % 3 } else { 0 });
            if applied && i % 4 == 1 {
                let span = |log: u32| Span { log: LogId(log), first, records: log };
                whole.spans.extend((1..=i % 11).map(span));
            }
            if applied && i % 4 < 2 {
                whole.refuse(i as usize);
            }
            let own = whole.span(LogId(0)).copied();
            let needs = whole.spans.len() > usize::from(own.is_some()) || !whole.refused.is_empty();
            IndexEntry {
                slot: Slot(u64::from(i) + 10),
                ballot: Ballot { round: 3, node: NodeId(2) },
                first: own.map_or(Position(0), |span| span.first),
                offset: 4096 * (i + 1),
                value_size: i,
                records: own.map_or(0, |span| span.records),
                state: if applied { EntryState::Applied } else { EntryState::Replaced },
                layout_bytes_max: 0,
                more: needs.then(|| Rc::new(whole)),
            }
        };
        (0..count).map(row).collect()
    }

    fn encoded(entries: &[IndexEntry]) -> (Trailer, Vec<u8>) {
        let trailer = Trailer {
            location: LOCATION,
            count: entries.len() as u32,
            layouts: section_bytes(entries) as u32,
            first_sequence: 77,
            applied: Slot(159),
            last: Checksum(8),
            chosen_max: Slot(150),
        };
        let mut bytes = vec![1; trailer.size()];
        encode(&trailer, entries, &mut bytes);
        (trailer, bytes)
    }

    #[test]
    fn rejects_impossible_rows() {
        let sound = rows(3).pop().expect("three rows");
        let decoded = |entry: IndexEntry| {
            let (_, bytes) = encoded(&[entry]);
            decode(&bytes, &LOCATION).map(|(_, entries)| entries)
        };
        assert_eq!(decoded(sound.clone()), Ok(vec![sound.clone()]));
        let size = HUGE_VALUE_BYTES_MAX as u32 + 1;
        assert!(decoded(IndexEntry { value_size: size, ..sound.clone() }).is_err());
        let (first, records) = (Position(u64::MAX), 2);
        assert!(decoded(IndexEntry { first, records, more: None, ..sound }).is_err());
    }

    #[test]
    fn footer_round_trip() {
        let entries = rows(150);
        let (trailer, mut bytes) = encoded(&entries);
        assert!(trailer.layouts > 1000, "{trailer:?}");
        assert_eq!(stated_size(&bytes[bytes.len() - BLOCK_SIZE..]), Some(bytes.len()));
        assert_eq!(decode(&bytes, &LOCATION), Ok((trailer, entries)));
        assert!(decode(&bytes, &BlockLocation { segment: 5, ..LOCATION }).is_err());
        for byte in 0..bytes.len() {
            bytes[byte] ^= 4;
            assert!(decode(&bytes, &LOCATION).is_err(), "byte {byte}");
            bytes[byte] ^= 4;
        }
        for cut in [0, 1, BLOCK_SIZE, bytes.len() - BLOCK_SIZE] {
            assert!(decode(&bytes[bytes.len() - cut..], &LOCATION).is_err(), "{cut} bytes");
        }
    }

    #[test]
    fn plain_slots_need_only_rows() {
        let (_, bytes) = encoded(&rows(1));
        let checksum = get_u32(&bytes, bytes.len() - 4);
        assert_eq!(checksum, 0x8540_2955, "existing logs must stay readable");
        let mut entries = rows(100);
        entries.retain(|entry| entry.more.is_none());
        let (trailer, bytes) = encoded(&entries);
        assert_eq!((trailer.layouts, bytes.len()), (0, footer_size(entries.len(), 0)));
        assert_eq!(decode(&bytes, &LOCATION), Ok((trailer, entries)));
    }

    /// Decodes random mutations of a footer, with the checksum fixed up to match.
    #[test]
    fn forged_footers_never_panic() {
        let (trailer, bytes) = encoded(&rows(60));
        let used = 60 * ROW_SIZE + trailer.layouts as usize;
        let (mut rejected, mut accepted) = (0, 0);
        for seed in 0..30_000 {
            let mut rng = Rng::new(seed);
            let mut bytes = bytes.clone();
            for _ in 0..1 + rng.below(3) {
                let end = bytes.len();
                let at = match rng.below(4) {
                    // Mutate the layouts, the rows or the trailer, by a bit, a byte or a word.
                    0 => 60 * ROW_SIZE + rng.below(u64::from(trailer.layouts)) as usize,
                    1 => rng.below(used as u64) as usize,
                    2 => end - TRAILER_SIZE + 32 + rng.below(8) as usize,
                    _ => end - TRAILER_SIZE + rng.below(TRAILER_SIZE as u64 - 4) as usize,
                };
                match rng.below(3) {
                    0 => bytes[at] ^= 1 << rng.below(8),
                    1 => bytes[at] = [0, 1, 0x7f, 0x80, 0xff][rng.below(5) as usize],
                    _ => bytes[at..(at + 4).min(end)].fill([0, 0xff][rng.below(2) as usize]),
                }
            }
            let end = bytes.len() - 4;
            let checksum = Checksum::of(&bytes[..end]);
            put_u32(&mut bytes, end, checksum.0);
            let Ok((trailer, entries)) = decode(&bytes, &LOCATION) else {
                rejected += 1;
                continue;
            };
            accepted += 1;
            assert_eq!(trailer.layouts as usize, section_bytes(&entries));
            let mut again = vec![0; trailer.size()];
            encode(&trailer, &entries, &mut again);
            assert_eq!(decode(&again, &LOCATION), Ok((trailer, entries)), "seed {seed}");
        }
        assert!(rejected > 5000 && accepted > 5000, "{rejected} rejected, {accepted} accepted");
    }
}
