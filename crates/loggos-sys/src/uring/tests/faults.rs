//! Injects faults between [`Uring`] and the kernel, and checks that short writes are reported as
//! they are, short sends are continued, operations are retried after EINTR and EAGAIN within a
//! bound, a failed flush is never retried, and full queues lose nothing.

use std::io::Write as _;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_base::BlockPool;
use loggos_io::{
    CloseReason, Disk, Event, FileId, FileOptions, Io, Net, SendPart, Storage, Sync, Token, Wait,
    WritePart,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::support::{
    TEST_TIMEOUT, blocks, connected_pair, disk_dir, filled, ring_in, ring_or_skip, turn_until,
    wait_for, zeroed_file,
};
use crate::shared::FILES_MAX;
use crate::uring::ops::{Op, OpId};
use crate::uring::ring::Completion;
use crate::uring::{ATTEMPTS_MAX, LogSync, Uring, UringOptions};

type Intercept = Box<dyn FnMut(&Op) -> Option<i32>>;

/// The faults to inject. There are none by default.
#[derive(Default)]
pub(in crate::uring) struct Faults {
    /// Inspects each operation before submission. If it returns a result, the operation completes
    /// with that result and never reaches the kernel.
    intercept: Option<Intercept>,
    /// Limits on the number of iovecs, which make upcoming writes or sends short. Each uses one.
    short: Vec<usize>,
    /// The number of upcoming cancels to drop, as if they had missed their operations.
    pub cancels_lost: u32,
    /// Keeps the ring's own deadlines from ending a wait, since they would hide a lost wake-up.
    pub sleeps_through_deadlines: bool,
    /// Results of operations that were held back from the kernel.
    pub completions: Vec<Completion>,
}

impl Faults {
    pub(crate) fn intercepts(&mut self, id: OpId, op: &Op) -> bool {
        let Some(result) = self.intercept.as_mut().and_then(|intercept| intercept(op)) else {
            return false;
        };
        self.completions.push(Completion { user_data: id.0, result, flags: 0 });
        true
    }

    pub(crate) fn loses_cancel(&mut self) -> bool {
        let loses = self.cancels_lost > 0;
        self.cancels_lost -= u32::from(loses);
        loses
    }

    pub(crate) fn shorten(&mut self, iovecs: usize) -> usize {
        self.short.pop().map_or(iovecs, |most| most.min(iovecs))
    }
}

/// Makes the first `count` operations that match `applies` fail with `errno`.
fn fail_some(uring: &mut Uring, count: u32, errno: i32, applies: fn(&Op) -> bool) {
    let mut left = count;
    uring.faults.intercept = Some(Box::new(move |op| {
        if left == 0 || !applies(op) {
            return None;
        }
        left -= 1;
        Some(-errno)
    }));
}

fn is_write(op: &Op) -> bool {
    matches!(op, Op::Write(_))
}

fn is_send(op: &Op) -> bool {
    matches!(op, Op::Send { .. })
}

struct OneFile {
    uring: Uring,
    file: FileId,
    // Declared last, so that the folder is removed after its files are closed.
    _dir: tempfile::TempDir,
}

fn one_file(log_sync: LogSync) -> OneFile {
    let dir = disk_dir();
    let mut uring = ring_in(&dir, UringOptions { log_sync, ..UringOptions::default() });
    let file = zeroed_file(&mut uring, "written", 1 << 20);
    OneFile { uring, file, _dir: dir }
}

/// Submits a durable write of `count` blocks, one per part.
fn write_blocks(it: &mut OneFile, token: Token, count: usize) {
    let block = Rc::new(filled(&BlockPool::new(0), 4096, 0x42));
    let parts = (0..count).map(|_| WritePart::Buffer(Rc::clone(&block), 4096)).collect();
    it.uring.write(token, it.file, 0, parts, Sync::Durable);
}

#[test]
fn short_write_is_reported_as_short() {
    let Some(()) = ring_or_skip() else { return };
    for log_sync in [LogSync::Dsync, LogSync::WriteThenFsync] {
        let mut it = one_file(log_sync);
        it.uring.faults.short = vec![2];
        write_blocks(&mut it, Token(1), 5);
        let event = wait_for(&mut it.uring, Token(1));
        assert_eq!(event.result.unwrap(), 2 * 4096, "{log_sync:?}: as much as was written");
        write_blocks(&mut it, Token(2), 5);
        assert_eq!(wait_for(&mut it.uring, Token(2)).result.unwrap(), 5 * 4096);
    }
}

#[test]
fn repeats_writes_after_eintr_and_eagain() {
    let Some(()) = ring_or_skip() else { return };
    for errno in [libc::EINTR, libc::EAGAIN] {
        let mut it = one_file(LogSync::Dsync);
        fail_some(&mut it.uring, 7, errno, is_write);
        write_blocks(&mut it, Token(1), 3);
        assert_eq!(wait_for(&mut it.uring, Token(1)).result.unwrap(), 3 * 4096);
        assert_eq!(it.uring.stats().retries, 7);
        assert_eq!(blocks(&mut it.uring, it.file, 4), [0x42, 0x42, 0x42, 0]);
    }
}

#[test]
fn an_operation_that_found_no_worker_is_no_failure_of_the_disk() {
    let Some(()) = ring_or_skip() else { return };
    let mut it = one_file(LogSync::Dsync);
    fail_some(&mut it.uring, 3 * ATTEMPTS_MAX, libc::ECANCELED, is_write);
    write_blocks(&mut it, Token(1), 3);
    assert_eq!(wait_for(&mut it.uring, Token(1)).result.unwrap(), 3 * 4096);
    assert_eq!(blocks(&mut it.uring, it.file, 4), [0x42, 0x42, 0x42, 0]);
}

#[test]
fn repetition_is_bounded() {
    let Some(()) = ring_or_skip() else { return };
    let mut it = one_file(LogSync::Dsync);
    fail_some(&mut it.uring, u32::MAX, libc::EAGAIN, is_write);
    write_blocks(&mut it, Token(1), 1);
    let error = wait_for(&mut it.uring, Token(1)).result.unwrap_err();
    assert_eq!(error.source.raw_os_error(), Some(libc::EAGAIN));
    assert_eq!(it.uring.stats().retries, u64::from(ATTEMPTS_MAX));
}

#[test]
fn reports_other_write_errors_with_file_and_offset() {
    let Some(()) = ring_or_skip() else { return };
    let mut it = one_file(LogSync::Dsync);
    fail_some(&mut it.uring, 1, libc::EIO, is_write);
    write_blocks(&mut it, Token(1), 2);
    let error = wait_for(&mut it.uring, Token(1)).result.unwrap_err();
    assert_eq!(error.source.raw_os_error(), Some(libc::EIO));
    assert!(error.to_string().contains("write 8192 bytes at 0 of written"), "{error}");
    assert_eq!(it.uring.stats().retries, 0);
    fail_some(&mut it.uring, 1, libc::ENOSPC, is_write);
    write_blocks(&mut it, Token(2), 2);
    assert!(wait_for(&mut it.uring, Token(2)).result.unwrap_err().is_full());
}

#[test]
fn errors_after_a_rename_use_the_new_name() {
    let Some(()) = ring_or_skip() else { return };
    let mut it = one_file(LogSync::Dsync);
    it.uring.rename_async(Token(1), "written", "renamed");
    wait_for(&mut it.uring, Token(1)).result.unwrap();
    fail_some(&mut it.uring, 1, libc::EIO, is_write);
    write_blocks(&mut it, Token(2), 2);
    let error = wait_for(&mut it.uring, Token(2)).result.unwrap_err();
    assert!(error.to_string().contains("write 8192 bytes at 0 of renamed"), "{error}");
    it.uring.rename("renamed", "again").unwrap();
    fail_some(&mut it.uring, 1, libc::EIO, is_write);
    write_blocks(&mut it, Token(3), 2);
    let error = wait_for(&mut it.uring, Token(3)).result.unwrap_err();
    assert!(error.to_string().contains("write 8192 bytes at 0 of again"), "{error}");
    // A failed rename leaves the name unchanged.
    it.uring.rename_async(Token(4), "again", "none/there");
    wait_for(&mut it.uring, Token(4)).result.unwrap_err();
    fail_some(&mut it.uring, 1, libc::EIO, is_write);
    write_blocks(&mut it, Token(5), 2);
    let error = wait_for(&mut it.uring, Token(5)).result.unwrap_err();
    assert!(error.to_string().contains("write 8192 bytes at 0 of again"), "{error}");
}

#[test]
fn creates_no_file_while_too_many_are_open() {
    let Some(()) = ring_or_skip() else { return };
    let limit = getrlimit(Resource::Nofile);
    if setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).is_err()
        || limit.maximum.is_some_and(|maximum| maximum < 2 * FILES_MAX as u64)
    {
        return println!("SKIPPED: the host permits too few open files");
    }
    let dir = disk_dir();
    let mut uring = ring_in(&dir, UringOptions::default());
    let mut last = uring.open("first", FileOptions::CreateNew).unwrap();
    for _ in 1..FILES_MAX {
        last = uring.open("first", FileOptions::Read).unwrap();
    }
    let refused = uring.open("new", FileOptions::CreateNew).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(libc::EMFILE), "{refused}");
    uring.open_async(Token(1), "new", FileOptions::CreateNew);
    let refused = wait_for(&mut uring, Token(1)).result.unwrap_err();
    assert!(refused.is_out_of_files(), "{refused}");
    assert!(!dir.path().join("new").exists());
    Storage::close(&mut uring, last);
    uring.open_async(Token(2), "new", FileOptions::CreateNew);
    let opened = wait_for(&mut uring, Token(2)).result;
    assert!(opened.is_ok() && dir.path().join("new").exists(), "{opened:?}");
    // Two concurrent opens race for the last free entry. Both must succeed: a file that was created
    // and then rejected would block the next attempt to create it.
    Storage::close(&mut uring, FileId(opened.unwrap()));
    uring.open_async(Token(3), "one", FileOptions::CreateNew);
    uring.open_async(Token(4), "other", FileOptions::CreateNew);
    let mut ended = 0;
    turn_until(&mut uring, "two files", |_, event| {
        let Event::Disk(event) = event else { return false };
        let what = format!("{:?}", event.result);
        assert!(event.result.is_ok(), "{what}");
        ended += 1;
        ended == 2
    });
    assert!(dir.path().join("one").exists() && dir.path().join("other").exists());
}

