//! Limits how many tests run real processes at the same time under `cargo test`. nextest starts a
//! process for each test, so `.config/nextest.toml` sets the same limits there.

use std::sync::{Condvar, Mutex, PoisonError};

use super::settings::test_module;

/// More clusters than this slow each other down too much on one disk.
const TESTS_MAX: usize = 4;
/// The tests in these modules assert how long something takes, so they run alone.
const ALONE: [&str; 5] = ["leadership", "narrow_links", "pauses", "silent_flows", "slow_disk"];

/// Held by the test that is next, so that tests which need every place are not overtaken.
static QUEUE: Mutex<()> = Mutex::new(());
static TAKEN: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

/// The places that a test occupies until its thread ends.
struct Turn(usize);

impl Turn {
    fn take(places: usize) -> Turn {
        let _next = QUEUE.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = TAKEN.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = RELEASED.wait_while(taken, |taken| *taken + places > TESTS_MAX);
        *taken.unwrap_or_else(PoisonError::into_inner) += places;
        Turn(places)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        RELEASED.notify_all();
    }
}

thread_local! {
    static TURN: Option<Turn> = test_module().map(|module| {
        Turn::take(if ALONE.contains(&module.as_str()) { TESTS_MAX } else { 1 })
    });
}

/// Waits for the turn of the calling test, unless it has begun.
pub(super) fn wait() {
    TURN.with(|_| {});
}
