//! The names and bytes of summary files (`summary.rs`). Pure; used by their writer, by lookups and
//! by recovery.
//!
//! A file consists of pages of one block: the directory, the outlines of its segments, and the
//! rows. Each page records its own location and has its own checksum, so it can be read alone.

use std::ops::{Range, RangeInclusive};

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{Ballot, Checksum, IncarnationTag, LogId, NodeId, Position};

use super::fields::{get_slot, get_u16, get_u32, get_u64, put_u16, put_u32, put_u64};
use super::footer::FOOTER_BYTES_MAX;
use super::headers::FORMAT_VERSION;
use crate::index::segment::{PositionRange, SegmentOutline};
use crate::options::LogOptions;

/// The name of the summary file that is being written.
pub(crate) const SUMMARY_TEMPORARY: &str = "summary.tmp";
/// While this empty file exists, startup reads every index footer.
pub(crate) const FOOTER_FLAG_FILE: &str = "damaged-footer";

/// How many children a summary file has.
pub(crate) const FANOUT: u64 = 8;
/// The highest level. Such a file covers 32,768 segments, whose outlines take 3 MB.
const LEVEL_MAX: u8 = 5;

const PAGE_MAGIC: u32 = u32::from_le_bytes(*b"LgU1");
/// The size of the location (file and page number) that starts each page. The payload size follows.
const PLACE_SIZE: usize = 30;
const PAYLOAD_AT: usize = 32;
const CHECKSUM_AT: usize = BLOCK_SIZE - 4;
pub(crate) const PAYLOAD_BYTES_MAX: usize = CHECKSUM_AT - PAYLOAD_AT;

pub(crate) const ROW_SIZE: usize = 21;
const OUTLINE_HEAD_SIZE: usize = 66;
const DIRECTORY_HEAD_SIZE: usize = 8;
/// The most groups of pages that a directory lists.
const GROUPS_MAX: usize = (PAYLOAD_BYTES_MAX - DIRECTORY_HEAD_SIZE) / 4;

/// Identifies a summary file. Level 0 stands for a segment and its record index. Children sort
/// before their parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SummaryId {
    /// The last segment that it covers.
    pub last: u64,
    pub level: u8,
}

impl SummaryId {
    /// The file of this level that covers the segment.
    pub(crate) fn of(segment: u64, level: u8) -> SummaryId {
        SummaryId { last: segment.next_multiple_of(FANOUT.pow(level.into())), level }
    }

    /// The files that cover the segment, from level 1 up.
    pub(crate) fn above(segment: u64) -> impl DoubleEndedIterator<Item = SummaryId> {
        (1..=LEVEL_MAX).map(move |level| SummaryId::of(segment, level))
    }

    pub(crate) fn first(self) -> u64 {
        self.last - FANOUT.pow(self.level.into()) + 1
    }

    /// The segments that it covers in a log that begins with the segment `start`.
    pub(crate) fn segments_from(self, start: u64) -> RangeInclusive<u64> {
        self.first().max(start)..=self.last
    }

    pub(crate) fn child(self, index: u8) -> SummaryId {
        let level = self.level - 1;
        SummaryId::of(self.first() + u64::from(index) * FANOUT.pow(level.into()), level)
    }

    pub(crate) fn name(self) -> String {
        format!("summary-{:016x}-{}", self.last, self.level)
    }

    pub(crate) fn parse(name: &str) -> Option<SummaryId> {
        let (last, level) = name.strip_prefix("summary-")?.split_once('-')?;
        let (last, level) = (u64::from_str_radix(last, 16).ok()?, level.parse::<u8>().ok()?);
        let is_valid =
            level <= LEVEL_MAX && last > 0 && last.is_multiple_of(FANOUT.pow(level.into()));
        Some(SummaryId { last, level }).filter(|id| is_valid && id.name() == name)
    }
}

// ---- pages --------------------------------------------------------------------------------------

pub(crate) fn page_offset(page: u32) -> u64 {
    u64::from(page) * BLOCK_SIZE as u64
}

