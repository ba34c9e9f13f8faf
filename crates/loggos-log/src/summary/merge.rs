//! Produces the pages of a summary file by merging the ranges of its children. Pure; driven by
//! `writer.rs`.
//!
//! Guarantee: a step handles at most [`CHUNK_PAGES`] pages, and one such chunk of each child is in
//! memory, however many logs there are.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use loggos_base::LogId;

use crate::format::summary_file::{
    Directory, FANOUT, PAYLOAD_BYTES_MAX, ROW_SIZE, Row, SummaryId, encode_outline, rows_from,
};
use crate::index::segment::PositionRange;
use crate::index::table::Index;

/// How many pages are read or written at once.
pub(crate) const CHUNK_PAGES: usize = 64;

/// A child whose ranges are being merged.
struct Input {
    child: u8,
    ranges: Rc<[PositionRange]>,
    /// How many of the ranges are merged.
    taken: usize,
    /// The pages of the child's file that come next: first the directory, then the rows.
    unread: Range<u32>,
}

impl Input {
    fn needs_read(&self) -> bool {
        self.taken == self.ranges.len() && !self.unread.is_empty()
    }

    fn next_chunk(&self) -> Range<u32> {
        self.unread.start..self.unread.start + self.unread.len().min(CHUNK_PAGES) as u32
    }
}

/// What a merge needs next.
pub(crate) enum MergeStep {
    /// Read these pages, and pass their payloads to [`Merge::supply`].
    Read(SummaryId, Range<u32>),
    /// Write these payloads, starting at this page. Page 0 is written last.
    Write(u32, Vec<Vec<u8>>),
}

pub(crate) struct Merge {
    pub file: SummaryId,
    inputs: Vec<Input>,
    /// The payloads from `next_page` on that are complete.
    ready: VecDeque<Vec<u8>>,
    next_page: u32,
    /// The page of rows that is being filled.
    rows: Vec<u8>,
    /// The last log in each page of rows.
    last_logs: Vec<LogId>,
}

impl Merge {
    /// Returns `None` unless every child that the log still has is available.
    pub(crate) fn begin(file: SummaryId, index: &Index) -> Option<Merge> {
        index.segment(file.last)?;
        let start = index.segments()[0].number;
        let input = |child| {
            let id = file.child(child);
            let (ranges, unread) = match id.level {
                0 => (index.segment(id.last)?.positions.ranges()?.clone(), 0..0),
                _ => index.summaries.has(id).then(|| (Rc::default(), 0..1))?,
            };
            Some(Input { child, ranges, taken: 0, unread })
        };
        let children = (0..FANOUT as u8).filter(|child| file.child(*child).last >= start);
        let inputs = children.map(input).collect::<Option<_>>()?;
        let mut outlines = Vec::new();
        for number in file.segments_from(start) {
            encode_outline(&index.segment(number)?.outline(), &mut outlines);
        }
        let ready = outlines.chunks(PAYLOAD_BYTES_MAX).map(<[u8]>::to_vec).collect();
        Some(Merge { file, inputs, ready, next_page: 1, rows: Vec::new(), last_logs: Vec::new() })
    }

    /// A file without children, whose pages of rows are complete.
    pub(crate) fn of_pages(
        file: SummaryId,
        ready: VecDeque<Vec<u8>>,
        last_logs: Vec<LogId>,
    ) -> Merge {
        Merge { file, inputs: Vec::new(), ready, next_page: 1, rows: Vec::new(), last_logs }
    }

    pub(crate) fn next_step(&mut self) -> MergeStep {
        while self.ready.len() < CHUNK_PAGES {
            if let Some(input) = self.inputs.iter().find(|input| input.needs_read()) {
                return MergeStep::Read(self.file.child(input.child), input.next_chunk());
            }
            let Some(row) = self.take_lowest() else {
                self.end_page();
                break;
            };
            self.push(row);
        }
        let (first, count) = (self.next_page, self.ready.len().min(CHUNK_PAGES));
        self.next_page += count as u32;
        match count {
            0 => MergeStep::Write(0, vec![Directory::encode(first, &self.last_logs)]),
            _ => MergeStep::Write(first, self.ready.drain(..count).collect()),
        }
    }

    /// Takes the payloads that [`MergeStep::Read`] has asked for.
    pub(crate) fn supply(&mut self, payloads: &[u8]) {
        let input = self.inputs.iter_mut().find(|input| input.needs_read());
        let input = input.expect("the merge has asked for pages");
        if input.unread.start == 0 {
            let rows = Directory(payloads).row_pages();
            input.unread = rows.start.max(1)..rows.end;
            return;
        }
        // Joining adjacent ranges keeps a file about as small as each of its children.
        let mut ranges: Vec<PositionRange> = Vec::new();
        for Row { range, .. } in rows_from(payloads, LogId(0)) {
            match ranges.last_mut() {
                Some(last) if last.log == range.log && range.low <= last.end => {
                    last.end = last.end.max(range.end);
                }
                _ => ranges.push(range),
            }
        }
        input.unread.start = input.next_chunk().end;
        (input.ranges, input.taken) = (ranges.into(), 0);
    }

    fn take_lowest(&mut self) -> Option<Row> {
        let inputs = self.inputs.iter_mut();
        let heads = inputs.filter_map(|input| Some((*input.ranges.get(input.taken)?, input)));
        let (range, input) = heads.min_by_key(|(range, _)| (range.log, range.low))?;
        input.taken += 1;
        Some(Row { range, child: input.child })
    }

    fn push(&mut self, row: Row) {
        if self.rows.is_empty() {
            self.rows.reserve(PAYLOAD_BYTES_MAX);
        } else {
            self.last_logs.pop();
        }
        self.last_logs.push(row.range.log);
        self.rows.extend_from_slice(&row.encode());
        if self.rows.len() + ROW_SIZE > PAYLOAD_BYTES_MAX {
            self.end_page();
        }
    }

    fn end_page(&mut self) {
        if !self.rows.is_empty() {
            self.ready.push_back(std::mem::take(&mut self.rows));
        }
    }
}
