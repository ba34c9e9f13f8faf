//! Builds the record index of one segment from its verified entries. Pure; fed by the scrub.
//!
//! A small log is listed if its pieces cost at most half as much to read as the footer and the
//! entries with its records. Either way, the cost of reading a log follows its bytes and appends.

use std::collections::VecDeque;

use loggos_base::limits::{ENTRY_HEADER_SIZE, KIB, MIB};
use loggos_base::sectors::entry_size;
use loggos_base::{Checksum, IdMap, LogId, Span};
use loggos_io::tier::Arrival;

use super::merge::Merge;
use crate::format::record_index::{PIECES_MAX, Piece, Pieces, encoded_rows};
use crate::format::summary_file::{PAYLOAD_BYTES_MAX, SummaryId};
use crate::index::entry::IndexEntry;
use crate::index::segment::Segment;
use crate::options::ReadLimits;
use crate::types::RecordParser;

/// A request to the disk costs about as much as transferring this many bytes.
const REQUEST_COST_BYTES: usize = 16 * KIB;
/// A log is small if it fills at most the segment's size divided by this. Larger logs are scanned,
/// which reads ahead and yields to commits.
const SMALL_LOG_SHARE: usize = 16;
/// A row takes no further piece once its records have this many bytes.
const ROW_RECORD_BYTES: usize = 256 * KIB;
/// The approximate memory limit of a builder. Once it is reached, further entries are not indexed.
const MEMORY_BYTES_MAX: usize = 32 * MIB;

struct LogRows {
    encoded: Vec<u8>,
    open: Pieces,
    record_bytes: usize,
    /// The cost of reading the log by its pieces, to compare with `entries_cost` for whole entries.
    pieces_cost: usize,
    entries_cost: usize,
    /// The offset of the last entry counted in `entries_cost`.
    last_entry: u32,
}

impl LogRows {
    fn is_worth_listing(&self, small_bytes_max: usize, unlisted_cost: usize) -> bool {
        self.record_bytes <= small_bytes_max && 2 * self.pieces_cost <= unlisted_cost
    }

    fn push(&mut self, span: Span, piece: Piece) {
        let open = &self.open;
        if open.span.end() != span.first
            || open.list.len() == PIECES_MAX
            || open.bytes() >= ROW_RECORD_BYTES
        {
            open.encode(&mut self.encoded);
            self.open.list.clear();
            self.open.span = Span { records: 0, ..span };
        }
        self.open.span.records += span.records;
        self.open.list.push(piece);
    }
}

pub(crate) struct IndexBuilder {
    file: SummaryId,
    parser: RecordParser,
    last_header: Checksum,
    request_cost: usize,
    footer_cost: usize,
    /// What it costs to read the footer and every entry.
    segment_cost: usize,
    small_bytes_max: usize,
    logs: IdMap<LogId, LogRows>,
    piece_count: usize,
}

impl IndexBuilder {
    pub(crate) fn new(segment: &Segment, parser: RecordParser, reads: &ReadLimits) -> IndexBuilder {
        let request_cost = if reads.are_tiny() { 0 } else { REQUEST_COST_BYTES };
        let footer_cost = segment.footer_bytes as usize + request_cost;
        let entries_cost = segment.tail as usize + segment.count as usize * request_cost;
        IndexBuilder {
            file: SummaryId::of(segment.number, 0),
            parser,
            last_header: segment.last,
            request_cost,
            footer_cost,
            segment_cost: footer_cost + entries_cost,
            small_bytes_max: segment.tail as usize / SMALL_LOG_SHARE,
            logs: IdMap::default(),
            piece_count: 0,
        }
    }

    /// Adds the next entry, whose header is at the start of `bytes`.
    pub(crate) fn add(&mut self, entry: &IndexEntry, bytes: &[u8]) {
        let memory = self.logs.len() * size_of::<LogRows>() + self.piece_count * size_of::<Piece>();
        let Some(layout) = entry.layout().filter(|_| memory < MEMORY_BYTES_MAX) else { return };
        let value = &bytes[ENTRY_HEADER_SIZE..][..entry.value_size as usize];
        (self.parser)(value, &layout, &mut |span, timestamp_ms, block| {
            let rows = self.logs.entry(span.log).or_insert_with(|| LogRows {
                encoded: Vec::new(),
                open: Pieces { span: Span { records: 0, ..span }, list: Vec::new() },
                record_bytes: 0,
                pieces_cost: 0,
                entries_cost: self.footer_cost,
                last_entry: 0,
            });
            rows.record_bytes += block.len();
            rows.pieces_cost += block.len() + self.request_cost;
            if std::mem::replace(&mut rows.last_entry, entry.offset) != entry.offset {
                rows.entries_cost += entry_size(value.len()) + self.request_cost;
            }
            // Stop collecting pieces for a log that is already too large or costly to be listed.
            if rows.is_worth_listing(self.small_bytes_max, self.segment_cost) {
                let offset = entry.offset + (block.as_ptr().addr() - bytes.as_ptr().addr()) as u32;
                let (records, bytes) = (span.records, block.len() as u32);
                let arrival = Arrival { records, bytes, timestamp_ms };
                rows.push(span, Piece { offset, arrival, checksum: self.last_header.then(block) });
                self.piece_count += 1;
            }
        });
    }

    /// The file is written even if it lists no log, so that the segment is not indexed again.
    pub(crate) fn finish(mut self) -> Merge {
        let listed = self
            .logs
            .iter_mut()
            .filter(|(_, of)| of.is_worth_listing(self.small_bytes_max, of.entries_cost));
        let mut listed = Vec::from_iter(listed.map(|(log, rows)| (*log, rows)));
        listed.sort_unstable_by_key(|(log, _)| *log);
        let (mut pages, mut last_logs) = (VecDeque::<Vec<u8>>::new(), Vec::new());
        for (log, rows) in listed {
            rows.open.encode(&mut rows.encoded);
            for row in encoded_rows(&rows.encoded) {
                match pages.back_mut() {
                    Some(page) if page.len() + row.bytes.len() <= PAYLOAD_BYTES_MAX => {
                        page.extend_from_slice(row.bytes);
                        last_logs.pop();
                    }
                    _ => pages.push_back(row.bytes.to_vec()),
                }
                last_logs.push(log);
            }
        }
        Merge::of_pages(self.file, pages, last_logs)
    }
}