fn place(id: SummaryId, page: u32, options: &LogOptions) -> [u8; PLACE_SIZE] {
    let mut out = [0; PLACE_SIZE];
    put_u32(&mut out, 0, PAGE_MAGIC);
    put_u16(&mut out, 4, FORMAT_VERSION);
    put_u16(&mut out, 6, options.group.0);
    put_u64(&mut out, 8, IncarnationTag::of(options.incarnation).0);
    put_u64(&mut out, 16, id.last);
    put_u32(&mut out, 24, page);
    put_u16(&mut out, 28, id.level.into());
    out
}

/// Fills one `block` with a page.
pub(crate) fn encode_page(
    payload: &[u8],
    id: SummaryId,
    page: u32,
    options: &LogOptions,
    block: &mut [u8],
) {
    block.fill(0);
    block[..PLACE_SIZE].copy_from_slice(&place(id, page, options));
    put_u16(block, PLACE_SIZE, payload.len() as u16);
    block[PAYLOAD_AT..CHECKSUM_AT][..payload.len()].copy_from_slice(payload);
    let checksum = Checksum::of(&block[..CHECKSUM_AT]);
    put_u32(block, CHECKSUM_AT, checksum.0);
}

/// Verifies the `pages` that were read into `bytes`, and returns their payloads, concatenated.
pub(crate) fn decode_pages(
    bytes: &[u8],
    id: SummaryId,
    pages: Range<u32>,
    options: &LogOptions,
) -> Result<Vec<u8>, String> {
    let mut blocks = bytes.as_chunks::<BLOCK_SIZE>().0.iter();
    let mut out = Vec::with_capacity(bytes.len());
    for page in pages {
        let block = blocks.next().ok_or("the file is cut off")?;
        if Checksum::of(&block[..CHECKSUM_AT]).0 != get_u32(block, CHECKSUM_AT) {
            return Err(format!("the checksum of page {page} does not match"));
        }
        if block[..PLACE_SIZE] != place(id, page, options) {
            return Err(format!("page {page} belongs elsewhere"));
        }
        let payload = block[PAYLOAD_AT..CHECKSUM_AT].get(..get_u16(block, PLACE_SIZE).into());
        let payload = payload.filter(|payload| page > 0 || payload.len() >= DIRECTORY_HEAD_SIZE);
        out.extend_from_slice(payload.ok_or("a page has an impossible size")?);
    }
    Ok(out)
}

// ---- the directory ------------------------------------------------------------------------------

/// The verified payload of page 0. It divides the pages of rows into equal groups, and lists the
/// last log of each.
#[derive(Clone, Copy)]
pub(crate) struct Directory<'a>(pub &'a [u8]);

impl Directory<'_> {
    /// Encodes the directory of a file with `page_count` pages, given the last log in each page of
    /// rows.
    pub(crate) fn encode(page_count: u32, last_logs: &[LogId]) -> Vec<u8> {
        let head = [page_count - last_logs.len() as u32, page_count];
        let groups = last_logs.chunks(group_size(last_logs.len()));
        let logs = groups.filter_map(<[LogId]>::last).map(|log| log.0);
        head.into_iter().chain(logs).flat_map(u32::to_le_bytes).collect()
    }

    pub(crate) fn outline_pages(self) -> Range<u32> {
        1..self.row_pages().start
    }

    pub(crate) fn row_pages(self) -> Range<u32> {
        get_u32(self.0, 0)..get_u32(self.0, 4)
    }

    /// The group of pages in which the rows of `log` begin, if it has any.
    pub(crate) fn group_of(self, log: LogId) -> Range<u32> {
        let (last_logs, _) = self.0[DIRECTORY_HEAD_SIZE..].as_chunks();
        let group = last_logs.partition_point(|last| u32::from_le_bytes(*last) < log.0);
        let pages = self.row_pages();
        let start = |group| pages.clone().nth(group * group_size(pages.len())).unwrap_or(pages.end);
        start(group)..start(group + 1)
    }
}

fn group_size(row_pages: usize) -> usize {
    row_pages.div_ceil(GROUPS_MAX).max(1)
}

// ---- rows ---------------------------------------------------------------------------------------

/// A range of positions, and the index of the child that may hold them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub range: PositionRange,
    pub child: u8,
}

impl Row {
    pub(crate) fn encode(self) -> [u8; ROW_SIZE] {
        let mut out = [0; ROW_SIZE];
        put_u32(&mut out, 0, self.range.log.0);
        put_u64(&mut out, 4, self.range.low.0);
        put_u64(&mut out, 12, self.range.end.0);
        out[20] = self.child;
        out
    }

