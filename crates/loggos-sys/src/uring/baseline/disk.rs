//! Durable writes through a backend, as the log makes them: to blocks that were written before, and
//! to fresh ones.
//!
//! Used by the baseline alone. The calling thread sleeps until each completion; nothing but the
//! measured writes is in flight.

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use loggos_base::limits::{BLOCK_SIZE, MIB};
use loggos_base::{BlockBuf, BlockPool};
use loggos_io::{Event, FileId, FileOptions, Io, LogSync, Storage, Sync, Token, Wait, WritePart};

use super::{BaselineError, SAMPLES_MAX, STALL_MAX};

/// The size of the file that is overwritten, in bytes.
const FILE_BYTES: usize = 16 * MIB;

/// How much one bandwidth write transfers.
const BANDWIDTH_WRITE_BYTES: usize = MIB;

/// The queue depths at which bandwidth is measured. The best result is reported.
const BANDWIDTH_DEPTHS: [u64; 2] = [1, 2];

/// The maximum number of bytes written to measure the burst rate on fresh blocks.
const FRESH_BYTES_MAX: u64 = 512 * MIB as u64;

/// The maximum number of bytes written to measure the sustained rate.
const SUSTAINED_BYTES_MAX: u64 = 4096 * MIB as u64;

/// The fresh-block measurement is split into this many intervals, and the best one is reported.
const FRESH_PARTS: u32 = 4;

const _: () = assert!(FILE_BYTES.is_multiple_of(BANDWIDTH_WRITE_BYTES));

/// A zero-filled file, prepared like a log segment, and the backend that overwrites it.
pub(super) struct DiskBench<I: Io> {
    io: I,
    file: FileId,
    buffer: Rc<BlockBuf>,
    events: Vec<Event<I::Chunk>>,
    /// The number of operations started so far, which also provides their tokens.
    operations: u64,
    /// Completions that have arrived, but that `complete_one` has not consumed yet.
    completed: usize,
    // Declared last, so that the folder is removed after the backend has closed the file.
    _dir: tempfile::TempDir,
}

impl<I: Io> DiskBench<I> {
    /// Creates the file in a temporary folder under `dir`, with a backend created by `open`.
    ///
    /// # Errors
    /// When the backend or the folder does not work.
    pub(super) fn new(
        dir: &Path,
        open: impl FnOnce(&Path) -> Result<I, BaselineError>,
    ) -> Result<DiskBench<I>, BaselineError> {
        let dir = tempfile::Builder::new().prefix(".loggos-floor-").tempdir_in(dir)?;
        let mut io = open(dir.path())?;
        let file = io.open("overwritten", FileOptions::CreateNew)?;
        let mut buffer = BlockPool::new(0).take(BANDWIDTH_WRITE_BYTES);
        buffer.fill(0);
        for index in 0..FILE_BYTES / BANDWIDTH_WRITE_BYTES {
            let offset = (index * BANDWIDTH_WRITE_BYTES) as u64;
            io.write_at(file, offset, &buffer, BANDWIDTH_WRITE_BYTES)?;
        }
        io.sync(file)?;
        io.sync_folder("")?;
        buffer.fill(0x5a);
        let (buffer, events) = (Rc::new(buffer), Vec::new());
        Ok(DiskBench { io, file, buffer, events, operations: 0, completed: 0, _dir: dir })
    }

    /// Durably overwrites one block at a time for `duration`, and returns each write's latency.
    ///
    /// # Errors
    /// When a write fails or takes too long.
    pub(super) fn durable_writes(
        &mut self,
        log_sync: LogSync,
        duration: Duration,
    ) -> Result<Vec<Duration>, BaselineError> {
        let mut samples = Vec::new();
        let blocks = (FILE_BYTES / BLOCK_SIZE) as u64;
        let started = Instant::now();
        while started.elapsed() < duration && samples.len() < SAMPLES_MAX {
            let begin = Instant::now();
            let offset = (self.operations % blocks) * BLOCK_SIZE as u64;
            match log_sync {
                LogSync::Dsync => self.submit(self.file, offset, BLOCK_SIZE, Sync::Durable),
                LogSync::WriteThenFsync => {
                    self.submit(self.file, offset, BLOCK_SIZE, Sync::Cached);
                    self.complete_one()?;
                    let token = self.token();
                    self.io.flush(token, self.file);
                }
            }
            self.complete_one()?;
            samples.push(begin.elapsed());
        }
        Ok(samples)
    }

    /// Measures durable 1 MiB overwrites at several queue depths, and returns the best rate in
    /// bytes per second.
    ///
    /// # Errors
    /// When a write fails or takes too long.
    pub(super) fn durable_bandwidth(&mut self, duration: Duration) -> Result<f64, BaselineError> {
        let mut best = 0.0_f64;
        let share = duration / BANDWIDTH_DEPTHS.len() as u32;
        for depth in BANDWIDTH_DEPTHS {
            best = best.max(self.overwrite_bandwidth(depth, share)?);
        }
        Ok(best)
    }

