//! The disk threads: durable writes do not wait for others, and in-flight operations keep their
//! memory while the loop is dropped.

use std::fs::File;
use std::rc::Rc;

use loggos_base::BlockPool;
use loggos_io::{Disk, Event, FileOptions, Io, Storage, Sync, Token, Wait, WritePart};

use super::{posix_in, turn_until};
use crate::posix::PosixOptions;
use crate::uring::tests::support::{disk_dir, filled};

/// The number of blocked operations, which exceeds the number of disk threads. Each opens a FIFO,
/// which blocks until it has a writer.
const HANGING: u64 = 20;

#[test]
fn durable_write_overtakes_operations_that_hang() {
    let dir = disk_dir();
    let pipe = dir.path().join("pipe");
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
    let mut posix = posix_in(&dir, PosixOptions::default());
    let file = posix.open("written", FileOptions::CreateNew).unwrap();
    for token in 0..HANGING {
        posix.open_async(Token(token), "pipe", FileOptions::Read);
    }
    for token in HANGING..HANGING + 10 {
        let part = WritePart::Buffer(Rc::new(filled(&BlockPool::new(0), 4096, 1)), 4096);
        posix.write(Token(token), file, 0, vec![part], Sync::Durable);
        turn_until(&mut posix, "a durable write", |_, event| {
            let Event::Disk(event) = event else { panic!("unexpected: {event:?}") };
            assert_eq!(event.token, Token(token), "nothing else can end");
            assert_eq!(event.result.unwrap(), 4096);
            true
        });
    }
    // Opening the FIFO for writing unblocks the pending opens. Their results do not matter.
    let _writer = File::options().read(true).write(true).open(&pipe).unwrap();
    let mut ended = 0;
    turn_until(&mut posix, "the others", |_, event| {
        assert!(matches!(event, Event::Disk(_)), "{event:?}");
        ended += 1;
        ended == HANGING
    });
}

#[test]
fn drop_waits_for_operations_in_flight() {
    const PARTS: usize = 8;
    const PART_BYTES: usize = 1 << 20;
    let pool = BlockPool::new(0);
    for round in 0..5u8 {
        let dir = disk_dir();
        let mut posix = posix_in(&dir, PosixOptions::default());
        let file = posix.open("written", FileOptions::CreateNew).unwrap();
        for write in 0..12 {
            let part = || WritePart::Buffer(Rc::new(filled(&pool, PART_BYTES, 7)), PART_BYTES);
            let parts = (0..PARTS).map(|_| part()).collect();
            let offset = write * (PARTS * PART_BYTES) as u64;
            posix.write(Token(write), file, offset, parts, Sync::Durable);
        }
        // At the drop, some operations are running on the disk threads and others have not started.
        posix.turn(Wait::No, &mut Vec::new()).unwrap();
        posix.read(Token(99), file, 0, pool.take(4096), 4096);
        drop(posix);
        assert_eq!(pool.live_bytes(), 0, "round {round}: all memory has come back");
        // Freed memory is poisoned, so a write from a freed buffer would leave other bytes in the
        // file.
        let written = std::fs::read(dir.path().join("written")).unwrap();
        assert!(written.iter().all(|byte| [0, 7].contains(byte)), "round {round}");
    }
}
