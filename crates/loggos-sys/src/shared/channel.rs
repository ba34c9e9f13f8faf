//! A bounded channel between two threads that tells the sender when it must wake the receiver.
//!
//! Used by [`super::migration`]. Guarantee: a receiver that has announced its sleep and found the
//! queue empty is woken for every value that is sent from then on; an awake one costs the sender no
//! wake.
//!
//! Why no wake is lost: the receiver announces its sleep, then checks the queue; the sender fills
//! the queue, then checks for an announced sleep. Both access the one flag by swaps only. Swaps
//! have a total order, and the second one sees what happened before the first: the sender sees the
//! announcement, or the receiver sees the value. (A plain store would break the chain of swaps on
//! which this relies.) `tools/loom` checks it, together with [`super::wake`].

use super::spsc;
use super::sync::{Arc, AtomicBool, AtomicUsize, Ordering};

struct Shared {
    /// The receiver may sleep. The sender that clears this wakes it.
    sleeps: AtomicBool,
    /// The size of all queued values.
    queued_bytes: AtomicUsize,
}

/// The sender's end. There is one.
pub(crate) struct Sender<T> {
    queue: spsc::Sender<(T, usize)>,
    shared: Arc<Shared>,
    bytes_max: usize,
}

/// The receiver's end. There is one.
pub(crate) struct Receiver<T> {
    queue: spsc::Receiver<(T, usize)>,
    shared: Arc<Shared>,
    /// The receiver has announced that it may sleep.
    announced: bool,
}

/// What the sender of a queued value must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// Nothing: the receiver checks the queue before it sleeps.
    Awake,
    /// Wake the receiver, which may sleep.
    Asleep,
}

/// A channel for `capacity` values (a power of two) of together at most `bytes_max` bytes.
pub(crate) fn channel<T: Send>(capacity: usize, bytes_max: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = spsc::queue(capacity);
    let (sleeps, queued_bytes) = (AtomicBool::new(false), AtomicUsize::new(0));
    let shared = Arc::new(Shared { sleeps, queued_bytes });
    let sender = Sender { queue: sender, shared: shared.clone(), bytes_max };
    (sender, Receiver { queue: receiver, shared, announced: false })
}

impl<T: Send> Sender<T> {
    /// Queues `value`, whose size is `bytes`, or returns it if there is no room.
    pub(crate) fn send(&mut self, value: T, bytes: usize) -> Result<Sent, T> {
        // Counted before the receiver can remove it. Only this thread adds.
        let queued_bytes = self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let pushed = if queued_bytes > self.bytes_max {
            Err((value, bytes))
        } else {
            self.queue.push((value, bytes))
        };
        if let Err((value, _)) = pushed {
            self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(value);
        }
        if self.shared.sleeps.swap(false, Ordering::AcqRel) {
            Ok(Sent::Asleep)
        } else {
            Ok(Sent::Awake)
        }
    }
}

impl<T: Send> Receiver<T> {
    /// Announces that this thread may sleep. Returns whether it may: the queue is empty.
    pub(crate) fn announce_sleep(&mut self) -> bool {
        self.announced = true;
        self.shared.sleeps.swap(true, Ordering::AcqRel);
        self.queue.is_empty()
    }

    /// This thread is awake: it needs no wake any more.
    pub(crate) fn end_sleep(&mut self) {
        if std::mem::take(&mut self.announced) {
            self.shared.sleeps.swap(false, Ordering::Relaxed);
        }
    }

    /// Removes the first value.
    pub(crate) fn receive(&mut self) -> Option<T> {
        let (value, bytes) = self.queue.pop()?;
        self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(value)
    }
}
