//! Conformance tests for `Io::turn`: when it returns, and how it updates the clock.

use std::rc::Rc;
use std::time::Duration;

use loggos_base::BlockPool;
use loggos_base::limits::BLOCK_SIZE;
use loggos_io::{Clock, Disk, Event, FileOptions, Storage, Sync, Token, Wait, WritePart};

use super::{Fixture, NODE, STEP, turn_until};

/// A timeout far longer than any expected wait.
const LONG: Duration = Duration::from_mins(1);
/// The number of spurious wake-ups tolerated. A cancelled operation can cause one.
const EARLY_MAX: usize = 100;

pub fn now_is_read_after_the_wait<F: Fixture>(f: &mut F) {
    let mut events = Vec::new();
    let mut last = f.io(NODE).now();
    for _ in 0..EARLY_MAX {
        let before = f.io(NODE).measure();
        assert!(before >= last);
        f.turn(NODE, Wait::AtMost(20 * STEP), &mut events);
        assert!(events.is_empty(), "{events:?}");
        let now = f.io(NODE).now();
        assert!(now >= before, "the clock goes back");
        // `now` must stay constant, however long the turn's events take to handle.
        while f.io(NODE).measure() < now {
            std::hint::spin_loop();
        }
        f.io(NODE).open("missing", FileOptions::Read).expect_err("there is none");
        assert_eq!(f.io(NODE).now(), now, "it stands still within a turn");
        if now.since(before) >= 20 * STEP {
            return;
        }
        last = now;
    }
    panic!("the clock does not show the time that the turn has waited");
}

pub fn completion_ends_a_wait<F: Fixture>(f: &mut F) {
    let file = f.io(NODE).open("file", FileOptions::CreateNew).unwrap();
    for at in 0..10 {
        let part = Rc::new(BlockPool::new(0).take(BLOCK_SIZE));
        let parts = vec![WritePart::Buffer(part, BLOCK_SIZE)];
        let before = f.io(NODE).measure();
        f.io(NODE).write(Token(at), file, at * BLOCK_SIZE as u64, parts, Sync::Durable);
        let mut events = Vec::new();
        for _ in 0..EARLY_MAX {
            f.turn(NODE, Wait::AtMost(LONG), &mut events);
            if !events.is_empty() {
                break;
            }
        }
        assert!(matches!(events[..], [Event::Disk(_)]), "{events:?}");
        assert!(f.io(NODE).now().since(before) < LONG, "it was not awaited to the end");
    }
}

pub fn no_wait_returns_at_once<F: Fixture>(f: &mut F) {
    let before = f.io(NODE).measure();
    let mut events = Vec::new();
    for _ in 0..1_000 {
        f.turn(NODE, Wait::No, &mut events);
    }
    assert!(events.is_empty(), "{events:?}");
    // The bound is generous, so that a stalled test machine does not fail the test.
    assert!(f.io(NODE).measure().since(before) < LONG);
}

pub fn events_are_appended<F: Fixture>(f: &mut F) {
    let file = f.io(NODE).open("file", FileOptions::CreateNew).unwrap();
    let mut events = Vec::new();
    for count in 1..4 {
        f.io(NODE).flush(Token(count), file);
        while events.len() < count as usize {
            f.turn(NODE, Wait::AtMost(LONG), &mut events);
        }
        let tokens: Vec<u64> = events
            .iter()
            .map(|event| match event {
                Event::Disk(event) => event.token.0,
                other => panic!("unexpected: {other:?}"),
            })
            .collect();
        assert_eq!(tokens, (1..=count).collect::<Vec<_>>());
    }
}

pub fn wakes_are_one_event<F: Fixture>(f: &mut F) {
    for _ in 0..3 {
        for _ in 0..5 {
            f.wake(NODE);
        }
        turn_until(f, "a wake", |_, thread, event| {
            assert!(thread == NODE && matches!(event, Event::Woken), "{event:?}");
            true
        });
        super::expect_quiet(f);
    }
}