    fn decode(bytes: &[u8; ROW_SIZE]) -> Row {
        let (low, end) = (Position(get_u64(bytes, 4)), Position(get_u64(bytes, 12)));
        Row { range: PositionRange { log: LogId(get_u32(bytes, 0)), low, end }, child: bytes[20] }
    }
}

/// The rows in `payload`, without those of the logs before `log`.
pub(crate) fn rows_from(payload: &[u8], log: LogId) -> impl Iterator<Item = Row> {
    let (rows, _) = payload.as_chunks::<ROW_SIZE>();
    rows[rows.partition_point(|row| get_u32(row, 0) < log.0)..].iter().map(Row::decode)
}

// ---- outlines -----------------------------------------------------------------------------------

pub(crate) fn encode_outline(outline: &SegmentOutline, out: &mut Vec<u8>) {
    let mut head = [0; OUTLINE_HEAD_SIZE];
    put_u64(&mut head, 0, outline.number);
    put_u64(&mut head, 8, outline.first_sequence);
    put_u64(&mut head, 16, outline.slot_max.0);
    put_u64(&mut head, 24, outline.chosen_max.0);
    put_u64(&mut head, 32, outline.ballot_max.round);
    put_u32(&mut head, 40, outline.generation);
    put_u32(&mut head, 44, outline.count);
    put_u32(&mut head, 48, outline.tail as u32);
    put_u32(&mut head, 52, outline.footer_bytes);
    put_u32(&mut head, 56, outline.last.0);
    put_u32(&mut head, 60, outline.applied.len() as u32);
    put_u16(&mut head, 64, outline.ballot_max.node.0);
    out.extend_from_slice(&head);
    let slots = outline.applied.iter().flat_map(|(first, last)| [first.0, last.0]);
    out.extend(slots.flat_map(u64::to_le_bytes));
}

/// Decodes consecutive segment outlines, and validates them against the segment size.
pub(crate) fn decode_outlines(
    mut bytes: &[u8],
    segment_bytes: u64,
) -> Result<Vec<SegmentOutline>, String> {
    const CUT_OFF: &str = "the outline of a segment is cut off";
    let mut outlines = Vec::new();
    while !bytes.is_empty() {
        let (head, rest) = bytes.split_at_checked(OUTLINE_HEAD_SIZE).ok_or(CUT_OFF)?;
        let (ranges, rest) =
            rest.split_at_checked(get_u32(head, 60) as usize * 16).ok_or(CUT_OFF)?;
        let range = |bytes: &[u8; 16]| Ok((get_slot(bytes, 0)?, get_slot(bytes, 8)?));
        let outline = SegmentOutline {
            number: get_u64(head, 0),
            first_sequence: get_u64(head, 8),
            slot_max: get_slot(head, 16)?,
            chosen_max: get_slot(head, 24)?,
            ballot_max: Ballot { round: get_u64(head, 32), node: NodeId(get_u16(head, 64)) },
            generation: get_u32(head, 40),
            count: get_u32(head, 44),
            tail: get_u32(head, 48).into(),
            footer_bytes: get_u32(head, 52),
            last: Checksum(get_u32(head, 56)),
            applied: ranges.as_chunks().0.iter().map(range).collect::<Result<_, String>>()?,
        };
        if !is_possible(&outline, segment_bytes) {
            return Err(format!("the outline of segment {:x} is impossible", outline.number));
        }
        outlines.push(outline);
        bytes = rest;
    }
    Ok(outlines)
}

fn is_possible(outline: &SegmentOutline, segment_bytes: u64) -> bool {
    let (block, footer_bytes) = (BLOCK_SIZE as u64, u64::from(outline.footer_bytes));
    let slots = outline.applied.iter().flat_map(|(first, last)| [*first, *last]);
    (1..outline.tail / block).contains(&outline.count.into())
        && outline.first_sequence.checked_add(outline.count.into()).is_some()
        && outline.tail.is_multiple_of(block)
        && footer_bytes.is_multiple_of(block)
        && (block..=FOOTER_BYTES_MAX as u64).contains(&footer_bytes)
        && outline.tail + footer_bytes <= segment_bytes
        && slots.chain([outline.slot_max]).is_sorted()
}
