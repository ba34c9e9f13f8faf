//! The last resort of a log that has used up its reserve: a final segment with a hole, of which
//! only the beginning takes disk space.
//!
//! Freeing a segment takes a trim, and a trim takes a few blocks of log. A full disk usually has
//! those blocks, although it has no space for a whole segment. `preallocate.rs` creates the sparse
//! file, and [`HoleFiller`] allocates its blocks from the front by writing zeros. The file has the
//! length and the contents of any other segment, so nothing that reads it can tell the difference.
//!
//! Guarantee: no entry or footer is written into the hole, where the write could fail for lack of
//! space, or be overwritten with zeros. An empty marker file is durable before the segment gets its
//! name, so that this also holds after a restart.

use std::io::ErrorKind;
use std::rc::Rc;

use loggos_base::Instant;
use loggos_base::limits::{BLOCK_SIZE, block_align};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Storage, Sync, WritePart};

use super::resource_retry::{RESOURCE_RETRY_INTERVAL, ResourceRetry};
use crate::error::{LogError, LogFailure};
use crate::format::headers::join;
use crate::index::segment::Segment;
use crate::shared::{Hole, Op, Shared};

const MARKER_PREFIX: &str = "sparse-";
/// A segment is filled in this many steps. Small steps let several groups share the last free
/// blocks.
const STEP_PARTS: u64 = 128;

/// The name of the file that marks this segment as sparse.
pub(crate) fn marker_name(segment: u64) -> String {
    format!("{MARKER_PREFIX}{segment:016x}")
}

/// Finds the hole at startup, and removes outdated markers. Everything after the last entry counts
/// as unallocated: filling a block a second time needs no space.
pub(crate) fn find_hole(
    storage: &mut dyn Storage,
    folder: &str,
    names: &[String],
    active: &Segment,
    last_segment: u64,
) -> Result<Option<Hole>, LogError> {
    let is_begun = active.number == last_segment && active.count > 0;
    let mut hole = None;
    for name in names.iter().filter(|name| name.starts_with(MARKER_PREFIX)) {
        if *name == marker_name(last_segment) && !(is_begun && active.sealed) {
            let from = if is_begun { active.tail } else { 0 };
            hole = Some(Hole { segment: last_segment, from });
        } else {
            let path = join(folder, name);
            storage.remove(&path).map_err(LogError::io(format!("removing {path}")))?;
        }
    }
    Ok(hole)
}

#[derive(Clone, Copy, Debug)]
enum FillStep {
    Open,
    Write(FileId),
    RemoveMarker,
}

/// Fills the hole as far as the disk permits.
#[derive(Debug, Default)]
pub(crate) struct HoleFiller {
    file: Option<FileId>,
    in_flight: Option<FillStep>,
    retry_at: Option<Instant>,
    retry: ResourceRetry,
}

impl HoleFiller {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Starts the next step, if the log `needs_blocks` or the disk has space for the whole hole.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        now: Instant,
        needs_blocks: bool,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        let is_waiting = self.in_flight.is_some() || self.retry_at.is_some_and(|at| at > now);
        let Some(hole) = shared.hole.filter(|_| !is_waiting) else { return };
        let segment_bytes = shared.options.segment_bytes;
        let left = segment_bytes - hole.from;
        if !needs_blocks && disk.free_bytes().is_ok_and(|free| free < left) {
            self.retry_at = Some(now + RESOURCE_RETRY_INTERVAL);
            return;
        }
        let step = match self.file {
            _ if left == 0 => FillStep::RemoveMarker,
            Some(file) => FillStep::Write(file),
            None => FillStep::Open,
        };
        (self.in_flight, self.retry_at) = (Some(step), None);
        let token = shared.start(Op::FillHole);
        match step {
            FillStep::Open => {
                disk.open_async(token, &shared.segment_path(hole.segment), FileOptions::ReadWrite);
            }
            FillStep::Write(file) => {
                let bytes = block_align(left.min(segment_bytes / STEP_PARTS) as usize);
                let bytes = bytes.min(BUFFER_BYTES_MAX);
                let mut zeros = shared.buffer(bytes);
                zeros.fill(0);
                let parts = vec![WritePart::Buffer(Rc::new(zeros), bytes)];
                disk.write(token, file, hole.from, parts, Sync::Durable);
            }
            FillStep::RemoveMarker => {
                self.file.take().into_iter().for_each(|file| disk.close(file));
                disk.remove_async(token, &shared.path(&marker_name(hole.segment)));
            }
        }
    }

    /// Handles the completion of a step.
    ///
    /// # Errors
    /// The step has failed for a reason other than a lack of disk space or file descriptors.
    pub(crate) fn on_step(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &mut Shared,
    ) -> Result<(), LogFailure> {
        let doing = "filling a sparse segment";
        let hole = shared.hole.as_mut().expect("a step belongs to a hole");
        match (self.in_flight.take().expect("a step was started"), event.result) {
            (_, Err(error)) if error.is_full() || error.is_out_of_files() => {
                self.retry_at = Some(self.retry.failed(now, &doing, &error));
            }
            (FillStep::RemoveMarker, Err(error)) if error.source.kind() == ErrorKind::NotFound => {
                shared.hole = None;
            }
            (_, Err(error)) => return Err(LogFailure::failed(doing, &error)),
            (FillStep::Open, Ok(file)) => self.file = Some(FileId(file)),
            (FillStep::Write(_), Ok(done)) => match done as usize / BLOCK_SIZE * BLOCK_SIZE {
                // Less than a block was written, which can happen on a file system with smaller
                // blocks.
                0 => self.retry_at = Some(now + RESOURCE_RETRY_INTERVAL),
                whole => hole.from += whole as u64,
            },
            (FillStep::RemoveMarker, Ok(_)) => {
                self.retry.succeeded(&doing);
                shared.hole = None;
            }
        }
        Ok(())
    }
}
