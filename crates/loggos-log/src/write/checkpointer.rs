//! Decides when a checkpoint is due, and writes it in the background. Owned by [`crate::Log`].
//!
//! `checkpoint.rs` has the format, and explains why the steps come in this order.

use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB, MIB, block_align};
use loggos_base::{BlockBuf, Checksum, Instant, RunningChecksum, Slot};
use loggos_io::{Disk, DiskEvent, FileId, FileOptions, Sync, WritePart};
use tracing::{info, warn};

use crate::error::LogFailure;
use crate::format::block_header::Owner;
use crate::format::checkpoint::{
    CHECKPOINT_FILES, CHECKPOINT_STATE_BYTES_MAX, CHECKPOINT_TEMPORARY, CheckpointHeader, Coverage,
    INDEX_BYTES_MAX,
};
use crate::format::checkpoint_index;
use crate::format::headers::join;
use crate::format::slot_layouts::ConfirmedSlots;
use crate::index::unrecorded::UnrecordedSlots;
use crate::options::LogOptions;
use crate::read::reads::Reader;
use crate::shared::{Op, Shared};
use crate::space::reserve::SpaceReserve;
use crate::space::resource_retry::ResourceRetry;

/// How much of a finished checkpoint's buffer is freed per turn. Freeing 1 GiB at once takes 0.1 s.
const FREED_BYTES_MAX: usize = 4 * MIB;
/// How much is written at once.
const CHUNK_BYTES: usize = 256 * KIB;
/// The pause after a chunk: 64 MB/s in the background.
const CHUNK_PAUSE: Duration = Duration::from_millis(4);
/// Caps the log growth between checkpoints, unless that is less than twice the checkpoint's size.
/// Without the cap, 1 GiB of keys would allow 20 GiB of log, which takes minutes to replay, and
/// twice as much would stay on disk unneeded.
const COST_BYTES_MAX: u64 = 1024 * MIB as u64;
/// A checkpoint is overdue once the log has grown by this multiple of the usual interval.
const OVERDUE_FACTOR: u64 = 2;
/// A clean stop takes a checkpoint when the log has grown by this much: replaying that takes longer
/// than writing a checkpoint.
const STOP_GROWTH_BYTES_MIN: u64 = 8 * MIB as u64;
/// A clean stop skips the checkpoint if the last one was larger than this. This size takes an
/// eighth of a second to write.
const STOP_CHECKPOINT_BYTES_MAX: u64 = 8 * MIB as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointStage {
    /// The node is encoding the state.
    AwaitState,
    /// The entries that it covers are not durable yet.
    AwaitDurable,
    /// The disk had no room for the temporary file, which is removed.
    Discard,
    Open,
    /// Writes the body, leaving the first block for the header.
    WriteBody,
    /// The header comes last, since it contains the checksum of the body.
    WriteHeader,
    Flush,
    Rename,
    SyncFolder,
}

struct CheckpointWrite {
    header: CheckpointHeader,
    /// The state and the index.
    body: Vec<u8>,
    /// The checksum of the first `summed` bytes of the body. It is computed chunk by chunk, since
    /// all at once would block the group's thread.
    checksum: RunningChecksum,
    summed: usize,
    stage: CheckpointStage,
    file: Option<FileId>,
    /// Bytes of the body that are written, in whole blocks.
    written: usize,
    /// The size of the chunk in flight.
    chunk: usize,
    /// Whether this is a received snapshot, which is written to both checkpoint files.
    is_snapshot: bool,
    copies_left: u32,
    /// Its last attempt has hit a full disk.
    lacks_space: bool,
    /// Whether this checkpoint may use the reserve. A routine checkpoint may not.
    may_use_reserve: bool,
    /// The reserve file that it is written into, in place of the temporary file.
    reserve: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum CheckpointKind<'a> {
    /// To speed up the next startup, or to let peers remove segments.
    Routine,
    /// To allow segments of this log to be removed.
    FreesSpace,
    /// To store a received snapshot, whose slots may be missing from the log. It is written to both
    /// files in turn, so that either one suffices. The field lists the unapplied slots whose chosen
    /// values the log does hold.
    Snapshot(&'a ConfirmedSlots),
}

impl CheckpointWrite {
    fn path(&self, folder: &str) -> String {
        join(folder, CHECKPOINT_FILES[(self.header.number % 2) as usize])
    }

    /// Starts writing the same checkpoint to the other file.
    fn begin_copy(&mut self) {
        self.header.number += 1;
        self.reserve = None;
        self.begin_again();
    }

