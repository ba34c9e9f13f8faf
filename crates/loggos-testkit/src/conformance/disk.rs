//! Files, folders and the operations on them.

use std::io::ErrorKind;
use std::rc::Rc;

use loggos_base::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE};
use loggos_base::{Batch, BlockPool};
use loggos_io::{
    Disk, DiskEvent, Event, FileId, FileOptions, Storage, Sync, Token, Wait, WritePart,
};

use super::{Fixture, NODE, ProcessEnd, expect_quiet, panics, turn_until};

const BLOCK: u64 = BLOCK_SIZE as u64;

/// A write part of `count` blocks filled with `byte`.
fn blocks(count: usize, byte: u8) -> WritePart {
    let mut buffer = BlockPool::new(0).take(count * BLOCK_SIZE);
    buffer.fill(byte);
    WritePart::Buffer(Rc::new(buffer), count * BLOCK_SIZE)
}

/// Runs until `count` disk operations have completed, and returns their events in completion order.
fn complete<F: Fixture>(f: &mut F, count: usize) -> Vec<DiskEvent> {
    let mut completed = Vec::new();
    turn_until(f, "operations of the disk", |_, thread, event| {
        match (thread, event) {
            (NODE, Event::Disk(event)) => completed.push(event),
            other => panic!("unexpected: {other:?}"),
        }
        completed.len() >= count
    });
    assert_eq!(completed.len(), count, "{completed:?}");
    completed
}

/// Completes the one operation in flight: its result, or the kind of its error.
fn outcome<F: Fixture>(f: &mut F, token: Token) -> Result<u32, ErrorKind> {
    let event = complete(f, 1).remove(0);
    assert_eq!(event.token, token);
    event.result.map_err(|error| error.source.kind())
}

fn write<F: Fixture>(f: &mut F, file: FileId, at: u64, part: WritePart, sync: Sync) {
    let length = part.bytes().len() as u32;
    f.io(NODE).write(Token(99), file, at * BLOCK, vec![part], sync);
    assert_eq!(outcome(f, Token(99)), Ok(length));
}

/// Creates a file of `count` blocks filled with ones, and makes its contents and name durable.
fn new_file<F: Fixture>(f: &mut F, name: &str, count: usize) -> FileId {
    let file = f.io(NODE).open(name, FileOptions::CreateNew).expect("the name is free");
    write(f, file, 0, blocks(count, 1), Sync::Durable);
    f.io(NODE).sync_folder("").expect("the folder can be flushed");
    file
}

/// The first byte of each of up to `count` blocks from the file's beginning; each block is uniform.
fn contents<F: Fixture>(f: &mut F, file: FileId, count: usize) -> Vec<u8> {
    let mut buffer = BlockPool::new(0).take(count * BLOCK_SIZE);
    let read = f.io(NODE).read_at(file, 0, &mut buffer, count * BLOCK_SIZE).expect("it is read");
    let found = buffer[..read].chunks(BLOCK_SIZE);
    let first_of = |block: &[u8]| {
        assert!(block.iter().all(|byte| *byte == block[0]), "a block is written whole");
        block[0]
    };
    found.map(first_of).collect()
}

fn kind_of<T: std::fmt::Debug>(result: std::io::Result<T>) -> ErrorKind {
    result.expect_err("it is refused").kind()
}

pub fn operations_complete_once<F: Fixture>(f: &mut F) {
    const COUNT: u64 = 300;
    let file = new_file(f, "file", 8);
    let pool = BlockPool::new(0);
    let io = f.io(NODE);
    for token in 0..COUNT {
        match token % 3 {
            0 => io.read(Token(token), file, token % 8 * BLOCK, pool.take(BLOCK_SIZE), BLOCK_SIZE),
            1 => {
                let sync = if token % 2 == 0 { Sync::Durable } else { Sync::Cached };
                io.write(Token(token), file, (8 + token) * BLOCK, vec![blocks(1, 2)], sync);
            }
            _ => io.flush(Token(token), file),
        }
    }
    let mut tokens: Vec<u64> = complete(f, COUNT as usize).iter().map(|e| e.token.0).collect();
    tokens.sort_unstable();
    assert_eq!(tokens, (0..COUNT).collect::<Vec<_>>(), "each once, none lost");
    expect_quiet(f);
    // A token may be reused once its operation has completed.
    f.io(NODE).flush(Token(0), file);
    assert_eq!(outcome(f, Token(0)), Ok(0));
}

