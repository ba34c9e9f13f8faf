//! Disk space that the log owns, for the two checkpoints that let a full disk free segments.
//!
//! A segment can be removed only when both checkpoints cover it, and another program may take all
//! free space at any time. So the log keeps two empty files with enough blocks allocated beyond
//! their end. A checkpoint that frees space and hits a full disk is written into one of them
//! (`checkpointer.rs`), and the file is created again as soon as there is room.
//!
//! The reserve comes before new segments, and grows with the state. While it is too small for a
//! checkpoint, the log rejects appends, which could make the state larger still.
//!
//! Guarantee: a file that is handed out is empty, because the length of a checkpoint must match its
//! header. Startup removes a reserve file in which an interrupted checkpoint has left bytes.

use std::io::ErrorKind;

use loggos_base::Instant;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Storage};
use tracing::warn;

use super::resource_retry::ResourceRetry;
use crate::error::{LogError, LogFailure};
use crate::format::checkpoint_index;
use crate::format::headers::join;
use crate::shared::{Op, Shared};

const RESERVE_FILES: [&str; 2] = ["reserve-0", "reserve-1"];
/// Each reserve file has slack of a segment's size divided by this.
pub(super) const SLACK_PARTS: u64 = 16;
/// The checkpoint index's size is re-estimated this many times per segment appended.
const ESTIMATE_PARTS: u64 = 64;

/// The reservation of one file, which is under way.
#[derive(Clone, Copy, Debug)]
struct Reservation {
    index: usize,
    bytes: u64,
    /// `None` while the file is being opened.
    file: Option<FileId>,
}

#[derive(Debug, Default)]
pub(crate) struct SpaceReserve {
    /// For each file that exists, how many bytes are known to be allocated.
    files: [Option<u64>; 2],
    /// `None` until the node has reported the size of its state. Nothing is reserved before that.
    state_bytes: Option<u64>,
    checkpoint_bytes: u64,
    state_bytes_at_checkpoint: u64,
    index_bytes: u64,
    /// The index is estimated again when this many bytes have been appended.
    estimate_at: u64,
    current: Option<Reservation>,
    retry_at: Option<Instant>,
    retry: ResourceRetry,
    /// The disk has no room for the whole reserve.
    is_short: bool,
    /// The disk lacks room even for two checkpoints of the current size.
    is_insufficient: bool,
    /// The file system cannot allocate ahead.
    is_unsupported: bool,
}

impl SpaceReserve {
    /// Adopts the empty reserve files among the folder's `names`, and removes non-empty ones.
    pub(crate) fn find(
        storage: &mut dyn Storage,
        folder: &str,
        names: &[String],
    ) -> Result<SpaceReserve, LogError> {
        let mut reserve = SpaceReserve::default();
        for (name, allocated) in RESERVE_FILES.iter().zip(&mut reserve.files) {
            if !names.iter().any(|found| found == name) {
                continue;
            }
            let name = join(folder, name);
            let checking = || LogError::io(format!("checking {name}"));
            let file = storage.open(&name, FileOptions::Read).map_err(checking())?;
            let length = storage.len(file);
            storage.close(file);
            match length.map_err(checking())? {
                0 => *allocated = Some(0),
                _ => storage.remove(&name).map_err(checking())?,
            }
        }
        Ok(reserve)
    }

    pub(crate) fn set_state_bytes(&mut self, bytes: u64) {
        self.state_bytes = Some(bytes);
    }

    /// How much the state has grown since the last checkpoint, whose size is `checkpoint_bytes`.
    /// The state's reported size is only an upper bound, so it is compared with an earlier report.
    pub(crate) fn state_growth(&mut self, checkpoint_bytes: u64) -> u64 {
        let Some(state_bytes) = self.state_bytes else { return 0 };
        if std::mem::replace(&mut self.checkpoint_bytes, checkpoint_bytes) != checkpoint_bytes {
            self.state_bytes_at_checkpoint = state_bytes;
        }
        state_bytes.saturating_sub(self.state_bytes_at_checkpoint)
    }