    /// Measures durable 1 MiB overwrites with `depth` writes in flight, in bytes per second.
    ///
    /// # Errors
    /// When a write fails or takes too long.
    pub(super) fn overwrite_bandwidth(
        &mut self,
        depth: u64,
        duration: Duration,
    ) -> Result<f64, BaselineError> {
        let mut places = (0..FILE_BYTES as u64).step_by(BANDWIDTH_WRITE_BYTES).cycle();
        self.bandwidth_at(self.file, &mut places, depth, duration)
    }

    /// Measures durable 1 MiB writes to reserved, unwritten blocks, with two in flight. Returns the
    /// rate of the best interval in bytes per second. If the file system cannot reserve space, the
    /// writes extend the file instead.
    ///
    /// # Errors
    /// When there is no room, a write fails or takes too long.
    pub(super) fn fresh_bandwidth(&mut self, duration: Duration) -> Result<f64, BaselineError> {
        self.best_fresh_part(FRESH_BYTES_MAX, FRESH_PARTS, duration)
    }

    /// The mean rate of writes to fresh blocks over all of `duration`, or until the file is full.
    /// This depends less on a device cache that absorbs bursts.
    ///
    /// # Errors
    /// When a write fails or takes too long.
    pub(super) fn sustained_bandwidth(&mut self, duration: Duration) -> Result<f64, BaselineError> {
        // Use only a quarter of the free space, because a node may be running on this disk.
        let bytes = SUSTAINED_BYTES_MAX.min(self.io.free_bytes()? / 4);
        self.best_fresh_part(bytes.next_multiple_of(BANDWIDTH_WRITE_BYTES as u64), 1, duration)
    }

    /// Writes up to `bytes` to a new file in `parts` intervals, and returns the best interval's
    /// rate.
    fn best_fresh_part(
        &mut self,
        bytes: u64,
        parts: u32,
        duration: Duration,
    ) -> Result<f64, BaselineError> {
        const NAME: &str = "fresh";
        let file = self.io.open(NAME, FileOptions::CreateNew)?;
        let token = self.token();
        self.io.allocate(token, file, bytes);
        match self.complete_one() {
            Err(BaselineError::Disk(error))
                if error.source.kind() == io::ErrorKind::Unsupported => {}
            result => result?,
        }
        let mut places = (0..bytes).step_by(BANDWIDTH_WRITE_BYTES);
        let (mut best, share) = (0.0_f64, duration / parts);
        for _ in 0..parts {
            best = best.max(self.bandwidth_at(file, &mut places, 2, share)?);
        }
        Storage::close(&mut self.io, file);
        self.io.remove(NAME)?;
        Ok(best)
    }

    /// Writes at the offsets in `places` until they run out or `duration` passes. Returns bytes per
    /// second.
    fn bandwidth_at(
        &mut self,
        file: FileId,
        places: &mut impl Iterator<Item = u64>,
        depth: u64,
        duration: Duration,
    ) -> Result<f64, BaselineError> {
        let (mut inflight, mut done) = (0, 0_u64);
        let started = Instant::now();
        while started.elapsed() < duration {
            while inflight < depth
                && let Some(offset) = places.next()
            {
                self.submit(file, offset, BANDWIDTH_WRITE_BYTES, Sync::Durable);
                inflight += 1;
            }
            if inflight == 0 {
                break;
            }
            self.complete_one()?;
            inflight -= 1;
            done += 1;
        }
        let rate = done as f64 * BANDWIDTH_WRITE_BYTES as f64 / started.elapsed().as_secs_f64();
        for _ in 0..inflight {
            self.complete_one()?;
        }
        Ok(rate)
    }

    fn submit(&mut self, file: FileId, offset: u64, length: usize, sync: Sync) {
        let part = WritePart::Buffer(Rc::clone(&self.buffer), length);
        let token = self.token();
        self.io.write(token, file, offset, vec![part], sync);
    }

    fn token(&mut self) -> Token {
        self.operations += 1;
        Token(self.operations)
    }

    fn complete_one(&mut self) -> Result<(), BaselineError> {
        let deadline = Instant::now() + STALL_MAX;
        while self.completed == 0 {
            if Instant::now() >= deadline {
                let text = format!("a durable write took over {STALL_MAX:?}");
                return Err(io::Error::new(io::ErrorKind::TimedOut, text).into());
            }
            self.io.turn(Wait::AtMost(STALL_MAX), &mut self.events)?;
            for event in self.events.drain(..) {
                if let Event::Disk(event) = event {
                    event.result?;
                    self.completed += 1;
                }
            }
        }
        self.completed -= 1;
        Ok(())
    }
}