    fn begin_again(&mut self) {
        (self.stage, self.file) = (CheckpointStage::Open, None);
        (self.written, self.summed) = (0, 0);
        self.checksum = RunningChecksum::default();
    }

    /// Fills `buffer` with the next chunk of the body.
    fn fill(&mut self, buffer: &mut BlockBuf) {
        let end = self.body.len().min(self.written + self.chunk);
        let (bytes, zeros) = buffer[..self.chunk].split_at_mut(end - self.written);
        bytes.copy_from_slice(&self.body[self.written..end]);
        zeros.fill(0);
        // After a short write, a part of the chunk is in the checksum already.
        self.checksum.update(&self.body[self.summed..end]);
        self.summed = end;
    }
}

/// Writes checkpoints, one at a time.
#[derive(Default)]
pub(crate) struct Checkpointer {
    /// The number of the last checkpoint that exists.
    number: u64,
    /// The coverage of each checkpoint file that is known to be intact, indexed by the parity of
    /// its number.
    intact: [Option<Coverage>; 2],
    /// Which files were found damaged at runtime and have not been replaced yet.
    damaged: [bool; 2],
    /// The slots that arrived after a checkpoint had covered them.
    pub unrecorded: UnrecordedSlots,
    /// New checkpoints permit large index footers.
    pub permits_large_footers: bool,
    /// The slot of the last checkpoint that exists or was begun.
    slot: Slot,
    /// The size of the last checkpoint's file.
    bytes: u64,
    /// The log's size when the last checkpoint was begun.
    log_bytes: u64,
    /// The state was too large for the last checkpoint.
    is_too_large: bool,
    /// The last checkpoint was dropped on a full disk, and its replacement has not begun yet.
    awaits_replacement: bool,
    /// The buffer of the last checkpoint, which is freed gradually.
    spent: Vec<u8>,
    current: Option<CheckpointWrite>,
    in_flight: bool,
    pause_until: Option<Instant>,
    retry: ResourceRetry,
    written: u64,
}

impl Checkpointer {
    /// Creates the checkpointer. `last` is the restored checkpoint if `is_restored`, and otherwise
    /// the newest one. The next checkpoint goes to the other file.
    pub(crate) fn new(last: Option<&CheckpointHeader>, is_restored: bool) -> Checkpointer {
        let number = last.map_or(0, |header| header.number);
        let slot = last.map_or(Slot::NONE, |header| header.slot);
        let bytes = last.map_or(0, CheckpointHeader::file_bytes);
        let mut intact = [None, None];
        intact[(number % 2) as usize] =
            last.filter(|_| is_restored).map(CheckpointHeader::coverage);
        let permits_large_footers = last.is_some_and(|header| header.permits_large_footers);
        Checkpointer {
            number,
            intact,
            permits_large_footers,
            slot,
            bytes,
            ..Checkpointer::default()
        }
    }

    /// The part of the log that both checkpoints cover. `None` until both are known to be intact.
    pub(crate) fn coverage(&self) -> Option<Coverage> {
        let [first, second] = self.intact;
        Some(first?.common(second?))
    }

    /// Whether this file should exist, and is not known to be damaged.
    pub(crate) fn is_expected(&self, index: usize) -> bool {
        let exists = self.number > 1 || (self.number, index) == (1, 1);
        exists && !self.damaged[index]
    }

    /// Marks this checkpoint file as damaged. No segment is removed until it has been replaced.
    pub(crate) fn note_damaged(&mut self, index: usize) {
        (self.intact[index], self.damaged[index]) = (None, true);
    }

    /// Whether a damaged file waits to be replaced.
    pub(crate) fn has_damage(&self) -> bool {
        self.damaged.contains(&true)
    }

    /// Whether the last checkpoint that exists or was begun covers the slot.
    pub(crate) fn covers(&self, slot: Slot) -> bool {
        slot <= self.slot
    }

    /// The size of the last checkpoint's file.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// When the pause ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pause_until.filter(|_| self.current.is_some() && !self.in_flight)
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.current.is_some()
    }

    /// Whether a checkpoint was dropped by [`Checkpointer::make_room`]. The next one is overdue
    /// then, because the log's growth is measured from a checkpoint that does not exist.
    pub(crate) fn awaits_replacement(&self) -> bool {
        self.awaits_replacement
    }

