//! A process that dies with writes in flight: its data directory stays locked until they finish.

use std::io::{BufRead, BufReader, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use loggos_base::BlockPool;
use loggos_io::{FileOptions, Storage, Sync, Token, Wait, WritePart};

use super::Backend;
use crate::shared::lock::{LockError, lock_within};
use crate::shared::{DirLock, DirectStorage, Resolver, lock_data_dir};
use crate::uring::tests::support::{TEST_TIMEOUT, disk_dir, filled, zeroed_file};

/// The size and number of the child's writes, which keep the disk busy for tens of milliseconds
/// after the child is killed.
const WRITE_BYTES: usize = 64 << 20;
const WRITES: usize = 6;
const PART_BYTES: usize = 1 << 20;
/// The number of parts at the end of the file that `probe` samples.
const PARTS_PROBED: usize = 16;

/// Held while a child process starts. Until it runs its program, a child has a copy of every file
/// that any test has open, and so keeps their locks.
static STARTING_A_CHILD: Mutex<()> = Mutex::new(());

/// The environment variable that passes the data directory to a child process.
const CHILD_DIR: &str = "LOGGOS_TEST_CHILD_DIR";
/// The line that a child prints once its writes are in flight.
const READY: &str = "the writes are in flight";

/// Locks the directory without waiting for its last user.
pub(super) fn lock_at_once(dir: &Path) -> Result<DirLock, LockError> {
    let _no_child_starts = STARTING_A_CHILD.lock().unwrap();
    lock_within(dir, Duration::ZERO)
}

/// Starts the test `child_process_to_be_killed` of a module in a process of its own, waits until
/// its writes are in flight, kills it, and waits for its end. Returns the line that it has printed.
fn kill_a_child_with_writes_in_flight(module: &str, dir: &Path) -> String {
    let (_crate, module) = module.split_once("::").expect("the path starts with the crate");
    let starting = STARTING_A_CHILD.lock().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .arg(format!("{module}::child_process_to_be_killed"))
        .args(["--exact", "--ignored", "--nocapture", "--test-threads=1"])
        .env(CHILD_DIR, dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .expect("this very test program can be started");
    let mut output = BufReader::new(child.stdout.take().unwrap());
    // `spawn` can return before the copies are closed, but the child's first output comes after.
    output.fill_buf().unwrap();
    drop(starting);
    let ready = output.lines().map_while(Result::ok).find(|line| line.contains(READY));
    child.kill().unwrap();
    child.wait().unwrap();
    ready.expect("the child has said that its writes are in flight")
}

pub(crate) fn lock_is_held_after_its_file_is_closed<B: Backend>() {
    if !B::is_available() {
        return;
    }
    let dir = disk_dir();
    let lock = lock_data_dir(dir.path()).unwrap();
    let mut io = B::start(0, Some(dir.path()), Resolver::default());
    io.hold_lock(&lock);
    drop(lock);
    let refused = lock_at_once(dir.path()).unwrap_err();
    assert!(matches!(refused, LockError::InUse { .. }), "{refused}");
    drop(io);
    lock_at_once(dir.path()).expect("a clean end releases it at once");
}

pub(crate) fn lock_of_a_killed_process_outlives_its_writes<B: Backend>(module: &str) {
    if !B::is_available() {
        return;
    }
    let dir = disk_dir();
    for round in 0..3u8 {
        let seen = kill_a_child_with_writes_in_flight(module, dir.path());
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

/// Samples the first block of each of the last parts, and the last block of each quarter of each
/// write. It starts at the end, because writes could complete while it reads.
fn probe(storage: &mut DirectStorage) -> Vec<u8> {
    let file = storage.open("written", FileOptions::Read).unwrap();
    let mut block = BlockPool::new(0).take(4096);
    let mut found = Vec::new();
    let last_parts = (0..WRITE_BYTES * WRITES).step_by(PART_BYTES).rev().take(PARTS_PROBED);
    let quarters = (1..=4 * WRITES).rev().map(|quarter| quarter * WRITE_BYTES / 4 - 4096);
    for offset in last_parts.chain(quarters) {
        storage.read_at(file, offset as u64, &mut block, 4096).unwrap();
        found.push(block[0]);
    }
    storage.close(file);
    found
}

pub(crate) fn child_process_to_be_killed<B: Backend>() {
    let dir = std::env::var(CHILD_DIR).expect("started by the test above only");
    let lock = lock_data_dir(&dir).unwrap();
    let mut io = B::start(0, Some(Path::new(&dir)), Resolver::default());
    io.hold_lock(&lock);
    let file = zeroed_file(&mut io, "written", WRITE_BYTES * WRITES);
    let buffer = Rc::new(filled(&BlockPool::new(0), PART_BYTES, 0x77));
    let mut events = Vec::new();
    for write in 0..WRITES {
        let part = || WritePart::Buffer(Rc::clone(&buffer), PART_BYTES);
        let parts = (0..WRITE_BYTES / PART_BYTES).map(|_| part()).collect();
        let offset = (write * WRITE_BYTES) as u64;
        io.write(Token(write as u64), file, offset, parts, Sync::Durable);
    }
    io.turn(Wait::No, &mut events).unwrap();
    let mut out = std::io::stdout();
    writeln!(out, "{READY}: {} of {WRITES}", WRITES - events.len()).unwrap();
    out.flush().unwrap();
    // Wait outside the event loop. The writes continue without this thread.
    std::thread::park_timeout(TEST_TIMEOUT);
    panic!("nobody has killed this process");
}
