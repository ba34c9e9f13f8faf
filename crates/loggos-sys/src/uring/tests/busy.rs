//! Tests write latency while a busy thread runs on every processor, including the one that handles
//! the disk's interrupts.
//!
//! Each thread polls its ring without sleeping and has a durable write in flight, like a group's
//! thread under load. If [`crate::uring::Uring`] did not yield, the kernel worker that completes
//! each write would wait about 4 ms for the timer tick.

use std::rc::Rc;
use std::time::{Duration, Instant};

use loggos_base::BlockPool;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Disk, Event, Io, Sync, Token, Wait, WritePart};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::support::{disk_dir, filled, ring_in, ring_or_skip, zeroed_file};
use crate::uring::UringOptions;
use crate::uring::baseline::{BackgroundCpu, QUIET_SHARE_MAX};

/// Writes of each thread in one round.
const WRITES: u64 = 300;
/// The limit on the median write latency. Without the yield, every write takes a timer tick. The
/// median ignores occasional slow writes caused by the disk.
const P50_MAX: Duration = Duration::from_millis(2);
/// How long the test waits for a quiet machine before it is skipped.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(10);
/// The test fails if this many quiet rounds all exceed the limit.
const QUIET_ROUNDS: u32 = 5;

#[test]
fn log_write_beside_busy_threads_takes_no_tick() {
    let Some(()) = ring_or_skip() else { return };
    let allowed = sched_getaffinity(None).unwrap();
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let started = Instant::now();
    let mut quiet_rounds = 0;
    loop {
        // Measure other programs' load, because their busy threads delay writes despite the yield.
        let watch = BackgroundCpu::watch();
        let threads: Vec<_> =
            cpus.iter().copied().map(|cpu| std::thread::spawn(move || busy(cpu))).collect();
        let (medians, own): (Vec<_>, Vec<_>) =
            threads.into_iter().map(|thread| thread.join().unwrap()).unzip();
        // Other tests in this process also count as background load.
        let others = watch.share_besides(own.iter().sum());
        let worst = medians.iter().max().expect("there is a processor");
        println!("median per processor {medians:?}, others used {others:.2} of one");
        if *worst < P50_MAX {
            return;
        }
        quiet_rounds += u32::from(others <= QUIET_SHARE_MAX);
        assert!(
            quiet_rounds < QUIET_ROUNDS,
            "median of a log write: {worst:?}, on a quiet machine"
        );
        if started.elapsed() > QUIET_WAIT_MAX {
            return println!("SKIPPED: other programs have kept the processors busy all the time");
        }
    }
}

/// Busy-polls on `cpu` with one durable write in flight. Returns the median write latency and the
/// thread's user CPU time.
fn busy(cpu: usize) -> (Duration, Duration) {
    let mut only = CpuSet::new();
    only.set(cpu);
    sched_setaffinity(None, &only).unwrap();
    let dir = disk_dir();
    let mut uring = ring_in(&dir, UringOptions::default());
    let file = zeroed_file(&mut uring, "written", WRITES as usize * BLOCK_SIZE);
    let block = Rc::new(filled(&BlockPool::new(0), BLOCK_SIZE, 0x11));
    let (mut samples, mut events) = (Vec::new(), Vec::new());
    for write in 0..WRITES {
        let begin = Instant::now();
        let parts = vec![WritePart::Buffer(Rc::clone(&block), BLOCK_SIZE)];
        uring.write(Token(write), file, write * BLOCK_SIZE as u64, parts, Sync::Durable);
        while events.is_empty() {
            uring.turn(Wait::No, &mut events).unwrap();
        }
        for event in events.drain(..) {
            let Event::Disk(event) = event else { panic!("unexpected: {event:?}") };
            assert_eq!(event.result.unwrap(), BLOCK_SIZE as u32);
        }
        samples.push(begin.elapsed());
    }
    assert!(uring.stats().yields > 0, "the turns did not sleep, so they yielded");
    samples.sort_unstable();
    (samples[samples.len() / 2], user_time())
}

/// The user-mode CPU time of the calling thread.
fn user_time() -> Duration {
    // SAFETY: all zeros is a valid `rusage`, and the call writes nothing else.
    let time = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        assert_eq!(libc::getrusage(libc::RUSAGE_THREAD, &mut usage), 0);
        usage.ru_utime
    };
    Duration::new(time.tv_sec as u64, time.tv_usec as u32 * 1000)
}
