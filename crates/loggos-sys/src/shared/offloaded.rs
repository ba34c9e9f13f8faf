//! Builds a single-threaded value on another thread, because building it blocks.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use super::Waker;

struct Built<T>(T);

// SAFETY: the value is made from inputs that are `Send`, on a new thread, so only that thread can
// share an `Rc` or a cell with it. It is used or dropped elsewhere only after that thread has been
// joined. `Offloaded::start` excludes values that belong to their thread in any other way.
unsafe impl<T> Send for Built<T> {}

/// Signals completion when dropped, even if the builder panics.
struct DoneGuard(Arc<AtomicBool>, Waker);

impl Drop for DoneGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
        self.1.nudge();
    }
}

/// A value that is being built. Dropping this waits for it.
pub struct Offloaded<T> {
    thread: Option<JoinHandle<Built<T>>>,
    is_done: Arc<AtomicBool>,
}

impl<T: 'static> Offloaded<T> {
    /// Runs `build` on a new thread, and then wakes the event loop of `waker`.
    ///
    /// # Safety
    /// The result must not be tied to its thread, as a lock guard or a ring is.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub unsafe fn start(
        name: String,
        waker: Waker,
        build: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Offloaded<T>> {
        let is_done = Arc::new(AtomicBool::new(false));
        let guard = DoneGuard(is_done.clone(), waker);
        let thread = thread::Builder::new().name(name).spawn(move || {
            let _guard = guard;
            Built(build())
        })?;
        Ok(Offloaded { thread: Some(thread), is_done })
    }

    pub fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }

    /// Waits for the value, and propagates any panic from the builder.
    pub fn join(mut self) -> T {
        let joined = self.thread.take().expect("it is joined once").join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).0
    }
}

impl<T> Drop for Offloaded<T> {
    fn drop(&mut self) {
        drop(self.thread.take().map(JoinHandle::join));
    }
}
