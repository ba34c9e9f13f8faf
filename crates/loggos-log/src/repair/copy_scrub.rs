//! Verifies at runtime the files that the log keeps two copies of: the promise and the checkpoints.
//!
//! [`crate::Log`] owns it. Startup reads these files, and a busy log replaces them all the time.
//! But a node may run for years with a log that hardly changes. Example: a bit flips in one
//! checkpoint, and a year later in the other; the next startup fails, although the state was in
//! memory all the time.
//!
//! Guarantee: each copy is read once per [`crate::LogOptions::scrub_interval`], and at least daily,
//! at the rate of the scrub. This file only reads. The owner of a damaged copy rewrites it.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, block_align};
use loggos_base::{Checksum, Instant, RunningChecksum};
use loggos_io::{Disk, DiskEvent, FileId, FileOptions};

use super::scrub::CHUNK_BYTES;
use crate::format::checkpoint::{CHECKPOINT_FILES, CheckpointHeader};
use crate::shared::{Op, Shared};
use crate::write::checkpointer::Checkpointer;
use crate::write::promise::{PROMISE_FILE, PromiseRecord, PromiseWriter};

const ROUND_INTERVAL_MAX: Duration = Duration::from_hours(24);

/// One of two copies, by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredCopy {
    Promise(usize),
    Checkpoint(usize),
}

impl StoredCopy {
    const ALL: [StoredCopy; 4] =
        [Self::Promise(0), Self::Promise(1), Self::Checkpoint(0), Self::Checkpoint(1)];

    /// The name of its file within the group's folder.
    pub(crate) fn file(self) -> &'static str {
        match self {
            StoredCopy::Promise(_) => PROMISE_FILE,
            StoredCopy::Checkpoint(index) => CHECKPOINT_FILES[index],
        }
    }
}

/// The contents that the next read of a copy should return.
enum Expected {
    /// The record that both copies had when the check began.
    Promise(PromiseRecord),
    /// A valid checkpoint header. An open checkpoint file never changes, because new ones are
    /// renamed over it.
    CheckpointHeader,
    /// The body's remaining `left` bytes. Once they are added, `summed` must equal `checksum`.
    CheckpointBody { left: usize, summed: RunningChecksum, checksum: Checksum },
}

struct CopyCheck {
    copy: StoredCopy,
    expected: Expected,
    file: Option<FileId>,
    /// The offset of the next read.
    offset: u64,
}

/// Verifies the copies, one at a time.
#[derive(Default)]
pub(crate) struct CopyScrubber {
    /// The copies that remain to be checked in this round.
    queue: Vec<StoredCopy>,
    /// When the next round begins; `None` before the first turn.
    round_at: Option<Instant>,
    current: Option<CopyCheck>,
    in_flight: bool,
    pause_until: Instant,
}

impl CopyScrubber {
    /// When [`CopyScrubber::advance`] must be called next, even if no I/O completes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let is_at_work = self.current.is_some() || !self.queue.is_empty();
        let round_at = self.round_at.map(|at| at.max(self.pause_until));
        if is_at_work { Some(self.pause_until) } else { round_at }.filter(|_| !self.in_flight)
    }

    /// Starts the next operation, if it is time.
    pub(crate) fn advance<D: Disk>(
        &mut self,
        now: Instant,
        (promises, checkpointer): (&PromiseWriter, &Checkpointer),
        shared: &mut Shared,
        disk: &mut D,
    ) {
        let Some(interval) = shared.options.scrub_interval else { return };
        if self.in_flight || now < self.pause_until {
            return;
        }
        if let Some(CopyCheck { ref expected, file: Some(file), offset, .. }) = self.current {
            let size = expected.read_bytes();
            self.in_flight = true;
            self.pause_until = now + shared.options.scrub_pause(size);
            return disk.read(shared.start(Op::ScrubCopy), file, offset, shared.buffer(size), size);
        }
        let next_round_at = now + interval.min(ROUND_INTERVAL_MAX);
        if self.queue.is_empty() && *self.round_at.get_or_insert(next_round_at) <= now {
            (self.queue, self.round_at) = (StoredCopy::ALL.into(), Some(next_round_at));
        }
        while let Some(copy) = self.queue.pop() {
            let (expected, offset) = match copy {
                // A promise that is being written needs no check.
                StoredCopy::Promise(index) => {
                    (promises.at_rest().map(Expected::Promise), (index * BLOCK_SIZE) as u64)
                }
                StoredCopy::Checkpoint(index) => {
                    (checkpointer.is_expected(index).then_some(Expected::CheckpointHeader), 0)
                }
            };
            let Some(expected) = expected else { continue };
            self.current = Some(CopyCheck { copy, expected, file: None, offset });
            self.in_flight = true;
            let path = shared.path(copy.file());
            return disk.open_async(shared.start(Op::ScrubCopy), &path, FileOptions::Read);
        }
    }

    /// Handles a completion. Returns a copy that is damaged, missing or unreadable, and why.
    pub(crate) fn on_completion<D: Disk>(
        &mut self,
        event: DiskEvent,
        promises: &PromiseWriter,
        disk: &mut D,
    ) -> Option<(StoredCopy, String)> {
        self.in_flight = false;
        let mut check = self.current.take().expect("an operation belongs to a copy");
        let is_over = match event.result {
            // Leave the scarce file descriptors to clients and the log. The next round retries.
            Err(error) if error.is_out_of_files() => Ok(true),
            Err(error) => Err(error.to_string()),
            Ok(file) if check.file.is_none() => {
                check.file = Some(FileId(file));
                Ok(false)
            }
            Ok(done) => {
                let buffer = event.buffer.expect("a read returns its buffer");
                check.offset += u64::from(done);
                check.expected.verify(&buffer[..done as usize], promises)
            }
        };
        if is_over == Ok(false) {
            self.current = Some(check);
            return None;
        }
        check.file.into_iter().for_each(|file| disk.close(file));
        is_over.err().map(|why| (check.copy, why))
    }
}

impl Expected {
    /// The size of the next read.
    fn read_bytes(&self) -> usize {
        match self {
            Expected::Promise(_) | Expected::CheckpointHeader => BLOCK_SIZE,
            Expected::CheckpointBody { left, .. } => block_align(*left).min(CHUNK_BYTES),
        }
    }

    /// Verifies the bytes of the last read, and returns whether the check is complete.
    fn verify(&mut self, bytes: &[u8], promises: &PromiseWriter) -> Result<bool, String> {
        if bytes.len() < self.read_bytes() {
            return Err("the file is cut off".to_owned());
        }
        match self {
            // The promise has changed meanwhile, so the read may have raced with its write.
            Expected::Promise(record) if promises.at_rest() != Some(*record) => Ok(true),
            Expected::Promise(record) if PromiseRecord::decode(bytes)? == *record => Ok(true),
            Expected::Promise(_) => Err("it does not hold the latest promise".to_owned()),
            Expected::CheckpointHeader => {
                let header = CheckpointHeader::decode_block(bytes)?;
                let (left, summed) = (header.body_bytes(), RunningChecksum::default());
                *self = Expected::CheckpointBody { left, summed, checksum: header.body };
                Ok(left == 0)
            }
            Expected::CheckpointBody { left, summed, checksum } => {
                let body = &bytes[..bytes.len().min(*left)];
                summed.update(body);
                *left -= body.len();
                if *left == 0 && std::mem::take(summed).finish() != *checksum {
                    return Err("the checkpoint's checksum does not match".to_owned());
                }
                Ok(*left == 0)
            }
        }
    }
}
