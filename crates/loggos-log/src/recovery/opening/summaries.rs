//! Finds the summary files at startup, reads the outlines in the topmost ones, and removes the
//! files that no longer describe their segments.
//!
//! Guarantee: a file is removed durably before the footer of one of its segments is written again.
//! Crash example: a damaged footer is rebuilt, and now lists a slot that it used to leave to
//! another segment. The old summary file would hide that slot's records from lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{FileId, FileOptions, Storage, is_out_of_files};
use tracing::warn;

use super::segments::FoundSegment;
use crate::error::LogError;
use crate::format::headers::join;
use crate::format::summary_file::{
    Directory, FOOTER_FLAG_FILE, SummaryId, decode_outlines, decode_pages, page_offset,
};
use crate::index::segment::SegmentOutline;
use crate::options::LogOptions;
use crate::summary::merge::CHUNK_PAGES;

pub(super) struct FoundSummaries {
    pub files: BTreeSet<SummaryId>,
    /// By number, the outline of every segment that those files cover.
    pub outlines: BTreeMap<u64, SegmentOutline>,
    /// A damaged footer was found while the log ran.
    pub is_flagged: bool,
    unusable: Vec<SummaryId>,
}

impl FoundSummaries {
    /// Finds the summary files among the folder's `names`, and reads their outlines. `start` is the
    /// log's first segment.
    pub(super) fn read(
        storage: &mut dyn Storage,
        folder: &str,
        options: &LogOptions,
        names: &[String],
        start: u64,
    ) -> Result<FoundSummaries, LogError> {
        let mut files: BTreeSet<_> = names.iter().filter_map(|of| SummaryId::parse(of)).collect();
        let (mut outlines, mut unusable) = (BTreeMap::new(), Vec::new());
        // Visit parents first. Skip files that end before the log's start; the writer removes them.
        for id in files.iter().rev().take_while(|id| id.last >= start) {
            if id.level == 0 || outlines.contains_key(&id.last) {
                continue;
            }
            let path = join(folder, &id.name());
            let read = storage.open(&path, FileOptions::Read).and_then(|file| {
                let read = read_outlines(storage, file, *id, start, options);
                storage.close(file);
                read
            });
            match read {
                Ok(read) => outlines.extend(read.into_iter().map(|of| (of.number, of))),
                Err(error) if is_out_of_files(&error) => {
                    return Err(LogError::io(format!("opening {path}"))(error));
                }
                Err(why) => {
                    warn!(file = path, %why, "a summary file is unusable, and is written again");
                    unusable.push(*id);
                }
            }
        }
        unusable.iter().for_each(|id| _ = files.remove(id));
        let is_flagged = names.iter().any(|name| name == FOOTER_FLAG_FILE);
        Ok(FoundSummaries { files, outlines, is_flagged, unusable })
    }

    /// Removes the files that are unusable or disagree with the segments that were `found`, and
    /// then the damaged-footer flag.
    pub(super) fn remove_stale(
        &mut self,
        storage: &mut dyn Storage,
        folder: &str,
        found: &[FoundSegment],
    ) -> Result<(), LogError> {
        for footer in found.iter().filter_map(|found| found.footer.as_ref()) {
            if self.outlines.get(&footer.outline.number) == Some(&footer.outline) {
                self.outlines.remove(&footer.outline.number);
            }
        }
        let stale = self.outlines.keys().flat_map(|number| SummaryId::above(*number));
        self.unusable.extend(stale.filter(|id| self.files.remove(id)));
        let flag = self.is_flagged.then(|| FOOTER_FLAG_FILE.to_owned());
        let names: Vec<String> = self.unusable.iter().map(|id| id.name()).chain(flag).collect();
        for path in names.iter().map(|name| join(folder, name)) {
            storage.remove(&path).map_err(LogError::io(format!("removing {path}")))?;
        }
        if !names.is_empty() {
            storage.sync_folder(folder).map_err(LogError::io(format!("flushing {folder}")))?;
        }
        Ok(())
    }
}

/// The outlines in a file, from the segment `start` on.
fn read_outlines(
    storage: &mut dyn Storage,
    file: FileId,
    id: SummaryId,
    start: u64,
    options: &LogOptions,
) -> io::Result<Vec<SegmentOutline>> {
    let mut read = |pages: Range<u32>| {
        let size = pages.len() * BLOCK_SIZE;
        let mut buffer = options.pool.take(size);
        let done = storage.read_at(file, page_offset(pages.start), &mut buffer, size)?;
        decode_pages(&buffer[..done], id, pages, options).map_err(io::Error::other)
    };
    let pages = Directory(&read(0..1)?).outline_pages();
    let mut bytes = Vec::new();
    for first in pages.clone().step_by(CHUNK_PAGES) {
        bytes.extend(read(first..pages.end.min(first + CHUNK_PAGES as u32))?);
    }
    let mut outlines = decode_outlines(&bytes, options.segment_bytes).map_err(io::Error::other)?;
    outlines.retain(|outline| outline.number >= start);
    if !outlines.iter().map(|outline| outline.number).eq(id.segments_from(start)) {
        return Err(io::Error::other("its outlines do not match the segments that it covers"));
    }
    Ok(outlines)
}