pub fn tokens_return_in_any_order_with_their_results<F: Fixture>(f: &mut F) {
    let file = new_file(f, "file", 4);
    new_file(f, "old", 1);
    let io = f.io(NODE);
    io.create_folder("folder").unwrap();
    io.read(Token(0), file, BLOCK, BlockPool::new(0).take(2 * BLOCK_SIZE), 2 * BLOCK_SIZE);
    io.write(Token(1), file, 4 * BLOCK, vec![blocks(3, 5)], Sync::Durable);
    io.flush(Token(2), file);
    io.open_async(Token(3), "new", FileOptions::CreateNew);
    io.open_async(Token(4), "file", FileOptions::Read);
    io.rename_async(Token(5), "old", "renamed");
    io.sync_folder_async(Token(6), "folder");
    io.sync_folder_async(Token(7), "");
    let mut completed = complete(f, 8);
    completed.sort_unstable_by_key(|event| event.token);
    let buffers: Vec<bool> = completed.iter().map(|event| event.buffer.is_some()).collect();
    assert_eq!(buffers, [true, false, false, false, false, false, false, false]);
    let read = completed[0].buffer.take().expect("seen above");
    assert!(read[..2 * BLOCK_SIZE].iter().all(|byte| *byte == 1));
    let results: Vec<u32> = completed.into_iter().map(|event| event.result.unwrap()).collect();
    let size = BLOCK_SIZE as u32;
    assert_eq!((results[0], results[1], results[2]), (2 * size, 3 * size, 0));
    assert_eq!(results[5..], [0, 0, 0]);
    // An open completes with a usable file id.
    let (new, again) = (FileId(results[3]), FileId(results[4]));
    assert_eq!(f.io(NODE).len(new).unwrap(), 0);
    assert_eq!(contents(f, again, 4), [1; 4]);
    assert_eq!(f.io(NODE).list("").unwrap(), ["file", "folder", "new", "renamed"]);
    assert!(f.io(NODE).free_bytes().unwrap() > 0);
}

pub fn memory_is_kept_until_completion<F: Fixture>(f: &mut F) {
    const COUNT: usize = 16;
    let file = new_file(f, "file", COUNT);
    let pool = BlockPool::new(1 << 20);
    let mut expected = Vec::new();
    for at in 0..COUNT {
        let mut buffer = pool.take(BLOCK_SIZE);
        buffer.fill(10 + at as u8);
        expected.push(10 + at as u8);
        let parts = vec![WritePart::Buffer(Rc::new(buffer), BLOCK_SIZE)];
        f.io(NODE).write(Token(at as u64), file, at as u64 * BLOCK, parts, Sync::Durable);
    }
    // The writes still own their buffers, so the pool must return different memory.
    let others: Vec<_> = (0..COUNT).map(|_| pool.take(BLOCK_SIZE)).collect();
    assert_eq!(pool.live_bytes(), 2 * COUNT * BLOCK_SIZE);
    for mut other in others {
        other.fill(0xee);
    }
    complete(f, COUNT);
    assert_eq!(pool.live_bytes(), 0, "completed writes let go of their memory");
    assert_eq!(contents(f, file, COUNT), expected);
}

