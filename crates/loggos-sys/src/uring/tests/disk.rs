//! Tests how much kernel and device work a durable write causes, and that it is flushed.
//!
//! The device's counters are shared with whatever else runs on this machine, which only ever adds
//! to them. A measurement is therefore repeated until it is low enough: other activity cannot cause
//! a false pass.

use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Instant;

use loggos_base::BlockPool;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Disk, FileId, FileOptions, Storage, Sync, Token, WritePart};
use tempfile::TempDir;

use super::support::{
    TEST_TIMEOUT, disk_dir, filled, ring_in, ring_or_skip, wait_for, zeroed_file,
};
use super::trace::AsyncWork;
use crate::uring::host::device_of;
use crate::uring::{LogSync, Uring, UringOptions};

/// The number of writes per measurement.
const WRITES: u64 = 200;

/// The device's cumulative counts of writes and flushes.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Counters {
    writes: u64,
    flushes: u64,
}

struct Device {
    stat: PathBuf,
}

impl Device {
    /// The device that holds `dir`. Prints the reason and returns `None` if its flushes cannot be
    /// counted.
    fn below(dir: &Path) -> Option<Device> {
        let skip = |why: &str| {
            println!("SKIPPED: {why}");
            None
        };
        let Some(device) = device_of(dir) else { return skip("no block device below the folder") };
        if device.write_cache.as_deref() != Some("write back") {
            return skip("the device has no volatile cache, so the kernel sends it no flushes");
        }
        if device.fua == Some(true) {
            return skip("the device takes durable writes (FUA), so it needs no flushes");
        }
        let stat = PathBuf::from(format!("/sys/block/{}/stat", device.name));
        let found = Device { stat };
        if found.read().is_none() { skip("the kernel counts no flushes") } else { Some(found) }
    }

    fn read(&self) -> Option<Counters> {
        let text = fs::read_to_string(&self.stat).ok()?;
        let numbers: Vec<u64> = text.split_whitespace().map_while(|n| n.parse().ok()).collect();
        // Documented in the kernel's block/stat.rst; the flushes are there since 5.5.
        Some(Counters { writes: *numbers.get(4)?, flushes: *numbers.get(15)? })
    }

    fn now(&self) -> Counters {
        self.read().expect("it could be read before")
    }
}

struct Target {
    uring: Uring,
    file: FileId,
    next: u64,
    // Declared last, so that the folder is removed after its files are closed.
    dir: TempDir,
}

impl Target {
    /// Creates a fully zero-filled file, like a preallocated log segment.
    fn new(log_sync: LogSync) -> Target {
        let dir = disk_dir();
        let mut uring = ring_in(&dir, UringOptions { log_sync, ..UringOptions::default() });
        let file = zeroed_file(&mut uring, "zeroed", WRITES as usize * BLOCK_SIZE);
        Target { uring, file, next: 0, dir }
    }

    /// An empty file: every write extends it.
    fn empty() -> Target {
        let dir = disk_dir();
        let mut uring = ring_in(&dir, UringOptions::default());
        let file = uring.open("empty", FileOptions::CreateNew).unwrap();
        Target { uring, file, next: 0, dir }
    }

    /// Writes one block, alone, and waits for it.
    fn write(&mut self, sync: Sync) {
        let part = Rc::new(filled(&BlockPool::new(0), BLOCK_SIZE, 0x33));
        let token = Token(self.next);
        let offset = (self.next % WRITES) * BLOCK_SIZE as u64;
        self.next += 1;
        self.uring.write(token, self.file, offset, vec![WritePart::Buffer(part, BLOCK_SIZE)], sync);
        assert_eq!(wait_for(&mut self.uring, token).result.unwrap(), BLOCK_SIZE as u32);
    }

    /// Performs `WRITES` writes, and returns the average device writes and flushes for each.
    fn pass(&mut self, device: &Device, sync: Sync) -> (f64, f64) {
        let before = device.now();
        (0..WRITES).for_each(|_| self.write(sync));
        let after = device.now();
        let per_write = |before, after| (after - before) as f64 / WRITES as f64;
        (per_write(before.writes, after.writes), per_write(before.flushes, after.flushes))
    }

    /// Repeats `pass` until the lowest figures satisfy `wanted` or the test times out, and returns
    /// them. Other programs can only raise the figures.
    fn cost(
        &mut self,
        device: &Device,
        sync: Sync,
        wanted: impl Fn((f64, f64)) -> bool,
    ) -> (f64, f64) {
        let mut smallest = (f64::MAX, f64::MAX);
        let started = Instant::now();
        while !wanted(smallest) && started.elapsed() < TEST_TIMEOUT {
            let pass = self.pass(device, sync);
            smallest = (smallest.0.min(pass.0), smallest.1.min(pass.1));
        }
        smallest
    }
}

/// Runs on a separate thread, because tracing may need its own mount namespace.
#[test]
fn steady_writes_need_no_worker_thread() {
    let Some(()) = ring_or_skip() else { return };
    let traced = || {
        let trace = match AsyncWork::start() {
            Ok(trace) => trace,
            Err(why) => return println!("SKIPPED: {why}"),
        };
        let mut log = Target::new(LogSync::Dsync);
        trace.take();
        (0..3 * WRITES).for_each(|_| log.write(Sync::Durable));
        let left = trace.take();
        assert!(left.is_empty(), "{} writes left for a worker: {:?}", left.len(), left.first());

        // As a control, check that the trace does show extending writes and separate flushes.
        let mut extending = Target::empty();
        (0..20).for_each(|_| extending.write(Sync::Durable));
        let left = trace.take();
        assert!(left.iter().any(|line| line.contains("WRITEV")), "extending writes: {left:?}");
        let mut flushing = Target::new(LogSync::WriteThenFsync);
        trace.take();
        (0..20).for_each(|_| flushing.write(Sync::Durable));
        let left = trace.take();
        assert_eq!(left.iter().filter(|line| line.contains("FSYNC")).count(), 20, "{left:?}");
    };
    std::thread::spawn(traced).join().unwrap();
}

/// The limit allows for writing the file's modification time. A file system without a journal does
/// that on every clock tick, which can mean once for each write.
#[test]
fn steady_write_costs_two_device_writes_and_a_flush() {
    let Some(()) = ring_or_skip() else { return };
    let mut log = Target::new(LogSync::Dsync);
    let Some(device) = Device::below(log.dir.path()) else { return };
    let low = |(writes, flushes)| writes < 4.0 && flushes < 1.5;
    let (writes, flushes) = log.cost(&device, Sync::Durable, low);
    println!("per write: {writes:.2} device writes, {flushes:.2} flushes");
    assert!(low((writes, flushes)), "{writes:.2} device writes, {flushes:.2} flushes");
    assert!(writes >= 1.0 && flushes >= 1.0, "the counters show this device");
}

#[test]
fn durable_write_is_flushed_before_its_event() {
    let Some(()) = ring_or_skip() else { return };
    for log_sync in [LogSync::Dsync, LogSync::WriteThenFsync] {
        let mut log = Target::new(log_sync);
        let Some(device) = Device::below(log.dir.path()) else { return };
        for write in 0..WRITES {
            let before = device.now().flushes;
            log.write(Sync::Durable);
            let after = device.now().flushes;
            assert!(after > before, "{log_sync:?}: write {write} was answered without a flush");
        }
        // As a control, check that cached writes do not raise the flush counter.
        let none = |(_, flushes)| flushes < 0.5;
        let (_, flushes) = log.cost(&device, Sync::Cached, none);
        assert!(none((0.0, flushes)), "{log_sync:?}: {flushes:.2} flushes per cached write");
    }
}
