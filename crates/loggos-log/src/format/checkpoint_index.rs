//! The index in a checkpoint: which entries hold the slots that it covers, and where the records of
//! those slots are. It lists the segments that had no index footer when the checkpoint was taken,
//! since a restart from the checkpoint does not apply their slots again. Pure; used by
//! `checkpoint.rs` and by recovery.
//!
//! ```text
//!   u32 segments, each:
//!     u64 number, u32 entries, u32 rows, each:
//!       u32 entry within the segment, u64 slot, u32 spans, u32 bytes of rejections, u64 timestamp
//!       the spans, by log: u32 log, u32 records, u64 first
//!       the rejections (see `base::SlotLayout::refused`)
//! ```

use std::borrow::Cow;
use std::rc::Rc;

use loggos_base::{Slot, SlotLayout};

use super::headers::{get_u32, get_u64};
use super::slot_layouts::{ConfirmedSlots, SPAN_SIZE, check, decode_spans, encode_span};
use crate::index::entry::{EntryState, IndexEntry};
use crate::index::segment::FooterState;
use crate::index::table::Index;

const ROW_HEAD_SIZE: usize = 28;

/// An entry that holds an applied slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointIndexRow {
    /// The entry's index in its segment.
    pub at: u32,
    pub slot: Slot,
    pub layout: Rc<SlotLayout>,
}

/// A segment that had no footer when the checkpoint was taken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckpointIndexSegment {
    pub number: u64,
    /// How many of its entries are covered, from the first one on.
    pub entries: u32,
    pub rows: Vec<CheckpointIndexRow>,
}

/// Encodes into `out` the applied and the `confirmed` slots of every segment without a footer.
pub(crate) fn encode(index: &Index, confirmed: &ConfirmedSlots, out: &mut Vec<u8>) {
    let in_memory = || index.segments().iter().filter(|s| s.footer != FooterState::Written);
    out.extend_from_slice(&(in_memory().count() as u32).to_le_bytes());
    for segment in in_memory() {
        let rows = (0_u32..).zip(&segment.entries);
        let rows = rows.filter_map(|(at, entry)| match entry.state {
            EntryState::Applied => Some((at, Cow::Borrowed(entry))),
            EntryState::Pending => entry.confirm(confirmed).map(|entry| (at, Cow::Owned(entry))),
            EntryState::Replaced => None,
        });
        let rows: Vec<(u32, Cow<'_, IndexEntry>)> = rows.collect();
        // Most slots have records in one log.
        out.reserve(16 + rows.len() * (ROW_HEAD_SIZE + SPAN_SIZE));
        out.extend_from_slice(&segment.number.to_le_bytes());
        out.extend_from_slice(&segment.count.to_le_bytes());
        out.extend_from_slice(&(rows.len() as u32).to_le_bytes());
        rows.iter().for_each(|(at, entry)| encode_row(*at, entry, out));
    }
}

/// An upper bound on what [`encode`] would append.
pub(crate) fn encoded_bytes_max(index: &Index) -> u64 {
    let in_memory = index.segments().iter().filter(|s| s.footer != FooterState::Written);
    let rows = |count: u32| u64::from(count) * (ROW_HEAD_SIZE + SPAN_SIZE) as u64;
    4 + in_memory.map(|segment| 16 + rows(segment.count) + segment.room).sum::<u64>()
}

fn encode_row(at: u32, entry: &IndexEntry, out: &mut Vec<u8>) {
    let refused = entry.more.as_ref().map_or(&[][..], |more| &more.refused);
    let timestamp_ms = entry.more.as_ref().map_or(0, |more| more.timestamp_ms);
    out.extend_from_slice(&at.to_le_bytes());
    out.extend_from_slice(&entry.slot.0.to_le_bytes());
    out.extend_from_slice(&(entry.spans().count() as u32).to_le_bytes());
    out.extend_from_slice(&(refused.len() as u32).to_le_bytes());
    out.extend_from_slice(&timestamp_ms.to_le_bytes());
    entry.spans().for_each(|span| out.extend_from_slice(&encode_span(&span)));
    out.extend_from_slice(refused);
}

/// Decodes what [`encode`] has written.
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<CheckpointIndexSegment>, String> {
    let mut rest = bytes;
    let count = get_u32(take(&mut rest, 4)?, 0);
    let mut segments: Vec<CheckpointIndexSegment> = Vec::new();
    for _ in 0..count {
        let head = take(&mut rest, 16)?;
        let (number, entries, rows) = (get_u64(head, 0), get_u32(head, 8), get_u32(head, 12));
        if segments.last().is_some_and(|last| last.number >= number) {
            return Err("the checkpoint's segments are out of order".into());
        }
        let mut segment = CheckpointIndexSegment { number, entries, rows: Vec::new() };
        for _ in 0..rows {
            let row = decode_row(&mut rest)?;
            let in_order = segment.rows.last().is_none_or(|last| last.at < row.at);
            if !in_order || row.at >= entries {
                return Err("the checkpoint's entries are out of order".into());
            }
            segment.rows.push(row);
        }
        segments.push(segment);
    }
    if rest.is_empty() { Ok(segments) } else { Err("the checkpoint's index is too long".into()) }
}

fn decode_row(rest: &mut &[u8]) -> Result<CheckpointIndexRow, String> {
    let head = take(rest, ROW_HEAD_SIZE)?;
    let (at, slot) = (get_u32(head, 0), Slot(get_u64(head, 4)));
    if slot == Slot::NONE || slot > Slot::MAX {
        return Err(format!("the checkpoint lists the impossible slot {slot}"));
    }
    let (spans, refused) = (get_u32(head, 12) as usize, get_u32(head, 16) as usize);
    let spans = decode_spans(take(rest, spans.saturating_mul(SPAN_SIZE))?).collect();
    let refused = take(rest, refused)?.to_vec();
    let layout = SlotLayout { spans, refused, timestamp_ms: get_u64(head, 20) };
    check(&layout)?;
    Ok(CheckpointIndexRow { at, slot, layout: Rc::new(layout) })
}

fn take<'a>(rest: &mut &'a [u8], count: usize) -> Result<&'a [u8], String> {
    let (taken, behind) = rest.split_at_checked(count).ok_or("the checkpoint is cut off")?;
    *rest = behind;
    Ok(taken)
}
