//! Writes and removes summary files in the background, one operation at a time. Owned by
//! [`crate::Log`].
//!
//! Guarantee: a file gets its name only when it is complete and flushed. The folder is not flushed,
//! because a file that a crash loses is written again. Without disk space or file descriptors, the
//! attempt is discarded and repeated later.

use std::io::ErrorKind;
use std::ops::Range;
use std::rc::Rc;

use loggos_base::Instant;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Disk, DiskError, DiskEvent, FileId, FileOptions, Sync, WritePart};

use super::merge::{Merge, MergeStep};
use crate::error::LogFailure;
use crate::format::summary_file::{
    FOOTER_FLAG_FILE, SUMMARY_TEMPORARY, SummaryId, decode_pages, encode_page, page_offset,
};
use crate::repair::scrub::Scrubber;
use crate::shared::{Op, Shared};
use crate::space::resource_retry::{RESOURCE_RETRY_INTERVAL, ResourceRetry};

const DOING: &str = "maintaining the summary files";

/// The operation in flight.
enum Step {
    Create,
    OpenChild(SummaryId, Range<u32>),
    ReadChild(SummaryId, Range<u32>, FileId),
    Write { bytes: usize, is_last: bool },
    Flush,
    Rename,
    Remove(String),
    FlagFooter,
}

#[derive(Default)]
pub(crate) struct SummaryWriter {
    is_enabled: bool,
    /// Something has happened that may have created work.
    must_look: bool,
    merge: Option<Merge>,
    /// The temporary file, while it is open.
    output: Option<FileId>,
    /// The name of a file that must be removed before any other work.
    garbage: Option<String>,
    has_flagged_footer: bool,
    in_flight: Option<Step>,
    pause_until: Option<Instant>,
    retry: ResourceRetry,
}

impl SummaryWriter {
    /// Permits new files, including those for the existing segments.
    pub(crate) fn enable(&mut self, shared: &mut Shared) {
        if !std::mem::replace(&mut self.is_enabled, true) {
            let index = &mut shared.index;
            for number in index.segments()[0].number..index.active().number {
                index.request_summaries(number);
            }
            self.wake();
        }
    }

    /// Makes the next turn look for work. Turns that only append do not pay for that.
    pub(crate) fn wake(&mut self) {
        self.must_look = true;
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pause_until
    }

    pub(crate) fn retry(&self) -> &ResourceRetry {
        &self.retry
    }

    /// Starts the next job, if there is one. A full disk gets no new file: checkpoints need the
    /// space more.
    #[inline]
    pub(crate) fn advance<D: Disk>(
        &mut self,
        now: Instant,
        is_disk_full: bool,
        scrubber: &mut Scrubber,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        if self.must_look && self.in_flight.is_none() && self.pause_until <= Some(now) {
            self.pause_until = None;
            self.in_flight = self.start_upkeep(shared, disk);
            if self.in_flight.is_none() && !is_disk_full {
                self.in_flight = self.start_file(now, scrubber, shared, disk);
                self.must_look = self.in_flight.is_some();
            }
        }
    }