#[test]
fn never_repeats_a_failed_flush() {
    let Some(()) = ring_or_skip() else { return };
    let flushes = |op: &Op| matches!(op, Op::WriteFlush(_) | Op::Flush { .. });
    for errno in [libc::EIO, libc::EINTR, libc::EAGAIN] {
        let mut it = one_file(LogSync::WriteThenFsync);
        fail_some(&mut it.uring, 1, errno, flushes);
        write_blocks(&mut it, Token(1), 1);
        let error = wait_for(&mut it.uring, Token(1)).result.unwrap_err();
        assert_eq!(error.source.raw_os_error(), Some(errno), "the write is not durable");
        assert_eq!(it.uring.stats().retries, 0);
        fail_some(&mut it.uring, 1, errno, flushes);
        it.uring.flush(Token(2), it.file);
        assert!(wait_for(&mut it.uring, Token(2)).result.is_err());
    }
}

/// Sends three parts after `spoil` has injected faults, and checks that they arrive intact.
fn send_through(spoil: impl Fn(&mut Uring)) -> Uring {
    let mut uring = Uring::new(None, UringOptions::default()).unwrap();
    let (near, far) = connected_pair(&mut uring);
    let parts: Vec<Vec<u8>> = (0..3u8).map(|part| vec![part; 3000 + usize::from(part)]).collect();
    let expected = parts.concat();
    spoil(&mut uring);
    uring.send(near, parts.into_iter().map(SendPart::Bytes).collect());
    let (mut received, mut sent) = (Vec::new(), false);
    turn_until(&mut uring, "three parts", |_, event| {
        match event {
            Event::Received { conn, chunk } if conn == far => received.extend_from_slice(&chunk),
            Event::Sent { conn, parts } if conn == near => {
                assert_eq!(parts.len(), 3, "what was sent comes back");
                sent = true;
            }
            other => panic!("unexpected: {other:?}"),
        }
        sent && received.len() >= expected.len()
    });
    assert!(received == expected, "the bytes arrive whole and in order");
    uring
}

