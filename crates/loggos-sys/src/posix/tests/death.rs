//! A process that dies with writes in flight: its data directory stays locked until they finish.

use std::io::Write as _;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use loggos_base::BlockPool;
use loggos_io::{Disk, FileOptions, Io, Storage, Sync, Token, Wait, WritePart};

use crate::posix::{Posix, PosixOptions};
use crate::shared::lock::{LockError, lock_within};
use crate::shared::{DirectStorage, lock_data_dir};
use crate::uring::tests::support::{
    CHILD_DIR, READY, TEST_TIMEOUT, disk_dir, filled, kill_a_child_with_writes_in_flight,
};

/// The size and number of the child's writes, which keep the disk busy for tens of milliseconds
/// after the child is killed.
const WRITE_BYTES: usize = 64 << 20;
const WRITES: usize = 4;
const PART_BYTES: usize = 1 << 20;

#[test]
fn lock_is_held_after_its_file_is_closed() {
    let dir = disk_dir();
    let lock = lock_data_dir(dir.path()).unwrap();
    let mut posix = super::posix_in(&dir, PosixOptions::default());
    posix.hold_lock(&lock).unwrap();
    drop(lock);
    let refused = lock_within(dir.path(), Duration::ZERO).unwrap_err();
    assert!(matches!(refused, LockError::InUse { .. }), "{refused}");
    drop(posix);
    lock_within(dir.path(), Duration::ZERO).expect("it is given back at once");
}

#[test]
fn lock_of_a_killed_process_outlives_its_writes() {
    let dir = disk_dir();
    for round in 0..3 {
        kill_a_child_with_writes_in_flight("posix::tests::death", dir.path());
        let _lock = lock_data_dir(dir.path()).unwrap();
        let taken = Instant::now();
        let mut storage = DirectStorage::new(dir.path()).unwrap();
        let first = probe(&mut storage);
        // Watch for long enough that any write still in flight would reach the disk.
        while taken.elapsed() < Duration::from_millis(250) {
            assert_eq!(probe(&mut storage), first, "round {round}: blocks change under the lock");
        }
        storage.remove("written").unwrap();
    }
}

/// Samples one byte from the last block of each quarter of each write.
fn probe(storage: &mut DirectStorage) -> Vec<u8> {
    let file = storage.open("written", FileOptions::Read).unwrap();
    let mut block = BlockPool::new(0).take(4096);
    let ends = (1..=WRITES).flat_map(|write| (1..=4).map(move |part| (write, part)));
    let found = ends.map(|(write, part)| {
        let end = (write - 1) * WRITE_BYTES + part * WRITE_BYTES / 4;
        storage.read_at(file, (end - 4096) as u64, &mut block, 4096).unwrap();
        block[0]
    });
    let found = found.collect();
    storage.close(file);
    found
}

#[test]
#[ignore = "run by lock_of_a_killed_process_outlives_its_writes, which kills it"]
fn child_process_to_be_killed() {
    let dir = std::env::var(CHILD_DIR).expect("started by the test above only");
    let lock = lock_data_dir(&dir).unwrap();
    let mut posix = Posix::new(Some(Path::new(&dir)), PosixOptions::default()).unwrap();
    posix.hold_lock(&lock).unwrap();
    let file = posix.open("written", FileOptions::CreateNew).unwrap();
    let pool = BlockPool::new(0);
    let zeros = filled(&pool, PART_BYTES, 0);
    for offset in (0..WRITES * WRITE_BYTES).step_by(PART_BYTES) {
        posix.write_at(file, offset as u64, &zeros, PART_BYTES).unwrap();
    }
    posix.sync(file).unwrap();
    let buffer = Rc::new(filled(&pool, PART_BYTES, 0x77));
    for write in 0..WRITES {
        let part = || WritePart::Buffer(Rc::clone(&buffer), PART_BYTES);
        let parts = (0..WRITE_BYTES / PART_BYTES).map(|_| part()).collect();
        let offset = (write * WRITE_BYTES) as u64;
        posix.write(Token(write as u64), file, offset, parts, Sync::Durable);
    }
    posix.turn(Wait::No, &mut Vec::new()).unwrap();
    let mut out = std::io::stdout();
    writeln!(out, "{READY}").unwrap();
    out.flush().unwrap();
    std::thread::park_timeout(TEST_TIMEOUT);
    panic!("nobody has killed this process");
}