    /// Removes a file, or creates the flag for a damaged footer.
    fn start_upkeep<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) -> Option<Step> {
        let start = shared.index.segments()[0].number;
        let tree = &mut shared.index.summaries;
        if let Some(name) = self.garbage.take().or_else(|| Some(tree.next_dead(start)?.name())) {
            disk.remove_async(shared.start(Op::Summary), &shared.path(&name));
            return Some(Step::Remove(name));
        }
        (tree.has_damaged_footer && !tree.is_empty() && !self.has_flagged_footer).then(|| {
            let path = shared.path(FOOTER_FLAG_FILE);
            disk.open_async(shared.start(Op::Summary), &path, FileOptions::CreateNew);
            Step::FlagFooter
        })
    }

    fn start_file<D: Disk>(
        &mut self,
        now: Instant,
        scrubber: &mut Scrubber,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Option<Step> {
        while self.merge.is_none() {
            let index = &mut shared.index;
            let Some(file) = index.summaries.next_candidate() else {
                self.merge = Some(scrubber.indexer.built.take()?);
                break;
            };
            if !self.is_enabled || index.summaries.has(file) {
                continue;
            }
            if file.level == 0 {
                scrubber.indexer.request(now, file.last, shared);
                continue;
            }
            if file.level == 1 {
                // Ranges that were only in a lost file come back when the scrub reads the footer.
                let segments = (file.first()..=file.last).filter_map(|at| index.segment(at));
                segments
                    .filter(|of| of.is_found_by_footer() && of.positions.ranges().is_none())
                    .for_each(|segment| scrubber.verify_soon(segment.number));
            }
            self.merge = Merge::begin(file, index);
        }
        let path = shared.path(SUMMARY_TEMPORARY);
        disk.open_async(shared.start(Op::Summary), &path, FileOptions::CreateNew);
        Some(Step::Create)
    }

    /// Handles the completion of a step, and starts the next step of the same file.
    ///
    /// # Errors
    /// A change to the disk has failed for a reason other than a lack of disk space or file
    /// descriptors.
    pub(crate) fn on_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), LogFailure> {
        let step = self.in_flight.take().expect("a step was started");
        if let Step::ReadChild(.., file) = step {
            disk.close(file);
        }
        let done = match event.result {
            Ok(done) => done,
            Err(error) => return self.on_error(now, step, &error, shared, disk),
        };
        match step {
            Step::Create => {
                self.output = Some(FileId(done));
                self.continue_merge(shared, disk);
            }
            Step::OpenChild(child, pages) => {
                let (file, size) = (FileId(done), pages.len() * BLOCK_SIZE);
                let offset = page_offset(pages.start);
                disk.read(shared.start(Op::Summary), file, offset, shared.buffer(size), size);
                self.in_flight = Some(Step::ReadChild(child, pages, file));
            }
            Step::ReadChild(child, pages, _) => {
                let buffer = event.buffer.expect("a read returns its buffer");
                match decode_pages(&buffer[..done as usize], child, pages, &shared.options) {
                    Ok(payloads) => {
                        self.merge().supply(&payloads);
                        self.continue_merge(shared, disk);
                    }
                    Err(why) => {
                        shared.index.summaries.note_damaged(child, &why);
                        self.discard(now, shared, disk);
                    }
                }
            }
            Step::Write { bytes, .. } if done as usize != bytes => self.discard(now, shared, disk),
            Step::Write { is_last: false, .. } => self.continue_merge(shared, disk),
            Step::Write { is_last: true, .. } => {
                disk.flush(shared.start(Op::Summary), self.output.expect("it was written"));
                self.in_flight = Some(Step::Flush);
            }
            Step::Flush => {
                let path = shared.path(&self.merge().file.name());
                let temporary = shared.path(SUMMARY_TEMPORARY);
                disk.rename_async(shared.start(Op::Summary), &temporary, &path);
                self.in_flight = Some(Step::Rename);
            }
            Step::Rename => {
                disk.close(self.output.take().expect("it was written"));
                shared.index.summaries.add(self.merge.take().expect("it was merged").file);
                shared.index.page_out(shared.cache_limit.range_bytes());
                self.retry.succeeded(&DOING);
            }
            Step::Remove(_) => {}
            Step::FlagFooter => {
                disk.close(FileId(done));
                self.has_flagged_footer = true;
            }
        }
        Ok(())
    }

    fn merge(&mut self) -> &mut Merge {
        self.merge.as_mut().expect("a file is being written")
    }

    fn continue_merge<D: Disk>(&mut self, shared: &mut Shared, disk: &mut D) {
        let (token, file) = (shared.start(Op::Summary), self.merge().file);
        self.in_flight = Some(match self.merge().next_step() {
            MergeStep::Read(child, pages) => {
                disk.open_async(token, &shared.path(&child.name()), FileOptions::Read);
                Step::OpenChild(child, pages)
            }
            MergeStep::Write(first, payloads) => {
                let bytes = payloads.len() * BLOCK_SIZE;
                let mut buffer = shared.buffer(bytes);
                let blocks = (first..).zip(buffer.as_chunks_mut::<BLOCK_SIZE>().0);
                for (payload, (page, block)) in payloads.iter().zip(blocks) {
                    encode_page(payload, file, page, &shared.options, block);
                }
                let parts = vec![WritePart::Buffer(Rc::new(buffer), bytes)];
                let output = self.output.expect("the first step opens it");
                disk.write(token, output, page_offset(first), parts, Sync::Cached);
                Step::Write { bytes, is_last: first == 0 }
            }
        });
    }

    fn on_error<D: Disk>(
        &mut self,
        now: Instant,
        step: Step,
        error: &DiskError,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), LogFailure> {
        match (step, error.source.kind()) {
            (Step::Remove(_), ErrorKind::NotFound) => {}
            (Step::FlagFooter, ErrorKind::AlreadyExists) => self.has_flagged_footer = true,
            (step, _) if error.is_full() || error.is_out_of_files() => {
                self.retry.failed(now, &DOING, error);
                if let Step::Remove(name) = step {
                    self.garbage = Some(name);
                }
                self.discard(now, shared, disk);
            }
            (Step::OpenChild(child, _) | Step::ReadChild(child, ..), _) => {
                shared.index.summaries.note_damaged(child, &error.to_string());
                self.discard(now, shared, disk);
            }
            _ => return Err(LogFailure::failed(DOING, error)),
        }
        Ok(())
    }

    /// Gives up the current attempt, and pauses.
    fn discard<D: Disk>(&mut self, now: Instant, shared: &mut Shared, disk: &mut D) {
        self.output.take().into_iter().for_each(|file| disk.close(file));
        if let Some(merge) = self.merge.take() {
            // Retry only the upper levels. A record index waits for the scrub's next round, because
            // rebuilding it means reading the whole segment.
            shared.index.summaries.note_changed(merge.file.last);
            self.garbage = Some(SUMMARY_TEMPORARY.to_owned());
        }
        self.pause_until = Some(now + RESOURCE_RETRY_INTERVAL);
    }
}
