//! Helpers of the tests of both backends.

use std::path::PathBuf;

use loggos_base::limits::BLOCK_SIZE;
use loggos_base::{BlockBuf, BlockPool};
use loggos_io::{ConnId, DiskEvent, Event, FileId, FileOptions, Io, Storage, Token, Wait};
use tempfile::TempDir;

use crate::uring::host::filesystem_of;
use crate::uring::{Uring, UringOptions, try_ring};

/// The timeout for any expected event. It is generous, so that a slow machine does not fail a test.
pub(crate) const TEST_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Creates a temporary folder on a real disk, because flushes do nothing on an in-memory file
/// system.
pub(crate) fn disk_dir() -> TempDir {
    let candidates = [std::env::temp_dir(), PathBuf::from(env!("CARGO_MANIFEST_DIR"))];
    let is_real = |path: &PathBuf| filesystem_of(path).is_ok_and(|found| !found.in_memory);
    let parent = candidates.into_iter().find(is_real).expect("a folder on a real disk");
    tempfile::tempdir_in(parent).expect("a scratch folder can be made")
}

/// Returns `None` and prints the reason if the host forbids io_uring, so that the caller can skip
/// its test. In CI, it panics instead. Any other ring error returns `Some`, and so fails the test.
pub(crate) fn ring_or_skip() -> Option<()> {
    match try_ring() {
        Err(error) if error.is_unsupported() => {
            assert!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "CI needs it: {error}");
            println!("skipped: {error}");
            None
        }
        _ => Some(()),
    }
}

pub(super) fn ring_in(dir: &TempDir, options: UringOptions) -> Uring {
    Uring::new(Some(dir.path()), options).expect("io_uring works here")
}

/// Creates a file of `bytes` zeros. Like a log segment, it is written rather than just reserved.
pub(crate) fn zeroed_file(storage: &mut impl Storage, name: &str, bytes: usize) -> FileId {
    const STEP: usize = 1 << 20;
    let file = storage.open(name, FileOptions::CreateNew).expect("the file can be made");
    let mut zeros = BlockPool::new(0).take(STEP);
    zeros.fill(0);
    for offset in (0..bytes).step_by(STEP) {
        let length = STEP.min(bytes - offset);
        storage.write_at(file, offset as u64, &zeros, length).expect("the disk has room");
    }
    storage.sync(file).expect("the file can be flushed");
    storage.sync_folder("").expect("the folder can be flushed");
    file
}

/// A buffer of `length` bytes, all `byte`.
pub(crate) fn filled(pool: &BlockPool, length: usize, byte: u8) -> BlockBuf {
    let mut buffer = pool.take(length);
    buffer.fill(byte);
    buffer
}

/// Runs the event loop, and passes every event to `done` until that returns true.
///
/// # Panics
/// After [`TEST_TIMEOUT`], with `what` in the message.
pub(crate) fn turn_until<I: Io>(
    io: &mut I,
    what: &str,
    mut done: impl FnMut(&mut I, Event<I::Chunk>) -> bool,
) {
    let started = std::time::Instant::now();
    let mut events = Vec::new();
    loop {
        let step = Wait::AtMost(std::time::Duration::from_millis(100));
        io.turn(step, &mut events).expect("the backend works");
        let mut found = false;
        for event in events.drain(..) {
            found |= done(io, event);
        }
        if found {
            return;
        }
        assert!(started.elapsed() < TEST_TIMEOUT, "waited {TEST_TIMEOUT:?} in vain: {what}");
    }
}

/// Runs the event loop until the operation `token` has completed.
pub(super) fn wait_for(uring: &mut Uring, token: Token) -> DiskEvent {
    let mut found = None;
    turn_until(uring, "a disk operation", |_, event| {
        match event {
            Event::Disk(event) if event.token == token => found = Some(event),
            Event::Disk(event) => panic!("unexpected: {event:?}"),
            _ => {}
        }
        found.is_some()
    });
    found.expect("the loop ends with one")
}

/// The first byte of each of the first `count` blocks of a file.
pub(super) fn blocks(uring: &mut Uring, file: FileId, count: usize) -> Vec<u8> {
    let mut buffer = BlockPool::new(0).take(count * BLOCK_SIZE);
    uring.read_at(file, 0, &mut buffer, count * BLOCK_SIZE).expect("the file can be read");
    (0..count).map(|block| buffer[block * BLOCK_SIZE]).collect()
}

/// Registers both ends of a socket pair with the ring, which produces no events.
pub(super) fn connected_pair(uring: &mut Uring) -> (ConnId, ConnId) {
    let (near, far) = std::os::unix::net::UnixStream::pair().expect("a socket pair");
    let near = uring.adopt_socket(near.into()).expect("there is room");
    let far = uring.adopt_socket(far.into()).expect("there is room");
    (near, far)
}