pub fn parts_are_written_in_order<F: Fixture>(f: &mut F) {
    let file = new_file(f, "file", 1);
    let pool = BlockPool::new(0);
    // A batch with its header is written whole: header, value, and zeros to the end of its last
    // block.
    let batch =
        Batch::copy_of(&pool, &[7; BLOCK_SIZE]).write_header(&pool, |header| header.fill(8));
    let entry_blocks = batch.entry().len() / BLOCK_SIZE;
    let mut parts = vec![WritePart::Entry(batch.clone())];
    // Only the given length of a buffer is written.
    let mut larger = pool.take(2 * BLOCK_SIZE);
    larger.fill(9);
    parts.push(WritePart::Buffer(Rc::new(larger), BLOCK_SIZE));
    parts.extend((2..<F::Io as Disk>::WRITE_PARTS_MAX).map(|part| blocks(1, part as u8)));
    let count = parts.len() + entry_blocks - 1;
    f.io(NODE).write(Token(1), file, BLOCK, parts, Sync::Durable);
    assert_eq!(outcome(f, Token(1)), Ok((count * BLOCK_SIZE) as u32));
    let length = (count + 1) * BLOCK_SIZE;
    let mut buffer = pool.take(length);
    assert_eq!(f.io(NODE).read_at(file, 0, &mut buffer, length).unwrap(), length);
    let buffer = &buffer[..length];
    let entry = &buffer[BLOCK_SIZE..][..entry_blocks * BLOCK_SIZE];
    assert!(entry == batch.entry() && entry[..ENTRY_HEADER_SIZE] == [8; ENTRY_HEADER_SIZE]);
    let firsts = buffer[(1 + entry_blocks) * BLOCK_SIZE..].chunks(BLOCK_SIZE).map(|block| block[0]);
    let expected = std::iter::once(9).chain(2..<F::Io as Disk>::WRITE_PARTS_MAX as u8);
    assert!(firsts.eq(expected));
}

pub fn durable_writes_survive<F: Fixture>(f: &mut F) {
    for (name, end) in [("killed", ProcessEnd::Killed), ("power", ProcessEnd::PowerLost)] {
        let file = new_file(f, name, 6);
        write(f, file, 1, blocks(1, 2), Sync::Durable);
        write(f, file, 2, blocks(1, 2), Sync::Cached);
        f.io(NODE).flush(Token(1), file);
        outcome(f, Token(1)).unwrap();
        let WritePart::Buffer(buffer, length) = blocks(1, 2) else { unreachable!("it is one") };
        f.io(NODE).write_at(file, 3 * BLOCK, &buffer, length).unwrap();
        f.io(NODE).sync(file).unwrap();
        // These two writes need not survive: one is not flushed, and the other is still in flight.
        write(f, file, 4, blocks(1, 2), Sync::Cached);
        f.io(NODE).write(Token(1), file, 5 * BLOCK, vec![blocks(1, 2)], Sync::Durable);
        f.turn(NODE, Wait::No, &mut Vec::new());
        f.restart(end);
        let file = f.io(NODE).open(name, FileOptions::ReadWrite).unwrap();
        let read = |f: &mut F| {
            let mut buffer = BlockPool::new(0).take(6 * BLOCK_SIZE);
            f.io(NODE).read_at(file, 0, &mut buffer, 6 * BLOCK_SIZE).unwrap();
            buffer[..6 * BLOCK_SIZE].to_vec()
        };
        let buffer = read(f);
        let firsts: Vec<u8> = buffer.chunks(BLOCK_SIZE).map(|block| block[0]).collect();
        assert_eq!(firsts[..4], [1, 2, 2, 2], "{end:?}");
        assert!(buffer[4 * BLOCK_SIZE..].iter().all(|byte| [1, 2].contains(byte)), "{end:?}");
        // No write of the previous process may land after the restart.
        expect_quiet(f);
        assert!(read(f) == buffer, "writes of the process before go on");
    }
}

