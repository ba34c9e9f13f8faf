//! Polling before sleeping: completions that arrive during the poll are found, and an idle thread
//! sleeps.

use std::time::Duration;

use loggos_io::{Event, Io, Wait};

use super::support::ring_or_skip;
use crate::uring::{Uring, UringOptions};

fn ring(busy_poll_max: Duration) -> Uring {
    Uring::new(None, UringOptions { busy_poll_max, ..UringOptions::default() })
        .expect("io_uring works here")
}

/// Wakes the ring and waits for the resulting event, `count` times.
fn wake_and_wait(uring: &mut Uring, count: usize) {
    let waker = uring.waker();
    let mut events = Vec::new();
    for _ in 0..count {
        waker.wake();
        while !events.iter().any(|event| matches!(event, Event::Woken)) {
            uring.turn(Wait::AtMost(Duration::from_secs(10)), &mut events).expect("the ring works");
        }
        events.clear();
    }
}

#[test]
fn finds_early_completions_without_sleeping() {
    let Some(()) = ring_or_skip() else { return };
    // With this polling time, every wait counts as short, however slow the machine is.
    let mut uring = ring(Duration::from_mins(1));
    wake_and_wait(&mut uring, 1);
    let before = uring.stats();
    wake_and_wait(&mut uring, 20);
    let after = uring.stats();
    assert!(after.polls >= before.polls + 20, "{after:?}");
    assert_eq!(after.poll_hits - before.poll_hits, after.polls - before.polls, "{after:?}");
    assert_eq!(after.waits, before.waits, "none of these waits slept: {after:?}");
}

#[test]
fn idle_thread_sleeps_without_polling() {
    let Some(()) = ring_or_skip() else { return };
    let mut uring = ring(Duration::from_micros(100));
    let mut events = Vec::new();
    let mut wait_in_vain = |uring: &mut Uring, count: usize| {
        for _ in 0..count {
            uring.turn(Wait::AtMost(Duration::from_millis(2)), &mut events).expect("it works");
            assert!(events.is_empty());
        }
    };
    wait_in_vain(&mut uring, 8);
    let before = uring.stats();
    wait_in_vain(&mut uring, 8);
    let after = uring.stats();
    assert_eq!(after.polls, before.polls, "{after:?}");
    assert!(after.waits >= before.waits + 8, "{after:?}");
}

#[test]
fn sleeps_at_once_without_polling_time() {
    let Some(()) = ring_or_skip() else { return };
    let mut uring = ring(Duration::ZERO);
    wake_and_wait(&mut uring, 20);
    assert_eq!(uring.stats().polls, 0);
}