#[test]
fn continues_short_sends() {
    let Some(()) = ring_or_skip() else { return };
    send_through(|uring| uring.faults.short = vec![1, 1]);
    send_through(|uring| uring.faults.short = vec![2]);
}

#[test]
fn repeats_sends_after_eintr_and_eagain() {
    let Some(()) = ring_or_skip() else { return };
    for errno in [libc::EINTR, libc::EAGAIN] {
        let mut uring = send_through(|uring| fail_some(uring, 5, errno, is_send));
        assert_eq!(uring.stats().retries, 5);
    }
}

#[test]
fn failed_send_closes_the_connection() {
    let Some(()) = ring_or_skip() else { return };
    let mut uring = Uring::new(None, UringOptions::default()).unwrap();
    let (near, far) = connected_pair(&mut uring);
    fail_some(&mut uring, 1, libc::ETIMEDOUT, is_send);
    uring.send(near, vec![SendPart::Bytes(vec![1])]);
    let (mut near_closed, mut far_closed) = (None, None);
    turn_until(&mut uring, "both ends to close", |_, event| {
        match event {
            Event::Closed { conn, reason } if conn == near => near_closed = Some(reason),
            Event::Closed { conn, reason } if conn == far => far_closed = Some(reason),
            other => panic!("unexpected: {other:?}"),
        }
        near_closed.is_some() && far_closed.is_some()
    });
    let Some(CloseReason::Failed(error)) = near_closed else { panic!("it failed") };
    assert_eq!(error.raw_os_error(), Some(libc::ETIMEDOUT));
}