pub fn reads_end_with_the_file<F: Fixture>(f: &mut F) {
    let file = new_file(f, "file", 3);
    assert_eq!(f.io(NODE).len(file).unwrap(), 3 * BLOCK);
    let pool = BlockPool::new(0);
    for (at, count, there) in [(0, 3, 3), (0, 8, 3), (2, 4, 1), (3, 1, 0), (100, 2, 0)] {
        let (length, there) = (count * BLOCK_SIZE, there * BLOCK_SIZE);
        let mut buffer = pool.take(length);
        let read = f.io(NODE).read_at(file, at * BLOCK, &mut buffer, length).unwrap();
        assert_eq!(read, there, "{count} blocks from block {at} on");
        f.io(NODE).read(Token(1), file, at * BLOCK, buffer, length);
        let event = complete(f, 1).remove(0);
        assert_eq!(event.result.unwrap(), there as u32, "{count} blocks from block {at} on");
        let buffer = event.buffer.expect("a read gives its buffer back");
        assert!(buffer[..there].iter().all(|byte| *byte == 1));
    }
}

pub fn files_grow_with_zeros<F: Fixture>(f: &mut F) {
    let file = new_file(f, "file", 1);
    write(f, file, 3, blocks(1, 5), Sync::Durable);
    assert_eq!(contents(f, file, 8), [1, 0, 0, 5]);
    f.io(NODE).allocate(Token(1), file, 6 * BLOCK);
    assert_eq!(outcome(f, Token(1)), Ok(0));
    assert_eq!(contents(f, file, 8), [1, 0, 0, 5, 0, 0]);
    // Allocation neither changes nor truncates existing data.
    f.io(NODE).allocate(Token(1), file, 2 * BLOCK);
    assert_eq!(outcome(f, Token(1)), Ok(0));
    assert_eq!(contents(f, file, 8), [1, 0, 0, 5, 0, 0]);
    f.io(NODE).allocate_ahead(Token(1), file, 8 * BLOCK);
    assert_eq!(outcome(f, Token(1)), Ok(0));
    assert_eq!(contents(f, file, 8), [1, 0, 0, 5, 0, 0], "the file keeps its length");
}

pub fn open_checks_what_is_there<F: Fixture>(f: &mut F) {
    new_file(f, "file", 1);
    let wrong = [
        ("missing", FileOptions::Read, ErrorKind::NotFound),
        ("missing", FileOptions::ReadWrite, ErrorKind::NotFound),
        ("missing/file", FileOptions::CreateNew, ErrorKind::NotFound),
        ("file", FileOptions::CreateNew, ErrorKind::AlreadyExists),
    ];
    for (name, options, kind) in wrong {
        assert_eq!(kind_of(f.io(NODE).open(name, options)), kind, "{name} {options:?}");
        f.io(NODE).open_async(Token(1), name, options);
        assert_eq!(outcome(f, Token(1)), Err(kind), "{name} {options:?}");
    }
    let file = f.io(NODE).open("file", FileOptions::Read).unwrap();
    let WritePart::Buffer(buffer, length) = blocks(1, 2) else { unreachable!("it is one") };
    f.io(NODE).write_at(file, 0, &buffer, length).expect_err("it is open to be read");
    f.io(NODE).write(Token(1), file, 0, vec![blocks(1, 2)], Sync::Durable);
    outcome(f, Token(1)).expect_err("it is open to be read");
    assert_eq!(contents(f, file, 2), [1]);
}

pub fn file_ids_are_never_reused<F: Fixture>(f: &mut F) {
    new_file(f, "file", 1);
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..20 {
        let file = f.io(NODE).open("file", FileOptions::ReadWrite).unwrap();
        assert!(seen.insert(file), "{file:?} in round {round}");
        f.io(NODE).close(file);
        f.io(NODE).open_async(Token(1), "file", FileOptions::ReadWrite);
        let file = FileId(outcome(f, Token(1)).unwrap());
        assert!(seen.insert(file), "{file:?} in round {round}");
        f.io(NODE).close(file);
    }
    // Every operation on a closed file fails, but a read still returns its buffer.
    let closed = *seen.first().expect("some were opened");
    f.io(NODE).len(closed).expect_err("it is closed");
    f.io(NODE).sync(closed).expect_err("it is closed");
    f.io(NODE).write(Token(1), closed, 0, vec![blocks(1, 2)], Sync::Cached);
    outcome(f, Token(1)).expect_err("it is closed");
    f.io(NODE).read(Token(2), closed, 0, BlockPool::new(0).take(BLOCK_SIZE), BLOCK_SIZE);
    let event = complete(f, 1).remove(0);
    assert!(event.result.is_err() && event.buffer.is_some(), "{event:?}");
}

