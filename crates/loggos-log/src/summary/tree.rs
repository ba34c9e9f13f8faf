//! Which summary files are usable, and which should be written or removed. Pure; owned by the
//! index, and processed by `writer.rs`.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use super::page_cache::{PageCache, PageKey};
use crate::format::summary_file::SummaryId;

#[derive(Debug, Default)]
pub(crate) struct SummaryTree {
    /// The files on disk, each with its version unless it is damaged.
    files: BTreeMap<SummaryId, Option<u64>>,
    last_version: u64,
    /// The missing files whose children have changed, so that they may be complete now.
    candidates: BTreeSet<SummaryId>,
    /// An index footer is damaged. It is rebuilt only if the next startup reads it.
    pub has_damaged_footer: bool,
    pub pages: PageCache,
}

impl SummaryTree {
    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The first page of the file, if the file is usable.
    pub(crate) fn directory_of(&self, file: SummaryId) -> Option<PageKey> {
        Some(PageKey { file, version: (*self.files.get(&file)?)?, page: 0 })
    }

    pub(crate) fn has(&self, file: SummaryId) -> bool {
        self.directory_of(file).is_some()
    }

    /// Whether a usable file lists the positions of this segment.
    pub(crate) fn covers(&self, segment: u64) -> bool {
        self.has(SummaryId::of(segment, 1))
    }

    pub(crate) fn add(&mut self, file: SummaryId) {
        self.last_version += 1;
        self.files.insert(file, Some(self.last_version));
        if file.level > 0 {
            self.note_changed(file.last);
        }
    }

    /// Schedules the file to be written, unless it is already usable.
    pub(crate) fn request(&mut self, file: SummaryId) {
        if !self.has(file) {
            self.candidates.insert(file);
        }
    }

    /// Stops using the record index of a segment, without asking for a new one.
    pub(crate) fn discard_record_index(&mut self, segment: u64) {
        self.files.entry(SummaryId::of(segment, 0)).and_modify(|version| *version = None);
    }

    /// Schedules the summary files that cover this segment, since their inputs may now be complete.
    pub(crate) fn note_changed(&mut self, segment: u64) {
        SummaryId::above(segment).for_each(|file| self.request(file));
    }

    /// Stops using a file that is damaged or unreadable, until it is written again.
    pub(crate) fn note_damaged(&mut self, file: SummaryId, why: &str) {
        if self.files.get_mut(&file).and_then(Option::take).is_some() {
            warn!(file = file.name(), why, "a summary file is unusable, and is written again");
            self.candidates.insert(file);
        }
    }

    pub(crate) fn next_candidate(&mut self) -> Option<SummaryId> {
        self.candidates.pop_first()
    }

    /// Forgets a file that covers only segments before `start`, so that it can be removed.
    pub(crate) fn next_dead(&mut self, start: u64) -> Option<SummaryId> {
        let first = self.files.first_entry().filter(|first| first.key().last < start)?;
        Some(first.remove_entry().0)
    }
}
