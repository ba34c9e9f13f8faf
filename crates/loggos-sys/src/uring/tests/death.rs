//! A process that dies with writes in flight: its data directory stays locked until they finish.

use std::io::Write as _;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use loggos_base::{BlockBuf, BlockPool};
use loggos_io::{Disk, FileId, FileOptions, Io, Storage, Sync, Token, Wait, WritePart};

use super::support::{
    CHILD_DIR, READY, TEST_TIMEOUT, disk_dir, filled, kill_a_child_with_writes_in_flight, ring_in,
    ring_or_skip, zeroed_file,
};
use crate::shared::lock::{LockError, lock_within};
use crate::shared::{DirectStorage, lock_data_dir};
use crate::uring::{Uring, UringOptions};

/// The size and number of the child's writes, which keep the disk busy for tens of milliseconds
/// after the child is killed.
const WRITE_BYTES: usize = 64 << 20;
const WRITES: usize = 6;
const PART_BYTES: usize = 1 << 20;
/// The number of parts at the end of the file that `probe` samples.
const PARTS_PROBED: usize = 16;

const NO_WAIT: Duration = Duration::ZERO;

#[test]
fn ring_holds_the_lock_after_its_file_is_closed() {
    let Some(()) = ring_or_skip() else { return };
    let dir = disk_dir();
    let lock = lock_data_dir(dir.path()).unwrap();
    let mut uring = ring_in(&dir, UringOptions::default());
    uring.hold_lock(&lock).unwrap();
    drop(lock);
    let refused = lock_within(dir.path(), NO_WAIT).unwrap_err();
    assert!(matches!(refused, LockError::InUse { .. }), "{refused}");
    drop(uring);
    lock_within(dir.path(), NO_WAIT)
        .expect("a ring that ended in good order gives it back at once");
}

#[test]
fn lock_of_a_killed_process_outlives_its_writes() {
    let Some(()) = ring_or_skip() else { return };
    let dir = disk_dir();
    for round in 0..3u8 {
        let seen = kill_a_child_with_writes_in_flight("uring::tests::death", dir.path());
        let _lock = lock_data_dir(dir.path()).unwrap();
        let taken = Instant::now();
        let mut storage = DirectStorage::new(dir.path()).unwrap();
        let first = probe(&mut storage);
        // Watch for long enough that any write still in flight would reach the disk.
        while taken.elapsed() < Duration::from_millis(250) {
            assert_eq!(probe(&mut storage), first, "round {round}: blocks change under the lock");
        }
        println!("round {round}: {seen}; {} blocks looked at, all settled", first.len());
        storage.remove("written").unwrap();
    }
}

/// Samples the first byte of each of the last parts written. It starts at the end, because writes
/// could complete while it reads.
fn probe(storage: &mut DirectStorage) -> Vec<u8> {
    let file = storage.open("written", FileOptions::Read).unwrap();
    let mut block = BlockPool::new(0).take(4096);
    let mut found = Vec::new();
    for part in (0..WRITE_BYTES * WRITES / PART_BYTES).rev().take(PARTS_PROBED) {
        storage.read_at(file, (part * PART_BYTES) as u64, &mut block, 4096).unwrap();
        found.push(block[0]);
    }
    storage.close(file);
    found
}

#[test]
#[ignore = "run by lock_of_a_killed_process_outlives_its_writes, which kills it"]
fn child_process_to_be_killed() {
    let dir = std::env::var(CHILD_DIR).expect("started by the test above only");
    let lock = lock_data_dir(&dir).unwrap();
    let mut uring = Uring::new(Some(Path::new(&dir)), UringOptions::default()).unwrap();
    uring.hold_lock(&lock).unwrap();
    let file = zeroed_file(&mut uring, "written", WRITE_BYTES * WRITES);
    let buffer = Rc::new(filled(&BlockPool::new(0), PART_BYTES, 0x77));
    let mut events = Vec::new();
    for write in 0..WRITES {
        submit_large_write(&mut uring, file, write, &buffer);
    }
    uring.turn(Wait::No, &mut events).unwrap();
    let mut out = std::io::stdout();
    writeln!(out, "{READY}: {} of {WRITES}", WRITES - events.len()).unwrap();
    out.flush().unwrap();
    // Wait outside the ring. The kernel continues the writes without this thread.
    std::thread::park_timeout(TEST_TIMEOUT);
    panic!("nobody has killed this process");
}

fn submit_large_write(uring: &mut Uring, file: FileId, write: usize, buffer: &Rc<BlockBuf>) {
    let parts = (0..WRITE_BYTES / PART_BYTES)
        .map(|_| WritePart::Buffer(Rc::clone(buffer), PART_BYTES))
        .collect();
    let offset = (write * WRITE_BYTES) as u64;
    uring.write(Token(write as u64), file, offset, parts, Sync::Durable);
}