    /// Whether the reserve waits for disk space.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether two checkpoints of the present state might not fit.
    pub(crate) fn is_insufficient(&self) -> bool {
        self.is_insufficient
    }

    /// When a failed reservation is tried again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Hands out the name of the larger file. It is created again by a later
    /// [`SpaceReserve::advance`], which must wait until the caller has renamed it.
    pub(crate) fn take(&mut self) -> Option<&'static str> {
        if self.current.is_some() || self.is_unsupported {
            return None;
        }
        let index = usize::from(self.files[1] > self.files[0]);
        self.retry_at = None;
        self.files[index].take().map(|_| RESERVE_FILES[index])
    }

    /// Begins to create or enlarge a file, if one is too small. `appended_bytes` is the total since
    /// the log was opened.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        now: Instant,
        appended_bytes: u64,
        shared: &mut Shared,
        disk: &mut D,
    ) {
        let is_waiting = self.current.is_some() || self.retry_at.is_some_and(|at| at > now);
        let Some(state_bytes) = self.state_bytes.filter(|_| !is_waiting && !self.is_unsupported)
        else {
            return;
        };
        self.retry_at = None;
        let segment_bytes = shared.options.segment_bytes;
        if appended_bytes >= self.estimate_at {
            self.estimate_at = appended_bytes + segment_bytes / ESTIMATE_PARTS;
            self.index_bytes = checkpoint_index::encoded_bytes_max(&shared.index);
        }
        let needed = state_bytes + self.index_bytes + 2 * BLOCK_SIZE as u64;
        let headroom = needed / 4 + segment_bytes / SLACK_PARTS;
        let index = usize::from(self.files[1] < self.files[0]);
        let allocated = self.files[index].unwrap_or(0);
        self.is_insufficient &= allocated < needed;
        if allocated >= needed + headroom / 2 {
            if std::mem::take(&mut self.is_short) {
                self.retry.succeeded(&"reserving space for checkpoints");
            }
            return;
        }
        // Allocate the required size in both files before any headroom, which may not fit.
        let bytes = if allocated < needed { needed } else { needed + headroom };
        let bytes = bytes.next_multiple_of(BLOCK_SIZE as u64);
        self.current = Some(Reservation { index, bytes, file: None });
        let exists = self.files[index].is_some();
        let options = if exists { FileOptions::ReadWrite } else { FileOptions::CreateNew };
        let path = shared.path(RESERVE_FILES[index]);
        disk.open_async(shared.start(Op::Reserve), &path, options);
    }

    /// Handles the completion of a step.
    ///
    /// # Errors
    /// The step has failed for a reason other than a lack of disk space or file descriptors.
    pub(crate) fn on_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &mut Shared,
        disk: &mut D,
    ) -> Result<(), LogFailure> {
        let step = self.current.take().expect("a step was started");
        let needed = self.state_bytes.unwrap_or(0) + self.index_bytes;
        let allocated = &mut self.files[step.index];
        step.file.into_iter().for_each(|file| disk.close(file));
        let doing = "reserving space for checkpoints";
        match event.result {
            Ok(file) if step.file.is_none() => {
                allocated.get_or_insert(0);
                self.current = Some(Reservation { file: Some(FileId(file)), ..step });
                disk.allocate_ahead(shared.start(Op::Reserve), FileId(file), step.bytes);
            }
            Ok(_) => *allocated = Some(step.bytes),
            Err(error) if error.is_full() || error.is_out_of_files() => {
                self.is_short |= error.is_full();
                self.is_insufficient |= error.is_full() && allocated.unwrap_or(0) < needed;
                self.retry_at = Some(self.retry.failed(now, &doing, &error));
            }
            Err(error) => match error.source.kind() {
                // Something else has removed the file.
                ErrorKind::NotFound if allocated.is_some() => *allocated = None,
                ErrorKind::Unsupported => {
                    warn!(
                        folder = shared.folder,
                        "this file system cannot reserve space: if another program fills it, trims \
                         may free nothing"
                    );
                    (self.is_unsupported, self.is_short, self.is_insufficient) =
                        (true, false, false);
                }
                _ => return Err(LogFailure::failed(doing, &error)),
            },
        }
        Ok(())
    }
}
