//! Finds the segments that may hold a position, by the ranges in memory or in summary files. Pure;
//! used by the index.
//!
//! Guarantee: a segment is ruled out only by its own ranges or by verified pages. Without either,
//! its footer decides.

use std::collections::VecDeque;
use std::ops::Range;

use loggos_base::{LogId, Position, Span};

use super::page_cache::{PageCache, PageKey};
use super::tree::SummaryTree;
use crate::format::record_index::{Pieces, encoded_rows};
use crate::format::summary_file::{Directory, SummaryId, rows_from};
use crate::index::segment::Segment;

/// The search cannot get past the segment `upto` without this page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MissingPage {
    pub key: PageKey,
    pub upto: u64,
}

/// The newest segment, up to `upto`, whose footer may list the record.
pub(crate) fn newest_candidate(
    segments: &VecDeque<Segment>,
    tree: &SummaryTree,
    log: LogId,
    position: Position,
    upto: u64,
) -> Result<Option<u64>, MissingPage> {
    let start = segments[0].number;
    let mut upto = upto.min(start + segments.len() as u64 - 1);
    while upto >= start {
        let segment = &segments[(upto - start) as usize];
        let next = match segment.positions.may_contain(log, position) {
            _ if !segment.is_found_by_footer() => upto - 1,
            Some(true) => upto,
            Some(false) => upto - 1,
            None => descend(tree, log, position, upto).map_err(|key| MissingPage { key, upto })?,
        };
        if next == upto {
            return Ok(Some(upto));
        }
        upto = next;
    }
    Ok(None)
}

/// Searches the files above `segment`, from the top. Returns the segment if none rules it out, and
/// otherwise the earlier one at which the search continues.
fn descend(
    tree: &SummaryTree,
    log: LogId,
    position: Position,
    segment: u64,
) -> Result<u64, PageKey> {
    for directory in SummaryId::above(segment).rev().filter_map(|file| tree.directory_of(file)) {
        let child = newest_child(&tree.pages, directory, log, position, segment)?;
        let next = child.map_or(directory.file.first() - 1, |child| child.last);
        if next < segment {
            return Ok(next);
        }
    }
    Ok(segment)
}

/// The last child of a file that may hold the record, and that does not begin after `segment`.
fn newest_child(
    cache: &PageCache,
    key: PageKey,
    log: LogId,
    position: Position,
    segment: u64,
) -> Result<Option<SummaryId>, PageKey> {
    let mut newest = None;
    for page in pages_from(cache, key, log, |payload| rows_from(payload, log).next().is_some())? {
        for row in rows_from(cache.get(PageKey { page, ..key })?, log) {
            if (row.range.log, row.range.low) > (log, position) {
                return Ok(newest);
            }
            let child = (position < row.range.end).then(|| key.file.child(row.child));
            newest = newest.max(child.filter(|child| child.first() <= segment));
        }
    }
    Ok(newest)
}

/// The first pieces with `wanted` records, if the segment has a record index that lists them.
pub(crate) fn find_pieces(
    tree: &SummaryTree,
    segment: u64,
    wanted: Span,
) -> Result<Option<Pieces>, PageKey> {
    let Some(key) = tree.directory_of(SummaryId::of(segment, 0)) else { return Ok(None) };
    let reaches_log = |payload: &[u8]| encoded_rows(payload).any(|row| row.span.log >= wanted.log);
    for page in pages_from(&tree.pages, key, wanted.log, reaches_log)? {
        for row in encoded_rows(tree.pages.get(PageKey { page, ..key })?) {
            let pieces = row.select(wanted);
            if pieces.is_some() || row.span.log > wanted.log {
                return Ok(pieces);
            }
        }
    }
    Ok(None)
}

/// A file's pages of rows, from the first one that has a row of `log` or of a later log.
fn pages_from(
    cache: &PageCache,
    key: PageKey,
    log: LogId,
    reaches_log: impl Fn(&[u8]) -> bool,
) -> Result<Range<u32>, PageKey> {
    let directory = Directory(cache.get(key)?);
    let mut pages = directory.group_of(log);
    while pages.len() > 1 {
        let middle = pages.start.midpoint(pages.end);
        if reaches_log(cache.get(PageKey { page: middle - 1, ..key })?) {
            pages.end = middle;
        } else {
            pages.start = middle;
        }
    }
    Ok(pages.start..directory.row_pages().end)
}