    /// How many checkpoints were written since the log was opened.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    pub(crate) fn retry(&self) -> &ResourceRetry {
        &self.retry
    }

    // ---- scheduling -------------------------------------------------------------------------

    /// Whether the log has grown enough since the last checkpoint to make a new one cheap by
    /// comparison.
    pub(crate) fn is_due(&self, log_bytes: u64, applied: Slot, options: &LogOptions) -> bool {
        self.has_grown_by_times(1, log_bytes, applied, options)
    }

    /// Whether a checkpoint may begin just to free space, regardless of the log's growth.
    pub(crate) fn may_free_space(&self, options: &LogOptions) -> bool {
        options.checkpoint_bytes_min.is_some() && self.may_begin()
    }

    /// Whether no checkpoint is being written, and the last state was small enough for one.
    pub(crate) fn may_begin(&self) -> bool {
        self.current.is_none() && !self.is_too_large
    }

    /// Whether startup would have too much to replay.
    pub(crate) fn is_overdue(&self, log_bytes: u64, applied: Slot, options: &LogOptions) -> bool {
        self.has_grown_by_times(OVERDUE_FACTOR, log_bytes, applied, options)
    }

    /// Whether a checkpoint at shutdown would be quick to write and would speed up the next
    /// startup.
    pub(crate) fn is_worthwhile_at_stop(
        &self,
        log_bytes: u64,
        applied: Slot,
        options: &LogOptions,
    ) -> bool {
        options.checkpoint_bytes_min.is_some()
            && self.bytes <= STOP_CHECKPOINT_BYTES_MAX
            && self.has_grown_by(STOP_GROWTH_BYTES_MIN, log_bytes, applied)
    }

    /// How many bytes of log growth justify one checkpoint.
    pub(crate) fn cost_bytes(&self, options: &LogOptions) -> u64 {
        let most = COST_BYTES_MAX.max(2 * self.bytes);
        self.bytes.saturating_mul(options.checkpoint_factor).min(most)
    }

    fn has_grown_by_times(
        &self,
        times: u64,
        log_bytes: u64,
        applied: Slot,
        options: &LogOptions,
    ) -> bool {
        let Some(bytes_min) = options.checkpoint_bytes_min else { return false };
        let growth = bytes_min.max(self.cost_bytes(options));
        self.awaits_replacement
            || self.has_grown_by(growth.saturating_mul(times), log_bytes, applied)
    }

    fn has_grown_by(&self, growth: u64, log_bytes: u64, applied: Slot) -> bool {
        self.current.is_none() && applied > self.slot && log_bytes - self.log_bytes >= growth
    }

    // ---- writing a checkpoint ---------------------------------------------------------------

    /// Begins a checkpoint of the state after `slot`. [`Checkpointer::set_state`] follows.
    ///
    /// # Panics
    /// When a checkpoint is already being written.
    pub(crate) fn begin(
        &mut self,
        slot: Slot,
        kind: CheckpointKind<'_>,
        log_bytes: u64,
        shared: &Shared,
    ) {
        assert!(self.current.is_none(), "one checkpoint is written at a time");
        (self.log_bytes, self.slot, self.awaits_replacement) = (log_bytes, slot, false);
        let (is_snapshot, confirmed) = match kind {
            CheckpointKind::Snapshot(confirmed) => (true, confirmed),
            _ => (false, &ConfirmedSlots::new()),
        };
        let mut body = Vec::new();
        checkpoint_index::encode(&shared.index, confirmed, &mut body);
        self.unrecorded.on_checkpoint_begun();
        let header = CheckpointHeader {
            owner: Owner::of(&shared.options),
            number: self.number + 1,
            slot,
            // Every entry appended so far, which includes every applied slot.
            sequence: shared.index.next_sequence() - 1,
            // These three fields are filled in once the entries up to `sequence` are durable.
            segment: 0,
            first_sequence: 0,
            previous: Checksum(0),
            state_bytes: 0,
            index_bytes: body.len() as u64,
            snapshot: if is_snapshot { slot } else { shared.index.snapshot() },
            permits_large_footers: self.permits_large_footers,
            // Known when the body is written.
            body: Checksum(0),
        };
        self.current = Some(CheckpointWrite {
            header,
            body,
            checksum: RunningChecksum::default(),
            summed: 0,
            stage: CheckpointStage::AwaitState,
            file: None,
            written: 0,
            chunk: 0,
            is_snapshot,
            copies_left: if is_snapshot { 2 } else { 1 },
            lacks_space: false,
            may_use_reserve: !matches!(kind, CheckpointKind::Routine),
            reserve: None,
        });
    }

    /// Supplies the state for the checkpoint that was begun. Returns false if it is too large to
    /// write.
    ///
    /// # Panics
    /// When no checkpoint waits for its state.
    pub(crate) fn set_state(&mut self, mut state: Vec<u8>) -> bool {
        let waiting = self.current.take_if(|current| current.stage == CheckpointStage::AwaitState);
        let mut current = waiting.expect("a checkpoint was begun");
        let (bytes, index_bytes) = (state.len(), current.body.len());
        self.is_too_large = bytes > CHECKPOINT_STATE_BYTES_MAX || index_bytes > INDEX_BYTES_MAX;
        if self.is_too_large {
            warn!(bytes, index_bytes, "the state is too large for a checkpoint; none is written");
            return false;
        }
        current.header.state_bytes = bytes as u64;
        state.extend_from_slice(&current.body);
        (current.body, current.stage) = (state, CheckpointStage::AwaitDurable);
        self.current = Some(current);
        true
    }

    /// Whether a checkpoint is being written into a file of the reserve.
    pub(crate) fn uses_reserve(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.reserve.is_some())
    }

    /// Unblocks a checkpoint that has hit a full disk. One that frees space moves to a `reserve`
    /// file. A routine one is dropped if `newer_frees_space`, so that the newer one can start.
    pub(crate) fn make_room(&mut self, reserve: &mut SpaceReserve, newer_frees_space: bool) {
        let Some(current) = self.current.as_mut().filter(|current| current.lacks_space) else {
            return;
        };
        if current.may_use_reserve {
            current.reserve = reserve.take();
        }
        if current.reserve.is_some() || (newer_frees_space && !current.may_use_reserve) {
            (current.stage, current.lacks_space) = (CheckpointStage::Discard, false);
            self.pause_until = None;
        }
    }

    /// Starts the next step, if it is time.
    pub(crate) fn advance<D: Disk>(&mut self, now: Instant, shared: &mut Shared, disk: &mut D) {
        self.spent.truncate(self.spent.len().saturating_sub(FREED_BYTES_MAX));
        self.spent.shrink_to_fit();
        if self.in_flight || self.pause_until.is_some_and(|until| until > now) {
            return;
        }
        self.pause_until = None;
        let Some(current) = &mut self.current else { return };
        if current.stage == CheckpointStage::AwaitState {
            return;
        }
        if current.stage == CheckpointStage::AwaitDurable {
            let sequence = current.header.sequence;
            if shared.durable < sequence {
                return;
            }
            let (segment, previous) = shared.index.link_at(sequence);
            current.header.segment = segment.number;
            current.header.first_sequence = segment.first_sequence;
            current.header.previous = previous;
            current.stage = CheckpointStage::Open;
        }
        (self.in_flight, current.lacks_space) = (true, false);
        let token = shared.start(Op::Checkpoint);
        let temporary = shared.path(current.reserve.unwrap_or(CHECKPOINT_TEMPORARY));
        let file = current.file.unwrap_or(FileId(u32::MAX));
        match current.stage {
            CheckpointStage::AwaitState | CheckpointStage::AwaitDurable => {
                unreachable!("left above")
            }
            CheckpointStage::Discard => {
                current.file.take().into_iter().for_each(|file| disk.close(file));
                disk.remove_async(token, &shared.path(CHECKPOINT_TEMPORARY));
            }
            CheckpointStage::Open if current.reserve.is_some() => {
                disk.open_async(token, &temporary, FileOptions::ReadWrite);
            }
            CheckpointStage::Open => disk.open_async(token, &temporary, FileOptions::CreateNew),
            CheckpointStage::WriteBody => {
                current.chunk = CHUNK_BYTES.min(block_align(current.body.len()) - current.written);
                let mut buffer = shared.buffer(current.chunk);
                current.fill(&mut buffer);
                let parts = vec![WritePart::Buffer(Rc::new(buffer), current.chunk)];
                let offset = (BLOCK_SIZE + current.written) as u64;
                disk.write(token, file, offset, parts, Sync::Cached);
            }
            CheckpointStage::WriteHeader => {
                current.chunk = BLOCK_SIZE;
                let mut buffer = shared.buffer(BLOCK_SIZE);
                current.header.encode(&mut buffer);
                let parts = vec![WritePart::Buffer(Rc::new(buffer), BLOCK_SIZE)];
                disk.write(token, file, 0, parts, Sync::Cached);
            }
            CheckpointStage::Flush => disk.flush(token, file),
            CheckpointStage::Rename => {
                disk.rename_async(token, &temporary, &current.path(&shared.folder));
            }
            CheckpointStage::SyncFolder => disk.sync_folder_async(token, &shared.folder),
        }
    }

    /// Handles the completion of a step. Returns the slot of a received snapshot once both of its
    /// copies are durable.
    ///
    /// # Errors
    /// The step has failed for a reason other than a lack of disk space or file descriptors.
    pub(crate) fn on_step<D: Disk>(
        &mut self,
        now: Instant,
        event: DiskEvent,
        shared: &mut Shared,
        reader: &mut Reader,
        disk: &mut D,
    ) -> Result<Option<Slot>, LogFailure> {
        self.in_flight = false;
        let current = self.current.as_mut().expect("a step belongs to a checkpoint");
        let doing = format!("writing {}", current.path(&shared.folder));
        let flushes = matches!(current.stage, CheckpointStage::Flush | CheckpointStage::SyncFolder);
        let done = match event.result {
            // Nothing was done and nothing depends on it: the step is repeated later. (A flush that
            // fails is fatal, unless its folder could not even be opened.)
            Err(error) if error.is_out_of_files() || (error.is_full() && !flushes) => {
                let mut retry_at = self.retry.failed(now, &doing, &error);
                if error.is_out_of_files() {
                    retry_at = reader.release_file(now, retry_at, shared, disk);
                }
                self.pause_until = Some(retry_at);
                current.lacks_space = error.is_full()
                    && current.reserve.is_none()
                    && !matches!(current.stage, CheckpointStage::Discard | CheckpointStage::Rename);
                return Ok(None);
            }
            Err(error) if error.source.kind() == ErrorKind::NotFound => match current.stage {
                // The temporary file was never created, so there is nothing to remove.
                CheckpointStage::Discard => 0,
                // Something else has removed the reserve file.
                CheckpointStage::Open if current.reserve.take().is_some() => return Ok(None),
                _ => return Err(LogFailure::failed(&doing, &error)),
            },
            Err(error) => return Err(LogFailure::failed(&doing, &error)),
            Ok(done) => done,
        };
        match current.stage {
            CheckpointStage::AwaitState | CheckpointStage::AwaitDurable => {
                unreachable!("it has no operation in flight")
            }
            CheckpointStage::Discard if current.reserve.is_some() => current.begin_again(),
            CheckpointStage::Discard => {
                self.spent = std::mem::take(&mut current.body);
                (self.current, self.awaits_replacement) = (None, true);
            }
            CheckpointStage::Open => {
                (current.file, current.stage) = (Some(FileId(done)), CheckpointStage::WriteBody);
            }
            CheckpointStage::WriteBody => {
                // Nothing is acknowledged yet, so a short write continues from where it ended.
                let whole = done as usize / BLOCK_SIZE * BLOCK_SIZE;
                if whole == 0 {
                    return Err(LogFailure::short(&doing, done, current.chunk as u32));
                }
                current.written += whole;
                if current.written == block_align(current.body.len()) {
                    assert_eq!(current.summed, current.body.len(), "the checksum is complete");
                    current.header.body = std::mem::take(&mut current.checksum).finish();
                    current.stage = CheckpointStage::WriteHeader;
                } else {
                    self.pause_until = Some(now + CHUNK_PAUSE);
                }
            }
            CheckpointStage::WriteHeader if (done as usize) < BLOCK_SIZE => {
                return Err(LogFailure::short(&doing, done, BLOCK_SIZE as u32));
            }
            CheckpointStage::WriteHeader => current.stage = CheckpointStage::Flush,
            CheckpointStage::Flush => current.stage = CheckpointStage::Rename,
            CheckpointStage::Rename => current.stage = CheckpointStage::SyncFolder,
            CheckpointStage::SyncFolder => {
                disk.close(current.file.expect("the first step opens it"));
                let CheckpointHeader { number, slot, .. } = current.header;
                (self.number, self.bytes) = (number, current.header.file_bytes());
                self.intact[(number % 2) as usize] = Some(current.header.coverage());
                self.damaged[(number % 2) as usize] = false;
                self.unrecorded.on_checkpoint_durable((number % 2) as usize);
                if current.header.permits_large_footers {
                    shared.index.permit_large_footers();
                }
                self.written += 1;
                self.retry.succeeded(&doing);
                info!(number, %slot, bytes = self.bytes, "checkpoint");
                current.copies_left -= 1;
                if current.copies_left > 0 {
                    current.begin_copy();
                } else {
                    self.spent = std::mem::take(&mut current.body);
                    let ended = self.current.take();
                    return Ok(ended.filter(|ended| ended.is_snapshot).map(|_| slot));
                }
            }
        }
        Ok(None)
    }
}