pub fn rename_replaces<F: Fixture>(f: &mut F) {
    for round in 0..2 {
        let file = new_file(f, "from", 1);
        let replaced = new_file(f, "to", 1);
        write(f, file, 0, blocks(1, 5), Sync::Durable);
        if round == 0 {
            f.io(NODE).rename("from", "to").unwrap();
            assert_eq!(kind_of(f.io(NODE).rename("from", "to")), ErrorKind::NotFound);
        } else {
            f.io(NODE).rename_async(Token(1), "from", "to");
            assert_eq!(outcome(f, Token(1)), Ok(0));
            f.io(NODE).rename_async(Token(1), "from", "to");
            assert_eq!(outcome(f, Token(1)), Err(ErrorKind::NotFound));
        }
        assert_eq!(f.io(NODE).list("").unwrap(), ["to"]);
        let opened = f.io(NODE).open("to", FileOptions::Read).unwrap();
        assert_eq!(contents(f, opened, 2), [5]);
        // Open handles to both files still see their original contents.
        assert_eq!((contents(f, file, 2), contents(f, replaced, 2)), (vec![5], vec![1]));
        f.io(NODE).remove("to").unwrap();
    }
}

pub fn removed_files_stay_open<F: Fixture>(f: &mut F) {
    let file = new_file(f, "file", 2);
    f.io(NODE).create_folder("folder").unwrap();
    f.io(NODE).remove("file").unwrap();
    assert_eq!(f.io(NODE).list("").unwrap(), ["folder"]);
    assert_eq!(contents(f, file, 4), [1, 1]);
    write(f, file, 1, blocks(1, 3), Sync::Durable);
    assert_eq!(contents(f, file, 4), [1, 3]);
    assert_eq!(kind_of(f.io(NODE).remove("file")), ErrorKind::NotFound);
    f.io(NODE).remove("folder").expect_err("it is no file");
    f.io(NODE).remove_async(Token(1), "file");
    assert_eq!(outcome(f, Token(1)), Err(ErrorKind::NotFound));
    new_file(f, "file", 1);
    f.io(NODE).remove_async(Token(1), "file");
    assert_eq!(outcome(f, Token(1)), Ok(0));
    assert_eq!(f.io(NODE).list("").unwrap(), ["folder"]);
    let successor = new_file(f, "file", 1);
    assert_eq!((contents(f, successor, 4), contents(f, file, 4)), (vec![1], vec![1, 3]));
}

pub fn folders_list_their_names<F: Fixture>(f: &mut F) {
    let io = f.io(NODE);
    assert!(io.list("").unwrap().is_empty());
    for _ in 0..2 {
        io.create_folder("b").unwrap();
    }
    io.create_folder("b/inner").unwrap();
    for name in ["c", "a", "b/z", "b/inner/x", "b/y", "b-c"] {
        io.open(name, FileOptions::CreateNew).unwrap();
    }
    assert_eq!(io.list("").unwrap(), ["a", "b", "b-c", "c"]);
    assert_eq!(io.list("b").unwrap(), ["inner", "y", "z"]);
    assert_eq!(io.list("b/inner").unwrap(), ["x"]);
    assert_eq!(kind_of(io.list("missing")), ErrorKind::NotFound);
    assert_eq!(kind_of(io.sync_folder("missing")), ErrorKind::NotFound);
    assert_eq!(kind_of(io.create_folder("missing/inner")), ErrorKind::NotFound);
    io.create_folder("a").expect_err("a file has this name");
    io.sync_folder_async(Token(1), "missing");
    assert_eq!(outcome(f, Token(1)), Err(ErrorKind::NotFound));
}