#[test]
fn repeats_a_cancel_that_missed() {
    let Some(()) = ring_or_skip() else { return };
    // First case, a pause: once the second cancel succeeds, further bytes stay in the kernel.
    let mut uring = Uring::new(None, UringOptions::default()).unwrap();
    let (mut near, far) = std::os::unix::net::UnixStream::pair().unwrap();
    let far = uring.adopt_socket(far.into()).unwrap();
    uring.turn(Wait::No, &mut Vec::new()).unwrap();
    uring.faults.cancels_lost = 1;
    uring.pause(far);
    let mut received = 0;
    let mut events = Vec::new();
    for byte in 0..10 {
        near.write_all(&[byte]).unwrap();
        // The socket pair delivers each byte before this turn runs.
        uring.turn(Wait::No, &mut events).unwrap();
        received += events.drain(..).filter(|e| matches!(e, Event::Received { .. })).count();
    }
    assert_eq!(received, 1, "the first one shows that the cancel has missed");
    uring.resume(far);
    let mut rest = Vec::new();
    turn_until(&mut uring, "the bytes held back", |_, event| {
        let Event::Received { chunk, .. } = event else { panic!("unexpected: {event:?}") };
        rest.extend_from_slice(&chunk);
        rest.len() == 9
    });
    assert_eq!(rest, [1, 2, 3, 4, 5, 6, 7, 8, 9]);

    // Second case, a migration: it completes although only the second cancel ends the receive.
    let far = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut near = std::net::TcpStream::connect(far.local_addr().unwrap()).unwrap();
    let far = uring.adopt_socket(far.accept().unwrap().0.into()).unwrap();
    uring.turn(Wait::No, &mut events).unwrap();
    let before = uring.sockets.all().len();
    uring.faults.cancels_lost = 1;
    uring.migrate(far, loggos_base::GroupId(1), Vec::new());
    near.write_all(&[1]).unwrap();
    let started = std::time::Instant::now();
    while uring.sockets.all().len() == before {
        uring.turn(Wait::AtMost(std::time::Duration::from_millis(10)), &mut events).unwrap();
        assert!(events.is_empty(), "{events:?}");
        assert!(started.elapsed() < TEST_TIMEOUT, "it is not migrated");
    }
}

