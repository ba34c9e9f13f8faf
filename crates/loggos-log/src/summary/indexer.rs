//! Decides when a segment gets its record index. Pure; owned by the scrub, which reads the entries.
//!
//! Guarantee: appends do no work for record indexes. A log that grows much faster than the scrub
//! reads is indexed once it slows down, or else by the scrub's regular rounds.

use std::collections::BTreeSet;

use loggos_base::Instant;

use super::index_builder::IndexBuilder;
use super::merge::Merge;
use crate::format::summary_file::SummaryId;
use crate::index::entry::{IndexEntry, applied};
use crate::shared::Shared;
use crate::types::RecordParser;

#[derive(Default)]
pub(crate) struct Indexer {
    /// The feature level permits record indexes.
    pub is_enabled: bool,
    /// Locates the records in a value. Without a parser, nothing is indexed.
    pub parser: Option<RecordParser>,
    /// The file that waits for the summary writer. No other is built meanwhile.
    pub built: Option<Merge>,
    /// The segments to index. The newest goes first, because it will be kept the longest.
    queue: BTreeSet<u64>,
    start_at: Instant,
}

impl Indexer {
    pub(crate) fn request(&mut self, now: Instant, segment: u64, shared: &Shared) {
        if self.parser.is_some() && shared.index.segment(segment).is_some() {
            self.queue.insert(segment);
            let options = &shared.options;
            self.start_at = now + options.scrub_pause(options.segment_bytes as usize) / 2;
        }
    }

    pub(crate) fn forget(&mut self, segment: u64) {
        self.queue.remove(&segment);
    }

    /// When [`Indexer::next_segment`] has work.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        (!self.queue.is_empty() && self.built.is_none()).then_some(self.start_at)
    }

    /// The segment that the scrub should read for its index.
    pub(crate) fn next_segment(&mut self, now: Instant, shared: &Shared) -> Option<u64> {
        self.deadline().filter(|at| *at <= now)?;
        std::iter::from_fn(|| self.queue.pop_last()).find(|segment| lacks_index(*segment, shared))
    }

    /// Called when the scrub is about to read a segment's entries. Returns a builder if the segment
    /// should be indexed on the way.
    pub(crate) fn begin(
        &mut self,
        segment: u64,
        entries: &[IndexEntry],
        shared: &Shared,
    ) -> Option<IndexBuilder> {
        let parser = self.parser.filter(|_| self.is_enabled && lacks_index(segment, shared))?;
        let mut logs = applied(entries).flat_map(IndexEntry::spans).map(|span| span.log);
        let first = logs.next()?;
        logs.find(|log| *log != first)?;
        if self.built.is_some() {
            self.queue.insert(segment);
            return None;
        }
        self.forget(segment);
        Some(IndexBuilder::new(shared.index.segment(segment)?, parser, &shared.options.reads))
    }
}

fn lacks_index(segment: u64, shared: &Shared) -> bool {
    shared.index.segment(segment).is_some_and(|segment| segment.is_found_by_footer())
        && !shared.index.summaries.has(SummaryId::of(segment, 0))
}