pub fn synced_names_survive<F: Fixture>(f: &mut F) {
    for end in [ProcessEnd::Killed, ProcessEnd::PowerLost] {
        let io = f.io(NODE);
        io.create_folder("folder").unwrap();
        for name in ["made", "removed", "renamed"] {
            io.open(&format!("folder/{name}"), FileOptions::CreateNew).unwrap();
        }
        io.sync_folder("").unwrap();
        io.remove("folder/removed").unwrap();
        io.rename("folder/renamed", "folder/new").unwrap();
        io.sync_folder_async(Token(1), "folder");
        assert_eq!(outcome(f, Token(1)), Ok(0));
        f.restart(end);
        assert_eq!(f.io(NODE).list("folder").unwrap(), ["made", "new"], "{end:?}");
        f.io(NODE).remove("folder/made").unwrap();
        f.io(NODE).remove("folder/new").unwrap();
    }
}

pub fn names_stay_in_the_data_directory<F: Fixture>(f: &mut F) {
    new_file(f, "file", 1);
    f.io(NODE).create_folder("folder").unwrap();
    for name in ["", "/etc/hostname", "../outside", "folder/../../outside", "a\0b"] {
        let io = f.io(NODE);
        io.open(name, FileOptions::Read).expect_err(name);
        io.open(name, FileOptions::CreateNew).expect_err(name);
        io.remove(name).expect_err(name);
        io.rename("file", name).expect_err(name);
        io.create_folder(name).expect_err(name);
        io.open_async(Token(1), name, FileOptions::CreateNew);
        io.rename_async(Token(2), "file", name);
        for event in complete(f, 2) {
            event.result.expect_err(name);
        }
    }
    // A rename cannot move a file to another folder.
    let io = f.io(NODE);
    assert_eq!(kind_of(io.rename("file", "folder/file")), ErrorKind::InvalidInput);
    io.rename_async(Token(1), "file", "folder/file");
    assert_eq!(outcome(f, Token(1)), Err(ErrorKind::InvalidInput));
    assert_eq!(f.io(NODE).list("").unwrap(), ["file", "folder"]);
}

pub fn misuse_panics<F: Fixture>(f: &mut F) {
    let file = new_file(f, "file", 4);
    let pool = BlockPool::new(0);
    let io = f.io(NODE);
    let take = || pool.take(2 * BLOCK_SIZE);
    assert!(panics(|| io.read(Token(1), file, 512, take(), BLOCK_SIZE)), "offset");
    assert!(panics(|| io.read(Token(1), file, 0, take(), 512)), "length");
    assert!(panics(|| io.read(Token(1), file, 0, take(), 3 * BLOCK_SIZE)), "buffer");
    let part = || WritePart::Buffer(Rc::new(take()), 512);
    assert!(panics(|| io.write(Token(1), file, 0, vec![part()], Sync::Cached)), "length of a part");
    let mut write = |at, count| {
        let parts = (0..count).map(|_| blocks(1, 2)).collect();
        panics(|| io.write(Token(1), file, at, parts, Sync::Cached))
    };
    assert!(write(512, 1), "offset");
    assert!(write(0, <F::Io as Disk>::WRITE_PARTS_MAX + 1), "parts");
    assert!(write(0, 0), "no parts");
    assert!(panics(|| drop(io.read_at(file, 512, &mut take(), BLOCK_SIZE))), "offset");
    assert!(panics(|| drop(io.write_at(file, 0, &take(), 512))), "length");
    // A file counts as in use even if its operation is only queued.
    io.read(Token(1), file, 0, take(), BLOCK_SIZE);
    assert!(panics(|| io.close(file)), "a file in use is not closed");
    assert_eq!(outcome(f, Token(1)), Ok(BLOCK_SIZE as u32));
    f.io(NODE).close(file);
    expect_quiet(f);
}