#[test]
fn rearms_receives_after_errors_and_starvation() {
    let Some(()) = ring_or_skip() else { return };
    for errno in [libc::EINTR, libc::EAGAIN, libc::ENOBUFS] {
        let mut uring = send_through(|uring| {
            fail_some(uring, 3, errno, |op| matches!(op, Op::Receive { .. }));
            // The receives are already armed, so restart them to trigger the injected errors.
            let conns = uring.sockets.all();
            conns.iter().for_each(|conn| uring.pause(*conn));
            conns.iter().for_each(|conn| uring.resume(*conn));
        });
        let starved = if errno == libc::ENOBUFS { 3 } else { 0 };
        assert_eq!(uring.stats().recv_starved, starved);
    }
}

#[test]
fn enter_survives_transient_errors_only() {
    let Some(()) = ring_or_skip() else { return };
    let mut it = one_file(LogSync::Dsync);
    it.uring.ring.enter_faults =
        [libc::EINTR, libc::EAGAIN, libc::EBUSY, libc::ETIME, libc::EAGAIN].into();
    write_blocks(&mut it, Token(1), 1);
    assert_eq!(wait_for(&mut it.uring, Token(1)).result.unwrap(), 4096);
    assert!(it.uring.ring.enter_faults.is_empty());
    it.uring.ring.enter_faults = [libc::EBADF].into();
    let error = it.uring.turn(Wait::No, &mut Vec::new()).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EBADF));
}

#[test]
fn overfull_queues_lose_nothing() {
    let Some(()) = ring_or_skip() else { return };
    let dir = disk_dir();
    let options =
        UringOptions { submission_entries: 4, completion_entries: 8, ..UringOptions::default() };
    let mut uring = ring_in(&dir, options);
    let file = zeroed_file(&mut uring, "read", 1 << 20);
    // More than the submission queue, the completion queue and the pending list hold.
    let count = 5000_u64;
    let pool = BlockPool::new(0);
    for token in 0..count {
        uring.read(Token(token), file, (token % 256) * 4096, pool.take(4096), 4096);
    }
    let mut seen = vec![false; count as usize];
    let mut left = count;
    turn_until(&mut uring, "5000 reads", |_, event| {
        let Event::Disk(event) = event else { panic!("unexpected: {event:?}") };
        assert_eq!(event.result.unwrap(), 4096);
        assert!(!std::mem::replace(&mut seen[event.token.0 as usize], true), "each once");
        left -= 1;
        left == 0
    });
    assert_eq!(uring.stats().completions_lost, 0);
}

#[test]
fn signals_interrupt_nothing() {
    let Some(()) = ring_or_skip() else { return };
    let arrived = std::sync::Arc::new(AtomicBool::new(false));
    let flag = std::sync::Arc::clone(&arrived);
    signal_hook::flag::register(libc::SIGUSR2, flag).unwrap();
    let mut it = one_file(LogSync::Dsync);
    let stop = std::sync::Arc::new(AtomicBool::new(false));
    let stopped = std::sync::Arc::clone(&stop);
    // SAFETY: asks for the number of the calling thread; touches no memory.
    let thread = unsafe { libc::gettid() };
    let signals = std::thread::spawn(move || {
        while !stopped.load(Ordering::Relaxed) {
            // SAFETY: sends a signal with a handler to a thread that outlives this one.
            unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, libc::SIGUSR2) };
            std::thread::yield_now();
        }
    });
    for token in 0..300 {
        write_blocks(&mut it, Token(token), 2);
        assert_eq!(wait_for(&mut it.uring, Token(token)).result.unwrap(), 2 * 4096);
    }
    stop.store(true, Ordering::Relaxed);
    signals.join().unwrap();
    assert!(arrived.load(Ordering::Relaxed), "signals did arrive");
}

#[test]
fn a_failed_send_closes_a_paused_connection_that_had_run_out_of_buffers() {
    let Some(()) = ring_or_skip() else { return };
    let mut uring = Uring::new(None, UringOptions::default()).unwrap();
    uring.faults.intercept = Some(Box::new(|op| match op {
        Op::Receive { .. } => Some(-libc::ENOBUFS),
        Op::Send { .. } => Some(-libc::EPIPE),
        _ => None,
    }));
    let (near, _) = connected_pair(&mut uring);
    uring.pause(near);
    uring.send(near, vec![SendPart::Bytes(vec![1])]);
    turn_until(
        &mut uring,
        "the close",
        |_, event| matches!(event, Event::Closed { conn, .. } if conn == near),
    );
}
